//! Codes for the failures that share an [`ErrorCode`] or an error prefix.
//!
//! No code decides by the text of one of kvorum's own messages. This module is the one exception,
//! because the released protocols and the released client's errors carry only a code and a message.
//! So the texts here are part of the protocols, and `tests/cluster/details.rs` checks them against
//! a server. The exception extends to two checks that a change of wording cannot break: a receiver
//! may compare a whole message with the constant that its sender uses, and may read an error prefix
//! such as `CLUSTERDOWN`, which is RESP's error code.

use crate::ErrorCode;

/// The reason for a failure, where the error code is not specific enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// The server's release does not have the command.
    UnknownCommand,
    /// The command needs a cluster version for which some member has not reported its release yet.
    UnreportedRelease,
    /// The group cannot decode a step of sharding at its cluster version.
    UnknownStep,
    /// The function library does not exist.
    UnknownLibrary,
    /// A library, a function or a consumer group with this name exists.
    NameInUse,
    /// The script has exceeded `script-steps-max`.
    ScriptSteps,
    /// The command needs a key that does not exist.
    NoSuchKey,
    /// The command needs a stream, a member or a consumer group that does not exist, or a key of
    /// another type.
    MissingData,
    /// The user lacks the permission for a command, a key or a channel.
    NoPermission,
    /// `--memory-max` is reached.
    MemoryMax,
    /// `--resident-max` or one of `--database-limits` is reached.
    OtherMemoryLimit,
    /// The request covers all keys, but the store is sharded.
    NeedsAllKeys,
    /// A cluster port has no leader, or a read or a slot's handover has timed out.
    ClusterDown,
    /// The command exists, but not its subcommand.
    UnknownSubcommand,
    /// A search has exceeded its `TIMEOUT`.
    SearchTimeout,
}

/// The text of [`Detail::UnknownStep`].
pub const MALFORMED_STEP: &str = "the step is malformed";

/// The text of [`Detail::NeedsAllKeys`].
pub const NEEDS_ALL_KEYS: &str = "SHARDED this request needs all keys, which are divided among \
                                  several groups; use a cluster client or `kvorum`";

/// The text of [`Detail::ClusterDown`].
pub const CLUSTER_DOWN: &str = "CLUSTERDOWN The cluster is down";

/// The text of [`Detail::SearchTimeout`].
pub const SEARCH_TIMEOUT: &str = "Timeout limit was reached";

/// A part of the message of each failure. The first match counts.
const TEXTS: [(&str, Option<Detail>); 17] = [
    // A member that has reported an older release stays that way.
    ("runs an older release", None),
    ("needs a newer release", Some(Detail::UnreportedRelease)),
    (MALFORMED_STEP, Some(Detail::UnknownStep)),
    ("Library not found", Some(Detail::UnknownLibrary)),
    ("script-steps-max", Some(Detail::ScriptSteps)),
    ("no such key", Some(Detail::NoSuchKey)),
    ("NOGROUP", Some(Detail::MissingData)),
    ("requires the key", Some(Detail::MissingData)),
    ("could not decode requested", Some(Detail::MissingData)),
    ("WRONGTYPE", Some(Detail::MissingData)),
    ("wrong Redis type", Some(Detail::MissingData)),
    ("no permissions", Some(Detail::NoPermission)),
    ("--memory-max", Some(Detail::MemoryMax)),
    ("--resident-max", Some(Detail::OtherMemoryLimit)),
    ("--database-limits", Some(Detail::OtherMemoryLimit)),
    (NEEDS_ALL_KEYS, Some(Detail::NeedsAllKeys)),
    (CLUSTER_DOWN, Some(Detail::ClusterDown)),
];

impl Detail {
    /// Returns the code in an error message, which may still have its prefix `ERR`.
    #[must_use]
    pub fn of(message: &str) -> Option<Detail> {
        let message = message.trim_start_matches("ERR ");
        // These two messages quote the client's arguments, which could match any other text.
        if message.starts_with("unknown command") {
            return Some(Detail::UnknownCommand);
        }
        if message.starts_with("unknown subcommand '") {
            return Some(Detail::UnknownSubcommand);
        }
        if message == SEARCH_TIMEOUT {
            return Some(Detail::SearchTimeout);
        }
        if message.ends_with(" already exists") {
            return Some(Detail::NameInUse);
        }
        TEXTS.iter().find(|(text, _)| message.contains(text))?.1
    }
}

/// Returns the command that a [`Detail::NoPermission`] names, or `None` for a key or a channel.
#[must_use]
pub fn denied_command(message: &str) -> Option<&str> {
    message.split('\'').nth(1)
}

/// Whether a message already states that its request had no effect.
#[must_use]
pub fn states_not_applied(message: &str) -> bool {
    message.contains("not applied")
}

/// Whether a read has failed because its key or consumer group is absent, or the key has another
/// type. Unlike [`Detail::MissingData`], this cannot match a key that the message quotes.
#[must_use]
pub fn states_changed_key(message: &str) -> bool {
    ["WRONGTYPE", "NOGROUP", "ERR no such key"].iter().any(|start| message.starts_with(start))
}

/// Splits the text with which a server has rejected a connection into its code and its message.
#[must_use]
pub fn split_code(text: &str) -> Option<(ErrorCode, &str)> {
    let (word, message) = text.split_once(' ')?;
    Some((ErrorCode::ALL.into_iter().find(|code| code.word() == word)?, message))
}
