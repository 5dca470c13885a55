//! The reads that a member with a grant answers by itself, and the effect of grants on writes.

use std::time::Duration;

use kvorum_core::{
    Evict, FollowerRead, Instant, NextSegment, Node, NodeConfig, Now, Options, Output, ReadPath,
    ReadScope, Recovery, ReplyTo, WriteOutcome,
};
use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_5};
use kvorum_protocol::command::Call;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{Command, LogIndex, Member, MemberList, NodeId, Op, Read, Role};

/// The positions of the members. The leader is the first, and the learner is the last.
const HOLDER: usize = 1;
const LEARNER: usize = 3;

/// Returns the delay of a message between two positions, or `None` if it is lost.
type Link = fn(usize, usize, &Message) -> Option<u64>;

/// Three voters and a learner, each of which has one turn per millisecond.
struct Cluster {
    nodes: Vec<Node>,
    ms: u64,
    link: Link,
    /// The arrival, the sender and the recipient of each message in flight.
    in_flight: Vec<(u64, usize, usize, Message)>,
}

fn id_of(at: usize) -> NodeId {
    NodeId(u16::try_from(at + 1).unwrap())
}

fn encode(line: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Call::encode(0, Vec::from_iter(line.split(' ').map(str::as_bytes)).into_iter(), &mut bytes);
    bytes
}

impl Cluster {
    fn new(configure: fn(NodeConfig) -> NodeConfig) -> Cluster {
        let member = |at| {
            let (id, role) = (id_of(at), if at == LEARNER { Role::Learner } else { Role::Voter });
            Member::parse(&format!("{id}=a:{id}/b:{id}"), role).unwrap()
        };
        let members = MemberList::new((0..4).map(member).collect()).unwrap();
        let node = |at| {
            let config = NodeConfig {
                seed: at as u64,
                read_lease: Some(Duration::from_millis(200)),
                election_timeout: Duration::from_millis(if at == 0 { 300 } else { 3000 }),
                ..NodeConfig::new(id_of(at), members.clone())
            };
            let mut node = Node::new(configure(config), Recovery::new(7), 1 << 30);
            (0..4).for_each(|other| node.cluster().set_version_of(id_of(other), NEWEST));
            node
        };
        let nodes = (0..4).map(node).collect();
        let mut cluster = Cluster { nodes, ms: 0, link: |_, _, _| Some(0), in_flight: Vec::new() };
        cluster.pass(1000);
        assert!(cluster.nodes[0].is_ready());
        cluster
    }

    /// Returns a cluster in which one follower has a grant.
    fn with_holder(configure: fn(NodeConfig) -> NodeConfig) -> Cluster {
        let mut cluster = Cluster::new(configure);
        assert_eq!(cluster.path(HOLDER, "GET k"), ReadPath::NoGrant);
        cluster.pass(60);
        assert_eq!(cluster.path(HOLDER, "GET k"), ReadPath::Local);
        cluster
    }

    fn now(&self) -> Now {
        let monotonic = Instant::default().after(Duration::from_millis(self.ms));
        Now { monotonic, wall_ms: 1_800_000_000_000 + self.ms }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms {
            self.ms += 1;
            (0..self.nodes.len()).for_each(|at| self.turn(at));
        }
    }

    fn turn(&mut self, at: usize) {
        let (now, mut out) = (self.now(), Output::default());
        let node = &mut self.nodes[at];
        for (_, from, _, message) in
            self.in_flight.extract_if(.., |it| it.0 <= self.ms && it.2 == at)
        {
            node.receive(&now, id_of(from), message).unwrap();
        }
        node.tick(&now);
        node.host().check_read_lease(&now);
        while node.poll(&mut out) {}
        node.seal(&now, &mut out);
        out.records.iter().for_each(|(lsn, _)| node.storage().mark_durable(*lsn));
        let durable = node.raft().log().durable_lsn();
        node.storage().set_log_capacity(durable, 1 << 30, NextSegment::Ready);
        for (to, message) in out.messages.drain(..) {
            let to = usize::from(to.0) - 1;
            let delay = (self.link)(at, to, &message);
            self.in_flight.extend(delay.map(|delay| (self.ms + delay, at, to, message)));
        }
    }

    fn append(&mut self, line: &str) -> LogIndex {
        let (now, bytes) = (self.now(), encode(line));
        let command = Command::new(Op::Call(Call::decode(&bytes).unwrap()));
        match self.nodes[0].write(&now, ReplyTo::new(1, 1), &command, &Options::default()) {
            WriteOutcome::Waiting(index) => index,
            other => panic!("{line}: {other:?}"),
        }
    }

    /// Returns the milliseconds until a write is committed.
    fn write(&mut self, line: &str) -> u64 {
        let (start, index) = (self.ms, self.append(line));
        while self.nodes[0].applied() < index {
            assert!(self.ms < start + 1000, "{line} is not committed");
            self.pass(1);
        }
        self.ms - start
    }

    /// Lets the members receive a write, which is not committed yet.
    fn begin_write(&mut self, line: &str) {
        self.pass(20);
        let index = self.append(line);
        self.pass(1);
        let log = self.nodes[HOLDER].raft().log();
        assert!(log.applied() < index && index <= log.end().index);
    }

    fn path(&mut self, at: usize, line: &str) -> ReadPath {
        let (now, bytes, node) = (self.now(), encode(line), &mut self.nodes[at]);
        let (read, before) = (Read::Call(Call::decode(&bytes).unwrap()), node.read_paths());
        let read = FollowerRead { scope: ReadScope::Of(&read), after: LogIndex(0), is_first: true };
        let path = node.shortcuts().path_of(&now, &read);
        let mut counts = node.read_paths().counts().zip(before.counts());
        let ((counted, _), _) = counts.find(|(after, before)| after != before).unwrap();
        assert_eq!(counted, path);
        path
    }
}

#[test]
fn a_write_in_flight_concerns_only_the_keys_that_it_can_change() {
    let mut cluster = Cluster::with_holder(|config| config);
    for (write, local, remote) in [
        ("INCR a", &["GET b", "MGET b c", "HGET h f"][..], &["GET a", "MGET b a", "DBSIZE"][..]),
        ("RENAME a b", &["GET c"], &["GET a", "TTL b"]),
        ("SETBIT bits 7 1", &["GET a"], &["BITCOUNT bits"]),
        ("PUBLISH a message", &["GET a"], &[]),
        ("EVAL redis.call('SET','b',1) 0", &[], &["GET b", "GET c"]),
        ("SWAPDB 0 1", &[], &["GET c"]),
        ("ACL SETUSER ada", &[], &["GET c"]),
    ] {
        cluster.begin_write(write);
        for (reads, path) in [(local, ReadPath::Local), (remote, ReadPath::Write)] {
            reads.iter().for_each(|it| assert_eq!(cluster.path(HOLDER, it), path, "{write}: {it}"));
        }
        cluster.pass(20);
        remote.iter().for_each(|it| assert_eq!(cluster.path(HOLDER, it), ReadPath::Local));
    }
}

#[test]
fn the_removal_of_a_lock_concerns_the_keys_of_its_lease() {
    let mut cluster = Cluster::with_holder(|config| config);
    let lease = cluster.append("LOCK lock 60000 mine");
    cluster.write(&format!("LEASE SET {lease} owner me"));
    cluster.begin_write("DEL lock");
    let has_owner = |node: &Node| node.store().item(0, b"owner").is_some();
    assert!(has_owner(&cluster.nodes[HOLDER]));
    assert_eq!(cluster.path(HOLDER, "GET owner"), ReadPath::Write);
    cluster.pass(20);
    assert!(!has_owner(&cluster.nodes[HOLDER]));
}

#[test]
fn a_member_that_keeps_lagging_gets_no_grant() {
    let mut cluster = Cluster::new(|config| config);
    let usual = cluster.write("INCR n");
    cluster.link = |_, to, message| {
        Some(if to == HOLDER && matches!(message, Message::Append(_)) { 100 } else { 0 })
    };
    (0..50).for_each(|_| _ = cluster.write("INCR n"));
    for _ in 0..2000 {
        assert_eq!(cluster.path(HOLDER, "GET k"), ReadPath::NoGrant);
        assert_eq!(cluster.write("INCR n"), usual);
    }
}

#[test]
fn a_voter_whose_round_trip_exceeds_the_interval_of_heartbeats_keeps_its_grant() {
    let mut cluster = Cluster::with_holder(|config| NodeConfig {
        heartbeat: Duration::from_millis(10),
        ..config
    });
    cluster.link = |from, to, _| Some(if from == HOLDER || to == HOLDER { 15 } else { 0 });
    for _ in 0..100 {
        cluster.pass(10);
        assert_eq!(cluster.path(HOLDER, "GET k"), ReadPath::Local);
    }
}

#[test]
fn a_write_that_may_evict_concerns_all_keys() {
    let mut cluster = Cluster::with_holder(|config| NodeConfig {
        memory_max: Some(16 << 20),
        evict: Evict::Lru,
        ..config
    });
    cluster.begin_write("SET a 1 EX 100");
    assert_eq!(cluster.path(HOLDER, "GET b"), ReadPath::Local);
    cluster.begin_write("SETRANGE large 20000000 x");
    assert_eq!(cluster.path(HOLDER, "GET b"), ReadPath::Write);
}

#[test]
fn a_key_is_not_read_locally_once_the_leader_may_have_seen_it_expire() {
    let mut cluster = Cluster::with_holder(|config| config);
    cluster.write("SET short 1 PX 100");
    cluster.pass(50);
    assert_eq!(cluster.path(HOLDER, "GET short"), ReadPath::Local);
    cluster.pass(47);
    assert_eq!(cluster.path(HOLDER, "GET short"), ReadPath::Expiry);
    assert_eq!(cluster.path(HOLDER, "GET other"), ReadPath::Local);
}

#[test]
fn a_holder_that_hangs_or_receives_no_entries_pauses_the_writes_once() {
    let hangs = |from, to, _: &Message| (from != HOLDER && to != HOLDER).then_some(0);
    let lacks_entries = |_, to, message: &Message| {
        (to != HOLDER || !matches!(message, Message::Append(_))).then_some(0)
    };
    let misses_recalls = |_, to, message: &Message| {
        (to != HOLDER || !matches!(message, Message::Append(_) | Message::Grant(_))).then_some(0)
    };
    let links: [Link; 3] = [hangs, lacks_entries, misses_recalls];
    for (link, phase) in links.into_iter().flat_map(|it| (0..50).step_by(7).map(move |ms| (it, ms)))
    {
        let mut cluster = Cluster::with_holder(|config| config);
        cluster.pass(phase);
        let usual = cluster.write("INCR n");
        cluster.link = link;
        let pause = cluster.write("INCR n");
        assert!(usual < pause && pause <= 200, "{pause} ms");
        assert_eq!(cluster.path(HOLDER, "GET n"), ReadPath::NoGrant);
        assert!((0..700).all(|_| cluster.write("INCR n") == usual));
    }
}

#[test]
fn an_idle_or_stopping_holder_releases_its_grant() {
    for stops in [false, true] {
        let mut cluster = Cluster::with_holder(|config| config);
        let usual = cluster.write("INCR n");
        if stops {
            cluster.nodes[HOLDER].cluster().stop_holding();
        }
        cluster.pass(if stops { 2 } else { 10_100 });
        cluster.link = |from, _, _| (from != HOLDER).then_some(0);
        assert_eq!(cluster.write("INCR n"), usual);
    }
}

#[test]
fn only_a_near_learner_gets_a_grant() {
    let mut cluster = Cluster::new(|config| config);
    let usual = cluster.write("INCR n");
    cluster.link = |from, to, _| Some(if from == LEARNER || to == LEARNER { 8 } else { 0 });
    cluster.pass(1100);
    for _ in 0..200 {
        assert_eq!(cluster.path(LEARNER, "GET k"), ReadPath::NoGrant);
        assert_eq!(cluster.write("INCR n"), usual);
    }
    assert_eq!(cluster.nodes[LEARNER].raft().lack_of_grant(), "distant");
    cluster.link = |_, _, _| Some(0);
    cluster.pass(200);
    assert_eq!(cluster.path(LEARNER, "GET k"), ReadPath::Local);
}

#[test]
fn a_leader_of_the_previous_release_gets_no_request() {
    let mut cluster = Cluster::new(|config| config);
    cluster.nodes[HOLDER].cluster().set_version_of(id_of(0), RELEASE_0_1_5);
    cluster.link = |_, _, message| {
        assert!(!matches!(message, Message::Grant(_)));
        Some(0)
    };
    cluster.path(HOLDER, "GET k");
    cluster.pass(200);
    assert_eq!(cluster.nodes[HOLDER].raft().lack_of_grant(), "old_leader");
}

#[test]
fn a_late_frame_does_not_set_back_the_time_of_a_member() {
    let mut cluster = Cluster::new(|config| config);
    cluster.link = |_, _, message| Some(if let Message::Time { .. } = message { 200 } else { 0 });
    cluster.pass(60);
    cluster.link = |_, _, _| Some(0);
    for _ in 0..250 {
        cluster.pass(1);
        let time = |at: usize| cluster.nodes[at].replicated().log_time_now(&cluster.now()).0;
        assert!(time(0).abs_diff(time(HOLDER)) <= 2);
    }
}
