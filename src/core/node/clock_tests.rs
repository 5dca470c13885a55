//! Clocks that are wrong, in clusters whose messages arrive at once.

use std::time::Duration;

use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Member, MemberList, NodeId, Op, Role, cluster_version};

use crate::{
    Instant, NextSegment, Node, NodeConfig, Now, Options, Output, Record, Recovery, ReplyTo,
};

const DAY_MS: i64 = 86_400_000;

/// The initial time of correct clocks.
const START_MS: u64 = 1_800_000_000_000;

/// How far log time may be from where it should be: heartbeats take their time.
const SLACK_MS: u64 = 100;

struct World {
    nodes: Vec<Node>,
    /// How far each clock is off.
    offsets_ms: Vec<i64>,
    is_up: Vec<bool>,
    elapsed_ms: u64,
    /// Log times of all batches, by the terms and indexes of their first entries.
    times: Vec<(u64, u64, u64)>,
}

impl World {
    /// Voters whose clocks are off by so much.
    fn new(offsets_ms: &[i64]) -> World {
        let count = u16::try_from(offsets_ms.len()).unwrap();
        let member = |id| Member::parse(&format!("{id}=a:{id}/b:{id}"), Role::Voter).unwrap();
        let members = MemberList::new((1..=count).map(member).collect()).unwrap();
        let node = |id: u16| {
            let seed = u64::from(id);
            let config = NodeConfig { seed, ..NodeConfig::new(NodeId(id), members.clone()) };
            let mut node = Node::new(config, Recovery::new(7), 1 << 30);
            (1..=count).for_each(|other| {
                node.cluster().set_version_of(NodeId(other), cluster_version::NEWEST)
            });
            node
        };
        World {
            nodes: (1..=count).map(node).collect(),
            offsets_ms: offsets_ms.to_vec(),
            is_up: vec![true; offsets_ms.len()],
            elapsed_ms: 0,
            times: Vec::new(),
        }
    }

    fn now(&self, at: usize) -> Now {
        Now {
            monotonic: Instant::default().after(Duration::from_millis(self.elapsed_ms)),
            wall_ms: (START_MS + self.elapsed_ms).checked_add_signed(self.offsets_ms[at]).unwrap(),
        }
    }

    /// Runs one turn of each node. Messages arrive in the same millisecond.
    fn turn(&mut self) {
        for at in 0..self.nodes.len() {
            if !self.is_up[at] {
                continue;
            }
            let now = self.now(at);
            let (node, mut out) = (&mut self.nodes[at], Output::default());
            node.tick(&now);
            while node.poll(&mut out) {}
            node.seal(&now, &mut out);
            for (lsn, record) in out.records.drain(..) {
                node.storage().mark_durable(lsn);
                if let Record::Batch(batch) = record {
                    let header = batch.header();
                    let (term, first) = (header.term.0, header.first_index.0);
                    self.times.push((term, first, header.log_time.0));
                }
            }
            let durable = node.raft().log().durable_lsn();
            node.storage().set_log_capacity(durable, 1 << 30, NextSegment::Ready);
            for (to, message) in out.messages.drain(..) {
                let other = usize::from(to.0) - 1;
                if self.is_up[other] {
                    let now = self.now(other);
                    let from = NodeId(u16::try_from(at + 1).unwrap());
                    self.nodes[other].receive(&now, from, message).unwrap();
                }
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms {
            self.elapsed_ms += 1;
            self.turn();
        }
    }

    fn leader(&self) -> Option<usize> {
        (0..self.nodes.len()).find(|at| self.is_up[*at] && self.nodes[*at].is_ready())
    }

    /// Makes the node at this position the leader.
    fn elect(&mut self, at: usize) {
        for _ in 0..100 {
            match self.leader() {
                Some(leader) if leader == at => return,
                Some(leader) => {
                    let now = self.now(leader);
                    let _ = self.nodes[leader]
                        .cluster()
                        .transfer(&now, NodeId(u16::try_from(at + 1).unwrap()).into());
                }
                None => {}
            }
            self.pass(50);
        }
        panic!("node {} never leads", at + 1);
    }

    /// The log time of a write that is made now, and how far it is from a right clock.
    fn write(&mut self) -> (u64, i64) {
        let leader = self.leader().expect("somebody leads");
        let now = self.now(leader);
        let to = ReplyTo::new(1, 1);
        let command = Command::new(Op::Delete { key: b"k" });
        let foretold = self.nodes[leader].replicated().log_time_now(&now);
        let _ = self.nodes[leader].write(&now, to, &command, &Options::default());
        self.turn();
        let last = self.nodes[leader].raft().log().end().time;
        assert_eq!(last, foretold);
        let [time, right] =
            [last.0, START_MS + self.elapsed_ms].map(|ms| i64::try_from(ms).unwrap());
        (last.0, time - right)
    }

    /// Executes a command that writes.
    fn call(&mut self, line: &str) {
        let (leader, mut bytes) = (self.leader().expect("somebody leads"), Vec::new());
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        Call::encode(0, words.into_iter(), &mut bytes);
        let call = Call::decode(&bytes).unwrap();
        let (now, command) = (self.now(leader), Command::new(Op::Call(call)));
        let _ = self.nodes[leader].write(&now, ReplyTo::new(1, 1), &command, &Options::default());
        self.pass(100);
    }

    /// Whether the key exists, on which all nodes agree.
    fn has(&self, key: &str) -> bool {
        let has = |node: &Node| node.store().get(key.as_bytes()).is_some();
        assert!(self.nodes.iter().all(|it| it.state().hash() == self.nodes[0].state().hash()));
        has(&self.nodes[0])
    }

    fn set_clocks(&mut self, offset_ms: i64) {
        self.offsets_ms.fill(offset_ms);
    }

    fn assert_right(&mut self) {
        let (_, off) = self.write();
        assert!(off.unsigned_abs() <= SLACK_MS, "log time is off by {off} ms");
    }

    /// In the order of the log.
    fn assert_never_back(&mut self) {
        self.times.sort_by_key(|(term, first, _)| (*first, *term));
        assert!(self.times.is_sorted_by_key(|(_, _, time)| *time), "{:?}", self.times);
    }
}

#[test]
fn one_wrong_clock_does_not_move_log_time_under_any_leader() {
    for off in [DAY_MS, -DAY_MS] {
        for wrong in 0..3 {
            let mut offsets = [0; 3];
            offsets[wrong] = off;
            let mut world = World::new(&offsets);
            for leader in [0, 1, 2, 0] {
                world.elect(leader);
                world.assert_right();
                world.pass(300);
                world.assert_right();
            }
            world.assert_never_back();
        }
    }
}

#[test]
fn two_wrong_clocks_of_five_do_not_move_log_time() {
    let mut world = World::new(&[DAY_MS, 0, -DAY_MS, 0, 0]);
    for leader in 0..5 {
        world.elect(leader);
        world.assert_right();
    }
    world.assert_never_back();
}

#[test]
fn the_clock_of_a_failed_voter_still_counts() {
    let mut world = World::new(&[0, -DAY_MS, 0]);
    world.elect(0);
    world.pass(200);
    world.is_up[2] = false;
    for _ in 0..10 {
        world.pass(1000);
        world.assert_right();
    }
    // The next leader also has a clock reading of the dead node.
    world.is_up[2] = true;
    world.elect(2);
    world.pass(200);
    world.is_up[2] = false;
    world.pass(3000);
    world.assert_right();
    world.assert_never_back();
}

#[test]
fn clocks_that_jump_while_leaders_change() {
    let mut world = World::new(&[0, 0, 0]);
    for round in 0..12 {
        world.offsets_ms = vec![0; 3];
        world.offsets_ms[round % 3] = [DAY_MS, -DAY_MS, 90_000][round % 2 + round / 6];
        world.elect((round / 2) % 3);
        world.pass(200);
        world.assert_right();
    }
    world.assert_never_back();
}

#[test]
fn log_time_waits_for_clocks_that_were_all_set_back() {
    let mut world = World::new(&[1000, 1000, 1000]);
    world.elect(0);
    let (before, _) = world.write();
    world.offsets_ms = vec![0; 3];
    world.pass(2000);
    let (after, _) = world.write();
    assert!((before + 1700..=before + 1810).contains(&after), "{before}, {after}");
    world.pass(12_000);
    world.assert_right();
    world.assert_never_back();
}

#[test]
fn only_clocks_that_count_are_reported() {
    for (voters, is_reported) in [(1, true), (2, true), (3, false)] {
        let mut world = World::new(&vec![0; voters]);
        world.elect(0);
        world.offsets_ms[0] = DAY_MS;
        world.pass(2);
        assert_eq!(world.nodes[0].take_clock_jump().is_some(), is_reported, "{voters} voters");
        assert_eq!(world.nodes[0].take_clock_jump(), None);
    }
}

#[test]
fn every_member_reads_at_the_time_of_the_leader_also_after_a_correction() {
    for offsets_ms in [&[0, -DAY_MS][..], &[0, -DAY_MS, 0], &[0, -DAY_MS, 0, DAY_MS, 0]] {
        let mut world = World::new(offsets_ms);
        world.elect(0);
        for jump_ms in [0, DAY_MS, -DAY_MS] {
            world.offsets_ms.iter_mut().for_each(|offset| *offset += jump_ms);
            world.pass(11_000);
            let expected = world.now(0).wall_ms;
            for node in &world.nodes {
                let time = node.state().read_time.0;
                assert!(time.abs_diff(expected) <= SLACK_MS, "{offsets_ms:?}, {jump_ms}: {time}");
            }
        }
    }
}

#[test]
fn a_short_jump_of_all_clocks_has_no_effect() {
    for (voters, off) in [(1, 365 * DAY_MS), (1, -DAY_MS), (3, 365 * DAY_MS), (3, -DAY_MS)] {
        let mut world = World::new(&vec![0; voters]);
        world.elect(0);
        world.call("SET before v EX 3600");
        world.set_clocks(off);
        world.pass(500);
        world.call("SET during v EX 5");
        world.pass(500);
        world.set_clocks(0);
        world.pass(2000);
        world.assert_right();
        assert!(world.has("before") && world.has("during"));
        world.pass(3000);
        assert!(world.has("before") && !world.has("during"));
        world.assert_never_back();
    }
}

#[test]
fn log_time_returns_to_corrected_clocks() {
    for (voters, starts_wrong) in [(1, false), (1, true), (2, false), (3, false)] {
        let mut world = World::new(&vec![if starts_wrong { 365 * DAY_MS } else { 0 }; voters]);
        world.elect(0);
        world.set_clocks(365 * DAY_MS);
        world.pass(11_000);
        assert!(world.write().1 > 364 * DAY_MS);
        world.call("LEASE GRANT 5000");
        world.call("SET expired v PX 50");
        world.call("SET unremoved v PX 150");
        world.call("CLIENT PAUSE 3600000 WRITE");
        world.call("CLIENT PAUSE 3600000 WRITE");
        let store = world.nodes[0].store();
        assert!(store.expiry().due_items(store.time()).any(|it| it.key() == b"unremoved"));
        world.set_clocks(0);
        world.pass(2000);
        world.assert_right();
        world.call(&format!("SET session v PXAT {}", START_MS + 3_600_000));
        assert!(world.has("session") && !world.has("expired") && !world.has("unremoved"));
        assert!(world.nodes[0].store().leases.has_any(), "a lease keeps its remaining time");
        // It has not aged during the pause.
        world.pass(5000);
        assert!(!world.nodes[0].store().leases.has_any());
    }
}

#[test]
fn log_time_does_not_go_back_to_a_time_that_cannot_be_right() {
    // The log of the first leader shows that the time has passed.
    let mut world = World::new(&[0; 3]);
    world.elect(0);
    world.elect(1);
    world.set_clocks(-DAY_MS);
    world.pass(3000);
    world.assert_never_back();
    // A new leader cannot tell, and trusts the clocks.
    world.elect(2);
    assert!(world.write().1.abs_diff(-DAY_MS) <= SLACK_MS);
    // The release did not exist then.
    let mut world = World::new(&[0]);
    world.elect(0);
    world.set_clocks(-365 * DAY_MS);
    world.pass(3000);
    world.assert_never_back();
}

#[test]
fn one_clock_does_not_set_log_time_back() {
    for voters in [2, 3] {
        let mut world = World::new(&vec![0; voters]);
        world.elect(0);
        world.pass(200);
        world.is_up[voters - 1] = voters == 2;
        world.offsets_ms[0] = -DAY_MS;
        world.pass(3000);
        world.write();
        world.assert_never_back();
    }
}
