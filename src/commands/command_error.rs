//! Errors that reject a command before it has any effect, with Redis's error texts.

use kvorum_protocol::error::{DecodeError, ErrorCode};
use kvorum_protocol::limits::{REPLY_BYTES_MAX, RESP_NAME_BYTES_MAX};
use kvorum_protocol::resp::{Arguments, Reply, WRONG_TYPE};

use crate::denials::{PROTECTED_MODE, Refusal, USERS_OUTDATED};

/// The most bytes of an unknown command and its arguments that Redis quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// Why a command is rejected. The connection stays open.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CommandError<'a> {
    /// No command has this name.
    UnknownCommand(Arguments<'a>),
    /// The command (in upper case) has no such subcommand.
    UnknownSubcommand { subcommand: &'a [u8], command: &'static str },
    /// Too few or too many arguments for this command (`get`, `client|id`).
    WrongArity(&'static str),
    /// The key holds a value of another type.
    WrongType,
    /// The reply would exceed its limit.
    ReplyTooLarge,
    /// A script has no steps left. Its reply is discarded.
    OutOfSteps,
    /// An unknown or misplaced option.
    Syntax,
    /// A longitude and a latitude that a geospatial index cannot store.
    Coordinates(f64, f64),
    /// A stream has no consumer group of this name.
    NoGroup { key: &'a [u8], group: &'a [u8] },
    /// A stream or its consumer group does not exist. `context` ends the message.
    NoKeyOrGroup { key: &'a [u8], group: &'a [u8], context: &'static str },
    /// `XREADGROUP` with the id `$` or `+`.
    MeaninglessId(char),
    /// An unknown or incomplete `XCLAIM` option.
    ClaimOption(&'a [u8]),
    /// An unknown or incomplete `XNACK` option.
    ReleaseOption(&'a [u8]),
    /// A key, value or request is over its limit.
    OverLimit(DecodeError),
    /// An argument is not an integer.
    NotAnInteger,
    /// WAITAOF's numlocal is neither 0 nor 1.
    NotZeroOrOne,
    /// WAIT's timeout is not a number of milliseconds.
    Timeout,
    /// The database number is out of range.
    DbIndex,
    /// HELLO's version is not an integer.
    ProtocolVersion,
    /// HELLO with a version other than 2 and 3.
    NoProtocol,
    /// An unknown or incomplete HELLO option.
    HelloOption(&'a [u8]),
    /// The user lacks permission, or the connection is not authenticated.
    Refused(&'a Refusal),
    /// ACL about a user or a command that does not exist.
    Missing(&'static str, &'a [u8]),
    /// ACL CAT with an unknown category.
    Category(&'a [u8]),
    /// HELLO on a connection that must authenticate first.
    HelloBeforeLogin,
    /// AUTH when no password is configured.
    NoPassword,
    /// AUTH as a user that does not exist, is off, or has another password.
    WrongPassword,
    /// CLIENT SETNAME or SETINFO; `what` is "Client names" or the attribute.
    Name { what: &'a str, error: NameError },
    /// CLIENT SETINFO with an unknown attribute.
    ClientAttribute(&'a [u8]),
    /// CLIENT LIST with an unknown type.
    ClientType(&'a [u8]),
    /// The name of a filter of CLIENT LIST or CLIENT KILL, and why its value is invalid.
    Filter(&'static str, &'static str),
    /// CLIENT LIST or CLIENT KILL with a user that does not exist.
    NoUser(&'a [u8]),
    /// LATENCY GRAPH: no samples are recorded.
    NoSamples(&'a [u8]),
    /// CONFIG SET with an unknown setting.
    UnknownSetting(&'a [u8]),
    /// CONFIG SET with an invalid value, and the reason.
    NoSetting { name: &'a [u8], why: &'static str },
    /// CLIENT LIST ID with an invalid id.
    ClientId,
    /// BGSAVE while a snapshot is being made.
    SaveInProgress,
    /// An invalid expiry time for this command.
    ExpireTime(&'static str),
    /// An unknown EXPIRE option.
    UnsupportedOption(&'a [u8]),
    /// A fixed message followed by the client's argument.
    Quoted(&'static str, &'a [u8]),
    /// A cluster port redirects the client to the master at this address.
    Moved { slot: u16, address: &'a str },
    /// A fixed message.
    Words(&'static str),
    /// A command that does not run on the keyspace was sent as a call.
    NotHere(&'a [u8]),
    /// A command that a subscriber may not send in RESP2.
    Subscribed(&'static str),
    /// Too few or too many arguments for a subcommand that counts them itself.
    SubcommandArity { subcommand: &'a [u8], command: &'static str },
    /// MULTI inside MULTI.
    NestedMulti,
    /// This command without MULTI before it.
    NoMulti(&'static str),
    /// WATCH inside MULTI.
    WatchInMulti,
    /// A command that is not for transactions.
    NotInTransaction,
    /// More commands, bytes or watched keys than a transaction takes.
    TransactionTooLarge { limit: usize, unit: &'static str, remedy: &'static str },
    /// EXEC after a queued command was rejected.
    Aborted,
}

/// Maps an error reply that was sent before execution to an error code, by its prefix. Returns
/// `None` if the reply is not an error.
#[must_use]
pub fn code_of_refusal(reply: &[u8]) -> Option<ErrorCode> {
    let words = reply.strip_prefix(b"-")?;
    let begins = |starts: &[&str]| starts.iter().any(|start| words.starts_with(start.as_bytes()));
    Some(if begins(&["NOPERM ", "WRONGPASS ", "DENIED "]) {
        ErrorCode::Denied
    } else if begins(&["NOAUTH "]) {
        ErrorCode::LoginRequired
    } else if words
        .strip_prefix(b"TRYAGAIN ")
        .is_some_and(|it| it.starts_with(USERS_OUTDATED.as_bytes()))
    {
        ErrorCode::NoLeader
    } else if begins(&["ERR unknown command ", "ERR unknown subcommand "]) {
        ErrorCode::UnknownCommand
    } else {
        ErrorCode::BadRequest
    })
}

impl CommandError<'_> {
    /// Appends the error reply.
    #[cold]
    pub(crate) fn write(&self, reply: &mut Reply<'_>) {
        reply.error(&self.text());
    }

    fn text(&self) -> Vec<u8> {
        match *self {
            CommandError::UnknownCommand(args) => unknown_command(args),
            CommandError::UnknownSubcommand { subcommand, command } => quote(
                "ERR unknown subcommand '",
                subcommand,
                &format!("'. Try {} HELP.", command.to_ascii_uppercase()),
            ),
            CommandError::WrongArity("exec") => {
                b"EXECABORT Transaction discarded because of: wrong \
                number of arguments for 'exec' command"
                    .into()
            }
            CommandError::WrongArity(name) => {
                format!("ERR wrong number of arguments for '{name}' command").into()
            }
            CommandError::WrongType => WRONG_TYPE.into(),
            CommandError::ReplyTooLarge => {
                format!("ERR the reply is over the limit of {REPLY_BYTES_MAX} bytes").into()
            }
            CommandError::OutOfSteps => b"ERR the script has no steps left".into(),
            CommandError::Syntax => b"ERR syntax error".into(),
            CommandError::Coordinates(longitude, latitude) => {
                format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}").into()
            }
            CommandError::NoGroup { key, group } => [
                quote("NOGROUP No such consumer group '", group, "'"),
                quote(" for key name '", key, "'"),
            ]
            .concat(),
            CommandError::NoKeyOrGroup { key, group, context } => [
                quote("NOGROUP No such key '", key, "'"),
                quote(" or consumer group '", group, &format!("'{context}")),
            ]
            .concat(),
            CommandError::MeaninglessId(id) => format!(
                "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read \
                 the history of this consumer by specifying a proper ID, or use the > ID to get \
                 new messages. The {id} ID would just return an empty result set."
            )
            .into(),
            CommandError::ClaimOption(word) => quote("ERR Unrecognized XCLAIM option '", word, "'"),
            CommandError::ReleaseOption(word) => {
                quote("ERR Unrecognized XNACK option '", word, "'")
            }
            CommandError::OverLimit(error) => format!("ERR {error}").into(),
            CommandError::NotAnInteger => b"ERR value is not an integer or out of range".into(),
            CommandError::NotZeroOrOne => {
                b"ERR value is out of range, must be between 0 and 1".into()
            }
            CommandError::Timeout => b"ERR timeout is not an integer or out of range".into(),
            CommandError::DbIndex => b"ERR DB index is out of range".into(),
            CommandError::ProtocolVersion => {
                b"ERR Protocol version is not an integer or out of range".into()
            }
            CommandError::NoProtocol => b"NOPROTO unsupported protocol version".into(),
            CommandError::HelloOption(option) => {
                quote("ERR Syntax error in HELLO option '", option, "'")
            }
            CommandError::Refused(Refusal::LoginRequired) => {
                b"NOAUTH Authentication required.".into()
            }
            CommandError::Refused(Refusal::UsersOutdated) => {
                format!("TRYAGAIN {USERS_OUTDATED}").into()
            }
            CommandError::Refused(Refusal::ProtectedMode) => {
                format!("DENIED {PROTECTED_MODE}").into()
            }
            CommandError::Refused(Refusal::Denied(denial)) => format!("NOPERM {denial}").into(),
            CommandError::Missing(kind, word) => {
                quote(&format!("ERR {kind} '"), word, "' not found")
            }
            CommandError::Category(word) => quote("ERR Unknown category '", word, "'"),
            CommandError::HelloBeforeLogin => {
                b"NOAUTH HELLO must be called with the client already authenticated, otherwise \
                the HELLO AUTH <user> <pass> option can be used to authenticate the client and \
                select the RESP protocol version at the same time"
                    .into()
            }
            CommandError::NoPassword => {
                b"ERR AUTH <password> called without any password configured \
                for the default user. Are you sure your configuration is correct?"
                    .into()
            }
            CommandError::WrongPassword => {
                b"WRONGPASS invalid username-password pair or user is disabled.".into()
            }
            CommandError::Name { what, error: NameError::SpecialCharacters } => {
                format!("ERR {what} cannot contain spaces, newlines or special characters.").into()
            }
            CommandError::Name { what, error: NameError::TooLong } => {
                format!("ERR {what} cannot be longer than {RESP_NAME_BYTES_MAX} bytes.").into()
            }
            CommandError::ClientAttribute(attribute) => {
                quote("ERR Unrecognized option '", attribute, "'")
            }
            CommandError::ClientType(word) => quote("ERR Unknown client type '", word, "'"),
            CommandError::Filter(name, why) => format!("ERR {name} {why}").into(),
            CommandError::NoUser(word) => quote("ERR No such user '", word, "'"),
            CommandError::NoSamples(event) => {
                quote("ERR No samples available for event '", event, "'")
            }
            CommandError::UnknownSetting(name) => {
                quote("ERR Unknown option or number of arguments for CONFIG SET - '", name, "'")
            }
            CommandError::NoSetting { name, why } => quote(
                "ERR CONFIG SET failed (possibly related to argument '",
                name,
                &format!("') - {why}"),
            ),
            CommandError::ClientId => b"ERR Invalid client ID".into(),
            CommandError::SaveInProgress => b"ERR Background save already in progress".into(),
            CommandError::ExpireTime(name) => {
                format!("ERR invalid expire time in '{name}' command").into()
            }
            CommandError::UnsupportedOption(word) => quote("ERR Unsupported option ", word, ""),
            CommandError::Quoted(words, word) => quote(words, word, ""),
            CommandError::Moved { slot, address } => {
                let (host, port) = host_and_port(address);
                format!("MOVED {slot} {host}:{port}").into_bytes()
            }
            CommandError::Words(words) => words.as_bytes().into(),
            CommandError::NotHere(name) => quote("ERR '", name, "' does not run on the state"),
            CommandError::Subscribed(name) => format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / \
                 QUIT / RESET are allowed in this context"
            )
            .into(),
            CommandError::SubcommandArity { subcommand, command } => quote(
                "ERR unknown subcommand or wrong number of arguments for '",
                subcommand,
                &format!("'. Try {command} HELP."),
            ),
            CommandError::NestedMulti => b"ERR MULTI calls can not be nested".into(),
            CommandError::NoMulti(name) => format!("ERR {name} without MULTI").into(),
            CommandError::WatchInMulti => b"ERR WATCH inside MULTI is not allowed".into(),
            CommandError::NotInTransaction => {
                b"ERR Command not allowed inside a transaction".into()
            }
            CommandError::TransactionTooLarge { limit, unit, remedy } => format!(
                "ERR the transaction is over the limit of {limit} {unit}; nothing was applied; \
                 {remedy}"
            )
            .into(),
            CommandError::Aborted => {
                b"EXECABORT Transaction discarded because of previous errors.".into()
            }
        }
    }
}

fn quote(before: &str, word: &[u8], after: &str) -> Vec<u8> {
    let word = &word[..word.len().min(QUOTED_BYTES_MAX)];
    [before.as_bytes(), word, after.as_bytes()].concat()
}

fn unknown_command(args: Arguments<'_>) -> Vec<u8> {
    let mut text = quote("ERR unknown command '", args.get(0), "', with args beginning with: ");
    let mut shown = 0;
    for arg in args.from(1) {
        if shown >= QUOTED_BYTES_MAX {
            break;
        }
        let arg = &arg[..arg.len().min(QUOTED_BYTES_MAX - shown)];
        text.push(b'\'');
        text.extend_from_slice(arg);
        text.extend_from_slice(b"' ");
        shown += arg.len() + 3;
    }
    text
}

pub(crate) const SEARCH_IN_WRITE: CommandError<'static> = CommandError::Words(
    "ERR a transaction that writes cannot read a search index; send the search after EXEC, or use \
     a pipeline without MULTI",
);

/// The result of a step that can fail for a reason other than an argument's text.
pub(crate) type Checked<T = ()> = Result<T, CommandError<'static>>;

/// Why a name is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NameError {
    /// Only printable ASCII without spaces, so that `CLIENT LIST` stays one line a connection.
    SpecialCharacters,
    /// Over [`RESP_NAME_BYTES_MAX`].
    TooLong,
}

/// Splits `host:port`, and strips the brackets of an IPv6 address.
#[must_use]
pub fn host_and_port(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    (host, port.parse().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deferred_login_counts_as_a_missing_leader() {
        let code = |text: &str| code_of_refusal(format!("-TRYAGAIN {text}\r\n").as_bytes());
        assert_eq!(code(USERS_OUTDATED), Some(ErrorCode::NoLeader));
        assert_eq!(code("the keys are still being counted"), Some(ErrorCode::BadRequest));
    }
}
