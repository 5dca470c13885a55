//! Decoded command replies.

/// The maximum nesting depth. Only a runaway script or a faulty server exceeds it.
const DEPTH_MAX: usize = 128;

/// A command's reply, in RESP3 types. Each command replies as documented by Redis.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// Nothing: the key is absent, or a condition did not hold.
    Null,
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Double(f64),
    /// A boolean.
    Boolean(bool),
    /// A simple string, such as `OK`.
    Status(String),
    /// A bulk or verbatim string.
    Bytes(Vec<u8>),
    /// An ordered list.
    Array(Vec<Value>),
    /// A set of unique elements.
    Set(Vec<Value>),
    /// Key-value pairs.
    Map(Vec<(Value, Value)>),
    /// A command in a transaction failed and changed nothing. The other commands still take effect.
    Error(String),
}

impl Value {
    /// Returns the bytes of a string reply.
    #[must_use]
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Value::Bytes(bytes) => Some(bytes),
            Value::Status(word) => Some(word.as_bytes()),
            _ => None,
        }
    }

    /// Returns the value of an integer reply.
    #[must_use]
    pub fn as_integer(&self) -> Option<i64> {
        match self {
            Value::Integer(number) => Some(*number),
            _ => None,
        }
    }

    /// Decodes exactly one reply. Returns `None` if it is malformed or bytes remain.
    #[doc(hidden)]
    pub fn decode(mut reply: &[u8]) -> Option<Value> {
        let value = take(&mut reply, DEPTH_MAX)?;
        reply.is_empty().then_some(value)
    }
}

fn take(rest: &mut &[u8], depth: usize) -> Option<Value> {
    let depth = depth.checked_sub(1)?;
    let (&kind, after) = rest.split_first()?;
    let end = after.windows(2).position(|bytes| bytes == b"\r\n")?;
    let line = str::from_utf8(&after[..end]);
    *rest = &after[end + 2..];
    if kind == b'-' {
        return Some(Value::Error(String::from_utf8_lossy(&after[..end]).into_owned()));
    }
    let line = line.ok()?;
    Some(match kind {
        b'_' => Value::Null,
        // Big numbers have no variant, because only scripts can return them.
        b'(' => Value::Bytes(line.into()),
        b'*' | b'$' if line == "-1" => Value::Null,
        b'+' => Value::Status(line.to_owned()),
        b':' => Value::Integer(line.parse().ok()?),
        b',' => Value::Double(line.parse().ok()?),
        b'#' => Value::Boolean(line == "t"),
        b'$' => Value::Bytes(take_bytes(rest, line)?.to_vec()),
        // Skip the four-byte format prefix of a verbatim string.
        b'=' => Value::Bytes(take_bytes(rest, line)?.get(4..)?.to_vec()),
        b'*' => Value::Array(take_values(rest, line, depth)?),
        b'~' => Value::Set(take_values(rest, line, depth)?),
        b'%' => {
            let pairs = 0..count(line, rest)?;
            let pair = |_| Some((take(rest, depth)?, take(rest, depth)?));
            pairs.map(pair).collect::<Option<_>>().map(Value::Map)?
        }
        _ => return None,
    })
}

fn take_bytes<'a>(rest: &mut &'a [u8], length: &str) -> Option<&'a [u8]> {
    let (bytes, after) = rest.split_at_checked(length.parse().ok()?)?;
    *rest = after.strip_prefix(b"\r\n")?;
    Some(bytes)
}

fn take_values(rest: &mut &[u8], length: &str, depth: usize) -> Option<Vec<Value>> {
    (0..count(length, rest)?).map(|_| take(rest, depth)).collect()
}

/// Parses an element count, which cannot exceed the number of remaining bytes.
fn count(length: &str, rest: &[u8]) -> Option<usize> {
    length.parse().ok().filter(|count| *count <= rest.len())
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::limits::RESP_ARGS_MAX;

    use super::*;

    #[test]
    fn a_reply_may_have_more_elements_than_a_command_has_arguments() {
        let count = RESP_ARGS_MAX + 1;
        for (kind, element) in [('*', "_\r\n"), ('~', "_\r\n"), ('%', "_\r\n_\r\n")] {
            let reply = format!("{kind}{count}\r\n{}", element.repeat(count));
            let length = match Value::decode(reply.as_bytes()) {
                Some(Value::Array(values) | Value::Set(values)) => values.len(),
                Some(Value::Map(pairs)) => pairs.len(),
                _ => 0,
            };
            assert_eq!(length, count, "{kind}");
        }
    }

    #[test]
    fn every_type_is_read() {
        let text = |text: &str| Value::Bytes(text.into());
        for (reply, value) in [
            ("_\r\n", Value::Null),
            ("*-1\r\n", Value::Null),
            ("+OK\r\n", Value::Status("OK".into())),
            (":-7\r\n", Value::Integer(-7)),
            (",1.5\r\n", Value::Double(1.5)),
            (",inf\r\n", Value::Double(f64::INFINITY)),
            ("#t\r\n", Value::Boolean(true)),
            ("$4\r\na\r\nb\r\n", text("a\r\nb")),
            ("=6\r\ntxt:ab\r\n", text("ab")),
            ("*0\r\n", Value::Array(vec![])),
            (
                "*2\r\n$0\r\n\r\n-ERR no\r\n",
                Value::Array(vec![text(""), Value::Error("ERR no".into())]),
            ),
            ("~1\r\n:1\r\n", Value::Set(vec![Value::Integer(1)])),
            (
                "%1\r\n+a\r\n*1\r\n_\r\n",
                Value::Map(vec![(Value::Status("a".into()), Value::Array(vec![Value::Null]))]),
            ),
        ] {
            assert_eq!(Value::decode(reply.as_bytes()), Some(value), "{reply:?}");
            for length in 0..reply.len() {
                assert_eq!(Value::decode(&reply.as_bytes()[..length]), None, "{reply:?} {length}");
            }
        }
    }

    /// A server is not trusted to send what it should.
    #[test]
    fn what_is_no_reply_is_none_and_takes_no_memory() {
        let deep = "*1\r\n".repeat(100_000) + ":1\r\n";
        let many = "*99999999999999\r\n";
        for reply in [
            "",
            "x\r\n",
            ":\r\n",
            ":1\r\n:2\r\n",
            "$-2\r\n",
            "$9\r\na\r\n",
            "$1\r\nabc",
            many,
            &deep,
        ] {
            assert_eq!(Value::decode(reply.as_bytes()), None);
        }
    }
}
