//! Detects a connection's protocol from its first bytes.

use kvorum_protocol::binary::{PREFACE, decode_preface};
use kvorum_protocol::limits::BYTES_BEFORE_LOGIN_MAX;
use kvorum_protocol::text::{self, LineError};
use kvorum_protocol::{ErrorCode, Limits};
use mio::net::TcpStream;

use super::inline::continues_as_redis;
use super::piped::{Lines, Verdict};
use super::text::refuse_redis_commands;
use super::{BinaryFrontend, Frontend, Port, TextFrontend};
use crate::request::{ClientState, Pause, Served, TurnContext};

/// Inline commands that load balancers send to probe a Redis server, alone or after a PING.
const PROBES: [&[u8]; 3] = [b"PING", b"INFO", b"ROLE"];

/// The longest probe line. A longer line counts as text before it is complete.
const PROBE_BYTES_MAX: usize = 256;

/// The result of protocol detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detected {
    /// More input is needed.
    NeedMore,
    /// A load balancer's `PING\r\n`. Reply `+PONG`, and detect from the input after it.
    Ping,
    Binary,
    Text,
    Resp,
}

impl Frontend {
    /// Selects the protocol from the first input, and answers a probe or a preface in `out`.
    /// Returns the number of bytes that precede the first request. `has_ended` means that no more
    /// input follows.
    ///
    /// # Errors
    /// More input is needed, or the preface is invalid.
    #[cold]
    pub fn detect(
        &mut self,
        client: &ClientState,
        socket: &TcpStream,
        turn: &mut TurnContext<'_>,
        input: &[u8],
        has_ended: bool,
        out: &mut Vec<u8>,
    ) -> Result<usize, Served> {
        let (mut consumed, now, limits) = (0, turn.now.monotonic, turn.server.limits());
        while let Frontend::Undetected { pinged, mode, ref mut lines } = *self {
            let resp = || Frontend::new(Port::Resp(mode), client.peer, socket);
            let rest = &input[consumed..];
            let need = |at_least| Err(Served { consumed, pause: Pause::NeedMore { at_least } });
            if rest.is_empty() {
                return need(1);
            }
            match detect(rest, pinged, &limits) {
                Detected::NeedMore => return need(rest.len() + 1),
                Detected::Ping => {
                    turn.count_without_command();
                    out.extend_from_slice(b"+PONG\r\n");
                    consumed += b"PING\r\n".len();
                    *self = Frontend::Undetected { pinged: true, mode, lines: None };
                }
                Detected::Binary => {
                    let Some(preface) = decode_preface(rest).transpose() else {
                        return need(PREFACE.len());
                    };
                    out.extend_from_slice(&PREFACE);
                    consumed += preface.map_err(|_| Served { consumed, pause: Pause::Close })?;
                    *self = Frontend::Binary(BinaryFrontend::default());
                }
                Detected::Text => {
                    let bytes_max = match client.access.needs_login() {
                        true => BYTES_BEFORE_LOGIN_MAX / 2,
                        false => turn.server.buffers.inbox_bytes_max(client.memory_left(), 0),
                    };
                    let lines = lines.get_or_insert_with(|| Box::new(Lines::new(now)));
                    *self = match lines.judge(now, rest, bytes_max, has_ended, &limits) {
                        Verdict::Open => return need(rest.len() + 1),
                        Verdict::Text => Frontend::Text(TextFrontend::new(Some(mode))),
                        Verdict::Resp => resp(),
                        Verdict::Refused => {
                            let error =
                                refuse_redis_commands("quotes and options", turn.server.resp_port);
                            out.extend_from_slice(error.as_bytes());
                            *self = Frontend::Text(TextFrontend::new(None));
                            return Err(Served { consumed: input.len(), pause: Pause::Close });
                        }
                    };
                }
                Detected::Resp => *self = resp(),
            }
        }
        Ok(consumed)
    }

    /// Changes from the text protocol to RESP if only greetings have been answered, and `input`
    /// continues with a command of Redis. Returns whether it has.
    #[inline]
    pub fn reconsider(
        &mut self,
        client: &ClientState,
        socket: &TcpStream,
        turn: &TurnContext<'_>,
        input: &[u8],
    ) -> bool {
        let Frontend::Text(text) = self else { return false };
        let mode = text.resp_mode().filter(|_| continues_as_redis(input, &turn.server.limits()));
        mode.map(|mode| *self = Frontend::new(Port::Resp(mode), client.peer, socket)).is_some()
    }
}

/// Detects the protocol from non-empty input. `pinged` means that it follows an [`Detected::Ping`].
fn detect(input: &[u8], pinged: bool, limits: &Limits) -> Detected {
    match input[0] {
        first if first == PREFACE[0] => return Detected::Binary,
        b'*' => return Detected::Resp,
        _ => {}
    }
    let may_be = |word: &[u8]| {
        let seen = input.len().min(word.len());
        input[..seen].eq_ignore_ascii_case(&word[..seen])
    };
    if !pinged && !PROBES.into_iter().any(may_be) {
        return Detected::Text;
    }
    let window = &input[..input.len().min(PROBE_BYTES_MAX)];
    let Some(end) = memchr::memchr(b'\n', window) else {
        return if window.len() < PROBE_BYTES_MAX { Detected::NeedMore } else { Detected::Text };
    };
    // No CR means text, as typed into netcat. A line with CRLF may be either protocol.
    let Some(line) = window[..end].strip_suffix(b"\r") else { return Detected::Text };
    if line.eq_ignore_ascii_case(PROBES[0]) {
        return Detected::Ping;
    }
    let verb = line.split(|byte| *byte == b' ').next().unwrap_or_default();
    let is_probe = || PROBES.iter().any(|word| word.eq_ignore_ascii_case(verb));
    let is_resp = match text::parse(&window[..=end], 0, limits) {
        Ok(Some((Err(LineError::UnknownVerb(_)), _))) => pinged || is_probe(),
        // The end of a probe, which waits for its `+OK`.
        Ok(Some((Ok(text::Line::Quit), _))) => pinged,
        _ => false,
    };
    if is_resp { Detected::Resp } else { Detected::Text }
}

/// Whether the first bytes of a rejected connection look like RESP or an inline Redis command.
pub fn looks_like_resp(first: &[u8]) -> bool {
    first.starts_with(b"*")
        || memchr::memmem::find(first, b"\r\n").is_some() && first[0] != PREFACE[0]
}

/// Formats a connection-level error: in RESP, or as a text line, which the client library also
/// parses. In RESP, [`ErrorCode::Busy`] uses Redis's wording, on which Redis clients retry.
pub fn rejection(is_resp: bool, code: ErrorCode, reason: &str) -> String {
    let word = code.word();
    match is_resp {
        true if code == ErrorCode::Busy => "-ERR max number of clients reached\r\n".to_owned(),
        true => format!("-{word} {reason}\r\n"),
        false => format!("ERROR {word} {reason}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_identifies_the_protocol() {
        let limits = Limits::default();
        for (input, alone, after_ping) in [
            ("*1\r\n", Detected::Resp, Detected::Resp),
            ("PING\r\n", Detected::Ping, Detected::Ping),
            ("ping\r\nSET k v\n", Detected::Ping, Detected::Ping),
            ("PING\n", Detected::Text, Detected::Text),
            ("PING x\r\n", Detected::Text, Detected::Text),
            ("P", Detected::NeedMore, Detected::NeedMore),
            ("PING\r", Detected::NeedMore, Detected::NeedMore),
            ("info replication\r\n", Detected::Resp, Detected::Resp),
            ("INFO\n", Detected::Text, Detected::Text),
            ("INFORM\r\n", Detected::Text, Detected::Resp),
            ("ROLE\r\n", Detected::Resp, Detected::Resp),
            ("QUIT\r\n", Detected::Text, Detected::Resp),
            ("EXISTS k\r\n", Detected::Text, Detected::Resp),
            ("GET k\r\n", Detected::Text, Detected::Text),
            ("SET k v", Detected::Text, Detected::NeedMore),
            ("POST / HTTP/1.1\r\n", Detected::Text, Detected::Text),
            ("\r\n", Detected::Text, Detected::Text),
        ] {
            let found = [false, true].map(|pinged| detect(input.as_bytes(), pinged, &limits));
            assert_eq!(found, [alone, after_ping], "{input:?}");
        }
        assert_eq!(detect(&PREFACE, false, &limits), Detected::Binary);
        assert_eq!(detect(&[b'S'; PROBE_BYTES_MAX], true, &limits), Detected::Text);
    }

    #[test]
    fn a_rejection_uses_the_format_of_the_client() {
        for (first, expected) in [
            (&b"*2\r\n$5\r\nHELLO\r\n"[..], "-ERR max number of clients reached\r\n"),
            (b"PING\r\n", "-ERR max number of clients reached\r\n"),
            (&PREFACE, "ERROR BUSY full\n"),
            (b"GET k\n", "ERROR BUSY full\n"),
            (b"", "ERROR BUSY full\n"),
        ] {
            let error = rejection(looks_like_resp(first), ErrorCode::Busy, "full");
            assert_eq!(error, expected, "{}", first.escape_ascii());
        }
        assert_eq!(
            rejection(looks_like_resp(b"*"), ErrorCode::Denied, "not so"),
            "-DENIED not so\r\n"
        );
    }
}
