//! Leases and locks on one node in virtual time: expiry, and the order of waiters.

mod ids;
mod locks;
mod outages;
mod upgrade;

use std::time::Duration;

use kvorum_core::{
    Node, NodeConfig, Now, Options, Output, Record, ReplyTo, TimedRequest, WriteOutcome,
};
use kvorum_protocol::command::{Call, Check, Transaction, TransactionBuilder};
use kvorum_protocol::{Command, LogIndex, Lsn, Op};

use crate::support::driver::{Driver, lone_config, start};

/// A lone node with a disk that keeps everything.
pub struct World {
    pub node: Node,
    now: Now,
    records: Vec<(Lsn, Record)>,
    out: Output,
    /// The bytes of the last reply.
    reply: Option<Vec<u8>>,
    /// The writes whose duration the node has measured.
    pub timed: Vec<TimedRequest>,
}

impl Driver for World {
    fn parts(&mut self) -> (&mut Node, &Now, &mut Output) {
        (&mut self.node, &self.now, &mut self.out)
    }

    fn on_polled(&mut self) {
        if !self.out.replies.is_empty() {
            self.reply = Some(self.out.values.bytes.clone());
        }
        self.timed.append(&mut self.out.timed);
    }

    fn on_sealed(&mut self) {
        self.records.append(&mut self.out.records);
    }
}

impl World {
    pub fn new() -> World {
        let now = Now { wall_ms: 1_700_000_000_000, ..Now::default() };
        let (node, out) = (start(lone_config(), &[]), Output::default());
        let mut world = World { node, now, records: vec![], out, reply: None, timed: vec![] };
        world.settle();
        assert!(world.node.is_ready());
        world
    }

    /// Runs the timers and all pending work. Returns the last reply.
    pub fn settle(&mut self) -> Option<Vec<u8>> {
        self.node.tick(&self.now);
        self.run_until_idle();
        self.reply.take()
    }

    /// Advances time without running the node.
    pub fn skip(&mut self, ms: u64) {
        self.now.monotonic = self.now.monotonic.after(Duration::from_millis(ms));
        self.now.wall_ms += ms;
    }

    /// Advances time, and runs the node at each of its deadlines.
    pub fn run(&mut self, ms: u64) {
        let end = self.now.monotonic.after(Duration::from_millis(ms));
        while self.now.monotonic < end {
            let next = self.node.deadline().min(end);
            let ms = u64::try_from(next.since(self.now.monotonic).as_millis()).unwrap();
            self.skip(ms.max(1));
            self.settle();
        }
    }

    pub fn restart(&mut self) {
        self.restart_with(self.node.config().clone());
    }

    /// Restarts the node with another configuration.
    pub fn restart_with(&mut self, config: NodeConfig) {
        self.node = start(config, &self.records);
        self.settle();
        assert!(self.node.is_ready());
    }

    fn write(&mut self, op: Op<'_>) -> String {
        self.reply(op).escape_ascii().to_string()
    }

    pub fn reply(&mut self, op: Op<'_>) -> Vec<u8> {
        let to = ReplyTo::new(0, 0);
        let outcome = self.node.write(&self.now, to, &Command::new(op), &Options::default());
        assert!(matches!(outcome, WriteOutcome::Waiting(_)), "{outcome:?}");
        self.settle().expect("an answer")
    }

    /// Runs a command that may write. Returns its neutral reply, line ends as spaces.
    fn call(&mut self, line: &str) -> String {
        let mut bytes = Vec::new();
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        Call::encode(0, words.into_iter(), &mut bytes);
        self.write(Op::Call(Call::written(&bytes))).replace("\\r\\n", " ").trim().to_owned()
    }

    /// Runs several commands in one entry.
    fn call_all(&mut self, lines: &[&str]) {
        self.transaction(&[], &lines.iter().map(|line| (0, *line)).collect::<Vec<_>>());
    }

    /// Runs commands, each in its database, if the checks hold. Returns the reply.
    fn transaction(&mut self, checks: &[Check<'_>], lines: &[(u8, &str)]) -> String {
        let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
        checks.iter().for_each(|check| builder.check(check));
        for (database, line) in lines {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            builder.call(*database, words.into_iter());
        }
        builder.encode(&mut bytes);
        self.write(Op::Transaction(Transaction::decode(&bytes).unwrap()))
    }

    /// Grants a lease of a second, with a key.
    fn lease(&mut self) -> LogIndex {
        self.lease_of(1000)
    }

    fn lease_of(&mut self, ttl_ms: u64) -> LogIndex {
        let id = LogIndex(self.call(&format!("LEASE GRANT {ttl_ms}"))[1..].parse().expect("an id"));
        assert_eq!(self.call(&format!("LEASE SET {id} with-lease value")), "+OK");
        id
    }

    /// Locks `k`, or waits for it. Returns the lease, and the token if there is one.
    fn lock(&mut self, value: &str) -> (u64, u64) {
        let reply = self.call(&format!("LOCK k 1000 {value}"));
        let numbers: Vec<u64> =
            reply.split(" :").skip(1).map(|number| number.parse().expect("a number")).collect();
        (numbers[0], numbers[1])
    }

    fn value(&self, key: &str) -> Option<String> {
        let (_, value) = self.node.state().get(key.as_bytes())?;
        Some(String::from_utf8(value.to_vec()).unwrap())
    }

    fn has(&self, key: &str) -> bool {
        self.value(key).is_some()
    }
}

#[test]
fn a_flushed_key_that_expires_during_a_snapshot_does_not_keep_the_leader_busy() {
    let mut world = World::new();
    world.call("SET k v PX 100");
    world.call("SETRANGE large 2000000 x");
    world.node.storage().snapshot_walk().begin().expect("the state is between two entries");
    // The sweep pauses until the snapshot has saved that value.
    world.call("DEL large");
    world.call("FLUSHDB");
    world.run(200);
    assert!(world.node.store().expiry().first_end().is_some(), "the key is not reclaimed yet");
    assert!(world.node.deadline() > world.now.monotonic);
}

#[test]
fn a_lease_expires_with_its_keys_unless_it_is_renewed() {
    let mut world = World::new();
    let id = world.lease();
    assert_eq!(world.call(&format!("LEASE SET {id} other value")), "+OK");
    for _ in 0..5 {
        world.run(700);
        assert_eq!(world.call(&format!("LEASE KEEPALIVE {id} 999")), "*2 :1000 :0");
    }
    // Writing a key without its lease detaches the key.
    assert_eq!(world.call("SET other kept"), "+OK");
    world.run(950);
    assert!(world.has("with-lease"));
    world.run(100);
    assert!(!world.has("with-lease") && world.has("other"));
    assert!(world.call(&format!("LEASE SET {id} more value")).starts_with("-NOLEASE"));
    assert!(!world.has("more"));
}

#[test]
fn an_outage_expires_no_lease() {
    let mut world = World::new();
    let id = world.lease();
    world.run(900);
    world.skip(3_600_000);
    world.restart();
    world.run(900);
    assert!(world.has("with-lease"), "it has its whole time again");
    assert_eq!(world.call(&format!("LEASE KEEPALIVE {id}")), "*1 :1000");
    world.run(900);
    assert!(world.has("with-lease"));
    world.run(200);
    assert!(!world.has("with-lease"), "time counts again");
}

/// Covers a suspended machine and a change of the wall clock.
#[test]
fn a_clock_jump_expires_no_lease() {
    for sleeps in [true, false] {
        let mut world = World::new();
        world.lease();
        world.run(900);
        match sleeps {
            true => world.skip(3_600_000),
            false => world.now.wall_ms += 30_000,
        }
        world.run(900);
        assert!(world.has("with-lease"), "sleeps: {sleeps}");
        world.run(200);
        assert!(!world.has("with-lease"), "sleeps: {sleeps}");
    }
}

#[test]
fn the_first_waiter_gets_the_lock_however_its_key_is_removed() {
    for way in ["REVOKE", "DEL k", "GETDEL k", "FLUSHDB", "FLUSHALL", "RENAME k other", "MOVE k 1"]
    {
        let mut world = World::new();
        let (first, token) = world.lock("first");
        assert_eq!(first, token);
        let (second, waits) = world.lock("second");
        assert_eq!(waits, 0);
        world.lock("third");
        assert_eq!(world.value("k").as_deref(), Some("first"));
        match way {
            "REVOKE" => world.call(&format!("LEASE REVOKE {first}")),
            way => world.call(way),
        };
        assert_eq!(world.value("k").as_deref(), Some("second"), "{way}");
        let next = world.node.state().store.item(0, b"k").unwrap().created();
        assert!(next.0 > token, "tokens grow");
        assert!(world.call(&format!("LEASE INFO {second}")).contains(&format!(":{next} ")));
    }
}

#[test]
fn a_lock_passes_to_the_next_waiter_when_its_holder_is_gone() {
    let mut world = World::new();
    world.lock("first");
    let (second, _) = world.lock("second");
    let (third, _) = world.lock("third");
    // The second in line is gone, too.
    for _ in 0..3 {
        world.run(400);
        world.call(&format!("LEASE KEEPALIVE {third}"));
    }
    assert_eq!(world.value("k").as_deref(), Some("third"));
    assert_eq!(world.call(&format!("LEASE REVOKE {second}")), ":0");
    // Its own TTL also releases the lock, and no waiter remains.
    let (fourth, _) = world.lock("fourth");
    world.call("PEXPIRE k 100");
    world.run(200);
    assert_eq!(world.value("k").as_deref(), Some("fourth"));
    assert_eq!(world.call(&format!("LEASE REVOKE {fourth}")), ":1");
    assert!(!world.has("k"));
}

/// A lock passes on only if its key is absent at the end of an entry.
#[test]
fn a_key_that_is_replaced_at_once_does_not_pass_to_a_waiter() {
    let mut world = World::new();
    world.lock("first");
    let (second, _) = world.lock("second");
    world.call_all(&["DEL k", "SET k own"]);
    assert_eq!(world.value("k").as_deref(), Some("own"));
    world.call_all(&["SET k again", "DEL k", "SET other value"]);
    assert_eq!(world.value("k").as_deref(), Some("second"));
    assert!(world.has("other"));
    world.call(&format!("LEASE REVOKE {second}"));
    assert!(!world.has("k"));
}

#[test]
fn a_hundred_waiters_get_the_lock_in_order() {
    let mut world = World::new();
    let locks: Vec<_> = (0..100).map(|number| world.lock(&number.to_string()).0).collect();
    for (number, lease) in locks.iter().enumerate() {
        assert_eq!(world.value("k"), Some(number.to_string()));
        assert_eq!(world.call(&format!("LEASE REVOKE {lease}")), ":1");
    }
    assert!(!world.has("k"));
    assert_eq!(world.node.state().store.expiry().first_end(), None, "nothing is left");
}

#[test]
fn exceeding_a_limit_returns_an_error() {
    let mut world = World::new();
    let id = world.lease();
    let long = format!("LOCK k 1000 {}", "v".repeat(4097));
    let many = format!("LEASE KEEPALIVE{}", format!(" {id}").repeat(1025));
    for (line, words) in [
        ("LEASE GRANT 999", "1000 to 31536000000 milliseconds"),
        ("LEASE GRANT 31536000001", "1000 to 31536000000 milliseconds"),
        ("LEASE GRANT x", "not an integer"),
        ("LEASE ATTACH 999 k", "NOLEASE"),
        (&long, "4096 bytes"),
        (&many, "1024 leases"),
    ] {
        let reply = world.call(line);
        assert!(reply.starts_with('-') && reply.contains(words), "{reply}");
    }
    world.call_all(&["LOCK one 1000 v", "LOCK two 1000 v"]);
    assert!(world.has("one") && !world.has("two"), "one lease a transaction");
}
