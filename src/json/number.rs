//! Numbers and their canonical text. Rust converts them in software, so all targets agree.

use std::cmp::Ordering;
use std::io::Write as _;

/// A JSON number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// A number without a fraction or an exponent, in the range of `i64` or `u64`.
    Integer(i128),
    /// Any other finite number.
    Float(f64),
}

impl Number {
    /// Converts the text of a number. Returns `None` if it is out of range.
    pub(crate) fn parse(text: &[u8]) -> Option<Number> {
        let text = str::from_utf8(text).ok()?;
        let integer = text.parse().ok().filter(|_| text != "-0").and_then(Number::integer);
        integer.or_else(|| Number::float(text.parse().ok()?))
    }

    /// Returns an integer, if it is in range.
    pub fn integer(number: i128) -> Option<Number> {
        (i128::from(i64::MIN)..=u64::MAX.into())
            .contains(&number)
            .then_some(Number::Integer(number))
    }

    /// Returns a float, if it is finite.
    pub fn float(number: f64) -> Option<Number> {
        number.is_finite().then_some(Number::Float(number))
    }

    /// Returns the nearest float.
    pub fn to_f64(self) -> f64 {
        match self {
            Number::Integer(number) => number as f64,
            Number::Float(number) => number,
        }
    }

    pub(crate) fn compare(self, other: Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Integer(one), Number::Integer(other)) => Some(one.cmp(&other)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }

    /// Appends the canonical text. A float has a point or an exponent, so that it stays one.
    pub fn put(self, out: &mut Vec<u8>) {
        let written = match self {
            Number::Integer(number) => out.write_all(itoa::Buffer::new().format(number).as_bytes()),
            Number::Float(it) if it != 0.0 && !(1e-5..1e16).contains(&it.abs()) => {
                write!(out, "{it:e}")
            }
            Number::Float(it) if it.fract() == 0.0 => write!(out, "{it}.0"),
            Number::Float(it) => write!(out, "{it}"),
        };
        written.expect("appending to a vector cannot fail");
    }
}
