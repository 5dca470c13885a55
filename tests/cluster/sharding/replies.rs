//! Checks the classification of errors against the texts that a server sends.

use kvorum::client::{Client, Error, Options};
use kvorum_machine::replies::{ErrorClass, classify};
use kvorum_protocol::cluster_version::SHARDS;

use crate::support::cluster::Cluster;
use crate::support::server::Server;
use crate::support::until;

/// A write that needs a cluster version above [`SHARDS`].
const NEW_COMMAND: &[&str] = &["MCSET", "key", "value"];

fn error_of(address: &str, words: &[&str]) -> Error {
    Client::unrouted([address], Options::default()).unwrap().command(words).unwrap_err()
}

#[test]
fn refused_commands_are_classified() {
    let server = Server::start(&[]);
    for (words, class) in [
        (&["SHARD", "STEP", ""][..], ErrorClass::UnknownStep),
        (&["NOSUCHCOMMAND"], ErrorClass::UnknownCommand),
        (&["FUNCTION", "DELETE", "absent"], ErrorClass::UnknownLibrary),
        (&["INCRBY", "key", "word"], ErrorClass::Other),
    ] {
        let error = error_of(server.address(), words);
        assert_eq!(classify(&error), class, "{error}");
    }
}

#[test]
fn a_low_cluster_version_is_transient_until_an_old_member_reports() {
    let mut cluster = Cluster::prepare(3, 0, &[]);
    let hold = ["--hold-cluster-version", &SHARDS.to_string()];
    (1..=3).for_each(|id| cluster.start_node_with(id, &hold));
    cluster.wait_until_applied(&[1, 2, 3]);
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=2).for_each(|id| cluster.start_node(id));
    let leader = cluster.leader();
    let error = error_of(cluster.address(leader), NEW_COMMAND);
    assert_eq!(classify(&error), ErrorClass::Transient, "{error}");

    cluster.start_node_with(3, &hold);
    until("the refusal is final", || {
        let error = error_of(cluster.address(leader), NEW_COMMAND);
        (classify(&error) == ErrorClass::Other).then_some(())
    });
}
