//! The x87 extended-precision floats (C's `long double`, with a 64-bit mantissa) that Redis uses
//! for `INCRBYFLOAT` and `AROP` on x86-64. They are emulated in software, so that every node
//! computes the same bytes on any processor.

use rustc_apfloat::ieee::X87DoubleExtended;
use rustc_apfloat::{Float, Round, Status};

/// Redis also rejects longer numbers.
pub(crate) const WORD_BYTES_MAX: usize = 5 * 1024 - 1;

/// The most digits printed after the decimal point.
const FRACTION_DIGITS: u32 = 17;

/// The exponent bias when the mantissa is read as an integer.
const EXPONENT_BIAS: i32 = 16_383 + 63;

/// Any number, or an infinity.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(crate) struct Extended(X87DoubleExtended);

impl From<i64> for Extended {
    fn from(integer: i64) -> Extended {
        Extended(X87DoubleExtended::from_i128(integer.into()).value)
    }
}

impl Extended {
    pub(crate) const ZERO: Extended = Extended(X87DoubleExtended::ZERO);

    /// Returns the greatest finite number.
    pub(crate) fn largest() -> Extended {
        Extended(X87DoubleExtended::largest())
    }

    pub(crate) fn negated(self) -> Extended {
        Extended(-self.0)
    }

    /// Parses the whole word like C's `strtold`. Returns `None` for invalid input, overflow, or
    /// underflow to zero.
    pub(crate) fn read(word: &[u8]) -> Option<Extended> {
        if word.len() > WORD_BYTES_MAX {
            return None;
        }
        let word = std::str::from_utf8(word).ok()?;
        let (is_negative, digits) = match word.as_bytes().first()? {
            b'-' => (true, &word[1..]),
            b'+' => (false, &word[1..]),
            _ => (false, word),
        };
        let number =
            if digits.eq_ignore_ascii_case("inf") || digits.eq_ignore_ascii_case("infinity") {
                X87DoubleExtended::INFINITY
            } else {
                finite(digits)?
            };
        Some(Extended(if is_negative { -number } else { number }))
    }

    /// Returns the work that a script is charged for arithmetic on a word. The cost of software
    /// floating point grows with the exponent.
    pub(crate) fn work(word: &[u8]) -> usize {
        let is_long = word.len() > 40 || word.iter().any(u8::is_ascii_alphabetic);
        if is_long { 1 << 20 } else { 6 << 10 }
    }

    pub(crate) fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    /// Returns the sum, which is NaN for opposite infinities.
    pub(crate) fn sum(self, other: Extended) -> Extended {
        Extended((self.0 + other.0).value)
    }

    /// Returns the integer part, if it is in range.
    pub(crate) fn truncated(self) -> Option<i64> {
        let integer = self.0.to_i128(128);
        i64::try_from(integer.value).ok().filter(|_| self.is_finite())
    }

    /// Formats with up to 17 significant digits, like C's `%.17Lg`.
    pub(crate) fn print_significant(self) -> String {
        let sign = if self.0.is_negative() && !self.0.is_nan() { "-" } else { "" };
        // The width 0 selects scientific notation. The library truncates some digits before it
        // rounds, so this asks for more than are needed.
        let text = format!("{:1$.40}", self.0.abs(), 0);
        let Some((mantissa, exponent)) = text.split_once('E') else {
            return format!("{sign}{}", if self.0.is_nan() { "nan" } else { "inf" });
        };
        let digits = format!("{:0<40}", mantissa.replace('.', ""));
        let (kept, rest) = digits.split_at(17);
        let (kept, half): (u64, _) = (kept.parse().unwrap_or(0), rest.trim_end_matches('0'));
        let digits = (kept + u64::from(half > "5" || half == "5" && kept % 2 == 1)).to_string();
        let exponent = exponent.parse().unwrap_or(0_isize) + isize::from(digits.len() > 17);
        let (digits, point, suffix) = match exponent {
            -4..0 => ("0".repeat(exponent.unsigned_abs()) + &digits, 1, String::new()),
            0..17 => (digits, exponent.unsigned_abs() + 1, String::new()),
            _ => (digits, 1, format!("e{exponent:+03}")),
        };
        let number = format!("{}.{}", &digits[..point], &digits[point..]);
        format!("{sign}{}{suffix}", number.trim_end_matches('0').trim_end_matches('.'))
    }

    /// Returns the sum, if it is finite.
    pub(crate) fn plus(self, other: Extended) -> Option<Extended> {
        Some(self.sum(other)).filter(|sum| sum.is_finite())
    }

    /// Formats in decimal, rounded to 17 places and without trailing zeros.
    pub(crate) fn print(self) -> String {
        let bits = self.0.to_bits();
        // The low 64 bits are the mantissa, followed by 15 exponent bits and the sign.
        #[allow(clippy::cast_possible_truncation)]
        let (mantissa, exponent) = (bits as u64, (bits >> 64) as i32 & 0x7fff);
        let shift = EXPONENT_BIAS - exponent.max(1);
        let mut text = if shift > 0 {
            fraction(mantissa, shift.cast_unsigned())
        } else {
            whole(mantissa, -shift)
        };
        if self.0.is_negative() && text != "0" {
            text.insert(0, '-');
        }
        text
    }
}

/// Reads digits without a sign.
fn finite(digits: &str) -> Option<X87DoubleExtended> {
    let is_hexadecimal = digits.get(..2).is_some_and(|begin| begin.eq_ignore_ascii_case("0x"));
    let (rest, mark) = if is_hexadecimal { (&digits[2..], 'p') } else { (digits, 'e') };
    let (digits, exponent) = match rest.find([mark, mark.to_ascii_uppercase()]) {
        Some(at) => (&rest[..at], Some(&rest[at + 1..])),
        None => (rest, None),
    };
    let is_digit = |byte: u8| match is_hexadecimal {
        true => byte.is_ascii_hexdigit(),
        false => byte.is_ascii_digit(),
    };
    let (before, after) = digits.split_once('.').unwrap_or((digits, ""));
    let are_digits = |text: &str| text.bytes().all(is_digit);
    if !are_digits(before) || !are_digits(after) || before.len() + after.len() == 0 {
        return None;
    }
    let exponent = exponent.unwrap_or("0");
    let amount = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    if amount.is_empty() || !amount.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let is_zero = [before, after].concat().bytes().all(|byte| byte == b'0');
    if is_zero {
        return Some(X87DoubleExtended::ZERO);
    }
    let prefix = if is_hexadecimal { "0x" } else { "" };
    let text = format!("{prefix}0{before}.{after}0{mark}{exponent}");
    let read = X87DoubleExtended::from_str_r(&text, Round::NearestTiesToEven).ok()?;
    let is_lost = read.status.contains(Status::OVERFLOW) || read.value.is_zero();
    (!is_lost).then_some(read.value)
}

/// Prints `mantissa / 2^shift`.
fn fraction(mantissa: u64, shift: u32) -> String {
    let one = 10_u128.pow(FRACTION_DIGITS);
    // The product is below 2^121, so a larger shift rounds to zero.
    let scaled = u128::from(mantissa) * one;
    let rounded = if shift > 122 {
        0
    } else {
        let (floor, rest, half) = (scaled >> shift, scaled % (1 << shift), 1 << (shift - 1));
        floor + u128::from(rest > half || rest == half && floor % 2 == 1)
    };
    let text = format!("{}.{:017}", rounded / one, rounded % one);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Prints `mantissa * 2^shift`, which has up to 4933 digits.
fn whole(mantissa: u64, mut shift: i32) -> String {
    const NINE_DIGITS: u64 = 1_000_000_000;
    // Nine digits a piece, the lowest first.
    let mut pieces = vec![mantissa % NINE_DIGITS, mantissa / NINE_DIGITS % NINE_DIGITS];
    pieces.push(mantissa / NINE_DIGITS / NINE_DIGITS);
    while shift > 0 {
        let step = shift.min(32);
        let mut carry = 0;
        for piece in &mut pieces {
            let product = (*piece << step) + carry;
            *piece = product % NINE_DIGITS;
            carry = product / NINE_DIGITS;
        }
        while carry > 0 {
            pieces.push(carry % NINE_DIGITS);
            carry /= NINE_DIGITS;
        }
        shift -= step;
    }
    let text: String = pieces.iter().rev().map(|piece| format!("{piece:09}")).collect();
    let text = text.trim_start_matches('0');
    if text.is_empty() { "0".to_owned() } else { text.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(one: &str, other: &str) -> Option<String> {
        let (one, other) = (Extended::read(one.as_bytes())?, Extended::read(other.as_bytes())?);
        one.plus(other).map(Extended::print)
    }

    /// The replies of Redis 7.0 on x86-64.
    #[test]
    fn sums_are_printed_as_redis_prints_them() {
        for (one, other, expected) in [
            ("0.1", "0.2", "0.3"),
            ("3.0e3", "200", "3200"),
            ("10.50", "0.1", "10.6"),
            ("0", "-0", "0"),
            ("1e-17", "0", "0.00000000000000001"),
            ("1e-19", "0", "0"),
            ("-1e-19", "0", "0"),
            ("0x1.8p1", "0", "3"),
            ("18446744073709551615", "1", "18446744073709551616"),
            ("1e22", "0", "10000000000000000000000"),
        ] {
            assert_eq!(sum(one, other).as_deref(), Some(expected), "{one} + {other}");
        }
        assert_eq!(sum("1e4932", "0").unwrap().len(), 4933);
    }

    #[test]
    fn invalid_numbers_are_refused() {
        for word in
            ["", " 1", "1 ", "x", ".", "e5", "1e", "1e+", "0x", "nan", "1e5000", "1e-5000", "-"]
        {
            assert!(Extended::read(word.as_bytes()).is_none(), "{word:?}");
        }
        assert_eq!(sum("inf", "1"), None);
        assert_eq!(sum("inf", "-inf"), None);
    }
}
