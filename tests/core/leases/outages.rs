//! An outage extends a lease by its duration, plus at most one grace period between two renewals.

use kvorum_core::state::leases::look;
use kvorum_core::{NextSegment, Options, ReplyTo};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::LEASE_GRACE_MS;
use kvorum_protocol::{Command, LogIndex, Op};

use super::World;

impl World {
    fn left_ms(&self, id: LogIndex) -> u64 {
        let state = self.node.state();
        look(&state.store, id, state.read_time).expect("the lease exists").left_ms
    }

    /// Runs in steps of `up_ms` with an outage after each, and returns the time that the node has
    /// run when the lease is gone.
    fn uptime_of_lease(&mut self, up_ms: u64, outage: impl Fn(&mut World)) -> u64 {
        let mut steps = (1..=100).map(|step| step * up_ms);
        let is_gone = |_: &u64| {
            self.run(up_ms);
            let is_gone = !self.has("with-lease");
            outage(self);
            is_gone
        };
        steps.find(is_gone).expect("the lease expires")
    }
}

#[test]
fn a_pause_adds_its_length_and_the_grace_once_per_renewal() {
    let mut world = World::new();
    let id = world.lease_of(60_000);
    for _ in 0..2 {
        world.run(10_000);
        for pause_ms in [600, 7000, 3_600_000] {
            world.skip(pause_ms);
            world.settle();
            assert_eq!(world.left_ms(id), 50_000 + LEASE_GRACE_MS, "after {pause_ms} ms");
        }
        world.call(&format!("LEASE KEEPALIVE {id}"));
        assert_eq!(world.left_ms(id), 60_000);
    }
}

#[test]
fn an_abandoned_lease_expires_across_pauses() {
    let mut world = World::new();
    world.lease_of(6000);
    let uptime = world.uptime_of_lease(300, |world| world.skip(5000));
    assert!((6000..=6300 + LEASE_GRACE_MS).contains(&uptime), "{uptime} ms");
}

#[test]
fn an_abandoned_lease_expires_across_changes_of_leader() {
    for (up_ms, down_ms) in [(3000, 0), (700, 300), (1000, 60_000)] {
        let mut world = World::new();
        world.lease_of(6000);
        let uptime = world.uptime_of_lease(up_ms, |world| {
            world.skip(down_ms);
            world.restart();
        });
        assert!((6000..=12_000).contains(&uptime), "{uptime} ms");
    }
}

/// The reactor ticks before it reads the renewal that arrived during the pause.
#[test]
fn a_renewal_that_waits_for_a_blocked_leader_is_in_time() {
    let mut world = World::new();
    let id = world.lease();
    for pause_ms in [20, 400, 501, 5000, 5000, 3_600_000] {
        world.run(990);
        world.skip(pause_ms);
        world.settle();
        assert_eq!(world.call(&format!("LEASE KEEPALIVE {id}")), "*1 :1000", "{pause_ms} ms");
    }
}

#[test]
fn pauses_in_a_row_end_no_lease() {
    let mut world = World::new();
    world.lease();
    world.run(900);
    for _ in 0..50 {
        world.skip(4000);
        world.settle();
    }
    world.run(900);
    assert!(world.has("with-lease"));
    world.run(200);
    assert!(!world.has("with-lease"));
}

/// A renewal may enter the log after a pause and before the record of that pause.
#[test]
fn a_pause_adds_nothing_to_a_later_renewal() {
    let mut world = World::new();
    let id = world.lease();
    world.skip(3_600_000);
    let (word, mut bytes) = (id.to_string(), Vec::new());
    Call::encode(0, ["LEASE", "KEEPALIVE", &word].map(str::as_bytes).into_iter(), &mut bytes);
    let renewal = Command::new(Op::Call(Call::written(&bytes)));
    let _ = world.node.write(&world.now, ReplyTo::new(0, 0), &renewal, &Options::default());
    world.settle();
    assert_eq!(world.left_ms(id), 1000);
}

#[test]
fn a_full_disk_ends_no_lease() {
    // Two pages hold the overhead of a record, but no entry.
    for left_bytes in [0, 8192] {
        let mut world = World::new();
        let id = world.lease();
        let written = world.records.last().expect("the grant").0;
        world.node.storage().set_log_capacity(written, left_bytes, NextSegment::Lacking);
        world.run(10_000);
        world.node.storage().set_log_capacity(written, 1 << 30, NextSegment::Ready);
        world.run(500);
        assert_eq!(world.call(&format!("LEASE KEEPALIVE {id}")), "*1 :1000", "{left_bytes} bytes");
    }
}

#[test]
fn a_log_that_waits_for_a_snapshot_ends_no_lease() {
    let mut world = World::new();
    let id = world.lease();
    world.node.storage().set_log_paused(true);
    world.run(3000);
    world.node.storage().set_log_paused(false);
    world.run(500);
    assert_eq!(world.call(&format!("LEASE KEEPALIVE {id}")), "*1 :1000");
}

#[test]
fn a_pause_survives_a_restart_although_keys_were_removed_meanwhile() {
    let mut world = World::new();
    let id = world.lease_of(60_000);
    assert_eq!(world.call("SET key value PX 20000"), "+OK");
    world.node.storage().set_log_paused(true);
    world.run(30_000);
    world.restart();
    world.run(100);
    assert!(world.left_ms(id) > 59_000, "{} ms", world.left_ms(id));
}

#[test]
fn an_idle_leader_writes_rarely_with_a_lease_and_never_without() {
    let mut world = World::new();
    let id = world.lease_of(86_400_000);
    let entries_in_an_hour = |world: &mut World| {
        let before = world.node.applied();
        world.run(3_600_000);
        world.node.applied().0 - before.0
    };
    assert!(entries_in_an_hour(&mut world) < 80);
    world.call(&format!("LEASE REVOKE {id}"));
    assert_eq!(entries_in_an_hour(&mut world), 0);
}

/// After a pause the stored deadline has passed, so the next tick names the lease in an entry.
#[test]
fn a_long_command_between_a_tick_and_the_end_of_its_turn_ends_no_lease() {
    let mut world = World::new();
    world.lease();
    world.run(900);
    world.skip(600);
    world.settle();
    world.skip(10);
    world.node.tick(&world.now);
    world.skip(5000);
    world.settle();
    assert!(world.has("with-lease"));
}
