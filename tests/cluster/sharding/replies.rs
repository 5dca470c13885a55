//! Checks the classification of errors against the texts that a server sends.

use kvorum::client::{Client, Error, Options};
use kvorum_machine::replies::{ErrorClass, classify};
use kvorum_protocol::cluster_version::SHARDS;

use crate::support::cluster::Cluster;
use crate::support::server::Server;
use crate::support::until;

const EMPTY_STEP: &[&str] = &["SHARD", "STEP", ""];

fn error_of(address: &str, words: &[&str]) -> Error {
    Client::unrouted([address], Options::default()).unwrap().command(words).unwrap_err()
}

#[test]
fn refused_commands_are_classified() {
    let server = Server::start(&[]);
    for (words, class) in [
        (EMPTY_STEP, ErrorClass::UnknownStep),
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
    cluster.start_node(1);
    cluster.start_node(2);
    let leader = cluster.leader();
    let error = error_of(cluster.address(leader), EMPTY_STEP);
    assert_eq!(classify(&error), ErrorClass::Transient, "{error}");

    cluster.start_node_with(3, &["--hold-cluster-version", &(SHARDS - 1).to_string()]);
    until("the refusal is final", || {
        let error = error_of(cluster.address(leader), EMPTY_STEP);
        (classify(&error) == ErrorClass::Other).then_some(())
    });
}
