//! Typed handles for hashes, sets, sorted sets and lists. Each method sends one Redis command.

mod hash;
mod list;
mod pop;
mod set;
mod sorted_set;

use kvorum_protocol::catalog::is_read;
use kvorum_protocol::command::Call;

use super::calls::{Calls, wrong_answer};
use super::client::Client;
use super::error::{Error, ErrorKind};
use super::value::Value;

pub use hash::HashKey;
pub use list::{ListEnd, ListKey};
pub use set::SetKey;
pub use sorted_set::SortedSetKey;

/// A key and the options of its calls.
#[derive(Clone, Debug)]
struct Key<'a> {
    calls: Calls<'a>,
    name: Vec<u8>,
}

impl<'a> Key<'a> {
    fn new(calls: Calls<'a>, name: impl AsRef<[u8]>) -> Key<'a> {
        Key { calls, name: name.as_ref().to_vec() }
    }

    /// Sends `command key arguments...` and converts its reply.
    fn run<T: FromValue>(&self, command: &str, arguments: &[&[u8]]) -> Result<T, Error> {
        let words = [&[command.as_bytes(), &self.name], arguments].concat();
        T::from_value(self.calls.command(&words)?).ok_or_else(|| {
            let mut call = Vec::new();
            Call::encode(0, words.iter().copied(), &mut call);
            wrong_answer(match is_read(Call::written(&call)) {
                true => ErrorKind::NotApplied,
                false => ErrorKind::OutcomeUnknown,
            })
        })
    }

    /// Like `run`, with one argument per element.
    fn run_with_all<T: FromValue>(
        &self,
        command: &str,
        elements: &[impl AsRef<[u8]>],
    ) -> Result<T, Error> {
        self.run(command, &elements.iter().map(AsRef::as_ref).collect::<Vec<_>>())
    }
}

/// The type of a reply.
trait FromValue: Sized {
    /// Returns `None` for a reply of another type.
    fn from_value(value: Value) -> Option<Self>;
}

impl FromValue for i64 {
    fn from_value(value: Value) -> Option<i64> {
        value.as_integer()
    }
}

impl FromValue for u64 {
    fn from_value(value: Value) -> Option<u64> {
        value.as_integer()?.try_into().ok()
    }
}

impl FromValue for bool {
    fn from_value(value: Value) -> Option<bool> {
        Some(value.as_integer()? > 0)
    }
}

impl FromValue for f64 {
    fn from_value(value: Value) -> Option<f64> {
        if let Value::Double(number) = value { Some(number) } else { None }
    }
}

impl FromValue for () {
    fn from_value(value: Value) -> Option<()> {
        matches!(value, Value::Status(_)).then_some(())
    }
}

impl FromValue for Vec<u8> {
    fn from_value(value: Value) -> Option<Vec<u8>> {
        if let Value::Bytes(bytes) = value { Some(bytes) } else { None }
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Value) -> Option<Option<T>> {
        if value == Value::Null { Some(None) } else { T::from_value(value).map(Some) }
    }
}

impl<A: FromValue, B: FromValue> FromValue for (A, B) {
    fn from_value(value: Value) -> Option<(A, B)> {
        let Value::Array(values) = value else { return None };
        let [first, second] = values.try_into().ok()?;
        A::from_value(first).zip(B::from_value(second))
    }
}

impl<A: FromValue, B: FromValue, C: FromValue> FromValue for (A, B, C) {
    fn from_value(value: Value) -> Option<(A, B, C)> {
        let Value::Array(values) = value else { return None };
        let [first, second, third] = values.try_into().ok()?;
        Some((A::from_value(first)?, B::from_value(second)?, C::from_value(third)?))
    }
}

/// A map converts like an array of pairs.
impl<T: FromValue> FromValue for Vec<T> {
    fn from_value(value: Value) -> Option<Vec<T>> {
        match value {
            Value::Array(values) | Value::Set(values) => {
                values.into_iter().map(T::from_value).collect()
            }
            Value::Map(pairs) => pairs
                .into_iter()
                .map(|pair| T::from_value(Value::Array(<[_; 2]>::from(pair).into())))
                .collect(),
            _ => None,
        }
    }
}

impl<'a> Calls<'a> {
    /// Returns a handle to the hash at `key`, without contacting a server.
    #[must_use]
    pub fn hash_at(&self, key: impl AsRef<[u8]>) -> HashKey<'a> {
        HashKey(Key::new(*self, key))
    }

    /// Returns a handle to the set at `key`, without contacting a server.
    #[must_use]
    pub fn set_at(&self, key: impl AsRef<[u8]>) -> SetKey<'a> {
        SetKey(Key::new(*self, key))
    }

    /// Returns a handle to the sorted set at `key`, without contacting a server.
    #[must_use]
    pub fn sorted_set_at(&self, key: impl AsRef<[u8]>) -> SortedSetKey<'a> {
        SortedSetKey(Key::new(*self, key))
    }

    /// Returns a handle to the list at `key`, without contacting a server.
    #[must_use]
    pub fn list_at(&self, key: impl AsRef<[u8]>) -> ListKey<'a> {
        ListKey(Key::new(*self, key))
    }
}

impl Client {
    /// [`Calls::hash_at`] under the client's options.
    #[must_use]
    pub fn hash_at(&self, key: impl AsRef<[u8]>) -> HashKey<'_> {
        self.calls().hash_at(key)
    }

    /// [`Calls::set_at`] under the client's options.
    #[must_use]
    pub fn set_at(&self, key: impl AsRef<[u8]>) -> SetKey<'_> {
        self.calls().set_at(key)
    }

    /// [`Calls::sorted_set_at`] under the client's options.
    #[must_use]
    pub fn sorted_set_at(&self, key: impl AsRef<[u8]>) -> SortedSetKey<'_> {
        self.calls().sorted_set_at(key)
    }

    /// [`Calls::list_at`] under the client's options.
    #[must_use]
    pub fn list_at(&self, key: impl AsRef<[u8]>) -> ListKey<'_> {
        self.calls().list_at(key)
    }
}
