//! Recognizes the options of Redis's `SET` at the end of a value.

use crate::limits::RESP_INLINE_BYTES_MAX;
use crate::resp::{Args, split_inline};

const FLAGS: [&str; 4] = ["NX", "XX", "KEEPTTL", "GET"];
const TIMES: [&str; 4] = ["EX", "PX", "EXAT", "PXAT"];
const COMPARISONS: [&str; 4] = ["IFEQ", "IFNE", "IFDEQ", "IFDNE"];

/// Returns whether the rest of a line is a value followed by an option of Redis's `SET`. Storing it
/// whole would drop a TTL, or take a lock that is held.
#[inline]
#[must_use]
pub fn ends_in_set_option(value: &[u8]) -> bool {
    memchr::memchr2(b' ', b'\t', value).is_some() && has_option(value.trim_ascii())
}

fn has_option(value: &[u8]) -> bool {
    let mut args = Args::new();
    let is_quoted = matches!(value, [b'"' | b'\'', ..] | [.., b'"' | b'\''])
        && value.len() <= RESP_INLINE_BYTES_MAX
        && split_inline(value, &mut args).is_ok();
    if is_quoted {
        let words = args.of(value);
        return ends_in_option((0..words.len()).rev().map(|at| words.get(at)));
    }
    ends_in_option(value.rsplit(u8::is_ascii_whitespace).filter(|word| !word.is_empty()))
}

/// Examines words from the last to the first. At least one must remain as the value.
fn ends_in_option<'a>(mut words: impl Iterator<Item = &'a [u8]>) -> bool {
    let (Some(last), Some(previous)) = (words.next(), words.next()) else { return false };
    let earlier = words.next();
    if !is_among(last, &FLAGS) {
        return earlier.is_some() && takes_argument(previous, last);
    }
    // "what you get" and "love you xx" are sentences, so these words count only in upper case, or
    // where Redis would accept them.
    last.iter().all(u8::is_ascii_uppercase)
        || !is_among(last, &["GET", "XX"])
        || earlier.is_none_or(|option| takes_argument(option, previous))
        || is_among(previous, &FLAGS)
}

fn takes_argument(option: &[u8], argument: &[u8]) -> bool {
    let is_number = !argument.is_empty() && argument.iter().all(u8::is_ascii_digit);
    is_among(option, &TIMES) && is_number || is_among(option, &COMPARISONS)
}

fn is_among(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_told_from_text() {
        let options = "abc EX 60|two words px 5 |you NX|v\tnx|v EX 60 xx|v GET|v get|v nx get|\
                       v ex 5 get|v IFEQ old|v ifdne 0a|v IFEQ 'a b'|\"a b\" KEEPTTL|it's NX";
        for value in options.split('|') {
            assert!(ends_in_set_option(value.as_bytes()), "{value}");
        }
        let text = "|NX| NX|EX 60|my ex wife|my ex|what you get|\"v EX 5\"|'v NX'|NX is a flag|\
                    {\"a\": \"b NX\"}|love you xx|my ex will get|Honda Civic EX|12 PX|v ex -1|\
                    v ex 1.5|{\"model\":\"Honda Civic EX sedan\"}|{\"a\":\"width px 100\"}";
        for value in text.split('|') {
            assert!(!ends_in_set_option(value.as_bytes()), "{value}");
        }
    }
}
