//! A lock under commands that write, remove or swap its key; and `WATCH` under `SWAPDB`.

use kvorum_protocol::LogIndex;
use kvorum_protocol::command::{Check, Expected};

use super::World;

impl World {
    /// Whether a transaction with this check of `k` runs.
    fn accepts(&mut self, expected: Expected<'_>) -> bool {
        let check = Check { database: 0, key: b"k", expected };
        self.transaction(&[check], &[(0, "PING")]).contains("PONG")
    }

    fn accepts_token(&mut self, token: u64) -> bool {
        self.accepts(Expected::CreatedBy(LogIndex(token)))
    }

    fn renews(&mut self, lease: u64) -> bool {
        self.call(&format!("LEASE KEEPALIVE {lease}")) == "*1 :1000"
    }
}

#[test]
fn a_lock_ends_with_its_lease_after_any_write_to_its_key() {
    for write in [
        "SET k v",
        "MSET k v other v",
        "SET k v EX 100",
        "APPEND k v",
        "SETRANGE k 0 v",
        "SETBIT k 0 1",
        "EXPIRE k 100",
        "GETEX k EX 100",
        "RENAME other k",
        "COPY other k REPLACE",
        "EVAL redis.call('SET','k','v')redis.call('EXPIRE','k',9)redis.call('PERSIST','k') 0",
    ] {
        let mut world = World::new();
        world.call("SET other v");
        let ((first, token), (second, _)) = (world.lock("first"), world.lock("second"));
        assert!(!world.call(write).starts_with('-'), "{write}");
        assert!(world.renews(first) && world.accepts_token(token), "{write}");
        world.run(600);
        assert!(world.renews(second));
        world.run(600);
        assert_eq!(world.value("k").as_deref(), Some("second"), "{write}");
        assert!(!world.accepts_token(token), "{write}");
    }
}

#[test]
fn removing_the_key_of_a_lock_revokes_its_lease() {
    for removal in [
        "DEL k",
        "GETDEL k",
        "FLUSHDB",
        "FLUSHALL",
        "RENAME k other",
        "MOVE k 1",
        "PEXPIRE k 5",
        "EVAL redis.call('DEL','k')redis.call('SET','k','v') 0",
    ] {
        let mut world = World::new();
        let (first, token) = world.lock("first");
        world.call(removal);
        world.run(20);
        assert!(!world.renews(first) && !world.accepts_token(token), "{removal}");
    }
}

#[test]
fn a_lock_that_is_removed_and_taken_in_one_entry_has_one_holder() {
    let mut world = World::new();
    let (first, _) = world.lock("first");
    world.call_all(&["DEL k", "LOCK k 1000 second"]);
    assert_eq!(world.value("k").as_deref(), Some("second"));
    assert!(!world.renews(first));
}

#[test]
fn another_lease_cannot_take_the_key_of_a_lock() {
    let mut world = World::new();
    let (other, (first, token)) = (world.lease(), world.lock("first"));
    for line in [format!("LEASE SET {other} new v k v"), format!("LEASE ATTACH {other} k")] {
        assert!(world.call(&line).contains("a lock that another lease holds"), "{line}");
    }
    assert!(!world.has("new"));
    assert_eq!(world.call(&format!("LEASE SET {first} k v")), "+OK");
    assert!(world.accepts_token(token));
}

#[test]
fn a_lock_and_its_queue_stay_in_their_database_at_swapdb() {
    let mut world = World::new();
    let ((first, token), (second, _)) = (world.lock("first"), world.lock("second"));
    world.transaction(&[], &[(1, "MSET k plain data new")]);
    assert_eq!(world.call("SWAPDB 0 1"), "+OK");
    assert_eq!(world.value("data").as_deref(), Some("new"));
    assert_eq!(world.lock("newcomer").1, 0);
    assert!(world.renews(first) && world.accepts_token(token));
    assert!(world.transaction(&[], &[(1, "GET k")]).contains("plain"));
    assert!(world.call("EVAL return(redis.call('SWAPDB',0,2)) 0").contains("has locks"));
    world.call_all(&["DEL k", "SWAPDB 0 2"]);
    assert_eq!(world.value("k").as_deref(), Some("second"));
    assert!(!world.renews(first) && world.renews(second));
}

#[test]
fn watch_notices_a_swap_of_keys_with_equal_versions() {
    let mut world = World::new();
    world.transaction(&[], &[(0, "SET k zero"), (1, "SET k one")]);
    let stamp = world.call("WATCH k")["*1 :".len()..].parse().expect("a number");
    let watched = Expected::Version(LogIndex(stamp));
    world.call("SWAPDB 1 2");
    assert!(world.accepts(watched));
    world.call("SWAPDB 0 2");
    assert!(!world.accepts(watched));
}
