//! Under an older cluster version, entries are applied as the release of that version applies them.

use kvorum_commands::acl::User;
use kvorum_commands::{
    ScriptKeys, Writes, cluster_version_of, run, run_for_script, run_transaction,
};
use kvorum_protocol::cluster_version::{
    COLLECTIONS, COMMANDS, COUNTED_LOOPS, ETCD, HARDENED, NEWEST, RELEASE_0_1_3, RELEASE_0_1_4,
    RELEASE_0_1_5, SHARDS, STREAMS,
};
use kvorum_protocol::command::{Call, Op, Transaction, TransactionBuilder};
use kvorum_protocol::resp::Args;

use crate::model::Model;
use crate::table::{check, names};

fn model(cluster_version: u16) -> Model {
    let mut model = Model::new();
    model.cluster_version = cluster_version;
    model
}

fn encoded(call: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Call::encode(0, call.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(), &mut bytes);
    bytes
}

fn transaction(call: &str) -> Vec<u8> {
    let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
    builder.call(0, call.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    builder.encode(&mut bytes);
    bytes
}

fn alone(cluster_version: u16, call: &str) -> String {
    let mut out = Vec::new();
    run(&mut model(cluster_version), Call::written(&encoded(call)), &mut Args::new(), &mut out);
    String::from_utf8(out).unwrap()
}

fn in_transaction(cluster_version: u16, call: &str) -> String {
    let (bytes, mut out) = (transaction(call), Vec::new());
    let transaction = Transaction::decode(&bytes).unwrap();
    run_transaction(&mut model(cluster_version), transaction, &mut Args::new(), &mut out);
    String::from_utf8(out).unwrap()
}

fn in_script(cluster_version: u16, user: Option<&User>, call: &str) -> String {
    let (mut model, bytes, mut out) = (model(cluster_version), encoded(call), Vec::new());
    let (mut keys, mut args) = (ScriptKeys::Write(&mut model, Writes::All), Args::new());
    run_for_script(
        user.map(|user| user as _),
        &mut keys,
        args.load(Call::written(&bytes)),
        usize::MAX,
        &mut out,
    );
    String::from_utf8(out).unwrap()
}

fn listed(cluster_version: u16) -> Vec<String> {
    names(alone(cluster_version, "COMMAND LIST").as_bytes())
}

/// The beginnings of the commands after cluster version 5 that Redis 8.8 lacks without modules.
const OWN: &str = "acl|run_list bf. catalog changes config|record consul convert ft. import json. \
    lease| locks mc pipeline shard blmovem lmovem sdiffcard sunioncard";

#[test]
fn a_newer_command_is_unknown_wherever_it_is_applied() {
    let released = include_str!("../../table/released.txt");
    assert_eq!(listed(RELEASE_0_1_5), released.lines().collect::<Vec<_>>());
    assert_eq!(listed(RELEASE_0_1_4), include_str!("version10.txt").lines().collect::<Vec<_>>());
    assert_eq!(listed(RELEASE_0_1_3), include_str!("version9.txt").lines().collect::<Vec<_>>());
    assert_eq!(listed(SHARDS), include_str!("version8.txt").lines().collect::<Vec<_>>());
    for version in [COUNTED_LOOPS, HARDENED, COLLECTIONS, STREAMS, ETCD, SHARDS] {
        let (known, mut newer) = (listed(version), listed(NEWEST));
        newer.retain(|name| !known.contains(name));
        // A name that no release has shows the replies to expect.
        for name in newer.iter().map(String::as_str).chain(["nosuch", "lease|nosuch"]) {
            let call = name.replace('|', " ");
            assert!(alone(version, &call).starts_with("-ERR unknown "), "{name}");
            assert!(in_transaction(version, &call).starts_with("*1\r\n-ERR unknown "), "{name}");
            assert!(in_script(version, None, &call).starts_with("-ERR Unknown "), "{name}");
            // From version 4 on, rules may name all commands of Redis.
            let is_of_redis =
                !name.ends_with("nosuch") && !OWN.split(' ').any(|it| name.starts_with(it));
            let is_nameable = version >= HARDENED && is_of_redis;
            assert_eq!(check("+@all", &call, version), is_nameable.then_some(true), "{name}");
            let rule = alone(version, &format!("ACL SETUSER ada -{name}"));
            assert_eq!(rule.contains("Unknown command or category"), !is_nameable, "{name}");
        }
        for name in newer {
            let bytes = transaction(&name.replace('|', " "));
            let op = Op::Transaction(Transaction::decode(&bytes).unwrap());
            assert!(op.cluster_version() > version, "{name}");
        }
    }
}

#[test]
fn the_scripts_of_version_11_list_and_flush_the_keys_of_other_users() {
    let user = User::parse(b"~own* +@all");
    for call in ["SCAN 0", "KEYS *", "RANDOMKEY"] {
        for (version, is_listed) in [(RELEASE_0_1_5, true), (NEWEST, false)] {
            let (mut model, mut args, mut out) = (model(version), Args::new(), Vec::new());
            run(&mut model, Call::written(&encoded("SET other v")), &mut args, &mut out);
            let (mut keys, call) = (ScriptKeys::Write(&mut model, Writes::All), encoded(call));
            run_for_script(
                Some(&user),
                &mut keys,
                args.load(Call::written(&call)),
                usize::MAX,
                &mut out,
            );
            assert_eq!(String::from_utf8(out).unwrap().contains("other"), is_listed, "{version}");
        }
    }
    assert_eq!(in_script(RELEASE_0_1_5, Some(&user), "FLUSHALL"), "+OK\r\n");
    assert!(in_script(NEWEST, Some(&user), "FLUSHALL").starts_with("-ERR"));
}

#[test]
fn version_10_rejects_the_options_of_redis_8_10_as_it_did() {
    let user = User::parse(b"~other +@all");
    for (call, error) in [
        ("XADD s IDMP p i * f v", "-ERR Invalid stream ID"),
        ("XADD s IDMPAUTO p * f v", "-ERR Invalid stream ID"),
        ("XREAD MAXCOUNT 1 STREAMS s 0", "-ERR syntax error"),
        ("XREADGROUP GROUP g c MAXSIZE 1 STREAMS s >", "-ERR syntax error"),
        ("XREADGROUP GROUP g c CLAIM 1 STREAMS s >", "-ERR syntax error"),
        ("ZSCAN z 0 NOSCORES", "-ERR syntax error"),
    ] {
        let bytes = transaction(call);
        let op = Op::Transaction(Transaction::decode(&bytes).unwrap());
        assert_eq!(cluster_version_of(&op), RELEASE_0_1_5, "{call}");
        let (mut model, mut out) = (model(RELEASE_0_1_4), Vec::new());
        for call in ["ZADD z 1 a", call] {
            out.clear();
            run(&mut model, Call::written(&encoded(call)), &mut Args::new(), &mut out);
        }
        assert!(out.starts_with(error.as_bytes()), "{call}: {}", out.escape_ascii());
        let docs = format!("COMMAND DOCS {}", call.split(' ').next().unwrap());
        assert_ne!(alone(RELEASE_0_1_4, &docs), alone(RELEASE_0_1_5, &docs), "{call}");
    }
    // Version 10 finds no key after such an option.
    let call = "XREAD MAXCOUNT 1 STREAMS s 0";
    assert!(in_script(RELEASE_0_1_4, Some(&user), call).starts_with("-ERR syntax error"));
    assert!(in_script(RELEASE_0_1_5, Some(&user), call).starts_with("-ERR The user"));
    for blocking in
        ["XREAD MAXCOUNT 1 BLOCK 0 STREAMS s 0", "XREADGROUP GROUP g c BLOCK 1 CLAIM 1 STREAMS s >"]
    {
        assert!(in_script(RELEASE_0_1_4, None, blocking).starts_with("-ERR syntax error"));
        assert!(in_script(RELEASE_0_1_5, None, blocking).contains("with BLOCK option"));
    }
    let keys = format!("COMMAND GETKEYS {call}");
    assert!(alone(RELEASE_0_1_4, &keys).starts_with("-ERR Invalid number"));
    assert_eq!(alone(RELEASE_0_1_5, &keys), "*1\r\n$1\r\ns\r\n");
}

#[test]
fn version_10_describes_and_permits_the_admin_commands_of_valkey_as_it_did() {
    let docs = |version| alone(version, "COMMAND DOCS client");
    assert!(!docs(RELEASE_0_1_4).contains("MAXAGE") && docs(RELEASE_0_1_5).contains("MAXAGE"));
    let may_read_log = |version| check("+@all db=0", "commandlog get 1 slow", version);
    assert_eq!([RELEASE_0_1_4, RELEASE_0_1_5].map(may_read_log), [Some(true), Some(false)]);
}

#[test]
fn collection_commands_have_their_own_rows_from_version_5() {
    assert_eq!(alone(HARDENED, "ACL CAT hash"), "*0\r\n");
    assert!(names(alone(COLLECTIONS, "ACL CAT hash").as_bytes()).contains(&"hset".into()));
    // Version 4 knows only the first key of SORT.
    let check_sort = |version| check("%R~a +@all", "sort a store b", version);
    assert_eq!([HARDENED, COLLECTIONS].map(check_sort), [Some(true), Some(false)]);
    let info = alone(COLLECTIONS, "COMMAND INFO sort");
    assert!(info.contains(":1\r\n:1\r\n:1\r\n") && info.contains("unknown"), "{info}");
    for (rules, call, is_allowed) in [
        ("~* +@hash", "hset a f v", true),
        ("~* +@hash -hset", "hset a f v", false),
        ("~* +hset", "sadd a m", false),
        ("%R~a +@set", "sadd a m", false),
        ("%W~a %R~b +@set", "sunionstore a b", true),
        ("%W~a +@set", "sunionstore a b", false),
    ] {
        assert_eq!(check(rules, call, HARDENED), Some(is_allowed), "{rules}: {call}");
        assert_eq!(check(rules, call, COLLECTIONS), Some(is_allowed), "{rules}: {call}");
        let reply = in_script(COLLECTIONS, Some(&User::parse(rules.as_bytes())), call);
        assert_eq!(!reply.starts_with("-ERR The user"), is_allowed, "{rules}: {call}");
    }
}

#[test]
fn rules_from_redis_need_version_4() {
    let needed = |call: &str| cluster_version_of(&Op::Call(Call::written(&encoded(call))));
    for rule in ["-shutdown", "+cluster|info", "(+hset ~a)", "+@array", "alldbs"] {
        let call = format!("ACL SETUSER ada on {rule}");
        assert_eq!(needed(&call), HARDENED, "{rule}");
        assert!(alone(COUNTED_LOOPS, &call).starts_with("-ERR Error in ACL SETUSER"), "{rule}");
        assert_eq!(alone(HARDENED, &call), "+OK\r\n", "{rule}");
    }
    for call in ["ACL SETUSER ada on +get (+set ~a)", "ACL SETUSER ada +nosuch", "ACL SETUSER"] {
        assert_eq!(needed(call), COMMANDS, "{call}");
    }
}

#[test]
fn scripts_get_the_permissions_of_redis_from_version_4() {
    let rules = "on %W~a +@all";
    let user = User::parse(rules.as_bytes());
    for call in ["SETEX a 5 v", "PSETEX a 5 v", "SETNX a v"] {
        assert!(in_script(COUNTED_LOOPS, Some(&user), call).starts_with("-ERR The user"), "{call}");
        assert!(!in_script(HARDENED, Some(&user), call).starts_with('-'), "{call}");
    }
    for (call, before) in [("hset a f v", None), ("get", Some(false)), ("setnx a v", Some(false))] {
        assert_eq!(check(rules, call, COUNTED_LOOPS), before, "{call}");
        assert_eq!(check(rules, call, HARDENED), Some(true), "{call}");
    }
    let flags = |version| in_script(version, None, "COMMAND GETKEYSANDFLAGS SETEX a 5 v");
    assert!(flags(COUNTED_LOOPS).contains("+RW\r\n+access") && flags(HARDENED).contains("+OW"));
}

#[test]
fn a_script_cannot_wait_for_a_stream() {
    assert_eq!(in_script(NEWEST, None, "XREAD STREAMS s 0"), "*-1\r\n");
    let error = "-ERR xread command is not allowed with BLOCK option from scripts\r\n";
    assert_eq!(in_script(NEWEST, None, "XREAD BLOCK 0 STREAMS s 0"), error);
}

#[test]
fn scripts_get_no_statistics_of_the_node() {
    for version in [COLLECTIONS, NEWEST] {
        let replies = ["LATENCY LATEST", "LATENCY HISTOGRAM", "LATENCY RESET"];
        let replies = replies.map(|call| in_script(version, None, call));
        assert_eq!(replies, ["*0\r\n", "%0\r\n", ":0\r\n"]);
    }
    assert!(in_script(COLLECTIONS, None, "DEBUG x").ends_with("and not the others\r\n"));
    assert!(in_script(RELEASE_0_1_4, None, "INFO").contains("not allowed from script"));
    assert!(!in_script(NEWEST, None, "INFO").contains("used_memory"));
    for call in ["LOLWUT", "CLUSTER RESET", "SHUTDOWN"] {
        assert!(in_script(NEWEST, None, call).contains("not allowed from script"), "{call}");
    }
}

/// Returns everything that a log entry can learn about commands and permissions.
fn observable_table(version: u16) -> String {
    let mut text = ["COMMAND", "COMMAND DOCS", "COMMAND COUNT", "ACL CAT"]
        .map(|call| alone(version, call))
        .concat();
    for category in names(alone(version, "ACL CAT").as_bytes()) {
        text += &alone(version, &format!("ACL CAT {category}"));
        text += &alone(version, &format!("COMMAND LIST FILTERBY ACLCAT {category}"));
    }
    for name in COLLECTION_COMMANDS.split(' ') {
        for call in ["ACL SETUSER ada +?", "ACL SETUSER ada +?|k", "COMMAND INFO ?"] {
            text += &alone(version, &call.replace('?', name));
        }
        for arguments in ["", " a", " 1 a", " a 1 b", " a b c d e"] {
            let call = format!("{name}{arguments}");
            text += &alone(version, &call);
            text += &alone(version, &format!("COMMAND GETKEYSANDFLAGS {call}"));
            text += &alone(version, &format!("ACL DRYRUN default {call}"));
            for rules in ["~* +@hash +@list", "~* +hset +@fast", "%R~a +@all", "%W~a %R~b +@all"] {
                text += &format!("{:?}", check(rules, &call, version));
            }
        }
    }
    text
}

/// Commands of version 5, one for each form of key specification.
const COLLECTION_COMMANDS: &str = "hset hget hlen hdel hgetdel hexpire sadd spop smove sinter \
    sintercard sinterstore zadd zunionstore zrangestore zmpop lpush lmove blpop sort sort_ro";

/// The digests were taken from the releases of these versions.
#[test]
fn released_versions_describe_commands_and_permissions_unchanged() {
    let digests = [COUNTED_LOOPS, HARDENED, COLLECTIONS].map(|version| {
        format!("{:016x}", xxhash_rust::xxh3::xxh3_64(observable_table(version).as_bytes()))
    });
    assert_eq!(digests, ["f990846031da8dae", "a2f9d92562197f57", "e5dff896f46f80cb"]);
}

/// The digests were taken from release 0.1.5, at the versions 6 to 11.
#[test]
fn the_documentation_of_stored_scripts_is_unchanged() {
    let digests = Vec::from_iter((STREAMS..=RELEASE_0_1_5).map(|version| {
        xxhash_rust::xxh3::xxh3_64(in_script(version, None, "COMMAND DOCS").as_bytes())
    }));
    let expected = [
        0x7c57_13b4_475b_b2c2,
        0xdc6c_3af5_a7ac_f254,
        0x537a_b9db_37ed_886e,
        0xae81_e43d_4367_321b,
        0x27fb_d276_9ed1_fa66,
        0x36d6_a4f1_7c03_b037,
    ];
    assert_eq!(digests, expected);
}

#[test]
fn scripts_get_no_documentation_from_version_12() {
    assert_eq!(in_script(NEWEST, None, "COMMAND DOCS get"), "%0\r\n");
    assert!(alone(NEWEST, "COMMAND DOCS get").contains("summary"));
    assert_eq!(in_script(NEWEST, None, "OBJECT HELP"), "*0\r\n");
    for name in listed(NEWEST).iter().filter(|name| name.ends_with("|help")) {
        let call = name.replace('|', " ");
        let reply = in_script(NEWEST, None, &call);
        assert!(reply == "*0\r\n" || reply.contains("not allowed from script"), "{name}");
    }
    assert!(in_script(RELEASE_0_1_5, None, "OBJECT HELP").contains("Subcommands are"));
}

#[test]
fn the_options_of_version_9_are_not_described_before() {
    let docs = |version| alone(version, "COMMAND DOCS bitop geosearch geosearchstore hsetex");
    for word in ["ANDOR", "polygon", "key-condition", "bit by bit"] {
        assert!(!docs(SHARDS).contains(word) && docs(NEWEST).contains(word), "{word}");
    }
}

#[test]
fn version_9_reports_no_modules() {
    for call in ["COMMAND DOCS", "COMMAND", "ACL CAT", "MODULE HELP"] {
        let reply = alone(RELEASE_0_1_3, call);
        assert!(!["json", "bloom", "built in"].iter().any(|it| reply.contains(it)), "{call}");
    }
    assert!(alone(RELEASE_0_1_3, "ACL SETUSER ada +@json").contains("Unknown command or category"));
}
