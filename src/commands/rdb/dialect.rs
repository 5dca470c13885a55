//! The releases of Redis and Valkey for which a value can be encoded, and what the older ones lack.

use std::fmt;

use super::payload::Version;

/// The oldest release that must be able to read a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dialect {
    /// Redis 7.0, which every release of Valkey can read too.
    Redis7_0,
    /// Redis 7.4, which adds the TTLs of hash fields.
    Redis7_4,
    /// Valkey 9, which has its own format for them, and the listpacks of Redis 8.8. No release of
    /// Redis reads it, and it cannot read the format of Redis 7.4.
    Valkey9,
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
            Dialect::Valkey9 => Version::VALKEY_9,
            Dialect::Redis8_8 => Version::REDIS_8_8,
        }
    }
}

/// The way in which a dialect fails to represent a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// The fields of a hash are written without their TTLs.
    FieldTtls,
    /// A stream is written without the state of `XADD ... IDMP`.
    IdempotentIds,
    /// A stream has a string whose encoding differs between releases.
    DisputedLength,
    /// The value is an array. Its payload is not valid, and the key must be left out.
    Arrays,
    /// A string is written without its Memcached or Consul flags.
    Flags,
    /// A JSON document is left out.
    Documents,
    /// A Bloom filter is left out.
    Filters,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Loss::FieldTtls => "hash fields lose their TTLs, which need Redis 7.4 or Valkey 9",
            Loss::Arrays => "arrays are left out, because they need Redis 8.8",
            Loss::Documents => "JSON documents are left out, because they need a module",
            Loss::Filters => "Bloom filters are left out, because they need the module of Redis",
            Loss::Flags => {
                "Memcached items and Consul keys lose their flags, which Redis cannot store"
            }
            Loss::IdempotentIds => "streams lose their idempotent IDs, which need Redis 8.8",
            Loss::DisputedLength => {
                "a stream has a name or value of exactly 16378 or 2097146 bytes, which is written \
                 as Redis 7.0 does and crashes Redis 8.8 and Valkey 9 when they read it"
            }
        })
    }
}
