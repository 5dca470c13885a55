//! The view of a command for the slow log, `MONITOR` and the audit log. Passwords are always
//! redacted.

use kvorum_protocol::command::{Command, Op};
use kvorum_protocol::request::Request;
use kvorum_protocol::resp::{Args, Arguments};

use super::any_call_of;
use crate::connection::CommandNumber;
use crate::effects::LogKind;
use crate::spec::flag::Flag;
use crate::spec::traits::{Role, Targets};
use crate::spec::{CommandSpec, Handler, Secrets, StateHandler};
use crate::stats::slow_log::{SlowCommand, SlowLog};
use crate::table::spelled::Spelled;
use crate::table::{NUMBERED, NUMBERS, resolve};
use crate::words::is;

/// The placeholder for a password, as in Redis.
const REDACTED: &[u8] = b"(redacted)";

/// A command's category for auditing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditClass {
    /// Authentication.
    Login,
    /// Changes data or publishes a message.
    Change,
    /// Reads or changes settings, connections or permissions.
    Administration,
    /// Reads data.
    Read,
    /// Accesses no stored data.
    Other,
}

/// A command with its secrets redacted.
#[derive(Clone, Copy, Debug)]
pub struct Observed<'a> {
    is: Is,
    secrets: Option<Secrets>,
    args: Arguments<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Is {
    Command(&'static CommandSpec),
    /// A request without a RESP equivalent.
    Verb(&'static str, AuditClass),
    Unknown,
}

impl<'a> Observed<'a> {
    /// The command in `args`, which has at least a name.
    #[must_use]
    pub fn new(args: Arguments<'a>) -> Observed<'a> {
        match resolve(args) {
            Ok(row) => Observed { is: Is::Command(row), secrets: row.secrets_in(args), args },
            // Any word may be a password: the command may be a mistyped `AUTH`, or lack its name.
            Err(_) => Observed { is: Is::Unknown, secrets: Some(Secrets::From(0)), args },
        }
    }

    /// Describes a request of another protocol that has no RESP equivalent.
    #[must_use]
    pub fn verb(name: &'static str, deed: AuditClass, args: Arguments<'a>) -> Observed<'a> {
        Observed { is: Is::Verb(name, deed), secrets: None, args }
    }

    fn row(&self) -> Option<&'static CommandSpec> {
        if let Is::Command(row) = self.is { Some(row) } else { None }
    }

    /// Returns the lowercase name, or `None` for an unknown command or wrong arity.
    #[must_use]
    pub fn name(&self) -> Option<&'static str> {
        match self.is {
            Is::Command(row) => Some(row.name),
            Is::Verb(name, _) => Some(name),
            Is::Unknown => None,
        }
    }

    /// Returns the audit category.
    #[must_use]
    pub fn deed(&self) -> AuditClass {
        let row = match self.is {
            Is::Command(row) => row,
            Is::Verb(_, deed) => return deed,
            Is::Unknown => return AuditClass::Other,
        };
        // An export copies all keys, so the audit log records its start, like that of a backup.
        let is_begin = |word: &[u8]| word.eq_ignore_ascii_case(b"BEGIN");
        let starts_export = row.about.role == Role::Exports && self.args.from(1).any(is_begin);
        if row.is_for_administrators() || starts_export {
            AuditClass::Administration
        } else if self.first_secret().is_some() {
            AuditClass::Login
        } else {
            match row.run.state() {
                Some(StateHandler::Write(_)) => AuditClass::Change,
                Some(StateHandler::Read(_)) => AuditClass::Read,
                Some(StateHandler::Answer(_)) | None => AuditClass::Other,
            }
        }
    }

    fn first_secret(&self) -> Option<usize> {
        (1..self.args.len()).find(|at| self.is_secret(*at))
    }

    /// The keys that it names.
    #[must_use]
    pub fn keys(&self) -> Vec<&'a [u8]> {
        let keys = self.row().into_iter().flat_map(|row| row.keys(self.args));
        keys.map(|(at, _)| self.args.get(at)).collect()
    }

    /// Returns the command's targets: keys, or names of users, settings and members. The target of
    /// a [login](AuditClass::Login) may be shown only if such a user exists.
    #[must_use]
    pub fn names(&self) -> Vec<&'a [u8]> {
        let args = self.args;
        match self.is {
            Is::Command(row) => match (row.about.targets, self.first_secret()) {
                (Targets::PairNames | Targets::First, Some(2)) => Vec::new(),
                (Targets::PairNames, _) => args.pairs_from(2).map(|(name, _)| name).collect(),
                (Targets::First, _) => vec![args.get(2)],
                (Targets::All, _) => args.from(2).collect(),
                // The user, or the password if the two are swapped.
                (Targets::Keys, Some(at)) if at + 1 < args.len() && self.is_secret(at + 1) => {
                    vec![args.get(at)]
                }
                (Targets::Keys, Some(_)) | (Targets::None, _) => Vec::new(),
                (Targets::Keys, None) => self.keys(),
            },
            Is::Verb(..) => args.from(1).collect(),
            Is::Unknown => Vec::new(),
        }
    }

    /// Returns the name and arguments, with passwords redacted.
    pub fn arguments(&self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        let this = *self;
        let count = self.args.len();
        (0..count).map(move |at| if this.is_secret(at) { REDACTED } else { this.args.get(at) })
    }

    fn is_secret(&self, at: usize) -> bool {
        match self.secrets {
            None => false,
            Some(Secrets::From(first)) => at >= first,
            Some(Secrets::Pair(first)) => at == first || at == first + 1,
            Some(Secrets::Values) => at > 2 && at % 2 == 1,
            Some(Secrets::Of(_)) => true,
        }
    }

    /// Appends the `MONITOR` line, without the `+` and the line ending. Appends nothing for admin
    /// commands, as in Redis.
    ///
    /// `at_us` is the Unix time in microseconds.
    pub fn monitor_line(&self, at_us: u64, database: u8, address: &str, out: &mut Vec<u8>) {
        if self.deed() == AuditClass::Administration {
            return;
        }
        let (seconds, micros) = (at_us / 1_000_000, at_us % 1_000_000);
        out.extend(format!("{seconds}.{micros:06} [{database} {address}]").bytes());
        for (at, argument) in self.arguments().enumerate() {
            if at == MONITORED_ARGUMENTS_MAX {
                let more = self.args.len() - at;
                out.extend(format!(" \"... ({more} more arguments)\"").bytes());
                break;
            }
            let shown = &argument[..argument.len().min(MONITORED_BYTES_MAX)];
            out.extend_from_slice(b" \"");
            shown.iter().for_each(|byte| quote(*byte, out));
            if let more @ 1.. = argument.len() - shown.len() {
                out.extend(format!("... ({more} more bytes)").bytes());
            }
            out.push(b'"');
        }
    }
}

/// Whether a write would store a password in the log, with a command that cannot run there.
#[inline]
#[must_use]
pub fn would_log_password(op: &Op<'_>) -> bool {
    any_call_of(op, |call| {
        let name = call.iter().next().unwrap_or_default();
        ["acl", "auth", "config", "hello", "migrate", "sentinel"].iter().any(|it| is(name, it)) && {
            let mut args = Args::new();
            let args = args.load(call);
            resolve(args).ok().is_none_or(|row| row.has_stray_secrets(args))
        }
    })
}

/// The most arguments, and bytes per argument, that `MONITOR` shows. Redis shows all, but here one
/// large value must not fill the monitors' buffer.
const MONITORED_ARGUMENTS_MAX: usize = 64;
const MONITORED_BYTES_MAX: usize = 1024;

/// A byte within quotes, as Redis and redis-cli write it.
fn quote(byte: u8, out: &mut Vec<u8>) {
    let escaped = match byte {
        b'\\' | b'"' => byte,
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        0x07 => b'a',
        0x08 => b'b',
        b' '..=b'~' => return out.push(byte),
        _ => return out.extend(format!("\\x{byte:02x}").bytes()),
    };
    out.extend([b'\\', escaped]);
}

impl SlowCommand {
    /// Describes a command.
    #[must_use]
    pub fn of(args: Arguments<'_>) -> SlowCommand {
        let mut saved = Vec::new();
        SlowCommand::save(args, &mut saved);
        SlowCommand::of_saved(&saved)
    }

    /// Appends the part of a command that its description needs: the number of arguments, and the
    /// length and the beginning of each of the first ones.
    #[inline]
    pub fn save(args: Arguments<'_>, out: &mut Vec<u8>) {
        let kept = if args.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { args.len() };
        out.extend_from_slice(&args.len().to_ne_bytes());
        for argument in args.from(0).take(kept) {
            out.extend_from_slice(&argument.len().to_ne_bytes());
            out.extend_from_slice(&argument[..argument.len().min(ARGUMENT_BYTES_MAX)]);
        }
    }

    /// Describes a command that was [saved](SlowCommand::save).
    #[must_use]
    pub fn of_saved(mut saved: &[u8]) -> SlowCommand {
        let take_number = |bytes: &mut &[u8]| {
            let (number, rest) = bytes.split_first_chunk()?;
            *bytes = rest;
            Some(usize::from_ne_bytes(*number))
        };
        let count = take_number(&mut saved).unwrap_or_default();
        let (mut args, mut omitted) = (Args::new(), Vec::new());
        while let Some(length) = take_number(&mut saved) {
            let (kept, rest) = saved.split_at(length.min(ARGUMENT_BYTES_MAX));
            args.add(kept);
            omitted.push(length - kept.len());
            saved = rest;
        }
        let shown = Observed::new(args.of(&[]));
        let shortened = |(at, argument): (usize, &[u8])| match omitted[at] {
            more @ 1.. if !shown.is_secret(at) => {
                [argument, format!("... ({more} more bytes)").as_bytes()].concat()
            }
            _ => argument.to_vec(),
        };
        let mut arguments: Vec<_> = shown.arguments().enumerate().map(shortened).collect();
        if let more @ 1.. = count - arguments.len() {
            arguments.push(format!("... ({more} more arguments)").into());
        }
        SlowCommand(arguments)
    }

    /// Describes a request of etcd or Consul by its name alone. `SLOWLOG` needs no permission for
    /// their data, so it must not show any.
    #[must_use]
    pub fn named<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> SlowCommand {
        SlowCommand(words.into_iter().map(<[u8]>::to_vec).collect())
    }

    /// Describes a request. A transaction is timed as a whole, and appears as `EXEC`.
    #[must_use]
    pub fn of_request(request: &Request<'_>) -> Option<SlowCommand> {
        if let Request::Write(Command { op: Op::Call(call), .. }) = request {
            if call.is_etcd() {
                return Some(SlowCommand::named(call.iter().take(1)));
            } else if call.iter().next() == Some(b"CONSUL") {
                return Some(SlowCommand::named(call.iter().take(2)));
            }
        }
        match Spelled::of(request, &mut Args::new()) {
            Spelled::Command(args, _) => Some(SlowCommand::of(args)),
            Spelled::Transaction(_) => Some(SlowCommand(vec![b"EXEC".into()])),
            Spelled::Nothing => None,
        }
    }
}

/// The most arguments, and bytes per argument, that an entry keeps, as in Redis.
const ARGUMENTS_MAX: usize = 32;

const ARGUMENT_BYTES_MAX: usize = 128;

/// The most frequent writes whose reply is a status, an id, a number or an error.
static HAS_SHORT_REPLY: [bool; NUMBERS] = {
    #[rustfmt::skip]
    let names = [
        "append", "decr", "decrby", "del", "expire", "hdel", "hincrby", "hmset", "hset", "incr",
        "incrby", "lpush", "ltrim", "mset", "pexpire", "psetex", "publish", "rpush", "sadd",
        "setex", "setnx", "srem", "unlink", "xack", "xadd", "zadd", "zincrby", "zrem",
    ];
    let (mut is_short, mut at) = ([false; NUMBERS], 0);
    while at < names.len() {
        is_short[CommandNumber::of(names[at]).0 as usize] = true;
        at += 1;
    }
    is_short
};

/// An upper bound for the size of such a reply.
const SHORT_REPLY_BYTES_MAX: u64 = 1024;

/// Whether the command with each number takes constant time for each argument.
static IS_FAST: [bool; NUMBERS] = {
    let (rows, mut is_fast, mut number) = (NUMBERED, [false; NUMBERS], 0);
    while number < NUMBERS {
        if let Some(row) = rows[number] {
            is_fast[number] = matches!(row.run, Handler::FastPath(..)) || row.has(Flag::Fast);
        }
        number += 1;
    }
    is_fast
};

impl SlowLog {
    /// Whether to time a command with this number of arguments.
    #[inline]
    #[must_use]
    pub fn times(&self, command: CommandNumber, arguments: usize) -> bool {
        arguments > self.untimed_arguments_max || !IS_FAST[command.index()]
    }

    /// Whether the reply to a command can be large enough for an entry.
    #[inline(always)]
    #[must_use]
    pub fn may_log_reply(&self, command: CommandNumber, args: Arguments<'_>) -> bool {
        let is_short = HAS_SHORT_REPLY[command.index()]
            || command == const { CommandNumber::of("set") }
                && !(3..args.len()).any(|at| is(args.get(at), "GET"));
        self[LogKind::LargeReply].takes(if is_short { SHORT_REPLY_BYTES_MAX } else { u64::MAX })
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::command::Call;

    use super::*;

    fn observe<R>(words: &[&[u8]], run_read: impl FnOnce(Observed<'_>) -> R) -> R {
        let mut call = Vec::new();
        Call::encode(0, words.iter().copied(), &mut call);
        run_read(Observed::new(Args::new().load(Call::written(&call))))
    }

    fn line(words: &[&[u8]]) -> String {
        let mut out = Vec::new();
        observe(words, |seen| seen.monitor_line(1_797_602_914_453_268, 3, "127.0.0.1:1", &mut out));
        String::from_utf8(out).unwrap()
    }

    /// The output of Redis 7.0.
    #[test]
    fn monitor_output_matches_redis_and_hides_passwords() {
        for (words, expected) in [
            (
                &[&b"SET"[..], b"k", b"v\r\n\0\xc3\xbf\"\\x\x07\x1b"][..],
                "\"SET\" \"k\" \"v\\r\\n\\x00\\xc3\\xbf\\\"\\\\x\\a\\x1b\"",
            ),
            (&[b"AUTH", b"u", b"pw"], "\"AUTH\" \"(redacted)\" \"(redacted)\""),
            (
                &[b"HELLO", b"2", b"auth", b"default", b"pw", b"SETNAME", b"x"],
                "\"HELLO\" \"2\" \"auth\" \"(redacted)\" \"(redacted)\" \"SETNAME\" \"x\"",
            ),
            (&[b"ECHO", b"pw"], "\"ECHO\" \"pw\""),
        ] {
            assert_eq!(line(words), format!("1797602914.453268 [3 127.0.0.1:1] {expected}"));
        }
        assert_eq!(line(&[b"CONFIG", b"SET", b"port", b"1"]), "");
        let long = line(&[b"SET", b"k", &[b'x'; MONITORED_BYTES_MAX + 2]]);
        assert!(long.ends_with("x... (2 more bytes)\""), "{long}");
    }

    #[test]
    fn the_passwords_of_settings_are_redacted() {
        let words: [&[u8]; 6] = [b"CONFIG", b"SET", b"MasterAuth", b"pw", b"hz", b"1"];
        let shown = observe(&words, |seen| seen.arguments().collect::<Vec<_>>().join(&b' '));
        assert_eq!(shown, b"CONFIG SET (redacted) (redacted) (redacted) (redacted)");
        let words: [&[u8]; 4] = [b"CONFIG", b"SET", b"requirpas", b"pw"];
        let shown = observe(&words, |seen| seen.arguments().collect::<Vec<_>>().join(&b' '));
        assert_eq!(shown, b"CONFIG SET requirpas (redacted)");
    }

    #[test]
    fn a_log_entry_does_not_reveal_the_length_of_a_password() {
        let entry = observe(&[b"AUTH", &[b'x'; 200]], |seen| SlowCommand::of(seen.args));
        assert_eq!(entry, SlowCommand::named([b"AUTH", REDACTED]));
    }

    #[test]
    fn deeds_and_keys_follow_from_the_table() {
        for (words, deed, keys) in [
            (&[&b"GET"[..], b"k"][..], AuditClass::Read, 1),
            (&[b"MSET", b"a", b"1", b"b", b"2"], AuditClass::Change, 2),
            (&[b"PUBLISH", b"c", b"m"], AuditClass::Change, 0),
            (&[b"EVAL", b"return 1", b"1", b"k", b"x"], AuditClass::Change, 1),
            (&[b"CONFIG", b"GET", b"*"], AuditClass::Administration, 0),
            (&[b"EXPORT", b"BEGIN"], AuditClass::Administration, 0),
            (&[b"AUTH", b"pw"], AuditClass::Login, 0),
            (&[b"HELLO", b"3", b"AUTH", b"u", b"pw"], AuditClass::Login, 0),
            (&[b"HELLO", b"3"], AuditClass::Other, 0),
            (&[b"NOPE"], AuditClass::Other, 0),
        ] {
            let seen = observe(words, |seen| (seen.deed(), seen.keys().len()));
            assert_eq!(seen, (deed, keys), "{}", words[0].escape_ascii());
        }
    }
}
