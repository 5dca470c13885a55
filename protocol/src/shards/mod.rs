//! Sharding: several Raft groups that divide Redis Cluster's hash slots among them.
//!
//! A *group* is one Raft cluster, and a *store* is one or more groups. Group 1 is the *root*: it
//! numbers the other groups, changes the users and orders the moves.
//!
//! # Ownership and the map
//!
//! The slots that a group owns are part of its replicated state. They are checked when an entry is
//! applied and when a read is served. The rest of its [`Map`] is a hint: a stale one costs a
//! redirect, never data.
//!
//! Groups communicate only by [`Step`]s. A step is an ordinary write at the receiving group, so it
//! is durable once it is acknowledged. Any step may arrive twice or late. Each leader sends an
//! [`Announcement`] when its members or slots change, and after its election: through the root, or
//! directly while the root is down or below cluster version 10. An idle store therefore sends no
//! step, and no group needs the root to find another.
//!
//! # Moving slots
//!
//! The leader of the source group S drives a move to the target group T. A group takes part in one
//! move at a time.
//!
//! ```text
//! log   step      effect                                  if S loses its leader afterwards
//! root  Plan      The move gets its number.               The root keeps sending its order.
//! S     Announce  S records the order as a Departure.     The next leader starts an attempt.
//! T     Open      T has no keys of older attempts, and    A new attempt starts.
//!                 rejects these from now on.
//! T     Piece...  Keys arrive, and stay hidden. S serves  A new attempt starts.
//!                 them, and resends those that change.
//! S     Fence     Writes to the slots wait.               The first entry of a term lifts it.
//! T     Piece     T has the same totals as S, and keeps   As above. Open or Drop releases T.
//!                 the keys until Take, Open or Drop.
//! S     Give      The commit point, valid only during     The next leader sends Take.
//!                 the fence. S replies MOVED.
//! T     Take      T serves the slots.                     Take is repeated, to no effect.
//! S     Purge...  S deletes its copies.                   The next leader continues.
//! S     Finish    S announces the Verdict, and the root   The next leader announces it.
//!                 starts the next move.
//! ```
//!
//! Before `Give`, S can `Abort` the move. It then announces the verdict at once, and sends `Drop`
//! until T confirms it or is removed from the store. A new leader of T or of the root continues
//! from its log alone. The slots depend on both groups only between `Give` and `Take`.
//!
//! From cluster version 9, S deletes its copies only after T has confirmed `Take`, and a later move
//! sets a cancelled one aside without waiting for its other end. `src/state/store/extension.rs`
//! specifies the fields and steps for this, and for the repair of a store.
//!
//! # Versions and time
//!
//! A key's version is the index of the entry that wrote it, in every group. Before the leader of T
//! appends a step, it skips its log past the [index of S](Envelope::index) with a
//! [gap](crate::Batch::is_gap). Versions and fencing tokens thus keep growing across a move.
//!
//! Expiry times are copied unchanged. T accepts neither `Open` nor the totals while its log time is
//! more than [`CLOCK_SKEW_MS_MAX`] from that of S, and takes the slots only once its log time has
//! reached that of `Give`. A key that has expired at S is therefore never visible at T.

mod map;
mod record;
mod slots;
mod status;
mod steps;

pub use prost::Message;

pub use map::{Claim, Group, GroupMember, Map, ROOT};
pub use record::{
    Arrival, Attempt, Departure, Move, MoveState, Phase, RECORD_KEY, Record, Schedule, Verdict,
};
pub use slots::{SLOTS, SlotSet, hash_slot, lease_id, slot_of_lease};
pub use status::{Progress, SlotUsage, Status};
pub use steps::{
    Announcement, Envelope, Handover, Invitation, Offer, Piece, Plan, Publication, Publications,
    Purge, Step, StepError, Totals, User, Users,
};

/// The most groups in a store.
pub const GROUPS_MAX: usize = 1024;

/// The most moves in one plan.
pub const MOVES_MAX: usize = 4096;

/// The longest time for which one step can keep moves from starting.
pub const HOLD_MS_MAX: u64 = 60_000;

/// The largest difference between the log times of two groups at which a move proceeds.
pub const CLOCK_SKEW_MS_MAX: u64 = 250;

/// The user as which groups authenticate to each other. The space rules out an ACL user.
pub const GROUP_USER: &str = "kvorum group";

/// The error for a request whose keys are in several slots.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// Returns the slot and the address in a `MOVED` error.
#[must_use]
pub fn parse_moved(message: &str) -> Option<(u16, &str)> {
    let mut words = message.strip_prefix("MOVED ")?.split(' ');
    Some((words.next()?.parse().ok().filter(|slot| *slot < SLOTS)?, words.next()?))
}
