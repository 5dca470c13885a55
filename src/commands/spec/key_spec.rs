//! Key specifications, as in Redis: which arguments of a command are keys, and how the command uses
//! them. Permissions, client-side caching and `COMMAND GETKEYS` are all derived from them.

use std::iter::StepBy;
use std::ops::Range;

use kvorum_protocol::catalog::KeyRange;
use kvorum_protocol::resp::Arguments;

use crate::words::integer;

/// How a command uses a key. Each variant is one combination of Redis's key flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyUse {
    /// Returns metadata only, such as the length or the type.
    Inspect,
    /// Returns or copies the value.
    Read,
    /// Adds to the value.
    Insert,
    /// Adds to the value, and uses what it holds.
    ReadInsert,
    /// Returns something of the value. Redis caches the result in the value, and kvorum does not.
    ReadCached,
    /// Changes the value or the TTL.
    Update,
    /// Removes a part of the value.
    Delete,
    /// Changes the key and returns something of its value.
    ReadUpdate,
    /// Removes the key and returns or moves its value.
    ReadDelete,
    /// Stores a value if the key is absent.
    Create,
    /// Replaces the value.
    Overwrite,
    /// Removes the key.
    Remove,
    /// The argument is a shard channel, which Redis Cluster routes like a key.
    NotKey,
}

impl KeyUse {
    /// Returns the flags as `COMMAND INFO` prints them.
    pub(crate) fn flags(self) -> &'static [&'static str] {
        match self {
            KeyUse::Inspect => &["RO"],
            KeyUse::Read => &["RO", "access"],
            KeyUse::Insert => &["RW", "insert"],
            KeyUse::ReadInsert => &["RW", "access", "insert"],
            KeyUse::ReadCached => &["RW", "access"],
            KeyUse::Update => &["RW", "update"],
            KeyUse::Delete => &["RW", "delete"],
            KeyUse::ReadUpdate => &["RW", "access", "update"],
            KeyUse::ReadDelete => &["RW", "access", "delete"],
            KeyUse::Create => &["OW", "insert"],
            KeyUse::Overwrite => &["OW", "update"],
            KeyUse::Remove => &["RM", "delete"],
            KeyUse::NotKey => &["not_key"],
        }
    }

    /// Whether a write that uses a key in this way can grow the data. `XREADGROUP` only declares a
    /// read.
    pub(crate) fn may_grow(self) -> bool {
        !matches!(self, KeyUse::Delete | KeyUse::ReadDelete | KeyUse::Remove | KeyUse::NotKey)
    }

    /// Whether the user needs read permission (`%R~`).
    pub(crate) fn reads(self) -> bool {
        self.flags().contains(&"access")
    }

    /// Whether the user needs write permission (`%W~`).
    pub(crate) fn writes(self) -> bool {
        !matches!(self, KeyUse::Inspect | KeyUse::Read | KeyUse::ReadCached | KeyUse::NotKey)
    }
}

/// One run of keys among the arguments of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeySpec {
    /// The position at which the search begins; the command's name is at 0.
    pub(crate) first: u8,
    pub(crate) find: Find,
    /// The widest use that the command can make of the keys.
    pub(crate) usage: KeyUse,
    /// Returns the use for given arguments, if it depends on them (Redis's `variable_flags`).
    pub(crate) variable: Option<fn(Arguments<'_>) -> KeyUse>,
    /// Finds the first key, in place of `first`, if only the command's options reveal it.
    pub(crate) locate: Option<fn(Arguments<'_>) -> Option<usize>>,
    /// The keyword before the key that `locate` finds, and the position from which clients search
    /// for it. Without a keyword, Redis calls a located key `unknown`.
    pub(crate) keyword: Option<(&'static str, i8)>,
}

/// How the keys are found, from the first position on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Find {
    /// Every `step`th argument up to position `last`. A negative position counts from the end.
    Range { last: i8, step: u8 },
    /// The first argument is the number of keys that follow it, at every `step`th position.
    Counted { step: u8 },
    /// The remaining arguments are `parts` lists of equal length, and the first list has the keys.
    Rest { parts: u8 },
}

impl KeySpec {
    /// The key at one position.
    pub(crate) const fn one(at: u8, usage: KeyUse) -> KeySpec {
        KeySpec::range(at, at.cast_signed(), 1, usage)
    }

    /// Every `step`th argument from `first` to `last`; -1 is the last argument.
    pub(crate) const fn range(first: u8, last: i8, step: u8, usage: KeyUse) -> KeySpec {
        let find = Find::Range { last, step };
        KeySpec { first, find, usage, variable: None, locate: None, keyword: None }
    }

    /// A number of keys at one position, followed by the keys.
    pub(crate) const fn counted(at: u8, usage: KeyUse) -> KeySpec {
        KeySpec { find: Find::Counted { step: 1 }, ..KeySpec::one(at, usage) }
    }

    /// A number of key-value pairs at one position, followed by the pairs.
    pub(crate) const fn counted_pairs(at: u8, usage: KeyUse) -> KeySpec {
        KeySpec { find: Find::Counted { step: 2 }, ..KeySpec::one(at, usage) }
    }

    /// The key, if any, whose position `locate` finds among the options.
    pub(crate) const fn located(
        locate: fn(Arguments<'_>) -> Option<usize>,
        usage: KeyUse,
    ) -> KeySpec {
        KeySpec { locate: Some(locate), ..KeySpec::one(1, usage) }
    }

    /// The key after an option such as `STORE`. Permissions use `locate`, because a plain search
    /// would mistake an argument for the keyword, or miss the key of a repeated option.
    pub(crate) const fn after(
        keyword: &'static str,
        from: i8,
        locate: fn(Arguments<'_>) -> Option<usize>,
        usage: KeyUse,
    ) -> KeySpec {
        KeySpec { keyword: Some((keyword, from)), ..KeySpec::located(locate, usage) }
    }

    /// Extends a located key to the first of `parts` equal parts of the remaining arguments.
    pub(crate) const fn rest(self, parts: u8) -> KeySpec {
        KeySpec { find: Find::Rest { parts }, ..self }
    }

    /// Makes the use of the keys depend on the arguments.
    pub(crate) const fn variable(self, usage: fn(Arguments<'_>) -> KeyUse) -> KeySpec {
        KeySpec { variable: Some(usage), ..self }
    }

    /// Returns the positions of the keys, or `None` if the number of keys is invalid.
    pub(crate) fn positions(&self, args: Arguments<'_>) -> Option<StepBy<Range<usize>>> {
        let Some(first) = self.locate.map_or(Some(self.first.into()), |locate| locate(args)) else {
            return Some((0..0).step_by(1));
        };
        match self.find {
            Find::Range { .. } if self.locate.is_some() => Some((first..first + 1).step_by(1)),
            Find::Range { last, step } => {
                let end = KeyRange { first: self.first, last, step }.end(args.len());
                Some((first..end).step_by(usize::from(step)))
            }
            Find::Counted { step } => {
                let following = args.len().checked_sub(first + 1)?;
                let count = usize::try_from(integer(args.get(first)).ok()?).ok()?;
                let (first, step) = (first + 1, usize::from(step));
                (count <= following / step).then(|| (first..first + count * step).step_by(step))
            }
            Find::Rest { parts } => {
                let count = args.len().saturating_sub(first) / usize::from(parts);
                Some((first..first + count).step_by(1))
            }
        }
    }

    /// Returns how the command uses the keys with these arguments.
    pub(crate) fn usage_with(&self, args: Arguments<'_>) -> KeyUse {
        self.variable.map_or(self.usage, |usage| usage(args))
    }

    /// Returns the positions of the keys, unless the arguments determine them.
    pub(crate) fn fixed_range(&self) -> Option<KeyRange> {
        let (Find::Range { last, step }, None) = (self.find, self.locate) else { return None };
        Some(KeyRange { first: self.first, last, step })
    }
}
