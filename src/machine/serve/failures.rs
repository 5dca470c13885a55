//! Logs the errors of the checks that a machine repeats in each round.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

/// An action may fail for this long without a warning, as during an election.
pub(super) const OUTAGE_DELAY: Duration = Duration::from_secs(5);

/// The interval at which a lasting problem is logged again.
pub(super) const REMINDER: Duration = Duration::from_secs(60);

/// The failing actions, with the time of the next warning.
#[derive(Default)]
pub(super) struct Failures(BTreeMap<String, Instant>);

impl Failures {
    /// Returns the result of an action, or logs its error if it keeps failing.
    pub fn check<T>(&mut self, action: &str, result: Result<T, impl Display>) -> Option<T> {
        let now = Instant::now();
        // An action that was not tried for a while starts again.
        self.0.retain(|_, warn_at| now < *warn_at + REMINDER);
        match &result {
            Ok(_) => _ = self.0.remove(action),
            Err(error) => {
                let warn_at = self.0.entry(action.to_owned()).or_insert(now + OUTAGE_DELAY);
                if now >= *warn_at {
                    *warn_at = now + REMINDER;
                    log::warn!("cannot {action}: {error}");
                }
            }
        }
        result.ok()
    }
}
