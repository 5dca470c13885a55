//! Under an older cluster version, entries are applied as the release of that version applies them.

use kvorum_commands::acl::User;
use kvorum_commands::cluster_version_of;
use kvorum_commands::{ScriptKeys, Writes, run, run_for_script, run_transaction};
use kvorum_protocol::cluster_version::{COMMANDS, COUNTED_LOOPS, HARDENED, NEWEST};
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
    run_for_script(user, &mut keys, args.load(Call::written(&bytes)), usize::MAX, &mut out);
    String::from_utf8(out).unwrap()
}

#[test]
fn a_newer_command_is_unknown_wherever_it_is_applied() {
    let released = names(alone(COUNTED_LOOPS, "COMMAND LIST").as_bytes());
    let listed = include_str!("../../table/released.txt");
    assert_eq!(released, listed.lines().collect::<Vec<_>>());
    let mut newer = names(alone(NEWEST, "COMMAND LIST").as_bytes());
    newer.retain(|name| !released.contains(name));
    // A name that no release has shows the replies to expect.
    for name in newer.iter().map(String::as_str).chain(["nosuch", "lease|nosuch"]) {
        let call = name.replace('|', " ");
        assert!(alone(COUNTED_LOOPS, &call).starts_with("-ERR unknown "), "{name}");
        assert!(in_transaction(COUNTED_LOOPS, &call).starts_with("*1\r\n-ERR unknown "), "{name}");
        assert!(in_script(COUNTED_LOOPS, None, &call).starts_with("-ERR Unknown "), "{name}");
        assert_eq!(check("+@all", &call, COUNTED_LOOPS), None, "{name}");
        let rule = alone(COUNTED_LOOPS, &format!("ACL SETUSER ada -{name}"));
        assert!(rule.contains("Unknown command or category"), "{name}");
    }
    for name in newer {
        let bytes = transaction(&name.replace('|', " "));
        let op = Op::Transaction(Transaction::decode(&bytes).unwrap());
        assert!(op.cluster_version() > COUNTED_LOOPS, "{name}");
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
