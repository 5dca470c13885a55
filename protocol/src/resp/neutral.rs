//! Converts a neutral reply to the connection's RESP version.
//!
//! A neutral reply is RESP3 with three additions, for replies whose RESP2 form cannot be derived
//! from their RESP3 form:
//!
//! - `*-1` is a null that RESP2 sends as a null array.
//! - An array whose length has a leading zero, such as `*03`, holds pairs of simple values. RESP2
//!   sends it as one flat array. A lenient RESP3 parser reads it as an ordinary array.
//! - A map whose length has a leading zero, such as `%02`, is an array of pairs in RESP2.

use super::decimal::{encode_number, parse_integer};
use super::encode::{Version, encode_bulk};

/// Appends a neutral reply (see `run`) in the given RESP version.
#[inline]
pub(super) fn print(out: &mut Vec<u8>, version: Version, reply: &[u8]) {
    match (version, reply) {
        (_, [b'+' | b'-' | b':' | b'$', ..]) => out.extend_from_slice(reply),
        (Version::Resp2, _) => print_resp2(out, reply),
        (Version::Resp3, _) => print_resp3(out, reply),
    }
}

/// Returns the number of pairs if `length`, the text after an array's `*`, announces an array of
/// pairs.
#[must_use]
pub fn pair_count(length: &[u8]) -> Option<usize> {
    parse_integer(length.strip_prefix(b"0")?)?.try_into().ok()
}

/// Returns the elements of a neutral reply that is an array, such as that of a transaction.
#[must_use]
pub fn elements(reply: &[u8]) -> Option<impl ExactSizeIterator<Item = &[u8]>> {
    let (head, mut at) = reply.starts_with(b"*").then(|| element_at(reply, 0))?;
    let length = usize::try_from(parse_integer(&head[1..])?).ok()?;
    Some((0..length).map(move |_| {
        let start = at;
        at = value_end(reply, start);
        &reply[start..at]
    }))
}

/// Returns the end of the value that starts at `at`, including the values nested in it.
fn value_end(reply: &[u8], mut at: usize) -> usize {
    let mut values_left = 1;
    while values_left > 0 && at < reply.len() {
        let line;
        (line, at) = element_at(reply, at);
        values_left -= 1;
        if let [kind @ (b'*' | b'~' | b'%'), length @ ..] = line
            && length != b"-1"
        {
            let length = pair_count(length).unwrap_or_else(|| count(length));
            values_left += if *kind == b'%' { 2 * length } else { length };
        }
    }
    at
}

/// Rewrites the additions, and copies the bytes between them.
fn print_resp3(out: &mut Vec<u8>, reply: &[u8]) {
    // The additions begin with `*` or `%`, so most replies need only their first line parsed.
    let last = memchr::memrchr2(b'*', b'%', reply).unwrap_or(0);
    let (mut copied, mut at) = (0, 0);
    while at <= last && at < reply.len() {
        let (line, next) = element_at(reply, at);
        let mut replace = |old: usize, new: &[u8]| {
            out.extend_from_slice(&reply[copied..at]);
            out.extend_from_slice(new);
            copied = at + old;
        };
        match line {
            b"*-1" => replace(3, b"_"),
            [b'*', b'0', _, ..] => replace(2, b"*"),
            [b'%', b'0', _, ..] => replace(2, b"%"),
            _ => {}
        }
        at = next;
    }
    out.extend_from_slice(&reply[copied..]);
}

/// Converts each RESP3-only type to the RESP2 type that Redis sends instead, and copies the bytes
/// between them.
fn print_resp2(out: &mut Vec<u8>, reply: &[u8]) {
    let (mut copied, mut at, mut pairs_left) = (0, 0, 0);
    while at < reply.len() {
        if reply[at] == b'$' {
            at = bulk_at(reply, at).1;
            continue;
        }
        let (line, mut next) = element_at(reply, at);
        let (kind, word) = (line[0], &line[1..]);
        let is_unchanged = match kind {
            b':' | b'+' | b'-' => true,
            b'*' => pairs_left == 0 && !matches!(word, [b'0', _, ..]),
            _ => false,
        };
        if !is_unchanged {
            out.extend_from_slice(&reply[copied..at]);
            copied = next;
            match kind {
                // A verbatim string begins with `txt:`.
                b'=' => encode_bulk(out, &reply[at + line.len() + 6..next - 2]),
                b'_' => out.extend_from_slice(b"$-1\r\n"),
                b',' | b'(' => encode_bulk(out, word),
                b'#' => encode_number(out, b':', u8::from(word == b"t")),
                b'%' if pair_count(word).is_some() => {
                    next = print_as_pairs(out, reply, next, count(word));
                    copied = next;
                }
                b'%' => encode_number(out, b'*', 2 * count(word)),
                b'~' => encode_number(out, b'*', count(word)),
                b'*' if pairs_left > 0 => pairs_left -= 1,
                b'*' => {
                    pairs_left = count(word);
                    encode_number(out, b'*', 2 * pairs_left);
                }
                _ => copied = at,
            }
        }
        at = next;
    }
    out.extend_from_slice(&reply[copied..]);
}

/// Appends the `keys` entries of a map, which start at `at`, as an array of pairs. Returns the
/// offset after them.
fn print_as_pairs(out: &mut Vec<u8>, reply: &[u8], mut at: usize, keys: usize) -> usize {
    encode_number(out, b'*', keys);
    for _ in 0..keys {
        let (start, mut elements_left) = (at, 2);
        while elements_left > 0 {
            let line;
            (line, at) = element_at(reply, at);
            if let [b'*', b'0'..=b'9', ..] = line {
                elements_left += count(&line[1..]);
            }
            elements_left -= 1;
        }
        out.extend_from_slice(b"*2\r\n");
        out.extend_from_slice(&reply[start..at]);
    }
    at
}

/// Returns the first line of the element at `at`, without its line end, and the offset of the next
/// element. The elements of an aggregate follow its line.
#[inline]
fn element_at(reply: &[u8], at: usize) -> (&[u8], usize) {
    let rest = &reply[at..];
    if let [b'$' | b'=', ..] = rest {
        let (line_end, next) = bulk_at(reply, at);
        return (&reply[at..line_end], next);
    }
    let end = rest.iter().position(|byte| *byte == b'\n').expect("a reply has whole lines");
    (&rest[..end - 1], at + end + 1)
}

/// Returns the end of the first line of the bulk string at `at`, and the offset after the string.
#[inline(always)]
fn bulk_at(reply: &[u8], at: usize) -> (usize, usize) {
    let (mut length, mut end) = (usize::from(reply[at + 1] & 0xf), at + 2);
    while reply[end] != b'\r' {
        length = length.wrapping_mul(10).wrapping_add(usize::from(reply[end] & 0xf));
        end += 1;
    }
    (end, end + length + 4)
}

fn count(word: &[u8]) -> usize {
    word.iter().fold(0, |count, digit| 10 * count + usize::from(digit - b'0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(version: Version, reply: &str) -> String {
        let mut out = Vec::new();
        print(&mut out, version, reply.as_bytes());
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn resp3_types_are_converted_for_resp2() {
        for (neutral, resp2) in [
            (":1\r\n", ":1\r\n"),
            ("_\r\n", "$-1\r\n"),
            ("*2\r\n_\r\n$3\r\na\r\n\r\n", "*2\r\n$-1\r\n$3\r\na\r\n\r\n"),
            ("%1\r\n+a\r\n#t\r\n", "*2\r\n+a\r\n:1\r\n"),
            ("~1\r\n,1.5\r\n", "*1\r\n$3\r\n1.5\r\n"),
            ("*1\r\n(12\r\n", "*1\r\n$2\r\n12\r\n"),
            ("=6\r\ntxt:ab\r\n", "$2\r\nab\r\n"),
        ] {
            assert_eq!(printed(Version::Resp2, neutral), resp2);
            assert_eq!(printed(Version::Resp3, neutral), neutral);
        }
    }

    #[test]
    fn an_array_is_split_into_its_elements() {
        let parts = ["-ERR ", "*-1 ", "$4 a b ", "*01 *2 :1 ,2 ", "%1 +a ~1 _ ", "*0 ", "=4 txt: "];
        let parts = parts.map(|part| part.replace(' ', "\r\n"));
        let reply = format!("*7\r\n{}", parts.concat());
        assert!(elements(reply.as_bytes()).unwrap().eq(parts.iter().map(String::as_bytes)));
        assert!(elements(b"*-1\r\n").is_none() && elements(b":1\r\n").is_none());
    }

    #[test]
    fn null_arrays_and_pairs_are_converted_at_any_depth() {
        for texts in [
            ["*-1 ", "*-1 ", "_ "],
            [
                "*2 %02 $1 a *1 *2 :1 *-1 $1 b *0 :7 ",
                "*2 *2 *2 $1 a *1 *2 :1 *-1 *2 $1 b *0 :7 ",
                "*2 %2 $1 a *1 *2 :1 _ $1 b *0 :7 ",
            ],
            ["*3 $3 *-1 *-1 *0 ", "*3 $3 *-1 *-1 *0 ", "*3 $3 *-1 _ *0 "],
            ["*01 *2 $3 *01 ,1 ", "*2 $3 *01 $1 1 ", "*1 *2 $3 *01 ,1 "],
            [
                "*2 *02 *2 :1 :2 *2 :3 :4 *2 :5 *-1 ",
                "*2 *4 :1 :2 :3 :4 *2 :5 *-1 ",
                "*2 *2 *2 :1 :2 *2 :3 :4 *2 :5 _ ",
            ],
        ] {
            let [neutral, resp2, resp3] = texts.map(|text| text.replace(' ', "\r\n"));
            assert_eq!(printed(Version::Resp2, &neutral), resp2);
            assert_eq!(printed(Version::Resp3, &neutral), resp3);
        }
    }
}
