//! The syntax of redis-cli: every argument is one word, and quotes work in any position.

use kvorum_protocol::text::{self, Call, Line};
use kvorum_protocol::{Command, Limits, Op, Password, Read, Request};

use super::table;
use crate::access::USER_DEFAULT;

/// The text protocol commands whose arguments never contain spaces.
const CLUSTER_COMMANDS: [&str; 8] =
    ["MEMBER", "MEMBERS", "PING", "QUORUM", "SNAPSHOT", "STATUS", "TRANSFER", "WHO_IS_LEADER"];

/// The meaning of a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Parsed<'a> {
    /// A command of the text protocol, or its usage error.
    Text(Result<Line<'a>, text::LineError<'a>>),
    /// A Redis command, which is sent as it is.
    Redis,
    /// `HELP command`.
    HelpFor(&'a [&'a [u8]]),
    Unknown,
}

/// Parses a command, which has at least a name. A command that exists in both protocols is a text
/// protocol command if its arguments allow that and `prefers_redis` is false.
pub(super) fn parse<'a>(
    words: &'a [&'a [u8]],
    prefers_redis: bool,
    scratch: &'a mut Vec<u8>,
) -> Parsed<'a> {
    let (name, arguments) = words.split_first().expect("a command has a name");
    let is_redis = table::is_supported(name);
    if is_redis && prefers_redis {
        return Parsed::Redis;
    }
    let request = |request| Ok(Line::Request(request));
    let auth = |user, password| request(Request::Auth { user, password: Password(password) });
    let usage = |usage| Err(text::LineError::Usage(usage));
    let line = match (&*String::from_utf8_lossy(name).to_ascii_uppercase(), arguments) {
        ("EXIT" | "QUIT", _) => Ok(Line::Quit),
        ("HELP" | "?", []) => Ok(Line::Help),
        ("HELP" | "?", _) => return Parsed::HelpFor(arguments),
        ("GET", &[key]) => request(Request::Read(Read::Get(key))),
        ("SET", &[key, value]) => request(Request::Write(Command::new(Op::Set { key, value }))),
        ("DELETE", &[key]) => request(Request::Write(Command::new(Op::Delete { key }))),
        ("DELETE", _) => usage("DELETE key; DEL takes several keys"),
        ("AUTH", &[password]) => auth(USER_DEFAULT.as_bytes(), password),
        ("AUTH", &[user, password]) => auth(user, password),
        ("AUTH", _) => usage("AUTH [user] password"),
        (upper, _) if CLUSTER_COMMANDS.contains(&upper) => {
            *scratch = words.join(&b' ');
            // A quoted line break must not end the command early.
            scratch.iter_mut().filter(|byte| b"\r\n".contains(byte)).for_each(|byte| *byte = b' ');
            scratch.push(b'\n');
            match text::parse(scratch, 0, &Limits::MAX) {
                Ok(Some((line, _))) => line,
                _ => usage("HELP lists the commands and their arguments"),
            }
        }
        _ => match Call::from_words(name, arguments, &Limits::MAX) {
            Some(call) => call.map(Line::Call),
            None if is_redis => return Parsed::Redis,
            None => return Parsed::Unknown,
        },
    };
    match line {
        // Redis has more options, as in `EXPIRE key 10 NX`.
        Err(_) if is_redis => Parsed::Redis,
        line => Parsed::Text(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_only_redis_has_make_a_redis_command() {
        for (line, is_redis) in [
            ("SET k v", false),
            ("SET k v EX 60", true),
            ("SETEX k 1.5 v", false),
            ("SETEX k 10 v w", true),
            ("EXPIRE k 10 NX", true),
            ("CAS k 0 v EX 5", true),
            ("PING", false),
            ("PING hello", true),
            ("DELETE a b", false),
            ("info", true),
        ] {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let mut scratch = Vec::new();
            assert_eq!(parse(&words, false, &mut scratch) == Parsed::Redis, is_redis, "{line}");
        }
    }
}
