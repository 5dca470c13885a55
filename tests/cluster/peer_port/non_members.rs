//! Connections from non-members and misconfigured members, and malformed messages.

use kvorum_protocol::peer::handshake::Failure;
use kvorum_protocol::peer::{Introduction, Message, Reason, wire};
use kvorum_protocol::{ClusterId, LogIndex, NodeId, Term};

use super::caller::{call, finish, greet, introduction};
use super::{assert_logged_once, assert_works};
use crate::support::client::Raw;
use crate::support::cluster::Cluster;

#[test]
fn each_handshake_mismatch_is_rejected_and_logged_once() {
    let mut cluster = Cluster::start(3);
    let good = || introduction(&cluster, 2, 1);
    let cases = [
        (Introduction { cluster: ClusterId(7), ..good() }, Reason::Cluster, "belongs to cluster"),
        (Introduction { members: 7, ..good() }, Reason::Members, "different member lists"),
        (Introduction { from: NodeId(9), ..good() }, Reason::NotMember, "node 9 is not in the"),
        (Introduction { from: NodeId(1), ..good() }, Reason::NotMember, "node 1 is not in the"),
        (
            Introduction { incarnation: 7, ..good() },
            Reason::Amnesia,
            "the data directory of node 2 is empty or older",
        ),
    ];
    for (lie, reason, _) in &cases {
        match call(&cluster, lie.clone()) {
            Err(Failure::Refused { refusal, .. }) => assert_eq!(refusal.reason, *reason),
            other => panic!("{reason:?}: {:?}", other.err()),
        }
    }
    // A connection for node 3 reaches node 1.
    let lost = Introduction { to: NodeId(3), ..good() };
    let mut socket = Raw::connect(cluster.peer_address(1));
    match super::caller::introduce(&mut socket, lost) {
        Err(Failure::Refused { refusal, .. }) => assert_eq!(refusal.reason, Reason::WrongNode),
        other => panic!("{other:?}"),
    }
    assert_works(&cluster);
    let exit = cluster.terminate(1);
    assert_eq!(exit.code, Some(0));
    for (_, _, words) in &cases {
        assert_logged_once(&exit, words);
    }
    assert_logged_once(&exit, "node 1 answered at the address of node 3");
}

#[test]
fn a_peer_of_an_unsupported_release_is_told_to_upgrade() {
    let mut cluster = Cluster::start_with(3, 0, &["--hold-cluster-version=11"]);
    cluster.kill(3);
    let good = || introduction(&cluster, 3, 1);
    for (old, reason) in [
        (Introduction { cluster_version: 10, ..good() }, Reason::CLUSTER_VERSION),
        (Introduction { version: 3, ..good() }, Reason::Version),
    ] {
        let Err(Failure::Refused { refusal, .. }) = call(&cluster, old) else {
            panic!("{reason:?}: it is not refused")
        };
        assert_eq!(refusal.reason, reason);
        assert!(refusal.sentence.contains("to release 0.1.5"), "{refusal}");
    }
    assert!(call(&cluster, Introduction { cluster_version: 11, ..good() }).is_ok());
}

#[test]
fn bytes_of_other_protocols_close_their_connection_and_nothing_else() {
    let mut cluster = Cluster::start(3);
    let mut large = vec![0; 64];
    large[4..8].copy_from_slice(&(1_u32 << 20).to_le_bytes());
    large[8] = 1;
    let mut message = Vec::new();
    let heartbeat = Message::Heartbeat { term: Term(1 << 40), commit: LogIndex(1), round: 0 };
    wire::encode(&heartbeat, &mut message);
    for garbage in [&b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"[..], &large, &message] {
        let mut socket = Raw::connect(cluster.peer_address(1));
        socket.send(garbage);
        assert_eq!(socket.rest(), b"");
    }
    assert_works(&cluster);
    let exit = cluster.terminate(1);
    // The 'T' of "HTTP" is at the offset of the frame kind.
    assert_logged_once(&exit, "invalid peer protocol data: opcode 0x54 is not known");
    assert_logged_once(&exit, "invalid peer protocol data: frame is over the limit");
    assert_logged_once(&exit, "invalid peer protocol data: opcode 0x16 is not known");
}

#[test]
fn a_silent_connection_times_out() {
    let mut cluster = Cluster::start(3);
    let mut silent = Raw::connect(cluster.peer_address(1));
    assert_eq!(silent.rest(), b"");
    assert_works(&cluster);
    assert_logged_once(&cluster.terminate(1), "the handshake timed out");
}

#[test]
fn a_connection_flood_does_not_lock_members_out() {
    let mut cluster = Cluster::start(3);
    cluster.kill(3);
    let crowd: Vec<Raw> =
        (0..200).map(|at| Raw::connect(cluster.peer_address(1 + at % 2))).collect();
    cluster.start_node(3);
    cluster.kill(if cluster.leader() == 1 { 1 } else { 2 });
    assert_works(&cluster);
    drop(crowd);
}

/// A peer that has sent its HELLO has priority over any number of silent connections.
#[test]
fn silent_connections_do_not_evict_a_handshake_in_progress() {
    let mut cluster = Cluster::start(3);
    cluster.kill(3);
    let mut caller = Raw::connect(cluster.peer_address(1));
    let (mut dialer, proof) = greet(&mut caller, introduction(&cluster, 3, 1)).unwrap();
    let mut crowd: Vec<Raw> = (0..40).map(|_| Raw::connect(cluster.peer_address(1))).collect();
    // The limit on pending handshakes is exceeded by now.
    assert_eq!(crowd[0].rest(), b"");
    assert_eq!(finish(&mut caller, &mut dialer, &proof), Ok(()));
}

#[test]
fn a_member_that_sends_invalid_messages_is_disconnected() {
    let mut cluster = Cluster::start(3);
    cluster.kill(3);
    let mut bad_crc = Vec::new();
    let term = Term(cluster.node(1).status_number("term"));
    let heartbeat = Message::Heartbeat { term, commit: LogIndex(1), round: 0 };
    wire::encode(&heartbeat, &mut bad_crc);
    bad_crc[20] ^= 1;
    let mut large = bad_crc.clone();
    large[4..8].copy_from_slice(&u32::MAX.to_le_bytes());
    let mut jump = Vec::new();
    let beyond = Message::Heartbeat { term: Term(1 << 40), commit: LogIndex(1), round: 0 };
    wire::encode(&beyond, &mut jump);
    for bad in [&bad_crc, &large, &jump] {
        let own = introduction(&cluster, 3, 1);
        let mut socket = call(&cluster, own).unwrap_or_else(|failure| panic!("{failure:?}"));
        socket.send(bad);
        assert_eq!(socket.rest(), b"");
    }
    assert_works(&cluster);
    cluster.start_node(3);
    cluster.wait_until_applied(&[1, 2, 3]);
    let exit = cluster.terminate(1);
    assert_logged_once(&exit, "member 3: invalid peer protocol data: the checksum does not match");
    assert_logged_once(&exit, "member 3: invalid peer protocol data: frame is over the limit");
    assert_logged_once(&exit, "member 3: protocol violation: its term is implausibly high");
}
