//! The warning that most voters have overruled a setting of this node.

use std::time::Duration;

use kvorum_core::Instant;

/// A warning that is logged once, after its cause has lasted for some time.
#[derive(Debug, Default)]
pub(super) enum DelayedWarning {
    #[default]
    WithoutCause,
    DueAt(Instant),
    Logged,
}

impl DelayedWarning {
    /// Records whether the cause holds, and returns whether the caller must log the warning now.
    pub fn update(&mut self, has_cause: bool, now: Instant, delay: Duration) -> bool {
        match *self {
            _ if !has_cause => *self = DelayedWarning::WithoutCause,
            DelayedWarning::WithoutCause => *self = DelayedWarning::DueAt(now.after(delay)),
            DelayedWarning::DueAt(at) if now >= at => {
                *self = DelayedWarning::Logged;
                return true;
            }
            DelayedWarning::DueAt(_) | DelayedWarning::Logged => {}
        }
        false
    }
}
