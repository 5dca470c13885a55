//! Codes for the failures that share an [`ErrorCode`](crate::ErrorCode) or an error prefix.
//!
//! The released protocols have no field for these codes, so the message carries them. This is the
//! only module that inspects such messages, and its texts are part of the protocols.
//! `tests/cluster/details.rs` checks them against a server.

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
    /// A library or a function with this name exists.
    NameInUse,
    /// The script has exceeded `script-steps-max`.
    ScriptSteps,
    /// The command needs a key, a member or a consumer group that does not exist, or has another
    /// type.
    MissingData,
    /// The user lacks the permission for a command, a key or a channel.
    NoPermission,
    /// `--memory-max` is reached.
    MemoryMax,
    /// `--resident-max` or one of `--database-limits` is reached.
    OtherMemoryLimit,
    /// A slot has no reachable owner.
    ClusterDown,
}

/// The text of [`Detail::UnknownStep`].
pub const MALFORMED_STEP: &str = "the step is malformed";

/// A part of the message of each failure. The first match counts.
const TEXTS: [(&str, Option<Detail>); 15] = [
    // A member that has reported an older release stays that way.
    ("runs an older release", None),
    ("needs a newer release", Some(Detail::UnreportedRelease)),
    (MALFORMED_STEP, Some(Detail::UnknownStep)),
    ("Library not found", Some(Detail::UnknownLibrary)),
    ("script-steps-max", Some(Detail::ScriptSteps)),
    ("no such key", Some(Detail::MissingData)),
    ("NOGROUP", Some(Detail::MissingData)),
    ("requires the key", Some(Detail::MissingData)),
    ("could not decode requested", Some(Detail::MissingData)),
    ("WRONGTYPE", Some(Detail::MissingData)),
    ("no permissions", Some(Detail::NoPermission)),
    ("--memory-max", Some(Detail::MemoryMax)),
    ("--resident-max", Some(Detail::OtherMemoryLimit)),
    ("--database-limits", Some(Detail::OtherMemoryLimit)),
    ("CLUSTERDOWN The cluster is down", Some(Detail::ClusterDown)),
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
