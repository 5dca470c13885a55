//! Tells a file of Redis commands, sent by `redis-cli --pipe`, from the text protocol.
//!
//! Both are plain lines, but `SET key value EX 100` has different meanings in them. redis-cli sends
//! its file and then an `ECHO` in RESP, without waiting for replies. So a connection whose first
//! lines could be such a file is not served until that `ECHO` arrives, or until the client pauses
//! or closes, which only a text client does. Input that goes on for too long is refused if it
//! looks like such a file, so that nothing is stored with another meaning.

use std::time::Duration;

use kvorum_commands::is_command;
use kvorum_protocol::limits::RESP_INLINE_BYTES_MAX;
use kvorum_protocol::text::{self, Line};
use kvorum_protocol::{Command, Limits, Op, Request};

use super::inline::Dialect;
use kvorum_core::Instant;

/// The start of the command with which redis-cli ends a file.
const TRAILER: &[u8] = b"*2\r\n$4\r\nECHO\r\n$20\r\n";

/// A client that has sent nothing for this long waits for its replies.
const PAUSE: Duration = Duration::from_millis(100);

/// The pause after lines that a text client is unlikely to send. It is shorter than `nc -w 1`.
const LONG_PAUSE: Duration = Duration::from_millis(600);

/// Input that continues is held for this many pauses' time.
const PAUSES_MAX: u32 = 5;

/// Lines that look like Redis's commands are held for one more second for each of this many bytes.
const BYTES_PER_SECOND: usize = 1 << 20;

/// The most input that is held, and the most if it looks like Redis's commands.
const HELD_BYTES_MAX: usize = 16 << 20;
const HELD_COMMAND_BYTES_MAX: usize = 256 << 20;

/// The protocol of a connection that begins with plain lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// More input or more time is needed.
    Open,
    Text,
    Resp,
    /// It looks like a file of Redis commands, but its end has not arrived.
    Refused,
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
    /// Whether a line is valid only in the text protocol, or in neither.
    has_text_line: bool,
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
            has_text_line: false,
        }
    }

    /// Judges the whole input so far. The connection can hold `bytes_max` of it, and `has_ended`
    /// means that the client has closed its side.
    pub fn judge(
        &mut self,
        now: Instant,
        input: &[u8],
        bytes_max: usize,
        has_ended: bool,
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
            if line.len() > RESP_INLINE_BYTES_MAX && !self.looks_like_redis() {
                return Verdict::Text;
            }
            if !line.ends_with(b"\n") || TRAILER.starts_with(&input[self.scanned..]) {
                break;
            }
            if !self.has_text_line {
                match Dialect::of(line, limits) {
                    Dialect::Redis => return Verdict::Resp,
                    dialect => self.has_text_line = dialect == Dialect::Text,
                }
            }
            if self.is_text(line, limits) {
                return Verdict::Text;
            }
            self.scanned += line.len();
        }
        let is_redis = self.looks_like_redis();
        let could_be_file = is_redis || self.has_write && self.count > 1;
        let pause = if self.has_options || is_redis && self.count > 1 { LONG_PAUSE } else { PAUSE };
        if has_ended || self.count > 0 && !could_be_file || now.since(self.grew_at) >= pause {
            return Verdict::Text;
        }
        let (mut held_max, mut time_max) = (HELD_BYTES_MAX, pause * PAUSES_MAX);
        if is_redis {
            held_max = HELD_COMMAND_BYTES_MAX;
            time_max += Duration::from_secs((input.len() / BYTES_PER_SECOND) as u64);
        }
        if input.len() < bytes_max.min(held_max) && now.since(self.began_at) < time_max {
            Verdict::Open
        } else if self.has_options || is_redis && input.len() >= HELD_BYTES_MAX {
            Verdict::Refused
        } else {
            Verdict::Text
        }
    }

    fn looks_like_redis(&self) -> bool {
        self.has_options || self.has_quotes || self.has_redis_command
    }

    /// Records a complete line. Returns true if no file of Redis commands would have it.
    fn is_text(&mut self, line: &[u8], limits: &Limits) -> bool {
        let Some(verb) = line.split(u8::is_ascii_whitespace).find(|word| !word.is_empty()) else {
            return false;
        };
        let Ok(Some((parsed, _))) = text::parse(line, 0, limits) else { return true };
        self.count += 1;
        match parsed {
            Ok(Line::Quit) => return true,
            Ok(_) if !is_command(verb) => return true,
            Ok(Line::Request(Request::Write(Command { op: Op::Set { value, .. }, .. }))) => {
                self.has_write = true;
                self.has_quotes |= matches!(value, [b'"' | b'\'', ..]);
                self.has_options |= text::ends_in_set_option(value);
            }
            Ok(Line::Call(_)) => self.has_write = true,
            Err(_) if is_command(verb) && !text::is_http_request(line) => {
                self.has_redis_command = true;
            }
            _ => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Open, Refused, Resp, Text};
    use super::*;

    const UNLIMITED: usize = usize::MAX;

    /// Returns the verdicts at once, after a long pause, and if no more input can be held.
    fn verdicts(input: &str) -> [Verdict; 3] {
        let (start, limits, input) = (Instant::default(), Limits::default(), input.as_bytes());
        let later = start.after(LONG_PAUSE);
        [(start, UNLIMITED), (later, UNLIMITED), (start, 0)].map(|(now, bytes_max)| {
            let mut lines = Lines::new(start);
            match lines.judge(start, input, UNLIMITED, false, &limits) {
                Open => lines.judge(now, input, bytes_max, false, &limits),
                verdict => verdict,
            }
        })
    }

    #[test]
    fn the_end_of_a_file_is_found_wherever_the_input_is_split() {
        let file = [b"SET a v EX 100\r\nHSET h f 1\n\r\n", TRAILER].concat();
        let (now, mut lines) = (Instant::default(), Lines::new(Instant::default()));
        for end in 1..=file.len() {
            let verdict = lines.judge(now, &file[..end], UNLIMITED, false, &Limits::default());
            assert_eq!(verdict, if end < file.len() { Open } else { Resp }, "{end}");
        }
    }

    mod slow {
        use super::*;

        #[test]
        fn only_lines_that_could_be_a_file_of_redis_commands_wait() {
            let long_line = format!("SET a v EX 1\nSET b {}\n", "x".repeat(RESP_INLINE_BYTES_MAX));
            let many_quotes = format!("SET a \"{}\"\n", "x".repeat(1 << 14)).repeat(1 << 10);
            for (input, expected) in [
                ("SET a 1\n", [Text; 3]),
                ("SET greeting love you xx\r\n", [Text; 3]),
                ("GET a\nGET b\n", [Text; 3]),
                ("SET a v EX 100\nQUIT\n", [Text; 3]),
                ("SET a 1\nSET b 2\nSTATUS\n", [Text; 3]),
                ("SET a \"v\"\r\n", [Text; 3]),
                ("GET / HTTP/1.1\r\n", [Text; 3]),
                ("nonsense\n", [Text; 3]),
                ("SET a 1\nSET b\n", [Open, Text, Text]),
                ("SET a \"v\"\n", [Open, Text, Text]),
                ("SET a", [Open, Text, Text]),
                ("SET a 1\nHSET h f 1\n", [Open, Text, Text]),
                ("SET a \"two words\" ex 100\n", [Open, Text, Refused]),
                ("# comment\nSET a v NX\n", [Open, Text, Refused]),
                (&long_line, [Open, Text, Refused]),
                (&many_quotes, [Open, Text, Refused]),
                ("AUTH secret\r\n", [Resp; 3]),
                ("AUTH user secret\r\nSET a 1\r\nINFO\r\nQUIT\r\n", [Resp; 3]),
                ("SET a two words\r\nEXISTS a\r\n", [Open, Text, Text]),
                ("SET a 1\n\r\n*2\r\n$4\r\nECHO\r\n$20\r\n", [Resp; 3]),
            ] {
                assert_eq!(verdicts(input), expected, "{input:.40?}");
            }
        }
    }
}
