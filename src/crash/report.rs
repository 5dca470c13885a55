//! The line that names the entry. It is built in a signal handler, so nothing here locks or
//! allocates.

use std::fmt::{self, Display, Write as _};
use std::io::{Cursor, Write as _};

use jiff::Timestamp;
use kvorum_protocol::Op;
use kvorum_protocol::command::Call;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::Suspect;
use super::users::with_user;

/// Longer command and user names are truncated.
const NAME_BYTES_MAX: usize = 64;

/// Holds the line with two names in which every byte is escaped.
const LINE_BYTES_MAX: usize = 1024;

/// How long a full standard error may delay the end of the process.
const WRITE_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 250_000_000 };

/// Writes the line to standard error, bypassing the queue of the log.
pub(super) fn write(suspect: Suspect<'_>, cause: &str, is_json: bool) {
    let mut buffer = [0; LINE_BYTES_MAX];
    let line = format(&mut buffer, suspect, cause, is_json);
    let stderr = std::io::stderr();
    if poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&WRITE_TIMEOUT)) != Ok(0) {
        // A failure cannot be reported anywhere.
        let _ = rustix::io::write(&stderr, line);
    }
}

fn format<'b>(buffer: &'b mut [u8], suspect: Suspect<'_>, cause: &str, is_json: bool) -> &'b [u8] {
    let index = suspect.index;
    let message = format_args!(
        "crashed ({cause}) while applying the log entry {suspect}; if this repeats at each start, \
         leave the entry out: kvorum restore DIR --data NEW_DIR --skip-entry {index}"
    );
    let mut line = Cursor::new(&mut *buffer);
    // The message has no character that JSON escapes: see `Name`.
    let _ = match is_json {
        true => writeln!(
            line,
            r#"{{"level":"ERROR","message":"{message}","target":"kvorum","time":"{:.3}"}}"#,
            Timestamp::now()
        ),
        false => writeln!(line, "kvorum: {message}"),
    };
    let length = usize::try_from(line.position()).unwrap_or_default();
    &buffer[..length]
}

impl Display for Suspect<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (command, user) = names(self.command.op);
        write!(f, "index={} command=", self.index)?;
        Name(command).write(f, u8::to_ascii_lowercase)?;
        f.write_str(" user=")?;
        let mut write_user = |user: &[u8]| Name(user).write(f, u8::clone);
        let written = match (user, self.connection) {
            (Some(user), _) => Some(write_user(user)),
            (None, Some(connection)) => with_user(connection, |user| write_user(user.as_bytes())),
            (None, None) => None,
        };
        written.unwrap_or_else(|| f.write_str("(unknown)"))
    }
}

/// Returns the command name of an entry, and its user if the entry records one.
fn names(op: Op<'_>) -> (&[u8], Option<&[u8]>) {
    let name = match op {
        Op::Call(call) => return names_of_call(call),
        Op::Transaction(transaction) => {
            let mut calls = transaction.calls(true).chain(transaction.calls(false));
            return (b"exec", calls.find_map(|call| names_of_call(call).1));
        }
        Op::Set { .. } => "set",
        Op::SetMany(_) => "mset",
        Op::Delete { .. } | Op::DeleteMany(_) => "del",
        Op::Noop => "(noop)",
        Op::OpenSession { .. } => "(open-session)",
        Op::Remove(_) => "(expire-or-evict)",
        Op::Membership(_) => "(membership)",
        Op::Raise { .. } => "(cluster-version)",
    };
    (name.as_bytes(), None)
}

/// A command that runs with a user's permissions is stored as `ACL RUN user command ...`.
fn names_of_call(call: Call<'_>) -> (&[u8], Option<&[u8]>) {
    let mut words = call.iter();
    let [name, subcommand, user, command] = [(); 4].map(|()| words.next().unwrap_or_default());
    let is_run = [&b"run"[..], b"run_ro"].iter().any(|run| subcommand.eq_ignore_ascii_case(run));
    match name.eq_ignore_ascii_case(b"acl") && is_run {
        true => (command, Some(user)),
        false => (name, None),
    }
}

/// A name that a client chose. Unusual bytes are percent-encoded, so that it stays one word.
struct Name<'a>(&'a [u8]);

impl Name<'_> {
    fn write(&self, f: &mut fmt::Formatter<'_>, map: fn(&u8) -> u8) -> fmt::Result {
        self.0.iter().take(NAME_BYTES_MAX).map(map).try_for_each(|byte| {
            match byte.is_ascii_graphic() && !b"\"\\%".contains(&byte) {
                true => f.write_char(byte.into()),
                false => write!(f, "%{byte:02x}"),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::{Command, LogIndex};

    use super::*;
    use crate::set_user;

    fn line(words: &[&[u8]], connection: Option<u64>, is_json: bool) -> String {
        let mut call = Vec::new();
        Call::encode(0, words.iter().copied(), &mut call);
        let command = Command::new(Op::Call(Call::written(&call)));
        let suspect = Suspect { index: LogIndex(u64::MAX), command, connection };
        let mut buffer = [0; LINE_BYTES_MAX];
        String::from_utf8(format(&mut buffer, suspect, "SIGSEGV", is_json).to_vec()).unwrap()
    }

    #[test]
    fn the_user_comes_from_the_entry_or_else_from_the_connection() {
        let (old, new) = (1 << 32 | 3, 2 << 32 | 3);
        set_user(old, "eve");
        set_user(new, "Bob");
        for (words, connection, expected) in [
            (&[&b"ACL"[..], b"RUN", b"ada", b"EVAL", b"x"][..], None, "command=eval user=ada;"),
            (&[b"INCR", b"k"], Some(new), "command=incr user=Bob;"),
            (&[b"INCR", b"k"], Some(old), "command=incr user=(unknown);"),
            (&[b"ACL", b"SETUSER", b"ada", b"on"], None, "command=acl user=(unknown);"),
        ] {
            let line = line(words, connection, false);
            assert!(line.contains(expected), "{line}");
        }
    }

    #[test]
    fn any_names_make_one_complete_line_of_json() {
        let name = b"\"\\\n\xff".repeat(100);
        let line = line(&[b"ACL", b"RUN", &name, &name], None, true);
        assert_eq!(line.find('\n'), Some(line.len() - 1));
        let event: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert!(event["message"].as_str().unwrap().contains("user=%22%5c%0a%ff"), "{line}");
    }
}
