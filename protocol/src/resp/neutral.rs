//! Converts a neutral reply to the connection's RESP version.

use super::decimal::{encode_number, parse_integer};
use super::encode::{Version, encode_bulk};

/// Appends a neutral reply (see `run`) in the given RESP version.
#[inline]
pub(super) fn print(out: &mut Vec<u8>, version: Version, reply: &[u8]) {
    match (version, reply) {
        (Version::Resp2, [b'+' | b'-' | b':' | b'$', ..]) => out.extend_from_slice(reply),
        (Version::Resp2, _) => print_resp2(out, reply),
        (Version::Resp3, b"*-1\r\n") => out.extend_from_slice(b"_\r\n"),
        (Version::Resp3, _) => out.extend_from_slice(reply),
    }
}

/// Converts each RESP3-only type to the RESP2 type that Redis sends instead.
fn print_resp2(out: &mut Vec<u8>, mut reply: &[u8]) {
    while let Some((&kind, behind)) = reply.split_first() {
        let end =
            behind.iter().position(|byte| *byte == b'\n').expect("a reply has whole lines") + 1;
        let (line, mut rest) = behind.split_at(end);
        let word = line.strip_suffix(b"\r\n").expect("a line ends with CRLF");
        match kind {
            b'$' | b'=' => {
                let length = count(word);
                // A verbatim string begins with `txt:`.
                let skipped = if kind == b'=' { 4 } else { 0 };
                encode_bulk(out, &rest[skipped..length]);
                rest = &rest[length + 2..];
            }
            b'_' => out.extend_from_slice(b"$-1\r\n"),
            b',' | b'(' => encode_bulk(out, word),
            b'#' => out.extend_from_slice(if word == b"t" { b":1\r\n" } else { b":0\r\n" }),
            b'%' => {
                encode_number(out, b'*', 2 * count(word));
            }
            b'~' => {
                out.push(b'*');
                out.extend_from_slice(line);
            }
            _ => {
                out.push(kind);
                out.extend_from_slice(line);
            }
        }
        reply = rest;
    }
}

fn count(word: &[u8]) -> usize {
    parse_integer(word).and_then(|count| count.try_into().ok()).expect("a reply has a length here")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resp2_gets_what_it_has() {
        let printed = |version, reply: &[u8]| {
            let mut out = Vec::new();
            print(&mut out, version, reply);
            String::from_utf8(out).unwrap()
        };
        for (neutral, resp2) in [
            (":1\r\n", ":1\r\n"),
            ("_\r\n", "$-1\r\n"),
            ("*-1\r\n", "*-1\r\n"),
            ("*2\r\n_\r\n$3\r\na\r\n\r\n", "*2\r\n$-1\r\n$3\r\na\r\n\r\n"),
            ("%1\r\n+a\r\n#t\r\n", "*2\r\n+a\r\n:1\r\n"),
            ("~1\r\n,1.5\r\n", "*1\r\n$3\r\n1.5\r\n"),
            ("*1\r\n(12\r\n", "*1\r\n$2\r\n12\r\n"),
            ("=6\r\ntxt:ab\r\n", "$2\r\nab\r\n"),
        ] {
            assert_eq!(printed(Version::Resp2, neutral.as_bytes()), resp2);
            let resp3 = if neutral == "*-1\r\n" { "_\r\n" } else { neutral };
            assert_eq!(printed(Version::Resp3, neutral.as_bytes()), resp3);
        }
    }
}
