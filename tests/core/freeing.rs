//! Writes at the memory limit while a snapshot still needs deleted keys, on one node in virtual
//! time. The test acts as the snapshot's disk.

use std::time::Duration;

use kvorum_core::delays::Delay;
use kvorum_core::{Evict, Node, NodeConfig, Now, Options, Output, ReplyTo, WriteOutcome};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op};

use crate::support::driver::{Driver, lone_config, start};

const KEYS: usize = 20_000;

/// The keys take about twice as much.
const LIMIT: u64 = 4 << 20;

struct Server {
    node: Node,
    now: Now,
    out: Output,
    /// The number of items that the snapshot has yet to receive.
    unsaved: u64,
}

impl Driver for Server {
    fn parts(&mut self) -> (&mut Node, &Now, &mut Output) {
        (&mut self.node, &self.now, &mut self.out)
    }

    fn on_polled(&mut self) {
        let reply = &self.out.values.bytes;
        assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
    }
}

impl Server {
    /// Starts a node with many keys in database 0 and one key in database 1, and begins a snapshot.
    fn in_snapshot(evict: Evict) -> Server {
        let node = start(NodeConfig { evict, ..lone_config() }, &[]);
        let now = Now { wall_ms: 1_700_000_000_000, ..Now::default() };
        let mut server = Server { node, now, out: Output::default(), unsaved: 0 };
        server.wait();
        let fill = format!("for i = 1, {KEYS} do redis.call('SETRANGE', i, 400, 'x') end");
        server.run(0, &["EVAL", &fill, "0"]);
        server.run(1, &["SET", "kept", "1"]);
        let head = server.node.storage().snapshot_walk().begin().expect("the node is idle");
        server.unsaved = head.keys;
        server
    }

    fn set_limit(&mut self, bytes: u64) {
        self.node.settings().set_memory_max(Some(bytes));
    }

    /// Lets several election timeouts pass, during which the disk takes nothing.
    fn wait(&mut self) {
        for _ in 0..1000 {
            self.now.monotonic = self.now.monotonic.after(Duration::from_millis(10));
            self.turn();
        }
    }

    fn turn(&mut self) {
        self.node.tick(&self.now);
        self.run_until_idle();
    }

    fn write(&mut self, database: u8, words: &[&str]) -> WriteOutcome {
        let mut call = Vec::new();
        Call::encode(database, words.iter().map(|word| word.as_bytes()), &mut call);
        let command = Command::new(Op::Call(Call::written(&call)));
        self.node.write(&self.now, ReplyTo::new(0, 0), &command, &Options::default())
    }

    fn append(&mut self, database: u8, words: &[&str]) {
        let outcome = self.write(database, words);
        assert!(matches!(outcome, WriteOutcome::Waiting(_)), "{words:?}: {outcome:?}");
    }

    fn run(&mut self, database: u8, words: &[&str]) {
        self.append(database, words);
        self.wait();
    }

    fn save_strays(&mut self) {
        while let Some((items, _)) = self.node.storage().snapshot_walk().take_strays() {
            self.unsaved -= u64::from(items);
        }
    }

    /// Checks that a write waits while the disk takes nothing, and runs once it takes the deleted
    /// keys, although the walk has not advanced.
    fn assert_write_waits_for_disk(&mut self) {
        let write = ["SETRANGE", "new", "1000", "x"];
        for _ in 0..2 {
            let outcome = self.write(0, &write);
            assert!(matches!(outcome, WriteOutcome::Later(Delay::Freeing)), "{outcome:?}");
            self.wait();
        }
        for _ in 0..100 {
            self.save_strays();
            self.turn();
        }
        self.run(0, &write);
    }

    fn assert_snapshot_is_whole(&mut self) {
        let walk = self.node.storage().snapshot_walk();
        let rest = walk.next_items(usize::MAX, usize::MAX, &mut Vec::new());
        self.save_strays();
        assert!(rest.is_last);
        assert_eq!(u64::from(rest.items), self.unsaved);
    }
}

#[test]
fn a_write_gets_the_memory_of_keys_that_were_deleted_during_a_snapshot() {
    let delete = format!("for i = 1, {KEYS} do redis.call('DEL', i) end");
    for evict in [Evict::None, Evict::Lru] {
        for deletion in [&["FLUSHDB"][..], &["EVAL", &delete, "0"]] {
            let mut server = Server::in_snapshot(evict);
            server.run(0, deletion);
            server.set_limit(LIMIT);
            server.assert_write_waits_for_disk();
            assert_eq!(server.node.store().keys(), 2, "{evict:?} after {deletion:?}");
            server.assert_snapshot_is_whole();
        }
    }
}

#[test]
fn a_small_flush_does_not_delay_the_refusal_until_the_snapshot_ends() {
    let mut server = Server::in_snapshot(Evict::None);
    server.set_limit(LIMIT);
    server.run(1, &["FLUSHDB"]);
    let outcome = server.write(0, &["SET", "new", "1"]);
    assert!(matches!(outcome, WriteOutcome::Refused(_)), "{outcome:?}");
    server.assert_snapshot_is_whole();
}

#[test]
fn growing_commands_get_the_memory_of_a_flush_that_is_not_swept_yet() {
    let mut server = Server::in_snapshot(Evict::None);
    server.set_limit(server.node.store().bytes() as u64 + 100_000);
    server.run(0, &["FLUSHDB"]);
    for key in ["a", "b", "c", "d"] {
        server.append(0, &["SETRANGE", key, "500000", "x"]);
    }
    server.run_until_idle();
    assert_eq!(server.node.store().keys(), 5);
}

#[test]
fn a_large_collection_in_the_snapshot_does_not_hold_up_the_sweep() {
    let mut server = Server::in_snapshot(Evict::None);
    server.node.storage().snapshot_walk().end();
    server.run(0, &["FLUSHDB"]);
    server.run(0, &["EVAL", "for i = 1, 20000 do redis.call('SADD', 'set', 'm' .. i) end", "0"]);
    server.node.storage().snapshot_walk().begin().expect("the node is idle");
    let mut piece = Vec::new();
    while piece.len() < 900 {
        piece.clear();
        assert!(!server.node.storage().snapshot_walk().next_items(1, 1000, &mut piece).is_last);
    }
    server.run(1, &["FLUSHDB"]);
    assert!(!server.node.store().is_flushing());
}

#[test]
fn a_pipeline_that_flushes_and_refills_stays_within_the_limit() {
    let mut server = Server::in_snapshot(Evict::None);
    server.node.storage().snapshot_walk().end();
    server.run(0, &["FLUSHALL"]);
    server.set_limit(LIMIT);
    for key in 0..60 {
        server.append(0, &["SETRANGE", &key.to_string(), "500000", "x"]);
        if key % 6 == 5 {
            server.append(0, &["FLUSHALL"]);
        }
    }
    server.run_until_idle();
    assert_eq!(server.node.applied(), server.node.raft().log().end().index);
    let bytes = server.node.store().bytes() as u64;
    assert!(bytes < LIMIT + (1 << 20), "{bytes}");
}
