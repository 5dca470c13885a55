//! The permissions for a search index, which are those for all keys that it can have.
//!
//! They depend on the index's definition when the command runs. So the leader logs a restricted
//! user's change as `ACL RUN user FT...`, and each step of a search checks them again.

use kvorum_protocol::command::Call;
use kvorum_protocol::resp::{Args, Arguments};
use kvorum_search::Schema;

use super::User;
use crate::table::resolve;

impl User {
    /// Whether the user may run a command that reads an index.
    #[must_use]
    pub fn permits_search(&self, call: Call<'_>, schema: &Schema) -> bool {
        self.permits_index(Args::new().load(call), schema, false)
    }

    /// Whether one selector allows a command, and reading or also writing the keys of its index.
    pub(super) fn permits_index(&self, args: Arguments<'_>, schema: &Schema, writes: bool) -> bool {
        let Ok(row) = resolve(args) else { return false };
        self.all_selectors().any(|it| {
            let has = |prefix: &Vec<u8>| {
                it.permits_prefix(prefix, false) && it.permits_prefix(prefix, writes)
            };
            it.databases.has(0) && it.permits_command(row, args) && schema.prefixes.iter().all(has)
        })
    }
}
