//! The permissions of internal commands, whose effects go beyond the keys that they name.

use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::limits::{CONSUL, DATABASES};
use kvorum_protocol::resp::{Args, Arguments};

use super::User;
use super::selector::Selector;
use crate::denials::{Denial, Reason};
use crate::spec::CommandSpec;
use crate::table::find;

impl User {
    /// Checks the permissions that a command needs besides its own.
    #[inline]
    pub(super) fn permits_effects(
        &self,
        row: &CommandSpec,
        args: Arguments<'_>,
        database: u8,
        rules: Rules,
    ) -> Result<(), Denial> {
        match row.name {
            _ if !rules.guards_internal_commands => Ok(()),
            // An import can delete all keys, a step can replace the users, and a placement or a
            // rebuild can remove a member.
            "import|advance" | "import|end" | "import|flushslots" | "import|prune"
            | "shard|step" | "shard|piece" | "shard|place" | "shard|rebuild" | "ft._dropdocs" => {
                self.permits_administration()
            }
            // A member's token key can sign an etcd token for any user.
            "config|record"
                if args.len() > 2
                    && (args.get(2).starts_with(b"token-key:")
                        || args.get(2) == b"member-change") =>
            {
                self.permits_administration()
            }
            _ if !rules.isolates_applications => Ok(()),
            "config|record" | "acl|run" | "acl|run_ro" | "acl|run_list" => {
                self.permits_administration()
            }
            // The Memcached port uses `flushed_patterns` instead.
            "mcflush" if self.permits_command(row, args) => {
                self.permits_words(&[b"FLUSHDB"], database)
            }
            // Only the Consul port names the true user, whose services and locks the entry checks.
            "catalog|register" | "catalog|update"
                if database != CONSUL
                    && self.permits_command(row, args)
                    && !(self.has_all_services()
                        && self.all_selectors().any(Selector::has_all_keys)) =>
            {
                Err(Denial { reason: Reason::Key, object: b"*"[..].into() })
            }
            _ => Ok(()),
        }
    }

    /// Whether it may write all keys that another user may, as far as equal patterns show that.
    #[must_use]
    pub fn writes_all_keys_of(&self, other: &User) -> bool {
        (0..DATABASES).all(|database| {
            let [own, others] = [self, other].map(|user| {
                let selectors = user.all_selectors().filter(|it| it.databases.has(database));
                Vec::from_iter(selectors.flat_map(Selector::write_patterns))
            });
            own.contains(&&b"*"[..]) || others.iter().all(|pattern| own.contains(pattern))
        })
    }

    /// Returns the patterns of the keys that the user's `flush_all` deletes in a database,
    /// or `None` if it may not send that request.
    #[must_use]
    pub fn flushed_patterns(&self, database: u8) -> Option<Vec<&[u8]>> {
        let (row, mut args) = (find(b"mcflush", NEWEST)?, Args::new());
        args.add(b"MCFLUSH");
        let permits = |it: &&Selector| it.permits(row, args.of(&[]), database, NEWEST).is_ok();
        let patterns = self.all_selectors().filter(permits).flat_map(Selector::write_patterns);
        Some(Vec::from_iter(patterns)).filter(|all| !all.is_empty())
    }
}
