//! Keeps Consul's keys and Redis's keys of an export in their own databases of the target.

use kvorum_formats::Problem;

use super::{Import, ImportError};
use crate::target::serve_consul;

impl Import<'_> {
    /// Returns whether the keys of a database are imported. The first key decides that.
    pub(super) fn admits(&mut self, line: u64, database: u8) -> Result<bool, ImportError> {
        if let Some(is_admitted) = self.admitted[usize::from(database)] {
            return Ok(is_admitted);
        }
        let consul = self.consul.filter(|it| it.number == database);
        // Other files do not name Consul's database, so they may be meant for it.
        let has_redis_keys = self.export_lines.is_some() && consul.is_none_or(|it| it.is_shared);
        let capacity = self.capacity.as_ref().filter(|_| has_redis_keys);
        let checked = capacity.map_or(Ok(()), |it| it.reserved.check(database)).and_then(|()| {
            consul.map_or(Ok(()), |it| serve_consul(&self.groups, it, self.is_dry_run))
        });
        self.admitted[usize::from(database)] = Some(checked.is_ok());
        match checked {
            Ok(()) => Ok(true),
            Err(Problem::Unsupported(what)) if self.skips_unsupported => {
                (self.notify)(&format!("skipped: the keys of database {database}: {what}"));
                Ok(false)
            }
            Err(Problem::Unsupported(what)) => {
                Err(self.stop_at(line, format!("{what}; --skip-unsupported imports the rest")))
            }
            Err(problem) => Err(self.stop_at(line, problem.to_string())),
        }
    }
}
