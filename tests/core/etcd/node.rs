//! The leader's part: lease expiry, automatic compaction and the memory limit.

use std::time::Duration;

use kvorum_commands::SlowCommand;
use kvorum_core::{Instant, NodeConfig, Now, Options, ReplyTo, WriteOutcome};
use kvorum_etcd::View;
use kvorum_protocol::{Command, Op};

use super::*;
use crate::leases::World;

const MINUTE_MS: u64 = 60_000;

impl Etcd for World {
    fn send(&mut self, write: &Write) -> Vec<u8> {
        self.reply(write.command(&mut Vec::new()).op)
    }
}

fn view(world: &World) -> View<'_> {
    world.node.etcd().unwrap()
}

fn with_retention(etcd_retention: Option<Duration>) -> World {
    let mut world = World::new();
    let etcd_history_bytes_max = 1 << 20;
    let config =
        NodeConfig { etcd_retention, etcd_history_bytes_max, ..world.node.config().clone() };
    world.restart_with(config);
    world
}

fn time_to_live(world: &World, id: i64) -> i64 {
    view(world).time_to_live(&LeaseTimeToLiveRequest { id, keys: false }).ttl
}

fn attach(world: &mut World, key: &str, lease: i64) -> i64 {
    world.revision_after(&Write::Put(PutRequest { lease, ..put(key, "v") })).unwrap()
}

#[test]
fn a_lease_expires_with_its_keys_in_one_revision_unless_it_is_renewed() {
    let mut world = World::new();
    let LeaseGrantResponse { id, ttl, .. } = world.grant_lease(0, -5).unwrap();
    assert!(id > 0 && ttl == 2 && world.grant_lease(0, 2).unwrap().id != id);
    assert_eq!(world.grant_lease(1, i64::MAX), Err(Error::LeaseTtlTooLarge));
    assert_eq!(["b", "a"].map(|key| attach(&mut world, key, id)), [2, 3]);
    world.run(1500);
    world.send(&Write::Renew(RenewRequest { leases: vec![LeaseKeepAliveRequest { id }] }));
    world.run(900);
    assert_eq!((time_to_live(&world, id), view(&world).revision()), (1, 3));
    assert_eq!(view(&world).stats().leases, 1, "a lease without keys takes no revision");
    world.run(1300);
    assert_eq!((time_to_live(&world, id), view(&world).revision()), (-1, 4));
    let changes = view(&world).changes(4, 0).unwrap().map(|it| (it.key, it.is_deletion()));
    assert_eq!(changes.collect::<Vec<_>>(), [(&b"a"[..], true), (b"b", true)]);
}

#[test]
fn time_without_a_leader_does_not_count_against_a_lease() {
    let mut world = World::new();
    world.grant_lease(1, 10).unwrap();
    attach(&mut world, "k", 1);
    world.run(6000);
    world.skip(60 * MINUTE_MS);
    world.restart();
    world.run(3000);
    assert_eq!(view(&world).stats().keys, 1);
    world.run(5000);
    assert_eq!(view(&world).stats().keys, 0);
}

#[test]
fn the_slow_log_gets_no_keys_or_values() {
    let mut world = World::new();
    world.node.settings().time_writes(Instant::default);
    world.node.settings().set_slow_threshold(Some(Duration::ZERO));
    let (mut scratch, now) = (Vec::new(), Now::default());
    let secret = Write::Put(put("k", "secret")).command(&mut scratch);
    for command in [secret, Command::new(Op::Set { key: b"k", value: b"v" })] {
        let outcome = world.node.write(&now, ReplyTo::new(1, 1), &command, &Options::default());
        let WriteOutcome::Waiting(index) = outcome else { panic!("{outcome:?}") };
        world.node.clients().time_entry(index);
        world.settle();
    }
    let expected = [&[&b"etcd.put"[..]][..], &[b"SET", b"k", b"v"]];
    let expected = expected.map(|words| Some(SlowCommand::named(words.iter().copied())));
    assert_eq!(world.timed.iter().map(|it| it.slow.clone()).collect::<Vec<_>>(), expected);
}

#[test]
fn history_older_than_the_retention_is_compacted_and_purged_if_one_is_set() {
    let hour = Some(Duration::from_hours(1));
    for (mut world, compacts) in
        [(with_retention(hour), true), (with_retention(None), false), (World::new(), false)]
    {
        let old = (0..2500).map(|_| world.put("k", "old").unwrap()).last().unwrap();
        world.run(30 * MINUTE_MS);
        let new = world.put("k", "new").unwrap();
        world.run(29 * MINUTE_MS);
        assert_eq!(view(&world).compacted(), 0);
        if compacts {
            world.restart();
        }
        world.run(8 * MINUTE_MS);
        // The value before the boundary stays, for `prev_kv`.
        let expected = if compacts { (old, 3) } else { (0, 2501) };
        assert_eq!((view(&world).compacted(), view(&world).stats().changes), expected);
        world.run(30 * MINUTE_MS);
        assert_eq!(view(&world).compacted(), if compacts { new } else { 0 });
    }
}

#[test]
fn only_the_default_compacts_by_size() {
    for retention in [Some(Duration::MAX), Some(Duration::from_hours(1)), None] {
        let (mut world, value) = (with_retention(retention), "v".repeat(20_000));
        (0..200).for_each(|_| _ = world.put("k", &value).unwrap());
        world.run(1000);
        let expected = if retention == Some(Duration::MAX) { 20..=53 } else { 200..=200 };
        assert!(expected.contains(&view(&world).stats().changes), "{retention:?}");
    }
}

#[test]
fn leases_are_listed_in_the_order_of_their_expiry() {
    let mut world = World::new();
    [(1, 30), (2, 10), (3, 20)].into_iter().for_each(|(id, ttl)| _ = world.grant_lease(id, ttl));
    assert!(view(&world).leases().leases.iter().map(|lease| lease.id).eq([2, 3, 1]));
}

#[test]
fn memory_pressure_compacts_the_history_before_writes_fail() {
    let (mut world, value) = (World::new(), "v".repeat(20_000));
    world.node.settings().set_memory_max(Some(4 << 20));
    for _ in 0..500 {
        world.put("k", &value).unwrap();
    }
    assert!((2..view(&world).revision() - 20).contains(&view(&world).compacted()));
}

#[test]
fn a_full_keyspace_refuses_to_grow_and_recovers_by_deletion_and_compaction() {
    for (mut world, compacts) in [(World::new(), true), (with_retention(None), false)] {
        world.node.settings().set_memory_max(Some(1 << 20));
        let value = "v".repeat(20_000);
        world.grant_lease(1, 60).unwrap();
        world.grant_lease(2, 60).unwrap();
        let refused = (0..100).find_map(|number| world.put(&number.to_string(), &value).err());
        assert_eq!(refused, Some(Error::NoSpace));
        assert!(world.node.replicated().gauges().is_full());
        assert_eq!(world.grant_lease(3, 60), Err(Error::NoSpace));
        world.revision_after(&Write::Revoke(LeaseRevokeRequest { id: 2 })).unwrap();
        let request = Some(Operation::DeleteRange(delete("\0", "\0")));
        let txn = TxnRequest { success: vec![RequestOp { request }], ..TxnRequest::default() };
        let revision = world.revision_after(&Write::Txn(txn)).unwrap();
        if !compacts {
            world.run(1000);
            assert_eq!(world.put("k", "v"), Err(Error::NoSpace));
            world.compact(revision).unwrap();
        }
        world.run(1000);
        assert_eq!(view(&world).stats().changes, 0);
        assert_eq!(world.put("k", &value), Ok(revision + 2));
    }
}
