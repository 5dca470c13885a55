//! Decimal integers in arguments, values and replies.

/// Parses an integer as Redis does: no sign except `-`, no leading zeros and no spaces.
#[inline]
#[must_use]
pub fn parse_integer(word: &[u8]) -> Option<i64> {
    let (sign, digits) = match word {
        b"0" => return Some(0),
        [b'1'..=b'9', ..] => (1, word),
        [b'-', b'1'..=b'9', ..] => (-1, &word[1..]),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |number, digit| {
        let digit = char::from(*digit).to_digit(10)?;
        number.checked_mul(10)?.checked_add(sign * i64::from(digit))
    })
}

/// Appends a reply line of a type byte and a number, such as `:-5` or `$12`.
#[inline]
pub fn encode_number(out: &mut Vec<u8>, kind: u8, number: impl itoa::Integer) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_integers_are_parsed() {
        for number in [0, 1, -1, 10, -907, i64::MAX, i64::MIN] {
            assert_eq!(parse_integer(number.to_string().as_bytes()), Some(number));
        }
        let beyond = ["9223372036854775808", "-9223372036854775809"];
        for word in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "1²"].iter().chain(&beyond) {
            assert_eq!(parse_integer(word.as_bytes()), None, "{word}");
        }
    }
}
