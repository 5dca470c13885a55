//! Distinguishes kvorum's JSON from Consul's. Both have `key`, `value` and `flags`, but Consul's
//! values are in base64, so the wrong reader may store wrong values without an error.
//!
//! Consul always writes `flags`, before the value. kvorum writes them after it, and never as 0.

use std::fmt;
use std::io::Read as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::Part;
use crate::input::{BUFFER_BYTES_MAX, Input};
use crate::utf8;

/// The fields that only kvorum has, apart from those of collections.
const OWN_FIELDS: &str =
    "export key_base64 value_base64 database stale offset ttl ttl_ms expires_at expires_at_ms";

/// The origin of a JSON file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// kvorum's JSON, or no JSON at all.
    Kvorum,
    /// Lines as `kvorum export` writes them, all of whose values look like base64.
    ProbablyKvorum,
    /// The output of `consul kv export`, or of Consul's HTTP API.
    Consul,
    /// Either is possible.
    Ambiguous,
}

impl Dialect {
    /// Examines the start of an input, without consuming it.
    pub fn of(input: &mut Input<'_>) -> Dialect {
        let mut len = 1;
        loop {
            let start = input.look_ahead(len);
            let (dialect, is_final) = examine(start);
            if is_final || start.len() < len || start.len() >= BUFFER_BYTES_MAX {
                return dialect;
            }
            len = BUFFER_BYTES_MAX.min(2 * start.len());
        }
    }
}

/// Decodes a value as Consul does, which ignores line breaks.
#[must_use]
pub fn consul_value(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text.replace(['\r', '\n'], "")).ok()
}

/// Returns the dialect, and whether the rest of the input is irrelevant. The start may end
/// anywhere, so errors are left to the reader.
fn examine(start: &[u8]) -> (Dialect, bool) {
    let (mut text, mut sample) = (Vec::new(), Sample(Vec::new()));
    let _ = utf8(start).read_to_end(&mut text);
    let mut json = serde_json::Deserializer::from_slice(&text);
    while json.deserialize_any(&mut sample).is_ok() {}
    let Sample(mut objects) = sample;
    if objects.len() > 1 {
        objects.pop_if(|last| !last.is_complete);
    }
    let any = |test: fn(&Object) -> bool| objects.iter().any(test);
    let all = |test: fn(&Object) -> bool| !objects.is_empty() && objects.iter().all(test);
    let is_array = text.trim_ascii_start().starts_with(b"[");
    let has_consul_order = all(|it| it.names == ["key", "flags", "value"]);
    let has_consul_flags = any(|it| it.has_zero_flags || it.has_early_flags());
    let is_text = any(|it| it.is_text) && !any(|it| it.is_binary);
    let looks_encoded = is_text || any(|it| it.is_padded);
    let is_literal = any(|it| it.is_literal);
    let dialect = if any(|it| it.has_own_field) {
        Dialect::Kvorum
    } else if has_consul_order && (is_array || !is_literal) {
        Dialect::Consul
    } else if is_literal {
        if has_consul_flags && is_text { Dialect::Ambiguous } else { Dialect::Kvorum }
    } else if any(|it| it.has_zero_flags)
        && (all(Object::has_early_flags) || is_text && all(Object::has_flags))
    {
        Dialect::Consul
    } else if has_consul_flags || is_array && looks_encoded {
        Dialect::Ambiguous
    } else if looks_encoded {
        Dialect::ProbablyKvorum
    } else {
        Dialect::Kvorum
    };
    let is_final = any(|it| it.has_own_field || it.is_complete && it.is_literal)
        || !is_array && any(|it| it.is_complete && it.is_binary && !it.has_flags());
    (dialect, is_final)
}

/// The properties of a pair that indicate its dialect.
#[derive(Default)]
struct Object {
    /// The fields that both dialects have, in their order.
    names: Vec<String>,
    has_own_field: bool,
    has_zero_flags: bool,
    /// Whether the value is not base64. Any other is text, binary or empty when it is decoded.
    is_literal: bool,
    is_text: bool,
    is_binary: bool,
    is_padded: bool,
    is_complete: bool,
}

impl Object {
    fn has_flags(&self) -> bool {
        self.names.iter().any(|name| name == "flags")
    }

    fn has_early_flags(&self) -> bool {
        self.names.iter().take_while(|name| *name != "value").any(|name| name == "flags")
    }

    fn set_value(&mut self, value: &str) {
        let is_binary = |it: char| it.is_control() && !it.is_ascii_whitespace();
        self.is_padded = value.ends_with('=');
        match consul_value(value).map(String::from_utf8) {
            None => self.is_literal = true,
            Some(Ok(text)) if !text.contains(is_binary) => self.is_text = !text.is_empty(),
            Some(_) => self.is_binary = true,
        }
    }
}

struct Sample(Vec<Object>);

impl<'de> DeserializeSeed<'de> for &mut Sample {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for &mut Sample {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of pairs, or a pair")
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut pairs: S) -> Result<(), S::Error> {
        while pairs.next_element_seed(&mut *self)?.is_some() {}
        Ok(())
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<(), M::Error> {
        self.0.push(Object::default());
        let object = self.0.last_mut().expect("an object was added");
        while let Some(name) = map.next_key::<String>()? {
            let name = name.to_ascii_lowercase();
            object.has_own_field |=
                OWN_FIELDS.split(' ').any(|own| own == name) || Part::kind_named(&name).is_some();
            if matches!(&*name, "key" | "flags" | "value") {
                object.names.push(name.clone());
            }
            match (&*name, map.next_value()?) {
                ("value", Value::String(value)) => object.set_value(&value),
                ("flags", flags) => object.has_zero_flags = flags == 0 || flags == "0",
                _ => {}
            }
        }
        object.is_complete = true;
        Ok(())
    }
}
