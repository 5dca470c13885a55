//! Decoded command replies.

use kvorum_protocol::limits::JSON_DEPTH_MAX;
use kvorum_protocol::resp::{Token, Tokenizer};

/// The maximum nesting depth. It leaves space for `JSON.RESP` in a transaction, so only a runaway
/// script or a faulty server exceeds it.
const DEPTH_MAX: usize = JSON_DEPTH_MAX + 3;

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
    pub fn decode(reply: &[u8]) -> Option<Value> {
        let mut tokens = Tokenizer::new(reply);
        take(&mut tokens, DEPTH_MAX).filter(|_| tokens.rest().is_empty())
    }
}

fn take(tokens: &mut Tokenizer<'_>, depth: usize) -> Option<Value> {
    let depth = depth.checked_sub(1)?;
    if let Some(chosen) = tokens.alternative(true) {
        return take(&mut Tokenizer::new(chosen), depth);
    }
    let utf8 = |text| str::from_utf8(text).ok();
    let token = tokens.token()?;
    // Collecting into an `Option` reserves no memory for the announced length.
    let mut element = |_| take(tokens, depth);
    Some(match token {
        Token::Null | Token::NullBulk | Token::NullArray => Value::Null,
        Token::Simple(text) => Value::Status(utf8(text)?.to_owned()),
        Token::Error(text) => Value::Error(String::from_utf8_lossy(text).into_owned()),
        Token::Integer(text) => Value::Integer(utf8(text)?.parse().ok()?),
        Token::Double(text) => Value::Double(utf8(text)?.parse().ok()?),
        // Big numbers have no variant, because only scripts can return them.
        Token::BigNumber(text) => Value::Bytes(utf8(text)?.into()),
        Token::Boolean(is_true) => Value::Boolean(is_true),
        Token::Bulk(length) => Value::Bytes(tokens.string(length)?.to_vec()),
        Token::Verbatim(length) => Value::Bytes(tokens.string(length)?.get(4..)?.to_vec()),
        Token::Array(length) | Token::Pairs(length) => {
            Value::Array((0..length).map(element).collect::<Option<_>>()?)
        }
        Token::Set(length) => Value::Set((0..length).map(element).collect::<Option<_>>()?),
        Token::Map(keys) | Token::PairedMap(keys) => {
            let pairs = (0..keys).map(|at| Some((element(at)?, element(at)?)));
            Value::Map(pairs.collect::<Option<_>>()?)
        }
        Token::Unknown => return None,
    })
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::limits::RESP_ARGS_MAX;

    use super::*;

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
    fn malformed_replies_are_rejected_in_bounded_memory() {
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

    mod slow {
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
    }
}
