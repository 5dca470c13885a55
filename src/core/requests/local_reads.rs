//! Decides whether a member with a grant may answer a linearizable read from its own state.
//!
//! Such a member has received every committed entry (`raft/grants.rs`). So its state is current for
//! a read, unless an unapplied entry may change the result, or a TTL may have passed. Any other
//! read requests the leader's read index, as it does without a grant.

use kvorum_crash::inject_bug;
use kvorum_protocol::{LogIndex, Quorum, Read};

use crate::raft::Coverage;
use crate::replicated::ReplicatedState;
use crate::requests::Requests;
use crate::requests::read_time::{any_key, may_see_expired};
use crate::requests::unapplied_keys::UnappliedKeys;
use crate::time::Now;

impl ReplicatedState {
    /// See [`Node::uses_grant_for`](crate::Node::uses_grant_for).
    #[inline(always)]
    pub(crate) fn uses_grant_for(&self, quorum: Option<Quorum>) -> bool {
        self.config.read_lease.is_some()
            && !self.raft.is_leader()
            && quorum.unwrap_or(self.config.read_quorum) == Quorum::Majority
    }
}

/// The part of the state on which a read depends.
#[derive(Clone, Copy, Debug)]
pub enum ReadScope<'a> {
    /// The keys of this read, or all of the state if it names none.
    Of(&'a Read<'a>),
    /// The etcd keyspace, Consul's catalog and the users, which no plain command changes.
    Services,
}

/// A linearizable read at a member that is not the leader.
#[derive(Clone, Copy, Debug)]
pub struct FollowerRead<'a> {
    /// The state that it reads.
    pub scope: ReadScope<'a>,
    /// The entry that it must see.
    pub after: LogIndex,
    /// Whether its connection has no pending request, which it could overtake.
    pub is_first: bool,
}

/// How such a read is answered: locally, or through the leader for a reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPath {
    /// The member answers it by itself.
    Local,
    /// The member has no valid grant.
    NoGrant,
    /// The read follows a pending request of its connection.
    Pipeline,
    /// An unapplied entry may change its result.
    Write,
    /// One of its keys may have expired.
    Expiry,
}

impl ReadPath {
    /// All paths.
    pub const ALL: [ReadPath; 5] =
        [Self::Local, Self::NoGrant, Self::Pipeline, Self::Write, Self::Expiry];

    /// Returns its name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["local", "no_grant", "pipeline", "write", "expiry"][self as usize]
    }
}

/// The number of reads on each path, since the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadPaths([u64; ReadPath::ALL.len()]);

impl ReadPaths {
    /// Returns each path with its count.
    pub fn counts(self) -> impl Iterator<Item = (ReadPath, u64)> {
        ReadPath::ALL.into_iter().zip(self.0)
    }
}

/// The state of the local reads.
#[derive(Default)]
pub(crate) struct LocalReads {
    unapplied: UnappliedKeys,
    pub(crate) paths: ReadPaths,
}

impl Requests {
    /// Returns the R with which a service's barrier is executed.
    pub(crate) fn barrier_quorum(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        scope: ReadScope<'_>,
    ) -> Quorum {
        let quorum = replicated.config.barrier_quorum();
        let read = FollowerRead { scope, after: LogIndex(0), is_first: true };
        let is_local = replicated.uses_grant_for(Some(quorum))
            && self.path_of(replicated, now, &read) == ReadPath::Local;
        if is_local { Quorum::Count(1) } else { quorum }
    }

    /// See [`Shortcuts::path_of`](crate::Shortcuts::path_of).
    pub(crate) fn path_of(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        read: &FollowerRead<'_>,
    ) -> ReadPath {
        replicated.raft.want_grant();
        let LocalReads { unapplied, paths } = &mut self.local_reads;
        let path = match replicated.raft.coverage(now) {
            None => ReadPath::NoGrant,
            Some(_) if !read.is_first || read.after > replicated.applied() => ReadPath::Pipeline,
            Some(coverage) => path_within(replicated, unapplied, coverage, read.scope),
        };
        paths.0[path as usize] += 1;
        path
    }
}

fn path_within(
    replicated: &ReplicatedState,
    unapplied: &mut UnappliedKeys,
    Coverage { received, time }: Coverage,
    scope: ReadScope<'_>,
) -> ReadPath {
    let (state, applied) = (&replicated.state, replicated.applied());
    inject_bug!(replicated, LocalReadMissesWrite, received = applied);
    // The removal of a lock's key ends its lease, and so deletes keys that the entry does not name.
    let is_leased = |database, key: &[u8]| {
        let item = || state.store.item(state.metadata.db_index(database), key);
        state.store.leases.has_any() && item().is_some_and(|it| it.lease().is_some())
    };
    let is_written = |unapplied: &UnappliedKeys| match scope {
        // A read of no keys is a barrier.
        ReadScope::Of(Read::GetMany(keys) | Read::Exists(keys)) if keys.is_empty() => true,
        ReadScope::Of(read) => {
            any_key(read, |db, key| unapplied.contains(key, applied) || is_leased(db, key))
        }
        ReadScope::Services => false,
    };
    let is_affected =
        received > applied && (!unapplied.scan(replicated, received) || is_written(unapplied));
    if is_affected || !replicated.is_readable() || replicated.first_readable() > applied {
        return ReadPath::Write;
    }
    // A read computes TTLs from `read_time`, which follows a jump of the leader's clock sooner.
    let time = time.max(state.read_time);
    let has_expired = match scope {
        ReadScope::Of(read) => may_see_expired(state, read, None, time),
        // Only entries end their leases and sessions.
        ReadScope::Services => false,
    };
    if has_expired { ReadPath::Expiry } else { ReadPath::Local }
}
