//! The permissions of Sentinel clients. A user that may run `INFO`, which shows the same addresses,
//! may be one.

use kvorum_protocol::request::Request;
use kvorum_protocol::resp::Arguments;

use super::User;
use crate::spec::CommandSpec;
use crate::table::resolve;

/// The channels and patterns to which Sentinel libraries subscribe.
const EVENTS: [&str; 12] = [
    "+switch-master",
    "switch-master",
    "+slave",
    "+sentinel",
    "+sdown",
    "-sdown",
    "[-+]sdown",
    "+odown",
    "-odown",
    "[-+]odown",
    "+slave-reconf-done",
    "+replica-reconf-done",
];

/// The commands with which a library finds the leader, besides `SENTINEL` and subscriptions.
const QUERIES: [&str; 10] = [
    "client|capa",
    "client|getname",
    "client|id",
    "client|setinfo",
    "client|setname",
    "info",
    "ping",
    "punsubscribe",
    "role",
    "unsubscribe",
];

/// Whether `--sentinel-anonymous` allows a command on a Sentinel port. It allows only the
/// subscriptions of libraries, so that an anonymous client cannot fill the memory with names.
#[must_use]
pub fn is_sentinel_query(args: Arguments<'_>) -> bool {
    resolve(args).is_ok_and(|row| match row.name {
        "subscribe" | "psubscribe" => args.from(1).all(|word| word == b"*" || is_event(word)),
        "sentinel|failover" => false,
        name => row.parent_name() == Some("sentinel") || QUERIES.contains(&name),
    })
}

fn is_event(word: &[u8]) -> bool {
    EVENTS.iter().any(|event| event.as_bytes() == word)
}

impl User {
    /// Whether a command that the user's rules deny only finds or follows the leader. A rule that
    /// denies `SENTINEL` or the subcommand by name still holds.
    pub(super) fn permits_discovery(&self, row: &CommandSpec, args: Arguments<'_>) -> bool {
        if row.parent_name() != Some("sentinel") {
            return self.may_subscribe(row, args) && args.from(1).all(is_event);
        }
        let is_refused = self.denies_by_name("sentinel") || self.denies_by_name(row.name);
        row.name != "sentinel|failover" && !is_refused && self.may_run_info()
    }

    /// Whether a command is a subscription that the user may make on a Sentinel port. Such a port
    /// delivers only Sentinel's events, so the channels do not matter.
    #[must_use]
    pub fn permits_sentinel_subscription(&self, args: Arguments<'_>) -> bool {
        resolve(args).is_ok_and(|row| self.may_subscribe(row, args))
    }

    fn may_subscribe(&self, row: &CommandSpec, args: Arguments<'_>) -> bool {
        matches!(row.name, "subscribe" | "psubscribe")
            && self.permits_command(row, args)
            && self.may_run_info()
    }

    fn may_run_info(&self) -> bool {
        self.permits_request(&Request::Status).is_ok()
    }
}
