//! The values in the rows of a result.

use std::borrow::Cow;
use std::cmp::Ordering;

use kvorum_protocol::resp::Reply;

use crate::words::number;

/// The significant digits of a number that is not an integer, as in Redis.
const DIGITS: usize = 12;

/// Values are ordered by their variants first.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value<'a> {
    Number(Float),
    String(Cow<'a, [u8]>),
    List(Vec<Value<'a>>),
    Null,
    /// The document lacks the field, so the reply omits it.
    #[default]
    Missing,
}

/// The bits of a float, changed so that they have its order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Float(pub u64);

impl Float {
    const SIGN: u64 = 1 << 63;

    #[inline]
    pub fn new(number: f64) -> Float {
        // Zero and NaN have one sign each.
        let bits = if number.is_nan() { f64::NAN.abs() } else { number + 0.0 }.to_bits();
        Float(if bits < Self::SIGN { bits | Self::SIGN } else { !bits })
    }

    #[inline]
    pub fn get(self) -> f64 {
        f64::from_bits(if self.0 < Self::SIGN { !self.0 } else { self.0 ^ Self::SIGN })
    }
}

impl From<f64> for Value<'_> {
    #[inline]
    fn from(number: f64) -> Self {
        Value::Number(Float::new(number))
    }
}

impl From<bool> for Value<'_> {
    fn from(is_true: bool) -> Self {
        f64::from(is_true).into()
    }
}

impl From<Vec<u8>> for Value<'_> {
    fn from(bytes: Vec<u8>) -> Self {
        Value::String(bytes.into())
    }
}

impl Value<'_> {
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Value::Number(number) => Value::Number(number),
            Value::String(bytes) => bytes.into_owned().into(),
            Value::List(values) => Value::List(values.into_iter().map(Value::into_owned).collect()),
            Value::Null => Value::Null,
            Value::Missing => Value::Missing,
        }
    }

    pub fn exists(&self) -> bool {
        !matches!(self, Value::Null | Value::Missing)
    }

    /// Returns a number, or the one that a string spells.
    pub fn number(&self) -> Option<f64> {
        match self {
            Value::Number(float) => Some(float.get()),
            Value::String(text) => number(text),
            _ => None,
        }
    }

    /// Returns a string, or the text of a number.
    pub fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Value::Number(float) => Some(format(float.get()).into_bytes().into()),
            Value::String(text) => Some(Cow::Borrowed(text)),
            _ => None,
        }
    }

    /// Returns the elements of a list, or else the value itself.
    pub fn elements(&self) -> &[Self] {
        if let Value::List(values) = self { values } else { std::slice::from_ref(self) }
    }

    /// Estimates the memory.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Value::String(text) => text.len(),
                Value::List(values) => values.iter().map(Value::bytes).sum(),
                _ => 0,
            }
    }

    pub fn put(&self, reply: &mut Reply<'_>) {
        match (self, self.text()) {
            (_, Some(text)) => reply.bulk(&text),
            (Value::List(values), _) => {
                reply.array(values.len());
                values.iter().for_each(|value| value.put(reply));
            }
            _ => reply.null(),
        }
    }
}

/// Formats a number as an integer if it is one, and otherwise as C's `%.12g` does.
fn format(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 9.2e18 || !number.is_finite() {
        return format!("{number:.0}").to_lowercase();
    }
    let rounded = format!("{number:.*e}", DIGITS - 1);
    let (digits, exponent) = rounded.split_once('e').expect("the number is finite");
    match exponent.parse().unwrap_or(0) {
        -4..12 => rounded.parse().unwrap_or(number).to_string(),
        exponent => {
            format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.'))
        }
    }
}

/// Appends a double to a neutral reply.
pub fn put_double(reply: &mut Reply<'_>, number: f64) {
    reply.out.extend_from_slice(format!(",{number}\r\n").to_lowercase().as_bytes());
}

/// A value by which rows are sorted. Rows without one come last in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SortKey<'a> {
    pub value: Value<'a>,
    pub is_descending: bool,
}

impl Ord for SortKey<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let order = match (&self.value, &other.value) {
            (Value::Number(one), Value::Number(other)) => one.cmp(other),
            (one, other) if one.exists() && other.exists() => one.cmp(other),
            (one, other) => return other.exists().cmp(&one.exists()),
        };
        if self.is_descending { order.reverse() } else { order }
    }
}

impl PartialOrd for SortKey<'_> {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
