//! A member that reconnects before its failure is detected: the newer connection on a lane replaces
//! the older.

use kvorum_protocol::peer::handshake::Failure;
use kvorum_protocol::peer::{Introduction, Lane, Reason};

use super::assert_works;
use super::caller::{call, introduction};
use crate::support::client::Raw;
use crate::support::cluster::Cluster;

/// Returns the HELLO that node 3 would send to node 1.
fn hello(cluster: &Cluster, boot: u64, lane: Lane, epoch: u64) -> Introduction {
    Introduction { boot, lane, epoch, ..introduction(cluster, 3, 1) }
}

#[track_caller]
fn assert_admitted(cluster: &Cluster, own: Introduction) -> Raw {
    call(cluster, own).unwrap_or_else(|failure| panic!("{failure:?}"))
}

#[track_caller]
fn is_too_old(cluster: &Cluster, own: Introduction) {
    match call(cluster, own) {
        Err(Failure::Refused { refusal, .. }) => assert_eq!(refusal.reason, Reason::Replaced),
        other => panic!("{:?}", other.err()),
    }
}

#[test]
fn a_newer_connection_replaces_the_older_one() {
    let mut cluster = Cluster::start(3);
    cluster.kill(3);
    let mut first = assert_admitted(&cluster, hello(&cluster, 70, Lane::Control, 5));
    let mut bulk = assert_admitted(&cluster, hello(&cluster, 70, Lane::Bulk, 6));
    let mut second = assert_admitted(&cluster, hello(&cluster, 70, Lane::Control, 7));
    assert_eq!(first.rest(), b"", "it was replaced");
    // A delayed HELLO and a repeated one.
    is_too_old(&cluster, hello(&cluster, 70, Lane::Control, 6));
    is_too_old(&cluster, hello(&cluster, 70, Lane::Control, 7));
    for standing in [&mut second, &mut bulk] {
        assert!(!standing.has_reply(), "it was closed for one of the other lane, or an older one");
    }
    // A new process of the member replaces the old connections on both lanes.
    let mut third = assert_admitted(&cluster, hello(&cluster, 71, Lane::Control, 1));
    assert_eq!(second.rest(), b"", "its process is gone");
    assert_eq!(bulk.rest(), b"", "its process is gone");
    // The real node replaces them too.
    cluster.start_node(3);
    cluster.wait_until_applied(&[3]);
    assert_eq!(third.rest(), b"", "its process is gone");
    assert_works(&cluster);
}
