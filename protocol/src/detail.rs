//! Codes for the failures that share an [`ErrorCode`](crate::ErrorCode) or an error prefix.
//!
//! The released protocols have no field for these codes, so the message carries them, and the texts
//! here are part of the protocols. `tests/cluster/details.rs` checks them against a server. Outside
//! this module, code may only compare a whole message with the constant that its sender uses.

/// The reason for a failure, where the error code is not specific enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
}

/// The text of [`Detail::UnknownStep`].
pub const MALFORMED_STEP: &str = "the step is malformed";

/// The text of [`Detail::NeedsAllKeys`].
pub const NEEDS_ALL_KEYS: &str = "SHARDED this request needs all keys, which are divided among \
                                  several groups; use a cluster client or `kvorum`";

/// The text of [`Detail::ClusterDown`].
pub const CLUSTER_DOWN: &str = "CLUSTERDOWN The cluster is down";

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
        // This message quotes the client's arguments, which could match any other text.
        if message.trim_start_matches("ERR ").starts_with("unknown command") {
            return Some(Detail::UnknownCommand);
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
