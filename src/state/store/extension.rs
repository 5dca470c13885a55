//! The fields and the steps that cluster versions 9 and 10 add to the messages of
//! [sharding](kvorum_protocol::shards).
//!
//! Each message here is encoded right after the one that it extends, and its tags start at 100. So
//! both decode from the same bytes, and an older release ignores the additions.

use kvorum_protocol::shards::{Departure, Envelope, Map, Message, Phase, ROOT, Record, SlotSet};

/// Returns the encoding of a message with its extension.
pub fn encode_extended(message: &impl Message, extension: &impl Message) -> Vec<u8> {
    [message.encode_to_vec(), extension.encode_to_vec()].concat()
}

/// Extends the [`Record`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Extension {
    /// The moves that are given or aborted, and were set aside before their target confirmed it.
    #[prost(message, repeated, tag = 100)]
    pub departures: Vec<Departure>,
    /// The hidden keys that must not be deleted yet.
    #[prost(message, repeated, tag = 101)]
    pub copies: Vec<HeldCopy>,
    /// Counts the times that the group has gained slots other than by its latest move.
    #[prost(uint64, tag = 102)]
    pub gains: u64,
    /// The [version](Secret::version) of the record's secret.
    #[prost(uint64, tag = 103)]
    pub secret_version: u64,
    /// The earlier secrets that another group may still have, the latest first.
    #[prost(string, repeated, tag = 104)]
    pub former_secrets: Vec<String>,
    /// At the root: the secret must be replaced.
    #[prost(bool, tag = 105)]
    pub is_rotation_due: bool,
    /// The groups that have announced cluster version 9 or later. They announce it only to the
    /// root, and the root to them.
    #[prost(uint32, repeated, tag = 106)]
    pub upgraded: Vec<u32>,
    /// The latest version of the secret that all groups have confirmed.
    #[prost(uint64, tag = 107)]
    pub confirmed_secret_version: u64,
    /// The group was rebuilt, and serves no slot before [`ExtraStep::Resume`].
    #[prost(bool, tag = 108)]
    pub is_rebuilt: bool,
    /// The root has announced a cluster version in which it relays announcements.
    #[prost(bool, tag = 109)]
    pub has_relay: bool,
}

/// One attempt to bring rebuilt groups back into their store.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Rebuild {
    /// The rebuilt groups.
    #[prost(uint32, repeated, tag = 1)]
    pub groups: Vec<u32>,
    /// A number above those of all moves so far.
    #[prost(uint64, tag = 2)]
    pub epoch: u64,
    /// For [`ExtraStep::Resume`]: the latest facts in any group's map.
    #[prost(message, required, tag = 3)]
    pub map: Map,
}

/// All keys of a move, at an end that does not own them, while the other end may lack them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct HeldCopy {
    /// The number of the move.
    #[prost(uint64, tag = 1)]
    pub number: u64,
    /// The other end.
    #[prost(uint32, tag = 2)]
    pub peer: u32,
    /// The slots.
    #[prost(message, required, tag = 3)]
    pub slots: SlotSet,
    /// Whether this is the target, which waits for the outcome. The source has given the slots.
    #[prost(bool, tag = 4)]
    pub is_arrival: bool,
}

/// A password of the groups.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Secret {
    /// The number of rotations before it.
    #[prost(uint64, tag = 1)]
    pub version: u64,
    /// The password.
    #[prost(string, tag = 2)]
    pub text: String,
}

/// Extends an [`Envelope`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ExtraEnvelope {
    /// The step, if the envelope has none.
    #[prost(
        oneof = "ExtraStep",
        tags = "100, 101, 102, 103, 104, 105, 106, 107, 108, 109, 110, 111, 112"
    )]
    pub step: Option<ExtraStep>,
    /// The cluster id of the receiving group in the sender's map; 0 if the sender is no group.
    #[prost(uint64, tag = 120)]
    pub cluster: u64,
    /// The sender's cluster version, in an announcement.
    #[prost(uint32, tag = 121)]
    pub cluster_version: u32,
    /// For each announced user, the index of the root's entry that has created it.
    #[prost(uint64, repeated, tag = 122)]
    pub users_created: Vec<u64>,
    /// With pub/sub messages, from a sender that keeps those that are refused.
    #[prost(message, optional, tag = 123)]
    pub backlog: Option<Backlog>,
}

/// Describes the pub/sub messages that wait for a group.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Backlog {
    /// The age of the oldest one, in microseconds.
    #[prost(uint64, tag = 1)]
    pub age_us: u64,
    /// The term of that group in the sender's map.
    #[prost(uint64, tag = 2)]
    pub term: u64,
    /// The sender's group.
    #[prost(uint32, tag = 3)]
    pub sender: u32,
}

/// A step that needs cluster version 9. A group below it refuses the step as [`MALFORMED`].
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum ExtraStep {
    /// Changes nothing. The reply shows that the group has a quorum.
    #[prost(message, tag = 100)]
    Probe(()),
    /// Cancels the moves of a group that does not respond, at the root.
    #[prost(uint32, tag = 101)]
    Stall(u32),
    /// Removes the groups in [`Map::removed`] although they have slots, at the root. Replies with a
    /// [`Verdict`](kvorum_protocol::shards::Verdict) whose number is a new epoch.
    #[prost(message, tag = 102)]
    Abandon(Map),
    /// Adds the claims and the removed groups of a map, even where the own slots change.
    #[prost(message, tag = 103)]
    Assign(Map),
    /// Detaches a running group from its store, as a restore does.
    #[prost(message, tag = 104)]
    Leave(()),
    /// Records that the target has confirmed the outcome of the move with this number.
    #[prost(uint64, tag = 105)]
    Confirm(u64),
    /// Makes the root replace the secret.
    #[prost(message, tag = 106)]
    RequestRotation(()),
    /// Replies with the [`Secret`].
    #[prost(message, tag = 107)]
    GetSecret(()),
    /// Replaces the secret, unless the group has a later one.
    #[prost(message, tag = 108)]
    SetSecret(Secret),
    /// Makes a group forget the earlier secrets, because all groups have this version.
    #[prost(uint64, tag = 109)]
    ForgetSecrets(u64),
    /// Replies with the names of the deleted function libraries, separated by newlines.
    #[prost(message, tag = 110)]
    GetDeletedLibraries(()),
    /// Ends the moves from and to rebuilt groups. It needs cluster version 10.
    #[prost(message, tag = 111)]
    EndMoves(Rebuild),
    /// Deletes the copies of those moves, and lets a rebuilt group serve. It needs version 10 too.
    #[prost(message, tag = 112)]
    Resume(Rebuild),
}

/// The refusal of a step that a group cannot decode.
pub const MALFORMED: &str = kvorum_protocol::detail::MALFORMED_STEP;

/// The source in the [`Offer`](kvorum_protocol::shards::Offer) of keys from a backup.
pub const BACKUP_SOURCE: u32 = 0;

/// Extends a node's [`Status`](kvorum_protocol::shards::Status).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StatusExtension {
    /// The copies, including that of the move that is arriving.
    #[prost(message, repeated, tag = 100)]
    pub copies: Vec<HeldCopy>,
    /// The reason why the node serves no slot.
    #[prost(string, optional, tag = 101)]
    pub suspension: Option<String>,
    /// The applied index.
    #[prost(uint64, tag = 102)]
    pub index: u64,
    /// The [version](Secret::version) of the secret.
    #[prost(uint64, tag = 103)]
    pub secret_version: u64,
    /// At the root: a rotation of the secret is due, or some group may accept an earlier one.
    #[prost(bool, tag = 104)]
    pub is_rotating: bool,
    /// At the root's leader: the groups that may not have the latest secret.
    #[prost(uint32, repeated, tag = 105)]
    pub lacking_secret: Vec<u32>,
    /// For an administrator: a password for the empty nodes that have this node's password file.
    #[prost(string, optional, tag = 106)]
    pub join_token: Option<String>,
    /// The root's index when it sent the users that this group has.
    #[prost(uint64, tag = 107)]
    pub users_version: u64,
    /// The node's id. Releases before 0.1.4 send neither this field nor the next ones.
    #[prost(uint32, tag = 108)]
    pub node: u32,
    /// The cluster version in effect.
    #[prost(uint32, tag = 109)]
    pub cluster_version: u32,
    /// The term of the last entry in the log.
    #[prost(uint64, tag = 110)]
    pub last_term: u64,
    /// Its index.
    #[prost(uint64, tag = 111)]
    pub last_index: u64,
    /// The last index that the node knows to be committed.
    #[prost(uint64, tag = 112)]
    pub commit_index: u64,
    /// Its log time.
    #[prost(uint64, tag = 113)]
    pub commit_time_ms: u64,
    /// Whether a majority responds to the member, but cannot elect a leader after a power failure.
    #[prost(bool, tag = 114)]
    pub awaits_voters: bool,
}

impl ExtraStep {
    /// Returns the argument of `SHARD STEP`.
    #[must_use]
    pub fn encode_in(self, envelope: &Envelope) -> Vec<u8> {
        encode_extended(envelope, &ExtraEnvelope { step: Some(self), ..ExtraEnvelope::default() })
    }
}

impl HeldCopy {
    /// Returns the copy of the move that is arriving at a group, if it is complete.
    pub(crate) fn of_arrival(record: &Record) -> Option<HeldCopy> {
        let arrival = record.arrival.as_ref().filter(|it| it.is_ready)?;
        let (number, slots) = (record.last_attempt.number, arrival.slots.clone());
        Some(HeldCopy { number, peer: arrival.source, slots, is_arrival: true })
    }
}

impl Extension {
    /// Whether a rotation of the secret is due or unfinished.
    pub fn is_rotating(&self) -> bool {
        self.is_rotation_due || !self.former_secrets.is_empty()
    }

    /// Whether the group has the keys of a move that it has set aside, and awaits its outcome.
    pub(crate) fn awaits_outcome(&self) -> bool {
        self.copies.iter().any(|copy| copy.is_arrival)
    }

    /// Returns the copies, including that of the move that is arriving.
    pub fn all_copies(&self, record: &Record) -> Vec<HeldCopy> {
        self.copies.iter().cloned().chain(HeldCopy::of_arrival(record)).collect()
    }

    /// Returns the extension that goes with [`Record::restored`]. It keeps the keys of a handover,
    /// because the restored group at its other end may lack them. The root replaces the secret,
    /// which any reader of the backup can derive.
    #[must_use]
    pub fn restored(&self, record: &Record) -> Extension {
        let is_rotation_due = record.map.own == ROOT;
        Extension { copies: self.all_copies(record), is_rotation_due, ..Extension::default() }
    }
}

/// A rebuilt root skips this many move numbers, which its lost members may have used.
const MOVE_MARGIN: u64 = 1_000_000;

/// Suspends a group that is rebuilt from this state. It has no move any more, but keeps the keys of
/// each handover.
pub fn mark_rebuilt(store: &mut super::Store) {
    let (Some(record), extension) = (store.slots.record(), store.slots.extension()) else { return };
    let copies = extension.all_copies(record);
    let mut extension = Extension { copies, is_rebuilt: true, ..extension.clone() };
    extension.departures.extend(record.departure.clone());
    extension.departures.retain(|departure| departure.phase() == Phase::Aborted);
    let mut record = Record { departure: None, arrival: None, ..record.clone() };
    record.schedule.last_move += if record.map.own == ROOT { MOVE_MARGIN } else { 0 };
    store.put_record(store.applied(), record, extension);
}

/// Returns the groups that a restored store still waits for.
pub fn absent_groups(map: &Map) -> impl Iterator<Item = u32> {
    let absent = map.groups.iter().filter(|it| it.members.is_empty() && it.cluster != 0);
    absent.map(|group| group.number).filter(|number| *number != map.own)
}

/// Whether a store has all its groups. A restored one has them once they are added or abandoned.
#[must_use]
pub fn is_complete(map: &Map) -> bool {
    absent_groups(map).next().is_none()
}
