//! Converts a neutral reply to the connection's RESP version.
//!
//! A neutral reply is RESP3 with four additions, for replies whose RESP2 form cannot be derived
//! from their RESP3 form:
//!
//! - `*-1` is a null that RESP2 sends as a null array.
//! - An array whose length has a leading zero, such as `*03`, holds pairs of simple values. RESP2
//!   sends it as one flat array. A lenient RESP3 parser reads it as an ordinary array.
//! - A map whose length has a leading zero, such as `%02`, is an array of pairs in RESP2.
//! - The set `~02` holds two unrelated replies: one for RESP3, and one for RESP2. They
//!   contain none of these additions.

use super::decimal::encode_number;
use super::encode::{Version, encode_bulk};
use super::tokenizer::{ALTERNATIVES, Token, Tokenizer};

/// Appends a neutral reply (see `run`) in the given RESP version.
#[inline]
pub(super) fn print(out: &mut Vec<u8>, version: Version, reply: &[u8]) {
    match version {
        _ if is_same_in_both(reply) => out.extend_from_slice(reply),
        Version::Resp2 => print_resp2(out, reply, false),
        Version::Resp3 => print_resp3(out, reply),
    }
}

/// Converts the neutral reply that `out` has from `start` on to the given RESP version.
#[inline]
pub fn convert_neutral(out: &mut Vec<u8>, start: usize, version: Version, scratch: &mut Vec<u8>) {
    if !is_same_in_both(&out[start..]) {
        out[start..].clone_into(scratch);
        out.truncate(start);
        print(out, version, scratch);
    }
}

#[inline]
fn is_same_in_both(reply: &[u8]) -> bool {
    matches!(reply, [b'+' | b'-' | b':' | b'$', ..])
}

/// Returns the elements of a neutral reply that is an array, such as that of a transaction.
#[must_use]
pub fn elements(reply: &[u8]) -> Option<impl ExactSizeIterator<Item = &[u8]>> {
    let mut tokens = Tokenizer::new(reply);
    let Token::Array(length) = tokens.token()? else { return None };
    Some((0..length).map(move |_| tokens.values(1)))
}

/// Rewrites the additions, and copies the bytes between them.
fn print_resp3(out: &mut Vec<u8>, reply: &[u8]) {
    // The additions begin with `*`, `%` or `~`, so most replies need only their first line parsed.
    let tail = reply.len() - memchr::memrchr3(b'*', b'%', b'~', reply).unwrap_or(0);
    let (mut tokens, mut pending) = (Tokenizer::new(reply), reply);
    while tokens.rest().len() >= tail {
        let line = tokens.rest();
        if let Some(chosen) = tokens.alternative(true) {
            copy_until(out, pending, line).extend_from_slice(chosen);
            pending = tokens.rest();
            continue;
        }
        let (replaced, kind) = match tokens.token() {
            Some(Token::NullArray) => (3, b'_'),
            Some(Token::Pairs(_)) => (2, b'*'),
            Some(Token::PairedMap(_)) => (2, b'%'),
            Some(Token::Bulk(length) | Token::Verbatim(length)) => {
                tokens.string(length);
                continue;
            }
            Some(_) => continue,
            None => break,
        };
        copy_until(out, pending, line).push(kind);
        pending = &line[replaced..];
    }
    out.extend_from_slice(pending);
}

/// Converts each RESP3-only type to the RESP2 type that Redis sends instead, and copies the bytes
/// between them.
fn print_resp2(out: &mut Vec<u8>, reply: &[u8], is_alternative: bool) {
    let (mut tokens, mut pending, mut pairs_left) = (Tokenizer::new(reply), reply, 0);
    while let (line, Some(token)) = (tokens.rest(), tokens.token()) {
        let copied = |out| copy_until(out, pending, line);
        match token {
            Token::Bulk(length) => {
                tokens.string(length);
                tokens.skip_short_bulks();
                continue;
            }
            Token::Verbatim(length) => {
                let Some([_, _, _, _, text @ ..]) = tokens.string(length) else { break };
                encode_bulk(copied(out), text);
            }
            Token::Null => copied(out).extend_from_slice(b"$-1\r\n"),
            Token::Double(text) | Token::BigNumber(text) => encode_bulk(copied(out), text),
            Token::Boolean(is_true) => encode_number(copied(out), b':', u8::from(is_true)),
            Token::Set(2) if !is_alternative && line.starts_with(ALTERNATIVES) => {
                tokens.values(1);
                print_resp2(copied(out), tokens.values(1), true);
            }
            Token::Set(length) => encode_number(copied(out), b'*', length),
            Token::Map(keys) => encode_number(copied(out), b'*', keys.saturating_mul(2)),
            Token::PairedMap(keys) => tokens = print_as_pairs(copied(out), tokens, keys),
            Token::Pairs(pairs) => {
                encode_number(copied(out), b'*', pairs.saturating_mul(2));
                pairs_left = pairs;
            }
            // The header of a pair is dropped.
            Token::Array(_) if pairs_left > 0 => {
                copied(out);
                pairs_left -= 1;
            }
            _ => continue,
        }
        pending = tokens.rest();
    }
    out.extend_from_slice(pending);
}

/// Appends the next `keys` entries of a map as an array of pairs. Returns the tokens after them.
fn print_as_pairs<'a>(out: &mut Vec<u8>, mut tokens: Tokenizer<'a>, keys: usize) -> Tokenizer<'a> {
    encode_number(out, b'*', keys);
    for pair in (0..keys).map(|_| tokens.values(2)).take_while(|pair| !pair.is_empty()) {
        out.extend_from_slice(b"*2\r\n");
        out.extend_from_slice(pair);
    }
    tokens
}

/// Appends the bytes of `pending` that precede its suffix `rest`.
#[inline(always)]
fn copy_until<'o>(out: &'o mut Vec<u8>, pending: &[u8], rest: &[u8]) -> &'o mut Vec<u8> {
    out.extend_from_slice(&pending[..pending.len() - rest.len()]);
    out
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

    proptest::proptest! {
        #[test]
        fn malformed_replies_cause_no_panic(
            reply in "([-+:,(#_$=*~%x]?(-1|0?[0-4]|0?9223372036854775807|9{19,20})?(\r\n|\r)?){0,9}"
        ) {
            printed(Version::Resp2, &reply);
            printed(Version::Resp3, &reply);
            let parts = elements(reply.as_bytes()).into_iter().flatten().take(10);
            assert!(parts.map(<[u8]>::len).sum::<usize>() <= reply.len());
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
                "*3 ~02 *1 ,1 _ ~2 :1 :2 ~02 #t -no ",
                "*3 $-1 *2 :1 :2 -no ",
                "*3 *1 ,1 ~2 :1 :2 #t ",
            ],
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
