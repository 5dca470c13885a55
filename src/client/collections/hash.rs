//! Hashes.

use std::time::Duration;

use super::Key;
use crate::error::Error;
use crate::options::milliseconds;

/// The name and the value of a field.
type Field = (Vec<u8>, Vec<u8>);

/// A handle to a hash, from [`Calls::hash_at`](crate::Calls::hash_at). An absent key is an empty
/// hash. Methods fail like [`Calls::command`](crate::Calls::command).
#[derive(Clone, Debug)]
pub struct HashKey<'a>(pub(super) Key<'a>);

impl HashKey<'_> {
    /// Returns the value of a field (`HGET`).
    pub fn get(&self, field: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.0.run("HGET", &[field.as_ref()])
    }

    /// Returns the values of one or more fields, in request order (`HMGET`).
    pub fn get_many(&self, fields: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        self.0.run_with_all("HMGET", fields)
    }

    /// Returns all fields with their values (`HGETALL`).
    pub fn get_all(&self) -> Result<Vec<Field>, Error> {
        self.0.run("HGETALL", &[])
    }

    /// Sets a field and removes its TTL. Returns whether the field is new (`HSET`).
    pub fn set(&self, field: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.0.run("HSET", &[field.as_ref(), value.as_ref()])
    }

    /// Sets one or more fields atomically, and returns the number of new fields (`HSET`).
    pub fn set_many(&self, fields: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Result<u64, Error> {
        let words = fields.iter().flat_map(|(field, value)| [field.as_ref(), value.as_ref()]);
        self.0.run("HSET", &words.collect::<Vec<_>>())
    }

    /// Removes a field, and returns whether it existed (`HDEL`).
    pub fn remove(&self, field: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.0.run("HDEL", &[field.as_ref()])
    }

    /// Returns whether a field exists (`HEXISTS`).
    pub fn contains(&self, field: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.0.run("HEXISTS", &[field.as_ref()])
    }

    /// Increments a field and returns the result. An absent field counts as 0 (`HINCRBY`).
    pub fn incr(&self, field: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        self.0.run("HINCRBY", &[field.as_ref(), by.to_string().as_bytes()])
    }

    /// Sets a field's TTL. Returns false if the field does not exist (`HPEXPIRE`).
    pub fn expire(&self, field: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        let ms = milliseconds(ttl);
        let results: Vec<bool> =
            self.0.run("HPEXPIRE", &[ms.as_bytes(), b"FIELDS", b"1", field.as_ref()])?;
        Ok(results == [true])
    }

    /// Returns the number of fields (`HLEN`).
    pub fn count(&self) -> Result<u64, Error> {
        self.0.run("HLEN", &[])
    }
}
