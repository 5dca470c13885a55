//! The releases of Redis for which a value can be encoded, and what the older ones lack.

use std::fmt;

use super::payload::Version;

/// The oldest release that must be able to read a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dialect {
    /// Redis 7.0, which every release of Valkey can read too.
    Redis7_0,
    /// Redis 7.4, which adds the TTLs of hash fields.
    Redis7_4,
    /// Redis 8.8, which can represent every value.
    Redis8_8,
}

impl Dialect {
    /// Returns the version that the release writes.
    #[must_use]
    pub fn version(self) -> Version {
        match self {
            Dialect::Redis7_0 => Version::REDIS_7_0,
            Dialect::Redis7_4 => Version::REDIS_7_4,
            Dialect::Redis8_8 => Version::REDIS_8_8,
        }
    }
}

/// The way in which a dialect fails to represent a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// The fields of a hash are written without their TTLs.
    FieldTtls,
    /// A stream has a string whose encoding differs between releases.
    DisputedLength,
    /// The value is an array. Its payload is not valid, and the key must be left out.
    Arrays,
    /// A string is written without its Memcached or Consul flags.
    Flags,
    /// A JSON document or a Bloom filter is left out.
    Modules,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Loss::FieldTtls => "hash fields lose their TTLs, which need Redis 7.4",
            Loss::Arrays => "arrays are left out, because they need Redis 8.8",
            Loss::Modules => {
                "JSON documents and Bloom filters are left out, because they need modules"
            }
            Loss::Flags => {
                "Memcached items and Consul keys lose their flags, which Redis cannot store"
            }
            Loss::DisputedLength => {
                "a stream has a name or value of exactly 16378 or 2097146 bytes, which is written \
                 as Redis 7.0 does and crashes Redis 8.8 and Valkey 9 when they read it"
            }
        })
    }
}
