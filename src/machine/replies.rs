//! Classifies and describes the replies of servers.

use kvorum_client::{Cause, Error, ErrorKind, Failure};
use kvorum_protocol::detail::{Detail, states_not_applied};

/// Ends the description of a call that had no effect.
pub(crate) const NOTHING_APPLIED: &str = "; nothing was applied";

/// Whether a failed call had no effect, and may succeed later.
pub fn is_transient(error: &Error) -> bool {
    // A new cluster raises its cluster version once all members have reported their releases.
    error.detail() == Some(Detail::UnreportedRelease)
        || error.kind() == ErrorKind::NotApplied && !error.is_lasting()
}

/// Whether the request was rejected as invalid.
pub(crate) fn is_refusal(error: &Error) -> bool {
    matches!(error.cause(), Cause::CommandFailed | Cause::BadRequest)
}

/// Describes a failed call. A server's error starts with its code, as in the text protocol.
pub fn describe_error(error: &Error) -> String {
    let Some(message) = error.message() else { return error.to_string() };
    let cause = match error.cause() {
        Cause::NoLeader => format!("NO_LEADER {message}"),
        Cause::CommandFailed => message.to_owned(),
        Cause::LoginRequired => {
            "LOGIN_REQUIRED log in with --user NAME or --password-file FILE".to_owned()
        }
        cause => format!("{cause} {message}"),
    };
    let outcome = match error.kind() {
        ErrorKind::NotApplied if states_not_applied(message) => "",
        ErrorKind::NotApplied => NOTHING_APPLIED,
        ErrorKind::OutcomeUnknown => "; the write may or may not be applied",
        ErrorKind::WrongUsage => "",
    };
    cause + outcome
}

/// Like [`describe_error`], followed by the [`remedy`].
pub fn describe_with_remedy(error: &Error) -> String {
    describe_error(error) + &remedy(error).map(|it| format!("; {it}")).unwrap_or_default()
}

/// Returns the next step after a common failure. The library's messages name no remedy.
pub fn remedy(error: &Error) -> Option<&'static str> {
    Some(match error.cause() {
        Cause::NoServer(Failure::Io(_) | Failure::Unresolved | Failure::Silent) => {
            "check that the server is running, and check --servers"
        }
        Cause::NoServer(Failure::Preface(_) | Failure::Closed) => {
            "check that --servers is the --listen address of a kvorum node"
        }
        Cause::NoServer(Failure::Tls(message)) if message == kvorum_tls::NO_TLS => {
            "enable TLS on the server, or connect with --tls=false and without rediss://"
        }
        Cause::NoLeader => "`kvorum status` shows which members are reachable",
        _ if error.is_wrong_type() => "use `kvorum cli` for keys that are not strings",
        _ => return None,
    })
}

/// The `name=value` pairs of a STATUS line; a value may be empty.
pub fn pairs(line: &str) -> Vec<(&str, &str)> {
    line.split_ascii_whitespace().filter_map(|word| word.split_once('=')).collect()
}

/// Parses the field `member_versions` into ids and versions.
pub fn member_versions(field: &str) -> impl Iterator<Item = (u16, u16)> {
    let items = field.split(',').filter_map(|item| item.split_once(':'));
    items.filter_map(|(id, version)| Some((id.parse().ok()?, version.parse().ok()?)))
}
