//! The `notify-keyspace-events` setting, which selects the keyspace notifications to publish.

use std::fmt;

/// A class of keyspace events. Redis denotes each with a letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Class {
    /// Type-independent events, such as `del`, `expire` and `rename_from`.
    Generic = 1,
    /// String events.
    String = 1 << 1,
    /// List events.
    List = 1 << 2,
    /// Set events.
    Set = 1 << 3,
    /// Hash events.
    Hash = 1 << 4,
    /// Sorted set events.
    SortedSet = 1 << 5,
    /// A key expired.
    Expired = 1 << 6,
    /// A key was evicted.
    Evicted = 1 << 7,
    /// Stream events.
    Stream = 1 << 8,
    /// Events of JSON documents and Bloom filters, which are modules in Redis.
    Module = 1 << 9,
    /// A key was created.
    New = 1 << 10,
    /// Array events.
    Array = 1 << 14,
}

/// The letter of each bit. `A` stands for the first ten, which imply `a`.
const LETTERS: &[u8; 15] = b"g$lshzxetdnKEma";

const ALL: u16 = (1 << 10) - 1;
const BY_KEY: u16 = 1 << 11;
const BY_EVENT: u16 = 1 << 12;

/// Some of the classes, and whether they are published by key (`K`), by event (`E`) or both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Notices(u16);

impl Notices {
    /// Parses the flag letters. Returns `None` for an unknown letter.
    #[must_use]
    pub fn read(letters: &[u8]) -> Option<Notices> {
        let bits = letters.iter().try_fold(0, |bits, letter| match letter {
            b'A' => Some(bits | ALL),
            letter => Some(bits | 1 << LETTERS.iter().position(|known| known == letter)?),
        })?;
        Some(Notices(if bits & ALL == ALL { bits | Class::Array as u16 } else { bits }))
    }

    /// Returns whether events of this class are published.
    #[inline]
    #[must_use]
    pub fn have(self, class: Class) -> bool {
        self.0 & class as u16 != 0 && self.0 & (BY_KEY | BY_EVENT) != 0
    }

    /// Whether `__keyspace@0__:key` gets the name of the event.
    #[must_use]
    pub fn are_by_key(self) -> bool {
        self.0 & BY_KEY != 0
    }

    /// Whether `__keyevent@0__:event` gets the key.
    #[must_use]
    pub fn are_by_event(self) -> bool {
        self.0 & BY_EVENT != 0
    }
}

impl fmt::Display for Notices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0;
        if rest & ALL == ALL {
            f.write_str("A")?;
            // As in Redis, `n` stays in effect but is not printed with `A`.
            rest &= !(ALL | Class::Array as u16 | Class::New as u16);
        }
        let mut set = LETTERS.iter().enumerate().filter(|(at, _)| rest & 1 << at != 0);
        set.try_for_each(|(_, letter)| write!(f, "{}", char::from(*letter)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As Redis 7.0 prints them.
    #[test]
    fn event_flags_are_printed_in_canonical_order() {
        for (given, printed) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Kg$", "g$K"),
            ("Ex", "xE"),
            ("AmKE", "AKEm"),
            ("g$lshzxetdKE", "AKE"),
            ("AnKE", "AKE"),
            ("nKE", "nKE"),
            ("aK", "Ka"),
            ("AaK", "AK"),
        ] {
            assert_eq!(Notices::read(given.as_bytes()).unwrap().to_string(), printed, "{given}");
        }
        assert_eq!(Notices::read(b"KEQ"), None);
    }

    #[test]
    fn a_class_without_a_channel_type_is_not_published() {
        let has = |letters: &[u8], class| Notices::read(letters).unwrap().have(class);
        assert!(has(b"Kx", Class::Expired) && has(b"EAn", Class::New) && has(b"E$", Class::String));
        assert!(!has(b"A", Class::Generic) && !has(b"KEA", Class::New));
        assert!(has(b"Ka", Class::Array) && has(b"KA", Class::Array) && has(b"Kd", Class::Module));
        assert!(has(b"Kg$lshzxetd", Class::Array) && !has(b"Kg$lshzxet", Class::Array));
    }
}
