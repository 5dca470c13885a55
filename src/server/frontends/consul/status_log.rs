//! Logs the changes of health checks, on the member that runs the checks.

use std::time::Duration;

use kvorum_core::{Instant, Node};
use kvorum_protocol::LogIndex;
use kvorum_state::consul::{Change, Check, Status};

/// At most this many changes are logged in each interval.
const LINES_MAX: usize = 100;
const INTERVAL: Duration = Duration::from_secs(10);

/// The logged part of a check's output.
const OUTPUT_BYTES_MAX: usize = 200;

#[derive(Default)]
pub struct StatusLog {
    followed: Option<LogIndex>,
    interval_end: Instant,
    /// The number of changes in this interval.
    count: usize,
}

impl StatusLog {
    /// Logs the changes since the last call, if it `is_active` at both.
    pub fn follow(&mut self, node: &Node, now: Instant, is_active: bool) {
        let followed = std::mem::replace(&mut self.followed, is_active.then(|| node.applied()));
        let registry = &node.store().registry;
        let Some(changes) =
            followed.filter(|_| is_active).and_then(|it| registry.changes_after(it))
        else {
            return;
        };
        if now >= self.interval_end {
            self.interval_end = now.after(INTERVAL);
            self.count = 0;
        }
        for (_, change) in Vec::from_iter(changes).into_iter().rev() {
            let Change::Status(node, id, status) = change else { continue };
            self.count += 1;
            if self.count <= LINES_MAX {
                let check = registry.get::<Check>(node, id).filter(|it| it.status() == *status);
                let output = check.map_or("", |it| &it.record.output);
                log::log!(
                    if *status == Status::Passing { log::Level::Info } else { log::Level::Warn },
                    "the check {id:?} on {node:?} is now {}, with the output {:?}",
                    status.name(),
                    &output[..output.floor_char_boundary(OUTPUT_BYTES_MAX)]
                );
            } else if self.count == LINES_MAX + 1 {
                log::warn!(
                    "too many checks are changing to log them all; see /v1/health/state/any"
                );
            }
        }
    }
}
