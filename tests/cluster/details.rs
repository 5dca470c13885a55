//! Checks the [`Detail`] of errors against the texts that a server sends.

use kvorum::client::{Client, Error, Options};
use kvorum_core::Refusal;
use kvorum_machine::replies::is_transient;
use kvorum_protocol::cluster_version::ACCEPTED_MIN;
use kvorum_protocol::detail::{Detail, denied_command, states_not_applied};

use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::until;

/// A write that needs a cluster version above [`ACCEPTED_MIN`].
const NEW_COMMAND: &[&str] = &["CLIENT", "UNPAUSE"];

fn error_of(address: &str, words: &[&str]) -> Error {
    Client::unrouted([address], Options::default()).unwrap().command(words).unwrap_err()
}

#[test]
fn refused_commands_have_their_details() {
    const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() end)";
    let server = Server::start(&["--database-limits", "0=1mb"]);
    let client = Client::unrouted([server.address()], Options::default()).unwrap();
    let mut redis = Resp::connect(server.address());
    for words in [
        &["FUNCTION", "LOAD", LIBRARY][..],
        &["CONFIG", "SET", "script-steps-max", "100000"],
        &["GEOADD", "places", "1", "1", "here"],
    ] {
        redis.send(words);
        assert!(!redis.next().starts_with('-'), "{words:?}");
    }
    for (words, detail) in [
        (&["SHARD", "STEP", ""][..], Some(Detail::UnknownStep)),
        (&["NOSUCHCOMMAND", "no such key"], Some(Detail::UnknownCommand)),
        (&["XGROUP", "no such key"], Some(Detail::UnknownSubcommand)),
        (&["FUNCTION", "DELETE", "absent"], Some(Detail::UnknownLibrary)),
        (&["FUNCTION", "LOAD", LIBRARY], Some(Detail::NameInUse)),
        (&["EVAL", "while true do end", "0"], Some(Detail::ScriptSteps)),
        (&["RENAME", "absent", "other"], Some(Detail::NoSuchKey)),
        (&["XGROUP", "CREATE", "absent", "group", "0"], Some(Detail::MissingData)),
        (&["XPENDING", "absent", "group"], Some(Detail::MissingData)),
        (&["GEORADIUSBYMEMBER", "places", "absent", "1", "m"], Some(Detail::MissingData)),
        (&["JSON.GET", "places"], Some(Detail::MissingData)),
        (&["INCR", "places"], Some(Detail::MissingData)),
        (&["INCRBY", "key", "word"], None),
    ] {
        let error = client.command(words).unwrap_err();
        assert_eq!(error.detail(), detail, "{error}");
    }
    let value = "v".repeat(600 << 10);
    let full = (0..8).find_map(|key| client.command(&["SET", &key.to_string(), &value]).err());
    assert_eq!(full.unwrap().detail(), Some(Detail::OtherMemoryLimit));
}

#[test]
fn the_messages_of_limits_and_permissions_have_their_details() {
    for (refusal, detail) in [
        (Refusal::MemoryLimit, Detail::MemoryMax),
        (Refusal::ResidentLimit, Detail::OtherMemoryLimit),
        (Refusal::DatabaseLimit, Detail::OtherMemoryLimit),
    ] {
        assert_eq!(Detail::of(refusal.message()), Some(detail));
    }
    assert_eq!(Detail::of("Timeout limit was reached"), Some(Detail::SearchTimeout));
    let server = Server::start(&[]);
    assert_eq!(ask(&mut Resp::connect(server.address()), "ACL SETUSER default -incr"), "+OK");
    let denial = error_of(server.address(), &["INCR", "n"]);
    assert_eq!(denial.detail(), Some(Detail::NoPermission));
    assert_eq!(denied_command(denial.message().unwrap()), Some("incr"));
    assert!(states_not_applied(Refusal::NoLeader.message()));
}

#[test]
fn a_low_cluster_version_is_transient_until_an_old_member_reports() {
    let mut cluster = Cluster::prepare(3, 0, &[]);
    let hold = ["--hold-cluster-version", &ACCEPTED_MIN.to_string()];
    (1..=3).for_each(|id| cluster.start_node_with(id, &hold));
    cluster.wait_until_applied(&[1, 2, 3]);
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=2).for_each(|id| cluster.start_node(id));
    let leader = cluster.leader();
    let error = error_of(cluster.address(leader), NEW_COMMAND);
    assert!(is_transient(&error), "{error}");

    cluster.start_node_with(3, &hold);
    until("the refusal is final", || {
        let error = error_of(cluster.address(leader), NEW_COMMAND);
        (!is_transient(&error)).then_some(())
    });
}
