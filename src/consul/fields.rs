//! Reads JSON as Consul does: names match in any case, unknown fields are ignored, and `null` means
//! absent.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_protocol::limits::CONSUL_OPERATIONS_MAX;
use serde_json::Value;

use crate::request::parse_duration;
use crate::response::{Checked, Response};

/// Bounds the memory of a parsed body, whose elements may have only two bytes each.
const ELEMENTS_MAX: usize = 16 * CONSUL_OPERATIONS_MAX;

/// Parses a body. An empty one has no fields.
pub(crate) fn parse(body: &[u8]) -> Checked<Value> {
    if memchr::memchr3_iter(b',', b'[', b'{', body).nth(ELEMENTS_MAX).is_some() {
        return Err(Response::text(413, format!("the body has more than {ELEMENTS_MAX} elements")));
    }
    if body.trim_ascii().is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(body)
        .map_err(|cause| Response::invalid(format!("Request decode failed: {cause}")))
}

pub(crate) fn require(holds: bool, cause: &str) -> Checked<()> {
    if holds { Ok(()) } else { Err(Response::invalid(cause)) }
}

/// Whether a field has anything but Go's zero values.
pub(crate) fn is_set(it: Field<'_>) -> bool {
    match it.value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(elements) => !elements.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

/// A JSON value with its name. Each conversion returns a default if it is absent.
#[derive(Clone, Copy)]
pub(crate) struct Field<'a> {
    pub(crate) name: &'a str,
    pub(crate) value: &'a Value,
}

impl<'a> Field<'a> {
    pub(crate) fn root(value: &'a Value) -> Field<'a> {
        Field { name: "the body", value }
    }

    pub(crate) fn exists(self) -> bool {
        !self.value.is_null()
    }

    pub(crate) fn mismatch(self, expected: &str) -> Response {
        Response::invalid(format!("Request decode failed: {} must be {expected}", self.name))
    }

    fn convert<T>(
        self,
        expected: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Checked<Option<T>> {
        self.exists()
            .then(|| convert(self.value).ok_or_else(|| self.mismatch(expected)))
            .transpose()
    }

    /// Returns the fields of an object.
    pub(crate) fn fields(self) -> Checked<impl Iterator<Item = Field<'a>>> {
        let object = self.convert("an object", Value::as_object)?;
        Ok(object.into_iter().flatten().map(|(name, value)| Field { name, value }))
    }

    /// Returns a field of an object. Its name may also be in snake case.
    pub(crate) fn get(self, name: &'static str) -> Checked<Field<'a>> {
        let letters =
            |name: &'a str| name.bytes().filter(|it| *it != b'_').map(|it| it.to_ascii_lowercase());
        let found = self.fields()?.find(|it| it.exists() && letters(it.name).eq(letters(name)));
        Ok(Field { name, value: found.map_or(&Value::Null, |it| it.value) })
    }

    pub(crate) fn elements(self) -> Checked<impl Iterator<Item = Field<'a>>> {
        let array = self.convert("an array", Value::as_array)?;
        Ok(array.into_iter().flatten().map(move |value| Field { value, ..self }))
    }

    pub(crate) fn to_text(self) -> Checked<String> {
        Ok(self.convert("a string", Value::as_str)?.unwrap_or_default().to_owned())
    }

    pub(crate) fn text(self, name: &'static str) -> Checked<String> {
        self.get(name)?.to_text()
    }

    /// Returns the first of these fields that is not empty.
    pub(crate) fn first_text(self, names: &[&'static str]) -> Checked<String> {
        let mut texts = names.iter().map(|name| self.text(name));
        texts.find(|text| !text.as_ref().is_ok_and(String::is_empty)).unwrap_or(Ok(String::new()))
    }

    pub(crate) fn texts(self, name: &'static str) -> Checked<Vec<String>> {
        self.get(name)?.elements()?.map(Field::to_text).collect()
    }

    pub(crate) fn labels(self, name: &'static str) -> Checked<BTreeMap<String, String>> {
        self.get(name)?.fields()?.map(|it| Ok((it.name.to_owned(), it.to_text()?))).collect()
    }

    pub(crate) fn flag(self, name: &'static str) -> Checked<bool> {
        Ok(self.get(name)?.convert("true or false", Value::as_bool)?.unwrap_or(false))
    }

    pub(crate) fn number(self, name: &'static str) -> Checked<u64> {
        Ok(self.get(name)?.convert("an unsigned integer", Value::as_u64)?.unwrap_or(0))
    }

    /// Returns a number of 16 bits, such as a port.
    pub(crate) fn short(self, name: &'static str) -> Checked<u32> {
        let convert = |it: &Value| u16::try_from(it.as_u64()?).ok();
        Ok(self.get(name)?.convert("a number from 0 to 65535", convert)?.map_or(0, u32::from))
    }

    /// Returns a duration. A number counts nanoseconds.
    pub(crate) fn duration(self, name: &'static str) -> Checked<Option<Duration>> {
        self.get(name)?.convert("a duration with a unit, such as 10s", |value| {
            match value.as_str() {
                Some("") => Some(Duration::ZERO),
                Some(text) => parse_duration(text),
                None => Duration::try_from_secs_f64(value.as_f64()? / 1e9).ok(),
            }
        })
    }

    /// Returns a duration in milliseconds, rounded up.
    pub(crate) fn ms(self, name: &'static str) -> Checked<u64> {
        let nanoseconds = self.duration(name)?.unwrap_or_default().as_nanos();
        Ok(u64::try_from(nanoseconds).unwrap_or(u64::MAX).div_ceil(1_000_000))
    }
}
