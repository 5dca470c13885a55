//! A member on an earlier release. The first supports only version 3 of the peer protocol.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use bytes::Bytes;
use kvorum_protocol::NodeId;
use kvorum_protocol::peer::frame::{FRAME_HEAD_BYTES, Phase, frame_bytes, kind};
use kvorum_protocol::peer::handshake::{Acceptor, Step};
use kvorum_protocol::peer::wire::{self, Frame};
use kvorum_protocol::peer::{Introduction, Lane, Message};

use crate::support::cluster::Cluster;
use crate::support::{PATIENCE, until};

use super::caller::{call, introduction};
use super::{assert_works, lines};

/// That release is a member only while the cluster is at version 1.
const HELD: [&str; 2] = ["--hold-cluster-version", "1"];

/// A mock that listens at the address of node 3.
struct OldMember {
    listener: TcpListener,
    own: Introduction,
    /// The protocol versions that each node has offered on each lane.
    offered: BTreeMap<(NodeId, bool), Vec<u16>>,
}

impl OldMember {
    fn new(cluster: &Cluster) -> OldMember {
        let listener = TcpListener::bind(cluster.peer_address(3)).expect("its port is free");
        listener.set_nonblocking(true).expect("an option can be set");
        OldMember { listener, own: introduction(cluster, 3, 1), offered: BTreeMap::new() }
    }

    /// Accepts a connection, and returns its HELLO and its sender.
    fn hello(&self) -> (TcpStream, Vec<u8>) {
        let mut socket = until("a member calls", || self.listener.accept().ok()).0;
        socket.set_nonblocking(false).expect("an option can be set");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
        let hello = next_frame(&mut socket, Phase::Handshake);
        (socket, hello)
    }

    /// Admits the next peer if it offers version 3.
    fn serve(&mut self, cluster: &Cluster) -> Option<(Introduction, TcpStream)> {
        let (mut socket, hello) = self.hello();
        let number = |at: usize| u16::from_le_bytes([hello[at], hello[at + 1]]);
        let (version, from) = (number(FRAME_HEAD_BYTES), NodeId(number(FRAME_HEAD_BYTES + 4)));
        let is_bulk = hello[FRAME_HEAD_BYTES + 3] == 1;
        self.offered.entry((from, is_bulk)).or_default().push(version);
        if version != 3 {
            socket.write_all(&refusal()).expect("the caller reads");
            return None;
        }
        Some(self.admit(cluster, socket, &hello))
    }

    /// Completes a handshake.
    fn admit(
        &self,
        cluster: &Cluster,
        mut socket: TcpStream,
        hello: &[u8],
    ) -> (Introduction, TcpStream) {
        let mut acceptor = Acceptor::new(self.own.clone(), None);
        let (mut out, members) = (Vec::new(), cluster.member_list());
        assert_eq!(acceptor.receive(hello, &members, &mut out), Ok(Step::Wait));
        socket.write_all(&std::mem::take(&mut out)).expect("the caller reads");
        let proof = next_frame(&mut socket, Phase::Handshake);
        match acceptor.receive(&proof, &members, &mut out) {
            Ok(Step::Judge(theirs)) => {
                acceptor.accept(&mut out);
                socket.write_all(&out).expect("the caller reads");
                (theirs, socket)
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Returns that release's reply to an unknown version.
fn refusal() -> Vec<u8> {
    let sentence = b"node 3 speaks version 3 of the peer protocol and the other side version 4";
    let mut frame = vec![0; FRAME_HEAD_BYTES + 32];
    frame.extend_from_slice(sentence);
    let length = u32::try_from(frame.len()).expect("it is short");
    frame[4..8].copy_from_slice(&length.to_le_bytes());
    (frame[8], frame[9]) = (kind::REFUSED, 1);
    let crc = crc32fast::hash(&frame[4..]);
    frame[..4].copy_from_slice(&crc.to_le_bytes());
    frame
}

fn next_frame(socket: &mut TcpStream, phase: Phase) -> Vec<u8> {
    let mut frame = vec![0; FRAME_HEAD_BYTES];
    socket.read_exact(&mut frame).expect("a frame comes");
    loop {
        let length = frame_bytes(&frame, phase).expect("nodes speak the protocol");
        let had = frame.len();
        match length {
            Some(length) if length == had => return frame,
            // The length of an Append is known once its header is complete.
            _ => frame.resize(length.unwrap_or(had + 1), 0),
        }
        socket.read_exact(&mut frame[had..]).expect("the rest of it comes");
    }
}

#[test]
fn an_old_member_is_contacted_in_its_protocol_version() {
    let mut cluster = Cluster::start_with(3, 0, &HELD);
    cluster.kill(3);
    let leader = cluster.leader_of(&[1, 2]);
    let mut old = OldMember::new(&cluster);
    let mut open = Vec::new();
    while open.len() < 4 {
        open.extend(old.serve(&cluster));
    }
    for (lane, versions) in &old.offered {
        assert_eq!(versions, &[4, 3], "{lane:?}");
    }
    let is_leaders = |(theirs, _): &&mut (Introduction, TcpStream)| {
        usize::from(theirs.from.0) == leader && theirs.lane == Lane::Control
    };
    let (_, offered) = open.iter_mut().find(is_leaders).expect("all lanes are there");
    for _ in 0..3 {
        loop {
            let frame = next_frame(offered, Phase::Open);
            assert!(frame[8] <= kind::STATE_DIFFERS, "version 3 has no kind {:#x}", frame[8]);
            let decoded = wire::decode(&Bytes::from(frame)).expect("a message");
            if matches!(decoded, Frame::Message(Message::Heartbeat { .. })) {
                break;
            }
        }
    }
    // The member may have been upgraded when it returns.
    old.offered.clear();
    drop(open);
    while old.offered.len() < 4 {
        old.serve(&cluster);
    }
    assert!(old.offered.values().all(|versions| versions[0] == 4), "{:?}", old.offered);
    drop(old);
    cluster.start_node(3);
    cluster.wait_until_applied(&[1, 2, 3]);
    assert_works(&cluster);
    for id in 1..=3 {
        let exit = cluster.terminate(id);
        assert!(lines(&exit, "version").is_empty(), "{}", exit.stderr);
    }
}

/// Release 0.1.3 closes the connection if that field is not 0.
#[test]
fn frames_have_a_head_crc_only_from_cluster_version_10_on() {
    let mut cluster = Cluster::start_with(3, 0, &["--hold-cluster-version", "9"]);
    cluster.kill(3);
    for version in [9, 10] {
        let mut member = OldMember::new(&cluster);
        member.own.cluster_version = version;
        let mut open = Vec::from_iter((0..4).map(|_| {
            let (socket, hello) = member.hello();
            member.admit(&cluster, socket, &hello)
        }));
        let (_, bulk) = open.iter_mut().find(|it| it.0.lane == Lane::Bulk).expect("a bulk lane");
        let mut frames = std::iter::repeat_with(|| next_frame(bulk, Phase::Open));
        let presence = frames.find(|frame| frame[8] == kind::PRESENCE).unwrap();
        assert_eq!(presence[10..12] != [0, 0], version == 10);
    }
}

/// The old release refuses the first attempt, and the new release accepts the second.
#[test]
fn a_member_upgraded_during_the_handshake_is_reconnected() {
    let mut cluster = Cluster::start_with(3, 0, &HELD);
    cluster.kill(3);
    let mut old = OldMember::new(&cluster);
    let mut open = Vec::new();
    while open.len() < 4 {
        open.extend(old.serve(&cluster));
    }
    old.offered.clear();
    let own = old.own.clone();
    let _standing = call(&cluster, own).unwrap_or_else(|failure| panic!("{failure:?}"));
    let is_called = |old: &OldMember| {
        [false, true].iter().all(|is_bulk| old.offered.contains_key(&(NodeId(1), *is_bulk)))
    };
    while !is_called(&old) {
        old.serve(&cluster);
    }
    assert!(old.offered.values().all(|versions| versions[0] == 4), "{:?}", old.offered);
}
