//! Compares the command table with Redis's: its commands, their metadata, and permissions.

use kvorum_commands::acl::{User, check_command};
use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_5};
use kvorum_protocol::resp::Args;

use crate::acl::{is_flush, words};
use crate::node::Node;
use crate::redis::Redis;
use crate::resp_support::{Value, read_reply};

fn array(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items,
        other => panic!("expected an array: {other:?}"),
    }
}

fn parsed(reply: &[u8]) -> Vec<Value> {
    array(read_reply(reply).expect("a whole reply").0)
}

fn text(value: Value) -> String {
    match value {
        Value::Bulk(text) => String::from_utf8(text).unwrap(),
        other => panic!("expected a string: {other:?}"),
    }
}

/// Returns the names in a reply to `COMMAND LIST` or `ACL CAT`.
pub fn names(reply: &[u8]) -> Vec<String> {
    parsed(reply).into_iter().map(text).collect()
}

/// Returns first key, last key, step and key specifications from a reply to `COMMAND INFO`.
pub fn keys(reply: &[u8]) -> Vec<Value> {
    let mut entry = array(parsed(reply).remove(0));
    let specs = array(entry.remove(8)).into_iter().map(|spec| {
        // Some of Redis's begin with a field `notes`, for people.
        let mut fields = array(spec);
        Value::Array(fields.split_off(fields.len() - 6))
    });
    entry.drain(3..6).chain(specs).collect()
}

/// Returns a call of a command with plausible arguments: `1` is valid as a number of keys.
fn call_of(redis: &mut Redis, name: &str, options: &str) -> String {
    let entry = array(parsed(&redis.ask(&words(&format!("COMMAND INFO {name}")))).remove(0));
    let Value::Integer(arity) = entry[1] else { panic!("{name} has no arity") };
    let missing = usize::try_from(arity.abs()).unwrap() - name.split('|').count();
    let options = if arity < 0 { options } else { "" };
    format!("{}{}{options}", name.replace('|', " "), " 1".repeat(missing))
}

#[test]
fn key_specifications_are_those_of_redis() {
    let (mut redis, mut node) = (Redis::start(), Node::new());
    let ours = names(&node.ask(0, &words("COMMAND LIST")));
    let mut common = names(&redis.ask(&words("COMMAND LIST")));
    common.retain(|name| ours.contains(name));
    assert!(common.len() > 150, "{common:?}");
    for name in common {
        let info = words(&format!("COMMAND INFO {name}"));
        let specs = keys(&redis.ask(&info));
        assert_eq!(keys(&node.ask(0, &info)), specs, "{name}");
        // Shard channels have specifications, but Redis does not return them as keys.
        if specs.len() == 3 || ["spublish", "ssubscribe", "sunsubscribe"].contains(&&*name) {
            continue;
        }
        let options: &[&str] = match &*name {
            "set" => &["", " GET"],
            "bitfield" => &[" GET u8 0", " SET u8 0 1", " GET u8 0 INCRBY u8 0 1"],
            _ => &[" a b"],
        };
        for options in options {
            let call = match &*name {
                "xread" => "xread COUNT 1 STREAMS a b 0 0".to_owned(),
                "xreadgroup" => "xreadgroup GROUP g c NOACK STREAMS a b > >".to_owned(),
                _ => call_of(&mut redis, &name, options),
            };
            let command = words(&format!("COMMAND GETKEYSANDFLAGS {call}"));
            let [ours, theirs] = [node.ask(0, &command), redis.ask(&command)];
            assert_eq!(parsed(&ours), parsed(&theirs), "{call}");
        }
    }
}

/// Returns the arity, flags, categories, first version and group of a command.
pub fn metadata(name: &str, mut ask: impl FnMut(&[Vec<u8>]) -> Vec<u8>) -> Vec<Value> {
    let info = array(parsed(&ask(&words(&format!("COMMAND INFO {name}")))).remove(0));
    let docs = array(parsed(&ask(&words(&format!("COMMAND DOCS {name}")))).remove(1));
    [&info[1], &info[2], &info[6], &docs[3], &docs[5]].map(Value::clone).to_vec()
}

#[test]
fn collections_are_described_as_in_redis() {
    let (mut redis, mut node) = (Redis::start(), Node::new());
    for category in ["list", "sortedset", "hash", "set", "stream"] {
        for name in names(&redis.ask(&words(&format!("ACL CAT {category}")))) {
            let mut theirs = metadata(&name, |command| redis.ask(command));
            // Later versions of Redis add `WITHSCORE`, and allow blocking commands in scripts.
            if ["zrank", "zrevrank"].contains(&&*name) {
                theirs[0] = Value::Integer(-3);
            }
            let Value::Array(flags) = &mut theirs[1] else { panic!("{name} has no flags") };
            flags.retain(|flag| *flag != Value::Simple("noscript".into()));
            assert_eq!(metadata(&name, |command| node.ask(0, command)), theirs, "{name}");
        }
    }
}

#[test]
fn arrays_are_described_as_in_redis() {
    let Some(program) = kvorum_test_support::program("redis8", "redis-server") else { return };
    let (mut redis, mut node) = (Redis::start_program(&program), Node::new());
    let mut theirs = names(&redis.ask(&words("ACL CAT array")));
    theirs.sort();
    assert_eq!(names(&node.ask(0, &words("ACL CAT array"))), theirs);
    for name in theirs {
        let info = words(&format!("COMMAND INFO {name}"));
        assert_eq!(keys(&node.ask(0, &info)), keys(&redis.ask(&info)), "{name}");
        let theirs = metadata(&name, |command| redis.ask(command));
        assert_eq!(metadata(&name, |command| node.ask(0, command)), theirs, "{name}");
    }
}

#[test]
fn every_command_of_redis_has_a_row() {
    let ours = names(&Node::new().ask(0, &words("COMMAND LIST")));
    let mut missing = names(&Redis::start().ask(&words("COMMAND LIST")));
    assert!(missing.len() > 300, "{missing:?}");
    missing.retain(|name| !ours.contains(name));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn administration_commands_are_described_and_refused_like_in_redis() {
    let (mut redis, mut node) = (Redis::start(), Node::new());
    let refused = "replicaof slaveof sync psync replconf migrate restore-asking pfdebug pfselftest \
        module|load module|loadex module|unload config|rewrite memory|malloc-stats script|debug";
    let served = "save bgrewriteaof shutdown failover lolwut module module|list module|help";
    let mut cluster = names(&redis.ask(&words("COMMAND LIST FILTERBY PATTERN cluster*")));
    cluster.push("asking".into());
    let all = refused.split(' ').chain(served.split(' ')).chain(cluster.iter().map(|name| &**name));
    for name in all {
        let theirs = metadata(name, |command| redis.ask(command));
        assert_eq!(metadata(name, |command| node.ask(0, command)), theirs, "{name}");
    }
    for name in cluster.iter().filter(|name| *name != "cluster") {
        let call = words(&call_of(&mut redis, name, ""));
        assert_eq!(node.ask(0, &call), redis.ask(&call), "{name}");
    }
    for name in refused.split(' ') {
        let reply = String::from_utf8(node.ask(0, &words(&call_of(&mut redis, name, "")))).unwrap();
        let (reason, remedy) = reply.rsplit_once("; ").unwrap_or_default();
        assert!(reason.contains(" not supported: ") && remedy.len() > 10, "{name}: {reply}");
    }
}

#[test]
fn rules_may_name_every_command_of_redis() {
    let (mut redis, mut node) = (Redis::start(), Node::new());
    for name in names(&redis.ask(&words("COMMAND LIST"))) {
        for rule in
            [format!("+{name}"), format!("-{name}"), format!("+{name}|x"), format!("-{name}q")]
        {
            let command = words(&format!("ACL SETUSER ada reset {rule}"));
            let [ours, theirs] = [node.ask(0, &command), redis.ask(&command)];
            assert_eq!(ours.escape_ascii().to_string(), theirs.escape_ascii().to_string());
        }
    }
    node.ask(0, &words("ACL SETUSER ada reset +@all -shutdown +cluster|info"));
    let listed = names(&node.ask(0, &words("ACL LIST")));
    assert_eq!(listed[0], "user ada off resetchannels +@all -shutdown +cluster|info");
}

/// Returns what `redis.acl_check_cmd` answers under a cluster version.
pub fn check(rules: &str, call: &str, cluster_version: u16) -> Option<bool> {
    let mut args = Args::new();
    call.split(' ').for_each(|word| args.add(word.as_bytes()));
    check_command(Some(&User::parse(rules.as_bytes())), args.of(&[]), 0, cluster_version)
}

#[test]
fn permission_checks_in_scripts_match_redis() {
    let mut redis = Redis::start();
    let mut calls = ["get", "set b", "publish", "config", "config nosuch", "cluster nosuch", "x"]
        .map(String::from)
        .to_vec();
    for name in names(&redis.ask(&words("COMMAND LIST"))) {
        let options = if name == "bitfield" { " GET u8 0" } else { " 1 1" };
        calls.push(call_of(&mut redis, &name, options));
    }
    for rules in [
        "~* &* +@all",
        "~a +@all",
        "%R~1 &1 +@all",
        "%W~1 +@all",
        "~* +@read +get +cluster|info",
        "~* +@hash +@list +@stream -hset",
        "~* +@all -@dangerous -xinfo",
    ] {
        // The script runs as `default`, who must remain able to change itself.
        let rules = format!("on nopass {rules} +eval +acl");
        let reply = redis.ask(&words(&format!("ACL SETUSER default reset {rules}")));
        assert_eq!(reply, b"+OK\r\n");
        for call in &calls {
            let script = "return(redis.acl_check_cmd(unpack(ARGV)))";
            let theirs = match &redis.ask(&words(&format!("EVAL {script} 0 {call}")))[..] {
                b":1\r\n" => Some(true),
                b"$-1\r\n" => Some(false),
                _ => None,
            };
            let version =
                if is_flush(call) && !rules.contains("~*") { RELEASE_0_1_5 } else { NEWEST };
            assert_eq!(check(&rules, call, version), theirs, "{rules}: {call}");
        }
    }
}
