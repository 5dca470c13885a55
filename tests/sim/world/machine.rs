//! A simulated machine: a clock, a disk, and most of the time a process.

use std::fmt::{self, Display};

use kvorum_core::{Node, SnapshotPart};
use kvorum_protocol::peer::Message;
use kvorum_protocol::shards::StepError;
use kvorum_protocol::{Batch, LogIndex, Member, NodeId, Role};
use kvorum_replica::Replica;
use kvorum_storage::Fsync;
use kvorum_storage::SnapshotDone;
use kvorum_storage::wal::Fetcher;

use super::log::LogThread;
use super::requests::RequestQueue;
use super::snapshots::SnapshotThread;
use super::time::{Clock, Time};
use super::values::ValueThreads;
use super::{Checked, ensure};
use crate::memory_disk::MemoryDisk;

/// The index of a machine.
pub type Place = usize;

pub struct Machine {
    pub group: u32,
    pub id: NodeId,
    /// The cluster version that the node is configured to hold.
    pub held_version: Option<u16>,
    /// The setting of the next process. `None` is `always` on a disk that never had a dirty flag.
    pub fsync: Option<Fsync>,
    pub clock: Clock,
    pub disk: MemoryDisk,
    /// The size of the disk, if the node has a budget for it.
    pub disk_bytes: Option<u64>,
    /// `None` while the node is down, and during its turn.
    pub process: Option<Box<Process>>,
    pub requests: RequestQueue,
    /// The number of processes that have ended.
    pub life: u32,
    pub paused_until: Time,
    /// The time of the next turn. Other turns in the queue are ignored.
    pub(super) turn_at: Time,
    /// Whether the disk is full.
    pub is_full: bool,
    /// No sync of the log ends before this time.
    pub stalled_until: Time,
    /// No background sync ends before this time.
    pub lags_until: Time,
    /// Whether the disk becomes full when the log begins its next segment.
    pub fills_at_roll: bool,
    /// Whether a sector is damaged, so that the log may fail to open.
    pub is_damaged: bool,
    /// Whether a disk operation is going to fail.
    pub is_doomed: bool,
    /// Whether the machine is out of service, and starts no process.
    pub is_out: bool,
}

/// The state that a crash loses.
pub struct Process {
    pub replica: Replica,
    pub(super) log: LogThread,
    pub(super) fetcher: Fetcher,
    pub(super) snapshots: SnapshotThread,
    pub(super) values: Option<ValueThreads>,
    /// The input since the last turn.
    pub(super) inbox: Vec<Input>,
    /// The membership version that the peer connections reflect.
    pub(super) members_version: u64,
    /// The number of consecutive turns that have ended with an expired timer.
    pub(super) busy_turns: u32,
}

pub enum Input {
    Message(NodeId, Message),
    Connected(Place),
    Lost(NodeId),
    Fetched(NodeId, LogIndex, Vec<Batch>),
    SnapshotFetched(NodeId, Option<SnapshotPart>),
    Snapshot(SnapshotDone),
    /// Another group's reply to the step with this id.
    StepReply(u64, Result<(), StepError>),
    /// An operator requests a leadership transfer.
    Transfer(Option<NodeId>),
}

impl Machine {
    pub fn new(group: u32, id: NodeId, is_out: bool) -> Machine {
        Machine {
            group,
            id,
            held_version: None,
            fsync: None,
            clock: Clock { pace: 1000, wall_offset_ms: 0, suspended: 0 },
            disk: MemoryDisk::new(),
            disk_bytes: None,
            process: None,
            requests: RequestQueue::default(),
            life: 0,
            paused_until: 0,
            turn_at: Time::MAX,
            is_full: false,
            stalled_until: 0,
            lags_until: 0,
            fills_at_roll: false,
            is_damaged: false,
            is_doomed: false,
            is_out,
        }
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub fn node(&self) -> Option<&Node> {
        self.process.as_ref().map(|process| &process.replica.node)
    }

    /// Like [`ensure`], and names this machine.
    pub fn ensure(&self, holds: bool, rule: &'static str, what: impl Display) -> Checked {
        ensure(holds, rule, || format!("{self}: {what}"))
    }
}

impl Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("g{}n{}", self.group, self.id))
    }
}

pub fn member(group: u32, id: NodeId, role: Role) -> Member {
    Member { id, role, client: format!("g{group}:{id}"), peer: format!("g{group}:{}", 1000 + id.0) }
}

/// Returns the id of the node at a place, counted from the first machine of its group.
pub fn id_of(place: Place) -> NodeId {
    NodeId(u16::try_from(place + 1).expect("groups are small"))
}

/// The inverse of [`id_of`].
pub fn place_of(id: NodeId) -> Place {
    usize::from(id.0) - 1
}
