//! Detects a connection's protocol from its first bytes.

use kvorum_protocol::binary::PREFACE;
use kvorum_protocol::text::{self, LineError};
use kvorum_protocol::{ErrorCode, Limits};

/// How TLS begins: with a handshake record of major version 3 (RFC 8446, section 5.1).
const TLS_HANDSHAKE: [u8; 2] = [0x16, 0x03];

/// Inline commands that load balancers send to probe a Redis server, alone or after a PING.
const PROBES: [&[u8]; 3] = [b"PING", b"INFO", b"ROLE"];

/// The longest probe line. A longer line counts as text before it is complete.
const PROBE_BYTES_MAX: usize = 256;

/// The error for a connection beyond the node's limit.
pub const TOO_MANY_CONNECTIONS: &str = "too many connections (--connections-max); try again later";

/// The error for a connection beyond the per-address limit.
pub const TOO_MANY_FROM_ADDRESS: &str =
    "too many connections from this address (--connections-per-address-max); try again later";

/// The error for a connection beyond the per-user limit.
pub const TOO_MANY_OF_USER: &str =
    "too many connections of this user (--connections-per-user-max); try again later";

/// The result of protocol detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    /// More input is needed.
    Unclear,
    /// A load balancer's `PING\r\n`. Reply `+PONG`, and detect from the input after it.
    Ping,
    Binary,
    Text,
    Resp,
}

/// Whether the first bytes begin TLS; `None` while too few of them have come.
pub fn begins_tls(first: &[u8]) -> Option<bool> {
    let seen = first.len().min(TLS_HANDSHAKE.len());
    match first[..seen] == TLS_HANDSHAKE[..seen] {
        true if seen < TLS_HANDSHAKE.len() => None,
        begins => Some(begins),
    }
}

/// Detects the protocol from non-empty input. `pinged` means that it follows an [`Opening::Ping`].
pub fn opening(input: &[u8], pinged: bool, limits: &Limits) -> Opening {
    match input[0] {
        first if first == PREFACE[0] => return Opening::Binary,
        b'*' => return Opening::Resp,
        _ => {}
    }
    let may_be = |word: &[u8]| {
        let seen = input.len().min(word.len());
        input[..seen].eq_ignore_ascii_case(&word[..seen])
    };
    if !pinged && !PROBES.into_iter().any(may_be) {
        return Opening::Text;
    }
    let window = &input[..input.len().min(PROBE_BYTES_MAX)];
    let Some(end) = memchr::memchr(b'\n', window) else {
        return if window.len() < PROBE_BYTES_MAX { Opening::Unclear } else { Opening::Text };
    };
    // No CR means text, as typed into netcat. A line with CRLF may be either protocol.
    let Some(line) = window[..end].strip_suffix(b"\r") else { return Opening::Text };
    if line.eq_ignore_ascii_case(PROBES[0]) {
        return Opening::Ping;
    }
    let verb = line.split(|byte| *byte == b' ').next().unwrap_or_default();
    let is_probe = || PROBES.iter().any(|word| word.eq_ignore_ascii_case(verb));
    let is_resp = match text::parse(&window[..=end], 0, limits) {
        Ok(Some((Err(LineError::UnknownVerb(_)), _))) => pinged || is_probe(),
        // The end of a probe, which waits for its `+OK`.
        Ok(Some((Ok(text::Line::Quit), _))) => pinged,
        _ => false,
    };
    if is_resp { Opening::Resp } else { Opening::Text }
}

/// Formats a connection-level error: in RESP if the first bytes look like RESP, otherwise as a text
/// line, which the client library also parses. [`ErrorCode::Busy`] uses Redis's wording, on which
/// Redis clients retry.
pub fn refusal(first: &[u8], code: ErrorCode, why: &str) -> String {
    let is_line = || memchr::memmem::find(first, b"\r\n").is_some() && first[0] != PREFACE[0];
    let word = code.word();
    match first.starts_with(b"*") || is_line() {
        true if code == ErrorCode::Busy => "-ERR max number of clients reached\r\n".to_owned(),
        true => format!("-{word} {why}\r\n"),
        false => format!("ERROR {word} {why}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_lines_tell_the_protocol() {
        let limits = Limits::default();
        for (input, alone, after_ping) in [
            ("*1\r\n", Opening::Resp, Opening::Resp),
            ("PING\r\n", Opening::Ping, Opening::Ping),
            ("ping\r\nSET k v\n", Opening::Ping, Opening::Ping),
            ("PING\n", Opening::Text, Opening::Text),
            ("PING x\r\n", Opening::Text, Opening::Text),
            ("P", Opening::Unclear, Opening::Unclear),
            ("PING\r", Opening::Unclear, Opening::Unclear),
            ("info replication\r\n", Opening::Resp, Opening::Resp),
            ("INFO\n", Opening::Text, Opening::Text),
            ("INFORM\r\n", Opening::Text, Opening::Resp),
            ("ROLE\r\n", Opening::Resp, Opening::Resp),
            ("QUIT\r\n", Opening::Text, Opening::Resp),
            ("EXISTS k\r\n", Opening::Text, Opening::Resp),
            ("GET k\r\n", Opening::Text, Opening::Text),
            ("SET k v", Opening::Text, Opening::Unclear),
            ("POST / HTTP/1.1\r\n", Opening::Text, Opening::Text),
            ("\r\n", Opening::Text, Opening::Text),
        ] {
            let found = [false, true].map(|pinged| opening(input.as_bytes(), pinged, &limits));
            assert_eq!(found, [alone, after_ping], "{input:?}");
        }
        assert_eq!(opening(&PREFACE, false, &limits), Opening::Binary);
        assert_eq!(opening(&[b'S'; PROBE_BYTES_MAX], true, &limits), Opening::Text);
    }

    #[test]
    fn two_bytes_tell_tls() {
        for (first, expected) in [
            (&b"\x16"[..], None),
            (b"\x16\x03\x01\x02", Some(true)),
            (b"\x16x", Some(false)),
            (b"PING", Some(false)),
        ] {
            assert_eq!(begins_tls(first), expected, "{}", first.escape_ascii());
        }
    }

    #[test]
    fn a_refusal_is_in_the_words_of_who_hears_it() {
        for (first, words) in [
            (&b"*2\r\n$5\r\nHELLO\r\n"[..], "-ERR max number of clients reached\r\n"),
            (b"PING\r\n", "-ERR max number of clients reached\r\n"),
            (&PREFACE, "ERROR BUSY full\n"),
            (b"GET k\n", "ERROR BUSY full\n"),
            (b"", "ERROR BUSY full\n"),
        ] {
            let refusal = refusal(first, ErrorCode::Busy, "full");
            assert_eq!(refusal, words, "{}", first.escape_ascii());
        }
        assert_eq!(refusal(b"*", ErrorCode::Denied, "not so"), "-DENIED not so\r\n");
    }
}
