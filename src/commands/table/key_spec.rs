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

    /// Whether the user needs read permission (`%R~`).
    pub(crate) fn reads(self) -> bool {
        matches!(self, KeyUse::Read | KeyUse::ReadUpdate | KeyUse::ReadDelete)
    }

    /// Whether the user needs write permission (`%W~`).
    pub(crate) fn writes(self) -> bool {
        !matches!(self, KeyUse::Inspect | KeyUse::Read | KeyUse::NotKey)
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
    /// Finds a key that only the command's options reveal, in place of `first` and `find`. Redis
    /// calls such a specification `unknown`.
    pub(crate) locate: Option<fn(Arguments<'_>) -> Option<usize>>,
}

/// How the keys are found, from the first position on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Find {
    /// Every `step`th argument up to position `last`. A negative position counts from the end.
    Range { last: i8, step: u8 },
    /// The first argument is the number of keys that follow it.
    Counted,
}

impl KeySpec {
    /// The key at one position.
    pub(crate) const fn one(at: u8, usage: KeyUse) -> KeySpec {
        KeySpec::range(at, at.cast_signed(), 1, usage)
    }

    /// Every `step`th argument from `first` to `last`; -1 is the last argument.
    pub(crate) const fn range(first: u8, last: i8, step: u8, usage: KeyUse) -> KeySpec {
        KeySpec { first, find: Find::Range { last, step }, usage, variable: None, locate: None }
    }

    /// A number of keys at one position, followed by the keys.
    pub(crate) const fn counted(at: u8, usage: KeyUse) -> KeySpec {
        KeySpec { first: at, find: Find::Counted, usage, variable: None, locate: None }
    }

    /// The key, if any, whose position `locate` finds among the options.
    pub(crate) const fn located(
        locate: fn(Arguments<'_>) -> Option<usize>,
        usage: KeyUse,
    ) -> KeySpec {
        KeySpec { locate: Some(locate), ..KeySpec::one(1, usage) }
    }

    /// Makes the use of the keys depend on the arguments.
    pub(crate) const fn variable(self, usage: fn(Arguments<'_>) -> KeyUse) -> KeySpec {
        KeySpec { variable: Some(usage), ..self }
    }

    /// Returns the positions of the keys, or `None` if the number of keys is invalid.
    pub(crate) fn positions(&self, args: Arguments<'_>) -> Option<StepBy<Range<usize>>> {
        if let Some(locate) = self.locate {
            return Some(locate(args).map_or(0..0, |at| at..at + 1).step_by(1));
        }
        let first = usize::from(self.first);
        match self.find {
            Find::Range { last, step } => {
                let end = KeyRange { first: self.first, last, step }.end(args.len());
                Some((first..end).step_by(usize::from(step)))
            }
            Find::Counted => {
                let following = args.len().checked_sub(first + 1)?;
                let count = usize::try_from(integer(args.get(first)).ok()?).ok()?;
                (count <= following).then(|| (first + 1..first + 1 + count).step_by(1))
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
