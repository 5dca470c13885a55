//! The interface between a replica and its disk, network, clients and clock.

use kvorum_core::{DirtyFlag, Instant, Now};
use kvorum_protocol::{LogIndex, Lsn};
use kvorum_storage::Group;
use kvorum_storage::wal::LogBudget;

use crate::Replica;
use crate::blocking::Credentials;
use crate::budget::Volumes;

/// Work for the log writer.
#[derive(Debug)]
pub enum LogJob {
    /// Reserves space for a batch of this many bytes.
    Reserve(usize),
    /// Writes and syncs records. The next group follows once this one is durable.
    Append(Group),
    /// Syncs the records up to this one in the background, unless `--fsync` is `always`.
    Sync(Lsn),
    /// Stores the commit index with the next mark, because no group may follow.
    Commit(LogIndex),
    /// Stores the dirty flag.
    Flag(DirtyFlag),
    /// Drops the segments up to an index that a snapshot covers.
    Release(LogIndex),
    /// Limits the space that the log takes beyond its records.
    Budget(LogBudget),
}

/// The owner of a [`Replica`], which does its I/O when [`Replica::turn`] calls for it.
///
/// The provided methods suit a host in which no time passes during a turn, and which retries its
/// backlog in every turn.
pub trait Host {
    /// The user of a blocked command.
    type Credentials: Credentials;
    /// A fatal error, which aborts the turn.
    type Error;

    /// Returns the replica.
    fn replica(&mut self) -> &mut Replica<Self::Credentials>;

    /// Passes the log writer's new status to [`Replica::on_log_status`]. Returns false if there is
    /// none.
    fn poll_log(&mut self) -> Result<bool, Self::Error>;

    /// Passes a job to the log writer.
    fn write_log(&mut self, job: LogJob);

    /// Returns the last measurement of the file systems, if there is one.
    fn volumes(&mut self) -> Option<Volumes>;

    /// Passes peer messages and completed disk reads to the node, and completed snapshot jobs to
    /// [`Replica::on_snapshot_done`].
    fn receive(&mut self, now: &Now) -> Result<(), Self::Error>;

    /// Answers the [ended waits](crate::blocking::Waiters::take_ended), and submits the clients'
    /// requests. It should stop once the open batch has `writes_max` entries.
    fn serve(&mut self, now: &mut Now, writes_max: Option<usize>) -> Result<(), Self::Error>;

    /// Handles the messages, fetches, steps and forwarded writes in [`Replica::out`]. The replica
    /// takes the records and the snapshot parts afterwards.
    fn send(&mut self, now: &Now) -> Result<(), Self::Error>;

    /// Passes each reply in [`Replica::out`] to its [`Origin`](crate::Origin).
    fn reply(&mut self, now: &Now) -> Result<(), Self::Error>;

    /// Transmits the remaining peer messages, and sends the events of [`Replica::watchers`]. The
    /// turn applies no entry after this call.
    fn notify(&mut self, now: &Now) -> Result<(), Self::Error>;

    /// Starts the jobs of [`Replica::snapshots`], and passes on the replies to snapshot requests
    /// as [`reply`](Host::reply) does.
    fn end_turn(&mut self, now: &Now) -> Result<(), Self::Error>;

    // Batching and backpressure

    /// Transmits the messages that [`send`](Host::send) has buffered.
    fn flush_peers(&mut self, _now: &Now) {}

    /// Whether a client is ready to be served.
    fn has_ready(&self) -> bool {
        false
    }

    /// Whether a request waits for capacity in the log or the node.
    fn has_backlog(&self) -> bool {
        false
    }

    /// Schedules backlogged requests of up to this total size for another attempt.
    fn retry_backlog(&mut self, _bytes: usize) {}

    // Time within a turn

    /// Returns the monotonic clock, which times group commit and the slices of a snapshot.
    fn clock(&mut self, now: &Now) -> impl Fn() -> Instant + 'static {
        let time = now.monotonic;
        move || time
    }

    /// Reads the clocks again. `now` is the time of the turn.
    fn read_clocks(&mut self, now: &Now) -> Now {
        *now
    }

    /// Returns the [latency stamp](kvorum_core::ReplyTo::stamp) of a write that starts now.
    fn write_stamp(&self) -> u32 {
        0
    }

    /// Runs a section that executes commands. If it takes long, the host sends keepalives to the
    /// other members meanwhile.
    fn run_commands<R>(&mut self, section: impl FnOnce(&mut Replica<Self::Credentials>) -> R) -> R {
        section(self.replica())
    }

    /// Advances `now` if a long command has run since then, and returns whether one has.
    fn skip_long_command(&mut self, _now: &mut Now) -> bool {
        false
    }

    /// Collects the events that have occurred since the turn began, without waiting.
    fn poll_again(&mut self, _now: &Now) -> Result<(), Self::Error> {
        Ok(())
    }
}
