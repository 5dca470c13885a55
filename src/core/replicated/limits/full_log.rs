//! Rations the rest of a log that cannot grow, while the data is too large for a snapshot.
//!
//! Only deletions end that state, and each one needs space in the log. So the less is left, the
//! more an entry must free.

use std::time::Duration;

use kvorum_commands::{Frees, frees};
use kvorum_etcd::Write;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::{Command, Op};

use super::{Gauge, Resource};
use crate::conditions::Condition;
use crate::replicated::ReplicatedState;

/// The unit in which members report the rest of their logs.
pub(super) const UNIT_BYTES: u64 = 128 << 10;

/// Within the budget, a log is full only until the current snapshot ends.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(2);

/// Whether a write for which the log has no capacity should fail instead of waiting.
#[cold]
pub(crate) fn is_lasting(replicated: &ReplicatedState, command: &Command<'_>) -> bool {
    let gauges = replicated.gauges();
    let fits = |it: Gauge| gauges.can_evict(it) || it.used + command.encoded_len() as u64 <= it.max;
    let is_recent = replicated.raft.health().duration(Condition::LogDiskFull) < SNAPSHOT_WAIT;
    replicated.raft.log().capacity().is_last()
        && !(is_recent && gauges.get(Resource::Disk).is_some_and(fits))
}

/// Whether the rest of the log is kept for entries that free more than this one.
pub(crate) fn refuses(replicated: &ReplicatedState, command: &Command<'_>) -> bool {
    let log = replicated.raft.log();
    let Some(left) = log.capacity().last_bytes().into_iter().chain(replicated.limits.log).min()
    else {
        return false;
    };
    let needed = (log.open_bytes() + command.encoded_len()) as u64;
    replicated.gauges().get(Resource::Disk).is_some_and(|it| it.used > it.max)
        && left.saturating_sub(needed) < kept_units(replicated, &command.op) * UNIT_BYTES
}

/// Returns the part of the log that an entry must leave.
fn kept_units(replicated: &ReplicatedState, op: &Op<'_>) -> u64 {
    let freed = match *op {
        // A client may need a session in order to delete keys.
        Op::OpenSession { .. } => return 32,
        Op::Call(call) if call.is_etcd() => match Write::decode(call, NEWEST) {
            Ok(write) if !write.may_grow() => Frees::Keys,
            _ => Frees::Nothing,
        },
        _ => frees(op, &replicated.state.view(0)),
    };
    match freed {
        Frees::Nothing => 48,
        Frees::Keys => 4,
        Frees::Administration => 2,
        Frees::Database => 0,
    }
}
