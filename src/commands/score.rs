//! Parses and prints scores. No C library is involved, so every node computes the same bits.

use std::io::Write as _;

use kvorum_protocol::resp::{Reply, Version};
use rustc_apfloat::ieee::Double;
use rustc_apfloat::{Float, Round};

/// The longest hexadecimal number. Redis has the same limit for `INCRBYFLOAT`.
const HEXADECIMAL_BYTES_MAX: usize = 5 * 1024 - 1;

/// Redis prints all digits of the integers up to this magnitude, 2^62.
const INTEGER_MAX: f64 = 4_611_686_018_427_387_904.0;

/// Parses a score, an increment or a weight. Rejects NaN, overflow and underflow to zero.
#[inline]
pub(crate) fn parse(word: &[u8]) -> Option<f64> {
    let number = strtod(word)?;
    let is_lost = match number {
        0.0 => has_nonzero_digit(word),
        _ => number.is_infinite() && word.iter().any(u8::is_ascii_digit),
    };
    (!is_lost).then_some(number)
}

/// Parses the bound of a range. Redis allows overflow and underflow here.
pub(crate) fn parse_bound(word: &[u8]) -> Option<f64> {
    leniently(word, strtod)
}

/// Parses a weight of `SORT`.
pub(crate) fn parse_weight(word: &[u8]) -> Option<f64> {
    leniently(word, parse)
}

/// Stops at a zero byte, skips leading spaces, and takes an empty word as 0.
fn leniently(word: &[u8], parse: fn(&[u8]) -> Option<f64>) -> Option<f64> {
    let word = &word[..memchr::memchr(0, word).unwrap_or(word.len())];
    let spaces = word.iter().take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r')).count();
    if word.is_empty() { Some(0.0) } else { parse(&word[spaces..]) }
}

/// Parses the whole word like C's `strtod`, but rejects NaN.
fn strtod(word: &[u8]) -> Option<f64> {
    // Most scores are counts or timestamps, and a double holds 15 digits exactly.
    let add_digit = |sum: i64, digit: &u8| {
        digit.is_ascii_digit().then(|| sum.wrapping_mul(10).wrapping_add((digit - b'0').into()))
    };
    if (1..=15).contains(&word.len())
        && let Some(integer) = word.iter().try_fold(0, add_digit)
    {
        return Some(integer as f64);
    }
    let word = str::from_utf8(word).ok()?;
    word.parse().ok().or_else(|| hexadecimal(word)).filter(|number| !number.is_nan())
}

fn has_nonzero_digit(word: &[u8]) -> bool {
    let mark = if word.iter().any(|byte| matches!(byte, b'x' | b'X')) { b'p' } else { b'e' };
    let mut mantissa = word.iter().take_while(|byte| byte.to_ascii_lowercase() != mark);
    mantissa.any(|byte| byte.is_ascii_hexdigit() && *byte != b'0')
}

#[cold]
fn hexadecimal(word: &str) -> Option<f64> {
    let unsigned = word.strip_prefix(['+', '-']).unwrap_or(word);
    let digits = unsigned.strip_prefix("0x").or_else(|| unsigned.strip_prefix("0X"))?;
    let (mantissa, exponent) = digits.split_once(['p', 'P']).unwrap_or((digits, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let amount = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    let is_valid = word.len() <= HEXADECIMAL_BYTES_MAX
        && whole.len() + fraction.len() > 0
        && whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_hexdigit())
        && !amount.is_empty()
        && amount.bytes().all(|byte| byte.is_ascii_digit());
    if !is_valid {
        return None;
    }
    let text = format!("0x0{whole}.{fraction}0p{exponent}");
    let bits = Double::from_str_r(&text, Round::NearestTiesToEven).ok()?.value.to_bits();
    let number = f64::from_bits(u64::try_from(bits).ok()?);
    Some(if word.starts_with('-') { -number } else { number })
}

/// Appends a score to a neutral reply as a double, which is a bulk string in RESP2.
#[inline]
pub(crate) fn put(reply: &mut Reply<'_>, score: f64) {
    if reply.version == Version::Resp2 {
        return with_text(reply, score, |reply, text| reply.bulk(text));
    }
    reply.out.push(b',');
    print(reply.out, score);
    reply.out.extend_from_slice(b"\r\n");
}

/// Calls `put` with the text of a score. The reply's buffer serves as scratch space.
pub(crate) fn with_text(
    reply: &mut Reply<'_>,
    score: f64,
    put: impl FnOnce(&mut Reply<'_>, &[u8]),
) {
    // The longest text has a sign, 17 digits and 7 zeros.
    let (start, mut buffer) = (reply.out.len(), [0; 32]);
    print(reply.out, score);
    let text = &mut buffer[..reply.out.len() - start];
    text.copy_from_slice(&reply.out[start..]);
    reply.out.truncate(start);
    put(reply, text);
}

/// Appends the shortest digits that parse back to `score`, in the notation that Redis 7.2 and later
/// choose.
pub(crate) fn print(out: &mut Vec<u8>, score: f64) {
    if score.is_sign_negative() {
        out.push(b'-');
    }
    let magnitude = score.abs();
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked below")]
    let integer = magnitude as u64;
    #[allow(clippy::cast_precision_loss, reason = "it was a double")]
    if magnitude <= INTEGER_MAX && (integer as f64).to_bits() == magnitude.to_bits() {
        return out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
    }
    let start = out.len();
    write!(out, "{magnitude:e}").expect("appending to a vector cannot fail");
    // Infinity has no exponent.
    let Some(mark) = memchr::memchr(b'e', &out[start..]) else { return };
    let exponent = kvorum_protocol::resp::parse_integer(&out[start + mark + 1..]).unwrap_or(0);
    let decimals = i64::try_from(mark.saturating_sub(2)).unwrap_or(0);
    // The power of ten of the last digit.
    let last = exponent - decimals;
    if (-6..=7).contains(&last) || last < 0 && exponent.abs() < 4 {
        // Moving the point is cheaper than generating the digits again.
        out.truncate(start + mark);
        if decimals > 0 {
            out.remove(start + 1);
        }
        match usize::try_from(exponent) {
            Ok(exponent) if last < 0 => out.insert(start + exponent + 1, b'.'),
            Ok(exponent) => out.resize(start + exponent + 1, b'0'),
            Err(_) => drop(
                out.splice(start..start, b"0.".iter().copied().chain((exponent..-1).map(|_| b'0'))),
            ),
        }
    } else if exponent >= 0 {
        out.insert(start + mark + 1, b'+');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each text is what Redis 8.8 prints for its number.
    #[test]
    fn scores_are_printed_as_in_redis() {
        let texts = "0 -0 1 -17 inf -inf 0.1 -1.5 100000000000000000 4611686018427387904 \
            4611686018427389000 5e+18 1.5e+22 123456789012345670000000 1.2345678901234568e+24 \
            0.000001 1e-7 0.000015 1.5e-6 0.001234567 1.234567e-4 1234.56789012 \
            1.2345678901234e+4 1700000000.123456 1.7000000001234567e+9 5e-324 \
            1.7976931348623157e+308";
        for text in texts.split(' ') {
            let mut out = b"e".to_vec();
            print(&mut out, parse(text.as_bytes()).unwrap());
            assert_eq!(str::from_utf8(&out[1..]).unwrap(), text);
        }
    }

    #[test]
    fn plain_notation_matches_the_standard_library() {
        for exponent in -30..30 {
            for digits in 1..=17 {
                let text = format!("-{}e{exponent}", &"71234567890123456"[..digits]);
                let score: f64 = text.parse().unwrap();
                with_text(&mut Reply::new(&mut vec![0], Version::Resp2), score, |_, printed| {
                    assert_eq!(parse(printed), Some(score));
                    if !printed.contains(&b'e') && !(1e15..=INTEGER_MAX).contains(&-score) {
                        assert_eq!(printed, score.to_string().as_bytes());
                    }
                });
            }
        }
    }

    #[test]
    fn scores_are_parsed_as_in_redis() {
        let both = |word: &str| (parse(word.as_bytes()), parse_bound(word.as_bytes()));
        for (word, number) in [
            ("007", 7.0),
            ("999999999999999", 999_999_999_999_999.0),
            ("+1.", 1.0),
            (".5E1", 5.0),
            ("0e9", 0.0),
            ("0x10", 16.0),
            ("-0X.8p-1", -0.25),
            ("0x0p99999999999999999999", 0.0),
            ("-Infinity", f64::NEG_INFINITY),
        ] {
            assert_eq!(both(word), (Some(number), Some(number)), "{word}");
        }
        for (word, number) in [
            ("", 0.0),
            (" 1", 1.0),
            ("1\0x", 1.0),
            ("1e-400", 0.0),
            ("0xep-9999", 0.0),
            ("1e400", f64::INFINITY),
            ("0x1p99999999999999999999", f64::INFINITY),
        ] {
            assert_eq!(both(word), (None, Some(number)), "{word}");
        }
        for word in [" ", "1 ", "nan", "1e", ".", "0x", "0x1p", "0x-1", "--1", "1_0"] {
            assert_eq!(both(word), (None, None), "{word}");
        }
    }
}
