//! C-compatible number formatting and conversion, for use outside the Lua interpreter.

/// Formats like `%.17g`, which is enough to distinguish any two doubles.
pub fn digits_17(number: f64) -> String {
    digits(number, 17)
}

/// Formats like `%.*g`, with at most `precision` significant digits.
pub fn digits(number: f64, precision: usize) -> String {
    if !number.is_finite() {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    }
    let whole = to_integer(number);
    // Compare the bits, so that -0 keeps its sign.
    if (whole as f64).to_bits() == number.to_bits() {
        let digits = itoa::Buffer::new().format(whole).to_owned();
        if digits.len() <= precision {
            return digits;
        }
    }
    let last = precision.max(1) - 1;
    let scientific = format!("{number:.last$e}");
    let (digits, exponent) = scientific.split_once('e').expect("it has an exponent");
    let exponent: i32 = exponent.parse().expect("it is a number");
    let decimals = i32::try_from(last).expect("a few digits") - exponent;
    if let (-4.., Ok(decimals)) = (exponent, usize::try_from(decimals)) {
        return without_zeros(&format!("{number:.decimals$}")).to_owned();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", without_zeros(digits), exponent.abs())
}

fn without_zeros(number: &str) -> &str {
    match number.contains('.') {
        true => number.trim_end_matches('0').trim_end_matches('.'),
        false => number,
    }
}

/// Converts like a C cast to `long long` on x86.
#[expect(clippy::cast_possible_truncation, reason = "that is meant")]
pub fn to_integer(number: f64) -> i64 {
    const END: f64 = 9_223_372_036_854_775_808.0;
    if (-END..END).contains(&number) { number as i64 } else { i64::MIN }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_as_in_c() {
        for (number, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (3.5, "3.5"),
            (0.1, "0.10000000000000001"),
            (1e20, "1e+20"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (123_456_789.125, "123456789.125"),
            (1e-5, "1.0000000000000001e-05"),
            (0.0001, "0.0001"),
            (f64::MAX, "1.7976931348623157e+308"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(digits_17(number), text);
        }
        for (number, precision, text) in [
            (1.0 / 3.0, 3, "0.333"),
            (1000.0, 3, "1e+03"),
            (999.5, 3, "1e+03"),
            (1e14, 14, "1e+14"),
        ] {
            assert_eq!(digits(number, precision), text);
        }
        assert_eq!(to_integer(-3.9), -3);
        assert_eq!(to_integer(f64::NAN), i64::MIN);
        assert_eq!(to_integer(1e300), i64::MIN);
    }
}
