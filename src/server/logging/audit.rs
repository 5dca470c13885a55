//! The audit log: the user, command, keys and outcome of requests, as JSON lines in a separate
//! file. It never contains values or passwords.
//!
//! The reactor does not wait for this file: lines go through a queue to a writer thread. If the
//! disk is too slow or full, lines are dropped, and the next written line gives their count.
//!
//! For an administrative command, `keys` names the affected users, settings or members. Names are
//! escaped as in the text protocol. A transaction has one line per command. Authentication by
//! certificate has the protocol `tls` and the command `auth`.
//!
//! The members of a machine share the file. They lock it for each write, because a long write to a
//! pipe is not atomic, and they remove a partial line, which another member would continue. If a
//! frozen member holds the lock, the others write without it.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Seek as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use jiff::Timestamp;
use kvorum_commands::{AuditClass, Observed};
use kvorum_protocol::text::Escaped;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::pipe::PIPE_BUF;
use serde_json::json;

use super::events::GROUP;
use super::lines::LineQueue;
use crate::threads;

/// Lines that may wait for the disk.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The most keys logged per command, and the most bytes logged per key.
const KEYS_MAX: usize = 16;
const KEY_BYTES_MAX: usize = 256;

/// A turn's lines are passed to the writer thread together, up to this size.
const TURN_BYTES_MAX: usize = 64 << 10;

/// The time limit for flushing at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);

/// The attempts to lock the file, and the pause after each. They end well within `FLUSH_TIMEOUT`.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(1);

/// One audited command.
pub struct Entry<'a> {
    /// The time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The user.
    pub user: &'a str,
    /// The client's address.
    pub address: SocketAddr,
    /// The protocol.
    pub protocol: &'static str,
    /// The command.
    pub command: Observed<'a>,
    /// Whether a user exists. Any other name in a login may be a misplaced password.
    pub is_user: &'a dyn Fn(&[u8]) -> bool,
    /// The immediate outcome.
    pub outcome: &'a str,
}

/// The reactor's handle of the audit log.
#[derive(Debug)]
pub struct AuditLog {
    file: AuditFile,
    /// Whether reads are logged too.
    has_reads: bool,
    /// This turn's lines, batched to wake the writer once.
    lines: Vec<u8>,
    /// The time of the last line, in milliseconds since 1970 and as it is printed.
    time: (u64, String),
}

/// A shared handle of the audit file.
#[derive(Clone, Debug)]
pub struct AuditFile {
    queue: Arc<LineQueue>,
}

impl AuditFile {
    /// Opens or creates the file, and starts its writer thread.
    ///
    /// # Errors
    /// The file cannot be opened, or the thread cannot be started.
    pub fn open(path: &Path) -> io::Result<AuditFile> {
        let file = open(path)?;
        let queue = Arc::new(LineQueue::new(WAITING_BYTES_MAX, lost_line));
        let writer = Writer {
            path: path.to_owned(),
            file,
            queue: Arc::clone(&queue),
            lost: 0,
            is_torn: false,
            partial_bytes: 0,
        };
        threads::spawn("kvorum-audit", move || writer.run())?;
        Ok(AuditFile { queue })
    }

    /// Reopens the file by name, after log rotation.
    pub fn reopen(&self) {
        self.queue.wake();
    }

    /// Waits briefly for the queued lines to be written.
    pub fn finish(&self) {
        self.queue.finish(FLUSH_TIMEOUT);
    }
}

impl AuditLog {
    /// Creates a log of writes, logins, refusals and administration, and of reads if `has_reads`.
    pub fn new(file: AuditFile, has_reads: bool) -> AuditLog {
        AuditLog { file, has_reads, lines: Vec::new(), time: (0, time(0)) }
    }

    /// Logs a command, if it is of an audited kind.
    pub fn note(&mut self, entry: &Entry<'_>) {
        let is_refused = !matches!(entry.outcome, "done" | "accepted");
        let is_audited = match entry.command.deed() {
            AuditClass::Login | AuditClass::Change | AuditClass::Administration => true,
            AuditClass::Read => self.has_reads || is_refused,
            AuditClass::Other => is_refused,
        };
        if !is_audited {
            return;
        }
        if self.time.0 != entry.at_ms {
            self.time = (entry.at_ms, time(entry.at_ms));
        }
        put_line(entry, &self.time.1, &mut self.lines);
        if self.lines.len() > TURN_BYTES_MAX {
            self.end_turn();
        }
    }

    /// Passes this turn's lines to the writer.
    pub fn end_turn(&mut self) {
        if !self.lines.is_empty() {
            self.file.queue.push(&self.lines);
            self.lines.clear();
        }
    }
}

/// Appends an entry as JSON. Formatted directly for speed, since the reactor does it for each
/// command.
fn put_line(entry: &Entry<'_>, time: &str, out: &mut Vec<u8>) {
    const MEMORY: &str = "writing to a Vec cannot fail";
    let Entry { user, address, protocol, command, outcome, .. } = entry;
    let text = |out: &mut Vec<u8>, text: &str| serde_json::to_writer(out, text).expect(MEMORY);
    write!(out, "{{\"time\":\"{time}\",\"user\":").expect(MEMORY);
    text(out, user);
    write!(out, ",\"address\":\"{address}\",\"protocol\":\"{protocol}\",").expect(MEMORY);
    let name = command.name().unwrap_or("unknown");
    write!(out, "\"command\":\"{name}\",\"keys\":[").expect(MEMORY);
    let mut names = command.names();
    if command.deed() == AuditClass::Login {
        names.retain(|name| (entry.is_user)(name));
    }
    for (at, name) in names.iter().take(KEYS_MAX).enumerate() {
        if at > 0 {
            out.push(b',');
        }
        match name.split_at_checked(KEY_BYTES_MAX) {
            Some((shown, rest @ [_, ..])) => {
                text(out, &format!("{}... ({} more bytes)", Escaped(shown), rest.len()));
            }
            _ => text(out, &Escaped(name).to_string()),
        }
    }
    out.push(b']');
    if let Some(more @ 1..) = names.len().checked_sub(KEYS_MAX) {
        write!(out, ",\"more_keys\":{more}").expect(MEMORY);
    }
    out.extend_from_slice(b",\"outcome\":");
    text(out, outcome);
    GROUP.get().inspect(|group| write!(out, ",\"group\":{group}").expect(MEMORY));
    out.extend_from_slice(b"}\n");
}

fn lost_line(lost: u64) -> Vec<u8> {
    let mut line = json!({ "time": format!("{:.3}", Timestamp::now()), "lost": lost });
    GROUP.get().inspect(|group| line["group"] = json!(group));
    format!("{line}\n").into()
}

fn time(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(|at_ms| Timestamp::from_millisecond(at_ms).ok());
    format!("{:.3}", at.unwrap_or(Timestamp::MAX))
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// The state of the writer thread.
struct Writer {
    path: PathBuf,
    file: File,
    queue: Arc<LineQueue>,
    /// Lines lost since the last successful write.
    lost: u64,
    /// The file ends with a partial line.
    is_torn: bool,
    /// The length of the partial line that the last failed write has left.
    partial_bytes: usize,
}

impl Writer {
    fn run(mut self) {
        loop {
            let (lines, must_reopen) = self.queue.take();
            if must_reopen {
                match open(&self.path) {
                    Ok(file) => {
                        self.file = file;
                        self.is_torn = false;
                    }
                    Err(error) => log::error!(
                        "cannot reopen {}: {error}; the audit log continues in the previous file",
                        self.path.display()
                    ),
                }
            }
            if !lines.is_empty() {
                let is_locked = GROUP.get().is_some() && self.lock();
                self.partial_bytes = 0;
                self.write(&lines);
                if is_locked {
                    self.remove_partial_line();
                    _ = self.file.unlock();
                }
            }
        }
    }

    /// Returns whether it has locked the file. It waits long only while a pipe is full.
    fn lock(&self) -> bool {
        let mut attempts = 0;
        while attempts < LOCK_ATTEMPTS {
            match self.file.try_lock() {
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_PAUSE),
                result => return result.is_ok(),
            }
            let output = &mut [PollFd::new(&self.file, PollFlags::OUT)];
            let is_full = poll(output, Some(&Timespec::default())) == Ok(0);
            attempts = if is_full { 0 } else { attempts + 1 };
        }
        false
    }

    fn remove_partial_line(&mut self) {
        if self.partial_bytes > 0
            && let Ok(end) = self.file.stream_position()
            && self.file.metadata().is_ok_and(|it| it.len() == end)
        {
            let length = end.saturating_sub(self.partial_bytes as u64);
            self.is_torn = self.file.set_len(length).is_err();
        }
    }

    fn write(&mut self, lines: &[u8]) {
        let count = |bytes: &[u8]| memchr::memchr_iter(b'\n', bytes).count() as u64;
        let mut before = if self.is_torn { b"\n".to_vec() } else { Vec::new() };
        if self.lost > 0 {
            before.extend(lost_line(self.lost));
        }
        if self.put(&before).is_err() {
            self.lost += count(lines);
            return;
        }
        self.lost = 0;
        if let Err((written, error)) = self.put(lines) {
            self.lost = count(&lines[written..]);
            log::error!("cannot write {}: {error}; audit log lines are lost", self.path.display());
        }
    }

    /// Writes all bytes, or returns how many were written and the error.
    fn put(&mut self, bytes: &[u8]) -> Result<(), (usize, io::Error)> {
        let mut written = 0;
        while written < bytes.len() {
            // Atomic writes of whole lines leave no partial line in a pipe if the member freezes.
            let rest = &bytes[written..];
            let is_shared_pipe =
                || GROUP.get().is_some() && (&self.file).stream_position().is_err();
            let atomic = rest.get(..PIPE_BUF).filter(|_| is_shared_pipe());
            let end = atomic.and_then(|it| memchr::memrchr(b'\n', it));
            let error = match self.file.write(end.map_or(rest, |end| &rest[..=end])) {
                Ok(0) => ErrorKind::WriteZero.into(),
                Ok(count) => {
                    written += count;
                    self.is_torn = bytes[written - 1] != b'\n';
                    continue;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => error,
            };
            self.partial_bytes =
                bytes[..written].iter().rev().take_while(|it| **it != b'\n').count();
            return Err((written, error));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::resp::Args;

    use super::*;

    fn entry(words: &[&[u8]], outcome: &str) -> serde_json::Value {
        let mut args = Args::new();
        words.iter().for_each(|word| args.add(word));
        let address = "127.0.0.1:7".parse().unwrap();
        let command = Observed::new(args.of(&[]));
        let (user, protocol) = ("default", "resp");
        let mut line = Vec::new();
        let is_user = &|name: &[u8]| name == b"joe";
        let entry = Entry { at_ms: 7, user, address, protocol, command, is_user, outcome };
        put_line(&entry, &time(entry.at_ms), &mut line);
        assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
        serde_json::from_slice(&line).unwrap()
    }

    #[test]
    fn a_line_names_keys_and_never_values() {
        assert_eq!(
            entry(&[b"SET", b"a\n\xff", b"secret"], "accepted"),
            json!({
                "time": "1970-01-01T00:00:00.007Z", "user": "default", "address": "127.0.0.1:7",
                "protocol": "resp", "command": "set", "keys": ["a\\n\\xff"], "outcome": "accepted",
            })
        );
        let login = entry(&[b"AUTH", b"joe", b"secret"], "WRONGPASS").to_string();
        assert!(login.contains("joe") && !login.contains("secret"), "{login}");
        let setting = entry(&[b"CONFIG", b"SET", b"maxmemory", b"1"], "done");
        assert_eq!(setting["keys"], json!(["maxmemory"]));
        let long = [b'x'; KEY_BYTES_MAX + 2];
        let many: Vec<&[u8]> = [&b"DEL"[..]].into_iter().chain([&long[..]; 20]).collect();
        let many = entry(&many, "accepted");
        assert_eq!((many["keys"].as_array().unwrap().len(), &many["more_keys"]), (16, &json!(4)));
        assert!(many["keys"][0].as_str().unwrap().ends_with("x... (2 more bytes)"));
    }

    /// Every write to `/dev/full` fails.
    #[test]
    fn lines_that_could_not_be_written_are_counted_in_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let queue = Arc::new(LineQueue::new(WAITING_BYTES_MAX, lost_line));
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let mut writer = Writer {
            path: path.clone(),
            file: full,
            queue,
            lost: 0,
            is_torn: false,
            partial_bytes: 0,
        };
        writer.write(b"one\ntwo\n");
        writer.write(b"three\n");
        writer.file = open(&path).unwrap();
        writer.is_torn = true;
        writer.write(b"four\n");
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            matches!(lines[..], ["", lost, "four"] if lost.starts_with("{\"lost\":3,")),
            "{text}"
        );
    }
}
