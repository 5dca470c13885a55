//! The memory limits and eviction policies of single databases (`--database-limits`).

use std::fmt;
use std::str::FromStr;

use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::size;

/// A lower limit is taken for a missing unit.
const BYTES_MIN: u64 = 1 << 20;

/// The policies of `maxmemory-policy`. A *volatile* one evicts only keys with a TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// No eviction: writes are refused.
    #[default]
    None,
    /// The keys that expire first.
    Ttl,
    /// The least recently used keys.
    Lru,
    /// The least frequently used keys.
    Lfu,
    /// The least recently modified keys.
    Lrm,
    /// Random keys.
    Random,
    /// The volatile form of [`Self::Lru`].
    VolatileLru,
    /// The volatile form of [`Self::Lfu`].
    VolatileLfu,
    /// The volatile form of [`Self::Lrm`].
    VolatileLrm,
    /// The volatile form of [`Self::Random`].
    VolatileRandom,
}

impl EvictionPolicy {
    /// All policies.
    pub const ALL: [EvictionPolicy; 10] = [
        Self::None,
        Self::Ttl,
        Self::Lru,
        Self::Lfu,
        Self::Lrm,
        Self::Random,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileLrm,
        Self::VolatileRandom,
    ];

    /// Returns the name in Redis.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::None => "noeviction",
            Self::Ttl => "volatile-ttl",
            Self::Lru => "allkeys-lru",
            Self::Lfu => "allkeys-lfu",
            Self::Lrm => "allkeys-lrm",
            Self::Random => "allkeys-random",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileLrm => "volatile-lrm",
            Self::VolatileRandom => "volatile-random",
        }
    }

    /// Returns the shortest name in `--evict`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Ttl => "ttl",
            _ => self.word().trim_start_matches("allkeys-"),
        }
    }

    /// Parses either name.
    #[must_use]
    pub fn parse(text: &str) -> Option<EvictionPolicy> {
        let by_name = || Self::ALL.into_iter().find(|it| text.eq_ignore_ascii_case(it.name()));
        Self::read(text.as_bytes()).or_else(by_name)
    }

    pub(crate) fn read(word: &[u8]) -> Option<EvictionPolicy> {
        Self::ALL.into_iter().find(|policy| word.eq_ignore_ascii_case(policy.word().as_bytes()))
    }

    /// Whether it evicts keys with and without a TTL.
    #[inline]
    #[must_use]
    pub fn evicts_any(self) -> bool {
        matches!(self, Self::Lru | Self::Lfu | Self::Lrm | Self::Random)
    }

    /// Whether it evicts only keys with a TTL.
    #[inline]
    #[must_use]
    pub fn is_volatile(self) -> bool {
        self != Self::None && !self.evicts_any()
    }
}

/// The settings of one database, which `--evict` does not affect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseLimit {
    /// The size at which it evicts keys or refuses writes.
    pub bytes_max: Option<u64>,
    /// The policy at that size, and at the limits of the whole store.
    pub policy: EvictionPolicy,
}

impl DatabaseLimit {
    /// Whether it has a policy.
    #[must_use]
    pub fn evicts(self) -> bool {
        self.policy != EvictionPolicy::None
    }

    /// Parses `SIZE`, `POLICY` or `SIZE:POLICY`.
    fn parse(text: &str) -> Option<DatabaseLimit> {
        let bytes = |word| size::parse(word).filter(|bytes| *bytes >= BYTES_MIN);
        let policy = EvictionPolicy::parse;
        let (bytes_max, policy) = match (text.split_once(':'), policy(text)) {
            (Some((size, name)), _) => (Some(bytes(size)?), policy(name)?),
            (None, Some(policy)) => (None, policy),
            (None, None) => (Some(bytes(text)?), EvictionPolicy::None),
        };
        Some(DatabaseLimit { bytes_max, policy })
    }
}

/// The databases that have settings of their own, by number. Log entries hold its text, so the
/// syntax may change only with a cluster version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseLimits(Vec<(u8, DatabaseLimit)>);

impl DatabaseLimits {
    /// Whether no database has settings.
    #[inline(always)]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the settings of a database.
    #[inline]
    #[must_use]
    pub fn get(&self, database: u8) -> Option<DatabaseLimit> {
        self.iter().find(|it| it.0 == database).map(|it| it.1)
    }

    /// Returns the databases with their settings, in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (u8, DatabaseLimit)> {
        self.0.iter().copied()
    }
}

impl FromIterator<(u8, DatabaseLimit)> for DatabaseLimits {
    /// # Panics
    /// Unless the databases are in ascending order.
    fn from_iter<T: IntoIterator<Item = (u8, DatabaseLimit)>>(all: T) -> DatabaseLimits {
        let all = Vec::from_iter(all);
        assert!(all.is_sorted_by(|one, next| one.0 < next.0), "each database comes once");
        DatabaseLimits(all)
    }
}

impl FromStr for DatabaseLimits {
    /// A description of the valid values.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<DatabaseLimits, &'static str> {
        let parse = |word: &str| {
            let (number, limit) = word.trim().split_once('=')?;
            Some((number.parse().ok().filter(|it| *it < DATABASES)?, DatabaseLimit::parse(limit)?))
        };
        let words = text.split(',').filter(|_| !matches!(text, "" | "none"));
        let mut all: Vec<_> = words.map(parse).collect::<Option<_>>().ok_or(
            "a list such as 1=512mb:lru,2=1gb, with databases from 0 to 15, sizes of at least \
             1mb, and the policies of --evict",
        )?;
        all.sort_by_key(|it| it.0);
        if !all.is_sorted_by(|one, next| one.0 < next.0) {
            return Err("a list that names each database once");
        }
        Ok(DatabaseLimits(all))
    }
}

impl fmt::Display for DatabaseLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.iter().map(|(number, DatabaseLimit { bytes_max, policy })| {
            let size = bytes_max.map(|bytes| format!("{bytes}:")).unwrap_or_default();
            format!("{number}={size}{}", policy.name())
        });
        f.write_str(&if self.is_empty() { "none".into() } else { Vec::from_iter(words).join(",") })
    }
}

/// The size of a database, with the limit and the policy in effect.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseUse {
    /// Its number.
    pub number: u8,
    /// The size that its limit counts.
    pub bytes: u64,
    /// Its own settings, or else the policy of `--evict`.
    pub limit: DatabaseLimit,
    /// The keys that it has evicted since this node loaded its state.
    pub evicted: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_round_trips_and_mistakes_are_refused() {
        let limits: DatabaseLimits = "15=1MiB:allkeys-lru, 0=2m,3=TTL".parse().unwrap();
        assert_eq!(limits.to_string(), "0=2000000:none,3=ttl,15=1048576:lru");
        assert_eq!(limits.to_string().parse(), Ok(limits));
        for text in ["16=1gb", "1=512", "1=1gb:", "1=lru:1gb", "1", "1=lru,1=lfu", "1=lru,"] {
            assert!(text.parse::<DatabaseLimits>().is_err(), "{text}");
        }
    }
}
