//! The `--json` flag and its output: one JSON value per line.

use std::io::{self, Write};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value as Json, json};

use kvorum_client::Value;

#[derive(Debug, clap::Args)]
pub(super) struct JsonFlag {
    /// Print JSON
    #[arg(long = "json")]
    pub is_set: bool,
}

impl JsonFlag {
    /// Prints one line on standard output, in the selected format.
    pub(super) fn print(&self, text: impl std::fmt::Display, json: &Json) -> io::Result<()> {
        match self.is_set {
            true => writeln!(io::stdout(), "{json}"),
            false => writeln!(io::stdout(), "{text}"),
        }
    }
}

/// Adds fields to an object. As in an export, bytes that are not UTF-8 go into `NAME_base64`.
pub(super) fn with_bytes(mut object: Json, fields: &[(&str, &[u8])]) -> Json {
    for (name, bytes) in fields {
        match str::from_utf8(bytes) {
            Ok(text) => object[name] = text.into(),
            Err(_) => object[format!("{name}_base64")] = BASE64_STANDARD.encode(bytes).into(),
        }
    }
    object
}

/// Converts a value of STATUS or INFO: an unsigned integer becomes a number.
pub(super) fn number_or_string(value: &str) -> Json {
    value.parse::<u64>().map_or_else(|_| value.into(), Json::from)
}

/// Converts the reply of a Redis command. A string that is not UTF-8 becomes `{"base64":...}`.
pub(super) fn of_reply(value: &Value) -> Json {
    match value {
        Value::Integer(number) => json!(number),
        Value::Double(number) if number.is_finite() => json!(number),
        // JSON has no infinite numbers. An export has the same strings.
        Value::Double(number) => json!(number.to_string()),
        Value::Boolean(flag) => json!(flag),
        Value::Status(status) => json!(status),
        Value::Bytes(bytes) => str::from_utf8(bytes)
            .map_or_else(|_| json!({ "base64": BASE64_STANDARD.encode(bytes) }), Json::from),
        Value::Array(values) | Value::Set(values) => values.iter().map(of_reply).collect(),
        Value::Map(fields) => {
            let name = |name: &Value| match of_reply(name) {
                Json::String(name) => name,
                other => other.to_string(),
            };
            fields.iter().map(|(key, value)| (name(key), of_reply(value))).collect()
        }
        Value::Error(message) => json!({ "error": message }),
        _ => Json::Null,
    }
}
