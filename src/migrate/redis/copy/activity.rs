//! Detects the writes that a shard takes during a scan.

use kvorum_commands::is_write_command;

use crate::redis::Error;
use crate::redis::connection::{Connection, Writes};

/// The write counters of a shard. Each is `None` if `INFO` does not report it.
pub(super) struct Activity {
    /// These are exact, but a save resets them.
    unsaved: Option<Writes>,
    /// The calls of write commands, including those that have changed nothing.
    calls: Option<u64>,
}

impl Activity {
    pub(super) fn of(node: &mut Connection) -> Result<Activity, Error> {
        let count = |(field, value): (&str, &str)| {
            field.strip_prefix("cmdstat_").filter(|name| is_write_command(name.as_bytes()))?;
            value.strip_prefix("calls=")?.split(',').next()?.parse().ok()
        };
        let stats = node.info("commandstats")?.filter(|info| info.fields().next().is_some());
        let calls = stats.map(|info| info.fields().filter_map(count).fold(0, u64::saturating_add));
        Ok(Activity { unsaved: node.writes()?, calls })
    }

    pub(super) fn has_writes_since(&self, before: &Activity) -> bool {
        match before.unsaved.zip(self.unsaved) {
            Some(((earlier, first_save), (later, last_save)))
                if first_save == last_save && earlier <= later =>
            {
                earlier < later
            }
            Some(_) => self.calls.is_none() || self.calls != before.calls,
            None => self.calls != before.calls,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_save_is_not_a_write_and_hides_none() {
        let activity = |changes, saved_at, calls| Activity {
            unsaved: Some((changes, Some(saved_at))),
            calls: Some(calls),
        };
        let before = activity(5, 100, 7);
        assert!(!activity(0, 101, 7).has_writes_since(&before));
        assert!(!activity(5, 100, 8).has_writes_since(&before));
        assert!(activity(0, 101, 8).has_writes_since(&before));
        assert!(activity(6, 100, 8).has_writes_since(&before));
    }
}
