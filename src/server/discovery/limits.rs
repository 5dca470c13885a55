//! Finds the `--database-limits` of a majority. If the leader's own applied, one node with a
//! mistake in its list would evict permanent data after a failover.

use std::time::Duration;

use kvorum_commands::Record;
use kvorum_core::Instant;

use super::Recorder;
use super::records::{RETRY_INTERVAL, of_most_voters, write};

/// The time in which a new list normally takes effect.
const WARNING_DELAY: Duration = Duration::from_secs(5);

/// Updates this node's record, and passes the list of most voters to the core.
pub(super) fn agree(recorder: &mut Recorder<'_>) {
    let own = &recorder.node.config().database_limits;
    recorder.discovery.own.database_limits = (!own.is_empty()).then(|| own.to_string());
    let agreed = of_most_voters(recorder.directory(), |it| it.database_limits);
    let agreed = agreed.and_then(|list| list.unwrap_or_default().parse().ok());
    recorder.node.settings().set_agreed_limits(agreed);
    warn_if_overruled(recorder);
}

fn warn_if_overruled(Recorder { now, node, discovery, .. }: &mut Recorder<'_>) {
    let (own, logged) = (&node.config().database_limits, &node.store().target_limits);
    // A new member does not know the list of the cluster yet.
    let is_overruled = own != logged && node.applied().0 > 0 && !node.replicated().is_loading();
    if discovery.limits_warning.update(is_overruled, now.monotonic, WARNING_DELAY) {
        log::warn!(
            "this node has --database-limits {own}, but the cluster uses {logged}; a list takes \
             effect once most voters have it, and a stored list of an earlier release stays until \
             the databases fit into the new one"
        );
    }
}

/// Submits this node's [`Record::OutdatedLimits`] unless that is too early. Returns the time of the
/// `next` attempt.
pub fn store_outdated_limits(recorder: &mut Recorder<'_>, value: &str, next: Instant) -> Instant {
    let now = recorder.now.monotonic;
    if now < next {
        return next;
    }
    write(recorder, Record::OutdatedLimits(recorder.node.config().id), value, None);
    now.after(RETRY_INTERVAL)
}
