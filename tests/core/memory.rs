//! Enforcement of a batch's memory limit when its entries are applied.

use kvorum_core::state::State;
use kvorum_core::state::outcome::Applied;
use kvorum_core::state::sessions::SessionBounds;
use kvorum_protocol::batch::{MemoryLimit, WhenFull};
use kvorum_protocol::cluster_version::{COUNTED_LOOPS, HARDENED, RELEASE_0_1_4};
use kvorum_protocol::command::{
    Call, Check, Expected, Reason, Removal, Removed, Transaction, TransactionBuilder,
};
use kvorum_protocol::{BatchBuilder, Command, LogTimeMs, Op, SessionSequence, Term};
use kvorum_test_support::replica::apply_batch;

/// A state that applies each entry as a batch with the same limit.
struct Replica {
    state: State,
    limit: MemoryLimit,
    session: Option<SessionSequence>,
}

impl Replica {
    /// `secret` decides the order of its table.
    fn new(version: u16, secret: u8, limit: u64, when_full: WhenFull) -> Replica {
        let state = State::new(u64::from(secret), SessionBounds::default());
        let mut replica =
            Replica { state, limit: MemoryLimit::new(limit, when_full), session: None };
        replica.apply(Op::Raise { version, secret: &[secret; 16], nonce: None });
        replica
    }

    fn apply(&mut self, op: Op<'_>) -> Applied {
        let (index, time) = (self.state.store.applied().next(), LogTimeMs(1));
        let mut builder = BatchBuilder::new(index);
        builder.push(&Command { session: self.session, op });
        builder.set_memory_limit(self.limit);
        apply_batch(&mut self.state, &builder.seal(Term(1), time, 0).unwrap())
    }

    fn call(&mut self, line: &str) -> Applied {
        let (mut bytes, words) = (Vec::new(), line.split(' ').collect::<Vec<_>>());
        Call::encode(0, words.iter().map(|word| word.as_bytes()), &mut bytes);
        self.apply(Op::Call(Call::written(&bytes)))
    }

    fn has(&self, key: &str) -> bool {
        self.state.get(key.as_bytes()).is_some()
    }
}

#[test]
fn full_memory_refuses_commands_from_version_4_on_but_never_a_plain_set() {
    for version in [COUNTED_LOOPS, HARDENED] {
        let mut replica = Replica::new(version, 1, 1000, WhenFull::Refuse);
        assert_eq!(replica.call("SETRANGE a 2000 x"), Applied::Replied);
        assert_eq!(replica.call("COPY a b") == Applied::MemoryFull, version == HARDENED);
        assert_eq!(replica.has("b"), version < HARDENED);
        assert_eq!(replica.apply(Op::Set { key: b"c", value: b"v" }), Applied::Written);
        assert_eq!(replica.call("FLUSHALL"), Applied::Replied);
        assert_eq!(
            replica.state.store.databases.data_bytes(),
            0,
            "flushed keys do not wait for the sweep"
        );
    }
}

#[test]
fn full_memory_refuses_the_other_branch_of_a_transaction() {
    let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
    builder.check(&Check { database: 0, key: b"k", expected: Expected::Exists(true) });
    builder.otherwise(0, [&b"SET"[..], b"k", b"v"].into_iter());
    builder.encode(&mut bytes);
    let transaction = Op::Transaction(Transaction::decode(&bytes).unwrap());
    let mut replica = Replica::new(HARDENED, 1, 0, WhenFull::Refuse);
    assert_eq!(replica.apply(transaction), Applied::MemoryFull);
}

#[test]
fn a_refused_write_of_a_session_can_be_sent_again_and_is_applied_once() {
    let mut replica = Replica::new(HARDENED, 1, 0, WhenFull::Refuse);
    let full = replica.limit;
    replica.apply(Op::OpenSession { window: 4 });
    replica.session = Some(SessionSequence { session: 2, sequence: 1 });
    assert_eq!(replica.call("INCR n"), Applied::MemoryFull);
    replica.limit = MemoryLimit::default();
    assert_eq!(replica.call("INCR n"), Applied::RepliedNumber(1));
    replica.limit = full;
    assert_eq!(replica.call("INCR n"), Applied::RepliedNumber(1));
}

#[test]
fn a_script_names_its_limit_from_version_10_on_and_again_in_a_retry() {
    let memory = MemoryLimit::new(0, WhenFull::Refuse);
    let with_floor = |data, floor| MemoryLimit::with_floor(data, floor, WhenFull::Refuse);
    for (version, limit, cause) in [
        (RELEASE_0_1_4 - 1, memory.for_disk(), "'maxmemory'"),
        (RELEASE_0_1_4, memory, "'maxmemory'"),
        (RELEASE_0_1_4, memory.for_disk(), "-MISCONF the disk"),
        (RELEASE_0_1_4, with_floor(0, 1 << 20), "'maxmemory'"),
        (RELEASE_0_1_4, with_floor(0, 1 << 20).for_disk(), "-MISCONF the disk"),
        (RELEASE_0_1_4, with_floor(1 << 20, 0).for_disk(), "--resident-max;"),
    ] {
        let mut replica = Replica::new(version, 1, 0, WhenFull::Refuse);
        replica.apply(Op::OpenSession { window: 4 });
        replica.session = Some(SessionSequence { session: 2, sequence: 1 });
        for limit in [limit, MemoryLimit::default()] {
            replica.limit = limit;
            replica.call("EVAL redis.call('INCR','n') 0");
            let reply = String::from_utf8_lossy(&replica.state.reply);
            assert!(reply.contains(cause) && !replica.has("n"), "{cause}: {reply}");
        }
    }
}

#[test]
fn replicas_evict_the_same_keys_when_commands_outgrow_the_leader() {
    for when_full in [WhenFull::EvictAny, WhenFull::EvictVolatile] {
        let [first, second] = [1, 2].map(|secret| {
            let mut replica = Replica::new(HARDENED, secret, 20_000, when_full);
            replica.call("LOCK job 1000 me");
            replica.call("SET permanent v");
            replica.call("SET src v EX 1");
            replica.call("SETRANGE src 1000 x");
            for number in 0..200 {
                assert_eq!(replica.call(&format!("COPY src k{number}")), Applied::Replied);
                assert!(replica.state.store.databases.data_bytes() < 21_100);
            }
            assert!(["job", "src", "k199"].iter().all(|key| replica.has(key)));
            assert_eq!(replica.has("permanent"), when_full == WhenFull::EvictVolatile);
            replica.state.hash()
        });
        assert_eq!(first, second);
    }
}

#[test]
fn a_key_that_joins_a_lease_after_the_leader_chose_it_stays() {
    let mut replica = Replica::new(HARDENED, 1, u64::MAX, WhenFull::EvictAny);
    replica.call("LEASE GRANT 1000");
    replica.call("SET k v");
    let chosen = replica.state.get(b"k").unwrap().0;
    replica.call("LEASE ATTACH 2 k");
    for version in [chosen, replica.state.get(b"k").unwrap().0] {
        let (victim, mut list) = (Removed { database: 0, version, key: b"k" }, Vec::new());
        replica.apply(Op::Remove(Removal::encode(
            Reason::Evicted,
            [victim].into_iter(),
            &mut list,
        )));
        assert!(replica.has("k"));
    }
}
