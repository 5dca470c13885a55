//! Tells a file of Redis commands, sent by `redis-cli --pipe`, from the text protocol.
//!
//! Both are plain lines, but `SET key value EX 100` has different meanings in them. redis-cli sends
//! its file and then an `ECHO` in RESP, without waiting for replies. So a connection whose first
//! lines could be such a file is not served until that `ECHO` arrives, or until the client pauses
//! or closes, which only a text client does. A file that is too long for that is judged by its
//! commands.

use std::time::Duration;

use kvorum_commands::is_command;
use kvorum_protocol::limits::RESP_INLINE_BYTES_MAX;
use kvorum_protocol::text::{self, Line, LineError};
use kvorum_protocol::{Command, Limits, Op, Request};

use crate::core::Instant;

/// The start of the command with which redis-cli ends a file.
const TRAILER: &[u8] = b"*2\r\n$4\r\nECHO\r\n$20\r\n";

/// A client that has sent nothing for this long waits for its replies.
const PAUSE: Duration = Duration::from_millis(100);

/// The pause after a `SET` with Redis's options, which a text client is unlikely to send.
const PAUSE_AFTER_OPTIONS: Duration = Duration::from_secs(1);

/// The input is judged by its commands after this many pauses' time, even if it continues.
const PAUSES_MAX: u32 = 5;

/// The most input that is collected from an authenticated client.
pub const COLLECTED_BYTES_MAX: usize = 16 << 20;

/// The protocol of a connection that begins with plain lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// More input or more time is needed.
    Open,
    Text,
    Resp,
}

/// The evidence in the lines that have arrived.
#[derive(Debug)]
pub struct Lines {
    began_at: Instant,
    /// When the input last grew, and its length since then.
    grew_at: Instant,
    bytes: usize,
    /// The number of bytes and lines that have been examined.
    scanned: usize,
    count: usize,
    has_write: bool,
    /// Whether a value has quotes, which Redis would remove.
    has_quotes: bool,
    /// Whether a `SET` has Redis's options.
    has_options: bool,
    /// Whether a line is a command of Redis that the text protocol rejects.
    has_redis_command: bool,
}

impl Lines {
    /// Starts with the first input, which has arrived at `now`.
    pub fn new(now: Instant) -> Lines {
        Lines {
            began_at: now,
            grew_at: now,
            bytes: 0,
            scanned: 0,
            count: 0,
            has_write: false,
            has_quotes: false,
            has_options: false,
            has_redis_command: false,
        }
    }

    /// Judges the whole input so far. `is_last` means that no more of it will be collected, and
    /// `has_ended` that the client has closed its side.
    pub fn judge(
        &mut self,
        now: Instant,
        input: &[u8],
        (is_last, has_ended): (bool, bool),
        limits: &Limits,
    ) -> Verdict {
        // The released refusal of this line stores nothing.
        if self.count == 0 && text::is_quoted_set(input) {
            return Verdict::Text;
        }
        if std::mem::replace(&mut self.bytes, input.len()) < input.len() {
            self.grew_at = now;
        }
        let new = &input[self.scanned..];
        if memchr::memmem::find(new, TRAILER).is_some() {
            return Verdict::Resp;
        }
        for line in new.split_inclusive(|byte| *byte == b'\n') {
            if line.len() > RESP_INLINE_BYTES_MAX {
                return Verdict::Text;
            }
            if !line.ends_with(b"\n") || TRAILER.starts_with(&input[self.scanned..]) {
                break;
            }
            if self.is_text(line, limits) {
                return Verdict::Text;
            }
            self.scanned += line.len();
        }
        let is_redis = self.has_options || self.has_redis_command;
        let could_be_file = is_redis || self.has_quotes || self.has_write && self.count > 1;
        let pause = if self.has_options { PAUSE_AFTER_OPTIONS } else { PAUSE };
        if has_ended || self.count > 0 && !could_be_file || now.since(self.grew_at) >= pause {
            Verdict::Text
        } else if is_last || now.since(self.began_at) >= pause * PAUSES_MAX {
            if is_redis { Verdict::Resp } else { Verdict::Text }
        } else {
            Verdict::Open
        }
    }

    /// Records a complete line. Returns true if no file of Redis commands would have it.
    fn is_text(&mut self, line: &[u8], limits: &Limits) -> bool {
        let Some(verb) = words(line).next() else { return false };
        let Ok(Some((parsed, _))) = text::parse(line, 0, limits) else { return true };
        self.count += 1;
        match parsed {
            Ok(Line::Quit) => return true,
            Ok(_) if !is_command(verb) => return true,
            Ok(Line::Request(Request::Write(Command { op: Op::Set { value, .. }, .. }))) => {
                self.has_write = true;
                self.has_quotes |= matches!(value, [b'"' | b'\'', ..]);
                self.has_options |= ends_with_options(value);
            }
            Ok(Line::Call(_)) => self.has_write = true,
            Ok(_) | Err(LineError::TooLarge { .. }) => {}
            Err(_) if is_command(verb) && !text::is_http_request(line) => {
                self.has_redis_command = true;
            }
            Err(_) => return self.count == 1,
        }
        false
    }
}

fn words(line: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

/// Whether the text after the key of a `SET` is a value and options to Redis.
fn ends_with_options(value: &[u8]) -> bool {
    let is_among = |word: &[u8], names: &[&str]| {
        names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    let mut from_end = words(value).rev();
    match (from_end.next(), from_end.next(), from_end.next()) {
        (Some(last), Some(_), _) if is_among(last, &["NX", "XX", "KEEPTTL"]) => true,
        (Some(last), Some(option), Some(_)) => {
            last.iter().all(u8::is_ascii_digit) && is_among(option, &["EX", "PX", "EXAT", "PXAT"])
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Open, Resp, Text};
    use super::*;

    /// Returns the verdicts at once, after a long pause, and if the input is too long to collect.
    fn verdicts(input: &str) -> [Verdict; 3] {
        let (start, limits) = (Instant::default(), Limits::default());
        [(Duration::ZERO, false), (PAUSE_AFTER_OPTIONS, false), (Duration::ZERO, true)].map(
            |(pause, is_last)| {
                let mut lines = Lines::new(start);
                match lines.judge(start, input.as_bytes(), (false, false), &limits) {
                    Open => {
                        lines.judge(start.after(pause), input.as_bytes(), (is_last, false), &limits)
                    }
                    verdict => verdict,
                }
            },
        )
    }

    #[test]
    fn only_lines_that_could_be_a_file_of_redis_commands_wait() {
        for (input, expected) in [
            ("SET a 1\n", [Text; 3]),
            ("SET greeting hello world\r\n", [Text; 3]),
            ("GET a\nGET b\n", [Text; 3]),
            ("SET a v EX 100\nQUIT\n", [Text; 3]),
            ("SET a 1\nSET b 2\nSTATUS\n", [Text; 3]),
            ("SET a \"v\"\r\n", [Text; 3]),
            ("GET / HTTP/1.1\r\n", [Text; 3]),
            ("nonsense\n", [Text; 3]),
            ("SET a 1\nSET b 2\n", [Open, Text, Text]),
            ("SET a \"v\"\n", [Open, Text, Text]),
            ("SET a", [Open, Text, Text]),
            ("SET a v ex 100\n", [Open, Text, Resp]),
            ("SET a v NX\n", [Open, Text, Resp]),
            ("SET a 1\nHSET h f 1\n", [Open, Text, Resp]),
            ("SET a 1\n\r\n*2\r\n$4\r\nECHO\r\n$20\r\n", [Resp; 3]),
        ] {
            assert_eq!(verdicts(input), expected, "{input:?}");
        }
    }

    #[test]
    fn the_end_of_a_file_is_found_wherever_the_input_is_split() {
        let file = [b"SET a v EX 100\r\nHSET h f 1\r\n\r\n", TRAILER].concat();
        let (now, mut lines) = (Instant::default(), Lines::new(Instant::default()));
        for end in 1..=file.len() {
            let verdict = lines.judge(now, &file[..end], (false, false), &Limits::default());
            assert_eq!(verdict, if end < file.len() { Open } else { Resp }, "{end}");
        }
    }
}
