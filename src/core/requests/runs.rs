//! Admits the plain commands that follow a write in a pipeline, without checking each of them.
//!
//! A *run* begins with a write that has passed all checks. Nothing that those checks depend on can
//! change while the connection's next commands are served, except for the size of the open batch.
//! So a later write only has to fit into the run's budget. A later read waits for the run's last
//! write, whose commit confirms the leadership and whose log time hides the expired keys.
//!
//! Each command remains an entry or a pending read of its own, and is applied, answered and failed
//! like any other. A command that does not fit takes the full checks, and may begin the next run.

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::limits::BATCH_BYTES_SOFT;
use kvorum_protocol::{Command, LogIndex, Quorum, Read, SessionSequence};
use kvorum_state::store::KeyHash;
use kvorum_state::store::search::Indexing;

use crate::output::ReplyTo;
use crate::raft::{Condition, Needed};
use crate::replicated::ReplicatedState;
use crate::replicated::limits::admission::unchecked_bytes;
use crate::requests::Requests;
use crate::requests::admission::write_capacity_bytes;
use crate::requests::lookup::value_bytes;
use crate::requests::read_queue::{OwnedRead, PendingRead};
use crate::shards::Shards;
use crate::time::{Instant, Now};

/// The checks that a connection's write has passed. It is valid only while nothing but that
/// connection's plain commands reaches the node.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// Its last write.
    last: LogIndex,
    /// The size that the open batch may reach.
    open_bytes_max: usize,
    now: Instant,
    /// The deadline of a command without a timeout of its own.
    deadline: Instant,
    /// Whether the connection's R is a majority. A read with another R ends the run.
    takes_reads: bool,
    /// The confirmation that its reads need. The only voter needs none.
    condition: Option<Condition>,
}

impl Run {
    /// Whether its last write is still the last entry of the open batch.
    #[inline(always)]
    fn is_open(&self, replicated: &ReplicatedState) -> bool {
        let log = replicated.raft.log();
        log.open_bytes() > 0 && log.next_index() == self.last.next()
    }

    #[inline(always)]
    fn deadline(&self, timeout: Option<Duration>) -> Instant {
        timeout.map_or(self.deadline, |timeout| self.now.after(timeout))
    }
}

impl Requests {
    /// See [`Shortcuts::begin_run`](crate::Shortcuts::begin_run).
    pub(crate) fn begin_run(
        &mut self,
        replicated: &ReplicatedState,
        shards: &Shards,
        now: &Now,
        (first, [write_quorum, read_quorum]): (LogIndex, [Option<Quorum>; 2]),
    ) -> Option<Run> {
        let (raft, store) = (&replicated.raft, &replicated.state.store);
        // With any of these, the verdict depends on the command.
        let checks_each = write_quorum.unwrap_or(replicated.config.write_quorum)
            != Quorum::Majority
            || self.admission.may_pause(replicated)
            || shards.checks_slots(replicated)
            || replicated.versions().missing(|| NEWEST).is_some()
            || Indexing::of(store).is_active()
            || replicated.is_loading();
        if checks_each {
            return None;
        }
        let budget = write_capacity_bytes(replicated).min(unchecked_bytes(replicated));
        self.reads.use_secret(store.table.secret());
        let needs_confirmation = !raft.election().is_lone_voter();
        Some(Run {
            last: first,
            open_bytes_max: raft.log().open_bytes().saturating_add(budget).min(BATCH_BYTES_SOFT),
            now: now.monotonic,
            deadline: now.monotonic.after(replicated.config.quorum_timeout),
            takes_reads: read_quorum.unwrap_or(replicated.config.read_quorum) == Quorum::Majority,
            condition: needs_confirmation
                .then(|| raft.leadership().condition(Needed::Majority, first)),
        })
    }

    /// See [`Shortcuts::write_in_run`](crate::Shortcuts::write_in_run).
    #[inline(always)]
    pub(crate) fn write_in_run(
        &mut self,
        replicated: &mut ReplicatedState,
        run: &mut Run,
        (to, timeout): (ReplyTo, Option<Duration>),
        command: &Command<'_>,
    ) -> Option<LogIndex> {
        let log = replicated.raft.log();
        let open_bytes = log.open_bytes() + size_of::<u32>() + command.encoded_len();
        let fits = open_bytes <= run.open_bytes_max && log.capacity().holds(open_bytes);
        if !fits
            || !run.is_open(replicated)
            || command.session.is_some_and(SessionSequence::is_forwarded)
        {
            return None;
        }
        run.last = replicated.raft.log_mut().push(command);
        self.writes.push(run.last, Needed::Majority, to, run.deadline(timeout));
        Some(run.last)
    }

    /// See [`Shortcuts::read_in_run`](crate::Shortcuts::read_in_run).
    #[inline(always)]
    pub(crate) fn read_in_run(
        &mut self,
        replicated: &mut ReplicatedState,
        run: &Run,
        (to, timeout): (ReplyTo, Option<Duration>),
        (read, hash): (&Read<'_>, Option<KeyHash>),
    ) -> Option<usize> {
        if !run.takes_reads || !run.is_open(replicated) || self.has_too_many_reads() {
            return None;
        }
        if replicated.state.store.expiry().has_deadlines() {
            replicated.raft.clocks_mut().promise(replicated.state.read_time);
        }
        let (after, deadline) = (run.last, run.deadline(timeout));
        inject_bug!(replicated, ReadPassesItsRun, after = LogIndex(after.0 - 1));
        let pending = PendingRead {
            to,
            read: OwnedRead::new(read),
            hash,
            condition: run.condition,
            after,
            follows_announced: false,
            deadline,
            arrival: run.last.next(),
        };
        self.reads.push(after, pending);
        Some(value_bytes(&replicated.state, read, hash))
    }
}
