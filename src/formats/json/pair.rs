//! Parses one JSON object of an import: a line of an export,
//! whose key may also expire by `ttl`, `ttl_ms` or `expires_at`.

use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvorum_protocol::duration;
use kvorum_protocol::limits::{DATABASES, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::Value;

use crate::json::part::{Part, bytes, unsigned};

/// The longest text that can be a pair: each byte of it as `\u0000`.
pub const PAIR_BYTES_MAX: usize = 6 * (KEY_BYTES_MAX + VALUE_BYTES_MAX) + 256;

/// How many characters of an unknown field name an error shows.
const NAME_CHARS_SHOWN: usize = 40;

/// A later `expires_at` is past the year 5000, so it is a time in milliseconds by mistake.
const UNIX_SECONDS_MAX: f64 = 1e11;

/// An `expires_at_ms` in this range is in 1970 to 1973, so it is a time in seconds by mistake.
const MISTAKEN_SECONDS: std::ops::Range<f64> = 1e9..UNIX_SECONDS_MAX;

/// Parses a line, with or without its line ending. Returns an error message on failure.
pub fn parse_object(line: &[u8]) -> Result<Object, String> {
    serde_json::from_slice(line.trim_ascii_end()).map_err(|error| no_pair(&error))
}

/// Formats a JSON error without its line number, which the caller adds.
pub fn no_pair(error: &serde_json::Error) -> String {
    let line = format!(" at line {} column ", error.line());
    let mut what = error.to_string().replace(&line, " at column ");
    if what.starts_with("invalid unicode") {
        what += "; the text is not UTF-8, so convert it with iconv";
    }
    format!(r#"expected an object such as {{"key":"k","value":"v"}}: {what}"#)
}

/// An object of an import.
#[derive(Debug, PartialEq, Eq)]
pub enum Object {
    /// A key.
    Pair(Pair),
    /// The first line of an export.
    Begin,
    /// The last line of a complete export, with the number of all its lines.
    End(u64),
    /// The database of Consul's keys.
    Consul {
        /// Its number.
        database: u8,
        /// Whether Redis clients use it too.
        is_shared: bool,
    },
    /// The code of a function library.
    Function(Vec<u8>),
    /// The words of an `FT.CREATE` or an `FT.ALIASADD`.
    Search(Vec<Vec<u8>>),
}

impl Object {
    /// Converts an object that is not a pair, given its first field and the others.
    fn of_fields(name: &str, value: &Value, others: &[(String, Value)]) -> Option<Object> {
        match (name, value.as_str(), others) {
            ("export", Some("begin"), []) => Some(Object::Begin),
            ("export", Some("end"), [(name, lines)]) if name == "lines" => {
                lines.as_u64().map(Object::End)
            }
            ("consul", _, []) => {
                let number = u8::try_from(value["database"].as_u64()?).ok();
                let database = number.filter(|it| *it < DATABASES)?;
                Some(Object::Consul { database, is_shared: value["shared"].as_bool()? })
            }
            ("function", _, []) => bytes(value).map(Object::Function),
            ("search", _, []) => {
                let words: Vec<_> = value.as_array()?.iter().map(bytes).collect::<Option<_>>()?;
                let is_valid = match words.first()?.as_slice() {
                    b"FT.CREATE" => words.len() > 3,
                    b"FT.ALIASADD" => words.len() == 3,
                    _ => false,
                };
                is_valid.then_some(Object::Search(words))
            }
            _ => None,
        }
    }
}

/// A key and its value.
#[derive(Debug, PartialEq, Eq)]
pub struct Pair {
    /// The number of the database.
    pub database: u8,
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Content,
    /// The TTL or the expiry time, if any.
    pub expiry: Option<Expiry>,
}

/// The value of a pair.
#[derive(Debug, PartialEq, Eq)]
pub enum Content {
    /// A string without attributes.
    String(Vec<u8>),
    /// A string with the attributes of a Memcached item or a Consul key.
    Item {
        /// The string.
        value: Vec<u8>,
        /// The client's flags.
        flags: u64,
        /// Whether a Memcached client has to compute the value again.
        is_stale: bool,
    },
    /// A collection, or a part of one.
    Collection(Part),
}

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// This many milliseconds after it is stored.
    After(i64),
    /// At this Unix time in milliseconds.
    At(i64),
}

impl Expiry {
    /// Returns whether the key has expired by this Unix time in milliseconds.
    pub fn has_passed(self, now_ms: u64) -> bool {
        matches!(self, Expiry::At(ms) if ms <= now_ms.cast_signed())
    }

    /// Calls `take` with the command that gives a key this expiry time.
    pub fn set(self, key: &[u8], take: &mut impl FnMut(&[&[u8]])) {
        match self {
            Expiry::After(ms) => take(&[b"PEXPIRE", key, ms.to_string().as_bytes()]),
            Expiry::At(ms) => take(&[b"PEXPIREAT", key, ms.to_string().as_bytes()]),
        }
    }

    /// Parses the field `name`. Null and -1, which is Redis's TTL of a persistent key, give `None`.
    fn parse(name: &str, value: &Value) -> Result<Option<Expiry>, String> {
        if value.is_null() || value.as_f64() == Some(-1.0) {
            return Ok(None);
        }
        #[allow(clippy::cast_possible_truncation, reason = "the server refuses a saturated time")]
        let scaled = |unit_ms: f64| {
            let number = value.as_f64().filter(|number| *number > 0.0)?;
            let exact = value.as_i64().filter(|_| unit_ms == 1.0);
            Some(exact.unwrap_or((number * unit_ms).round() as i64).max(1))
        };
        let (expiry, expected) = match name {
            "ttl" => {
                let with_unit = || {
                    i64::try_from(duration::parse_ms(value.as_str()?).filter(|ms| *ms > 0)?).ok()
                };
                let expected = r#"a positive number of seconds, or a duration such as "10m""#;
                (scaled(1000.0).or_else(with_unit).map(Expiry::After), expected)
            }
            "ttl_ms" => (scaled(1.0).map(Expiry::After), "a positive number of milliseconds"),
            "expires_at" => {
                let seconds = scaled(1000.0).filter(|_| value.as_f64() < Some(UNIX_SECONDS_MAX));
                let date = || value.as_str()?.parse::<jiff::Timestamp>().ok();
                let ms = seconds.or_else(|| Some(date()?.as_millisecond().max(1)));
                (ms.map(Expiry::At), r#"a Unix time in seconds, or "2030-01-31T12:00:00Z""#)
            }
            _ => {
                let is_seconds = value.as_f64().is_some_and(|it| MISTAKEN_SECONDS.contains(&it));
                let expected = "a Unix time in milliseconds; expires_at takes seconds";
                (scaled(1.0).filter(|_| !is_seconds).map(Expiry::At), expected)
            }
        };
        expiry.map(Some).ok_or_else(|| format!("{name} must be {expected}"))
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Object, D::Error> {
        from.deserialize_map(PairVisitor)
    }
}

/// Rejects duplicate fields, which a map would accept.
struct PairVisitor;

impl<'de> Visitor<'de> for PairVisitor {
    type Value = Object;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with a key and a value")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Object, M::Error> {
        let (mut fields, mut is_first) = (Fields::default(), true);
        while let Some(name) = map.next_key::<String>()? {
            if is_first && matches!(&*name, "export" | "consul" | "function" | "search") {
                let value = map.next_value()?;
                let others = std::iter::from_fn(|| map.next_entry().transpose());
                let others: Vec<_> = others.collect::<Result<_, _>>()?;
                let what = format_args!("{name} is not as kvorum export writes it");
                return Object::of_fields(&name, &value, &others)
                    .ok_or_else(|| M::Error::custom(what));
            }
            fields.read(&name, &mut map)?;
            is_first = false;
        }
        fields.into_pair().map(Object::Pair).map_err(M::Error::custom)
    }
}

/// The fields of an object, as far as they are read.
#[derive(Default)]
struct Fields {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    database: Option<u8>,
    expiry: Option<Expiry>,
    part: Option<Part>,
    offset: Option<u64>,
    total: Option<u64>,
    flags: Option<u64>,
    is_stale: Option<bool>,
}

impl Fields {
    /// Reads the value of the field `name`.
    fn read<'de, M: MapAccess<'de>>(&mut self, name: &str, map: &mut M) -> Result<(), M::Error> {
        match name {
            "key" | "key_base64" => set_once(&mut self.key, read_bytes(name, map)?, "key"),
            "value" | "value_base64" => set_once(&mut self.value, read_bytes(name, map)?, "value"),
            "database" => {
                let number: u8 = map.next_value()?;
                if number >= DATABASES {
                    let last = DATABASES - 1;
                    let what = format_args!("the databases are 0 to {last}, not {number}");
                    return Err(M::Error::custom(what));
                }
                set_once(&mut self.database, number, name)
            }
            "ttl" | "ttl_ms" | "expires_at" | "expires_at_ms" => {
                let parsed = Expiry::parse(name, &map.next_value()?);
                if let Some(parsed) = parsed.map_err(M::Error::custom)?
                    && self.expiry.replace(parsed).is_some()
                {
                    return Err(M::Error::custom("more than one expiry field"));
                }
                Ok(())
            }
            "flags" => {
                let invalid = || M::Error::custom("flags must be a number of 64 bits");
                set_once(&mut self.flags, unsigned(&map.next_value()?).ok_or_else(invalid)?, name)
            }
            "stale" => set_once(&mut self.is_stale, map.next_value()?, name),
            "offset" => set_once(&mut self.offset, map.next_value()?, name),
            "total" => set_once(&mut self.total, map.next_value()?, name),
            _ => {
                let kind = Part::kind_named(name).ok_or_else(|| self.unknown::<M::Error>(name))?;
                let part = Part::parse(kind, &map.next_value::<Vec<_>>()?);
                set_once(&mut self.part, part.map_err(M::Error::custom)?, "value")
            }
        }
    }

    /// Returns the error for an unknown field.
    fn unknown<E: Error>(&self, name: &str) -> E {
        let start: String = name.chars().take(NAME_CHARS_SHOWN).collect();
        let remedy = match (&self.key, &self.value) {
            (None, None) => " (jq 'to_entries' converts an object to pairs)",
            _ => "",
        };
        E::custom(format_args!("unknown field {start:?}{remedy}"))
    }

    /// Checks that the fields are complete and fit together.
    fn into_pair(self) -> Result<Pair, &'static str> {
        let Fields { key, value, database, expiry, part, offset, total, flags, is_stale } = self;
        let key = key.ok_or("missing key")?;
        if total.is_some() && offset.is_none() {
            return Err("missing offset");
        }
        let value = match (value, part) {
            (Some(value), None) if offset.is_none() => Content::String(value),
            (Some(_), None) => return Err("a string cannot have an offset"),
            (Some(_), Some(_)) => return Err("duplicate value"),
            (None, None) => return Err("missing value"),
            (None, Some(mut part)) => {
                part.offset = offset;
                part.total = total;
                if total.is_some_and(|total| total < part.end()) {
                    return Err("more elements than total");
                }
                Content::Collection(part)
            }
        };
        let value = match (value, flags.unwrap_or(0), is_stale.unwrap_or(false)) {
            (value, 0, false) => value,
            (Content::String(value), flags, is_stale) => Content::Item { value, flags, is_stale },
            _ => return Err("only a string can have flags or be stale"),
        };
        Ok(Pair { database: database.unwrap_or(0), key, value, expiry })
    }
}

fn set_once<T, E: Error>(field: &mut Option<T>, value: T, name: &str) -> Result<(), E> {
    match field.replace(value) {
        None => Ok(()),
        Some(_) => Err(E::custom(format_args!("duplicate {name}"))),
    }
}

/// Reads a string, and decodes it if the field's name ends in `_base64`.
fn read_bytes<'de, M: MapAccess<'de>>(name: &str, map: &mut M) -> Result<Vec<u8>, M::Error> {
    let text: String = map.next_value()?;
    if !name.ends_with("_base64") {
        return Ok(text.into_bytes());
    }
    let invalid = |error| M::Error::custom(format_args!("{name} is not valid base64: {error}"));
    BASE64_STANDARD.decode(text).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::LogTimeMs;
    use proptest::prelude::*;

    use super::*;
    use kvorum_storage::snapshot::Line;

    fn parse_pair(line: &[u8]) -> Result<Pair, String> {
        let Object::Pair(pair) = parse_object(line)? else { panic!("not a pair") };
        Ok(pair)
    }

    #[test]
    fn text_stands_as_it_is_and_other_bytes_in_base64() {
        let line = |key: &[u8], value: &[u8]| {
            let mut out = Vec::new();
            Line { key, value, ..Line::default() }.append_to(&mut out);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            line(b"k", "\u{e4}\n\"".as_bytes()),
            "{\"key\":\"k\",\"value\":\"\u{e4}\\n\\\"\"}\n"
        );
        assert_eq!(line(b"\xff", b""), "{\"key_base64\":\"/w==\",\"value\":\"\"}\n");
    }

    proptest! {
        #[test]
        fn every_pair_comes_back(
            database in 0..DATABASES,
            key: Vec<u8>,
            value: Vec<u8>,
            at in proptest::option::of(1..i64::MAX),
        ) {
            let (mut line, expires_at) = (Vec::new(), at.map(|at| LogTimeMs(at.unsigned_abs())));
            let pair = Line { database, key: &key, value: &value, expires_at, ..Line::default() };
            pair.append_to(&mut line);
            prop_assert!(line.len() <= PAIR_BYTES_MAX);
            let (value, expiry) = (Content::String(value), at.map(Expiry::At));
            prop_assert_eq!(parse_pair(&line), Ok(Pair { database, key, value, expiry }));
        }
    }

    #[test]
    fn an_expiry_is_relative_or_absolute() {
        let parse =
            |fields: &str| parse_pair(format!(r#"{{"key":"k","value":"v",{fields}}}"#).as_bytes());
        for (fields, expected) in [
            (r#""ttl":60"#, Some(Expiry::After(60_000))),
            (r#""ttl":0.25"#, Some(Expiry::After(250))),
            (r#""ttl":"10m""#, Some(Expiry::After(600_000))),
            (r#""ttl_ms":7"#, Some(Expiry::After(7))),
            (r#""expires_at":1800000000"#, Some(Expiry::At(1_800_000_000_000))),
            (r#""expires_at":"1970-01-01T01:00:02+01:00""#, Some(Expiry::At(2000))),
            (r#""ttl":-1,"expires_at":null"#, None),
        ] {
            assert_eq!(parse(fields).unwrap().expiry, expected, "{fields}");
        }
        for (fields, expected) in [
            (r#""ttl":0"#, "ttl must be a positive number"),
            (r#""ttl":-2"#, "ttl must be a positive number"),
            (r#""ttl_ms":"1s""#, "ttl_ms must be"),
            (r#""expires_at":1800000000000"#, "a Unix time in seconds"),
            (r#""expires_at":"2030-01-31 12:00""#, "a Unix time in seconds"),
            (r#""expires_at_ms":1800000000"#, "expires_at takes seconds"),
            (r#""ttl":1,"expires_at_ms":1"#, "more than one expiry"),
        ] {
            assert!(parse(fields).unwrap_err().contains(expected), "{fields}");
        }
    }

    #[test]
    fn what_is_no_pair_is_refused() {
        for (line, expected) in [
            (&b""[..], "EOF"),
            (b"[]", "expected an object with a key"),
            (b"\"k\"", "expected an object with a key"),
            (br#"{"key":"k"}"#, "missing value"),
            (br#"{"value":"v"}"#, "missing key"),
            (br#"{"export":"middle"}"#, "export is not as"),
            (br#"{"export":"end","key":"k"}"#, "export is not as"),
            (br#"{"export":"end","lines":-1}"#, "export is not as"),
            (br#"{"consul":{"database":16,"shared":false}}"#, "consul is not as"),
            (br#"{"search":["FLUSHALL"]}"#, "search is not as"),
            (br#"{"key":"k","value":"v","offset":0}"#, "a string cannot have an offset"),
            (br#"{"key":"k","set":[],"flags":1}"#, "only a string can have flags"),
            (br#"{"key":"k","value":"v","flags":-1}"#, "a number of 64 bits"),
            (br#"{"key":"k","set":[],"total":0}"#, "missing offset"),
            (br#"{"key":"k","stream":[{"id":"*","fields":[["a","b"]]}]}"#, "element 1 of stream"),
            (br#"{"key":"k","stream":[{"id":"1-0","fields":[]}]}"#, "element 1 of stream"),
            (br#"{"key":"k","stream":[{"last_id":"1-0","length":1}]}"#, "element 1 of stream"),
            (br#"{"key":"k","value":"v","set":[]}"#, "duplicate value"),
            (br#"{"key":"k","list":[],"set":[]}"#, "duplicate value"),
            (br#"{"key":"k","list":["a",1]}"#, "element 2 of list must be a string"),
            (br#"{"key":"k","set":[{"base64":"a"}]}"#, "element 1 of set must be"),
            (br#"{"key":"k","hash":[["a","b",-1]]}"#, "element 1 of hash must be"),
            (br#"{"key":"k","zset":[["a","nan"]]}"#, "element 1 of zset must be"),
            (br#"{"key":"k","value":1}"#, "expected a string"),
            (br#"{"key":"k","value":null}"#, "expected a string"),
            (br#"{"key":"k","value":"v","more":1}"#, r#"unknown field "more" at column"#),
            (br#"{"Key":"k","value":"v"}"#, r#"unknown field "Key""#),
            (br#"{"key":"k","key":"l","value":"v"}"#, "duplicate key"),
            (br#"{"key":"k","value":"v","value":"v"}"#, "duplicate value"),
            (br#"{"key":"k","key_base64":"aw==","value":"v"}"#, "duplicate key"),
            (br#"{"key":"k","k\u0065y":"l","value":"v"}"#, "duplicate key"),
            (br#"{"key":"k","value":"v","database":16}"#, "the databases are 0 to 15, not 16"),
            (br#"{"key":"k","value":"v","database":"1"}"#, "expected u8"),
            (br#"{"database":1,"database":1,"key":"k","value":"v"}"#, "duplicate database"),
            (br#"{"key":"k","value_base64":"a"}"#, "value_base64 is not valid base64"),
            (br#"{"key":"k","value_base64":"/w"}"#, "value_base64 is not valid base64"),
            (br#"{"key":"k","value":"v"} x"#, "trailing"),
            (br#"{"key":"k","value":"v"}{"key":"l","value":"v"}"#, "trailing"),
            (b"{\"key\":\"k\",\"value\":\"v\"}\0", "trailing"),
            (b"{\"key\":\"k\0\",\"value\":\"v\"}", "control character"),
            (b"\xef\xbb\xbf{\"key\":\"k\",\"value\":\"v\"}", "expected value"),
            (br#"{"key":"\ud800","value":"v"}"#, "hex escape"),
            (br#"{"key":"\udc00\ud800","value":"v"}"#, "hex escape"),
            (b"{\"key\":\"\xff\",\"value\":\"v\"}", "unicode"),
            (b"{\"key\":\"\xed\xa0\x80\",\"value\":\"v\"}", "unicode"),
        ] {
            let error = parse_pair(line).unwrap_err();
            assert!(error.contains(expected), "{}: {error}", line.escape_ascii());
            assert!(!error.contains("at line"), "{error}");
        }
        // Escaped, any character may stand in a pair.
        let nul = br#" {"value":"\ud83d\ude00","key":"\u0000"} "#;
        let pair = Pair {
            database: 0,
            key: vec![0],
            value: Content::String("\u{1f600}".into()),
            expiry: None,
        };
        assert_eq!(parse_pair(nul), Ok(pair));
    }
}
