//! Redis commands (`docs/commands.md`) at the prompt, with each reply printed on one line.

use std::fmt::{self, Write as _};
use std::time::Duration;

use kvorum_commands::{blocking_of, data_commands};
use kvorum_protocol::catalog::is_read;
use kvorum_protocol::command::{Call, Command, Op};
use kvorum_protocol::resp::Args;
use kvorum_protocol::text::{self, Shape};
use kvorum_protocol::{ErrorCode, LogIndex, Read, Request, Response};

use kvorum_client::Value;

/// The commands without keys that the binary protocol, or the prompt itself, also executes.
const SERVER_COMMANDS: [&str; 7] =
    ["command", "echo", "hotkeys", "info", "ping", "publish", "select"];

/// Whether this command reads or writes keys.
pub(super) fn is_data_command(name: &[u8]) -> bool {
    data_commands().any(|(command, _)| name.eq_ignore_ascii_case(command.as_bytes()))
}

/// Whether the prompt can send this command. `MULTI`, for example, needs the state of a RESP
/// connection.
pub(crate) fn is_supported(name: &[u8]) -> bool {
    is_data_command(name)
        || SERVER_COMMANDS.iter().any(|command| name.eq_ignore_ascii_case(command.as_bytes()))
}

/// Encodes a command as a request in `scratch`.
pub(super) fn request<'s>(words: &[&[u8]], scratch: &'s mut Vec<u8>) -> Request<'s> {
    Call::encode(0, words.iter().copied(), scratch);
    let call = Call::written(scratch);
    match is_read(call) {
        true => Request::Read(Read::Call(call)),
        false => Request::Write(Command::new(Op::Call(call))),
    }
}

/// Returns how long a blocking command may wait at the server, or `None` for another request.
pub(super) fn wait_of(request: &Request<'_>) -> Option<Duration> {
    /// Effectively unlimited, and safe to add to the current time.
    const WAIT_MAX: Duration = Duration::from_secs(1 << 30);
    let (Request::Read(Read::Call(call)) | Request::Write(Command { op: Op::Call(call), .. })) =
        *request
    else {
        return None;
    };
    let timeout_ms = blocking_of(Args::new().load(call))?.ok()?.timeout_ms;
    Some(timeout_ms.map_or(WAIT_MAX, Duration::from_millis).min(WAIT_MAX))
}

/// Appends a command's reply as one line.
pub(super) fn show(value: &Value, out: &mut Vec<u8>) {
    let response = match value {
        Value::Bytes(value) => Response::Value { version: LogIndex(0), value },
        Value::Null => Response::NotFound,
        Value::Error(words) => {
            let message = words.strip_prefix("ERR ").unwrap_or(words);
            Response::Error { code: ErrorCode::BadRequest, message }
        }
        Value::Status(word) => return out.extend_from_slice(format!("{word}\n").as_bytes()),
        Value::Array(_) | Value::Set(_) | Value::Map(_) => {
            return out.extend_from_slice(format!("VALUES{}\n", Elements(value)).as_bytes());
        }
        other => return out.extend_from_slice(format!("VALUE {}\n", Element(other)).as_bytes()),
    };
    text::encode(out, Shape::Done, &response);
}

/// Displays each element of a collection, preceded by a space.
struct Elements<'a>(&'a Value);

impl fmt::Display for Elements<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Value::Array(values) | Value::Set(values) => {
                values.iter().try_for_each(|value| write!(f, " {}", Element(value)))
            }
            Value::Map(pairs) => pairs
                .iter()
                .try_for_each(|(name, value)| write!(f, " {} {}", Element(name), Element(value))),
            _ => Ok(()),
        }
    }
}

/// Displays one element. Strings are quoted so that the prompt can parse them back.
struct Element<'a>(&'a Value);

impl fmt::Display for Element<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Value::Null => f.write_str("nil"),
            Value::Integer(number) => number.fmt(f),
            // Like Redis, use an exponent only for very large and very small numbers.
            Value::Double(number) => f.write_str(format!("{number:?}").trim_end_matches(".0")),
            Value::Boolean(flag) => flag.fmt(f),
            Value::Bytes(bytes) => quote(bytes, f),
            Value::Status(word) => quote(word.as_bytes(), f),
            Value::Error(words) => {
                f.write_str("error ")?;
                quote(words.as_bytes(), f)
            }
            list => {
                let elements = Elements(list).to_string();
                write!(f, "({})", elements.trim_start())
            }
        }
    }
}

fn quote(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_char('"')?;
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' => write!(f, "\\{character}")?,
                '\n' => f.write_str("\\n")?,
                '\r' => f.write_str("\\r")?,
                '\t' => f.write_str("\\t")?,
                _ if character.is_control() => {
                    let mut bytes = [0; 4];
                    let bytes = character.encode_utf8(&mut bytes).bytes();
                    bytes.into_iter().try_for_each(|byte| write!(f, "\\x{byte:02x}"))?;
                }
                _ => f.write_char(character)?,
            }
        }
        chunk.invalid().iter().try_for_each(|byte| write!(f, "\\x{byte:02x}"))?;
    }
    f.write_char('"')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_answer_is_one_line() {
        let text = |text: &str| Value::Bytes(text.into());
        for (value, line) in [
            (Value::Null, "NOT_FOUND\n"),
            (Value::Integer(-3), "VALUE -3\n"),
            (Value::Status("OK".into()), "OK\n"),
            (text("two  words"), "VALUE two  words\n"),
            (text("a\nb"), "VALUE_ESCAPED a\\nb\n"),
            (Value::Error("ERR syntax error".into()), "ERROR BAD_REQUEST syntax error\n"),
            (Value::Array(vec![]), "VALUES\n"),
            (
                Value::Array(vec![
                    text("a \"b\"\\\n\u{7f}"),
                    Value::Bytes(vec![0xff]),
                    Value::Null,
                    Value::Array(vec![Value::Integer(1), text("x")]),
                    Value::Error("ERR no".into()),
                ]),
                "VALUES \"a \\\"b\\\"\\\\\\n\\x7f\" \"\\xff\" nil (1 \"x\") error \"ERR no\"\n",
            ),
            (Value::Map(vec![(text("n"), Value::Boolean(true))]), "VALUES \"n\" true\n"),
        ] {
            let mut out = Vec::new();
            show(&value, &mut out);
            assert_eq!(str::from_utf8(&out), Ok(line));
        }
    }

    #[test]
    fn commands_with_connection_state_are_not_supported() {
        for name in ["", "nonsense", "MULTI", "subscribe", "gets"] {
            assert!(!is_supported(name.as_bytes()), "{name}");
        }
        assert!(is_supported(b"append") && is_supported(b"INFO"));
        std::assert_matches!(request(&[b"append", b"k", b"v"], &mut Vec::new()), Request::Write(_));
        std::assert_matches!(request(&[b"STRLEN", b"k"], &mut Vec::new()), Request::Read(_));
    }
}
