//! `FT.DROPINDEX DD` under cluster version 10.

use kvorum_search::{Definition, Result, Schema};

use crate::data::keys::delete_one;
use crate::keyspace::KeyspaceMut;

impl dyn KeyspaceMut + '_ {
    /// Deletes all keys of an index's type and prefixes, even those that it has left out.
    pub(crate) fn delete_covered_keys(&mut self, index: &Definition<'_>) -> Result {
        let schema = Schema::parse(&index.words)?;
        let mut names = Vec::new();
        self.of(0).each(&mut |key| names.extend(schema.covers(key).then(|| key.to_vec())));
        names.sort_unstable();
        for key in names {
            if self.find(&key).is_some_and(|it| it.value.kind() == Some(schema.kind)) {
                delete_one(self, &key);
            }
        }
        Ok(())
    }
}
