//! A user's permissions in the etcd keyspace. No other rule implies them.
//!
//! The rules mirror those for Redis keys: `etcd~pattern`, `etcd%R~pattern`, `etcd%W~pattern` and
//! `resetetcd`. A pattern is a key, or a prefix followed by `*`. etcd's requests name ranges of
//! keys, and only for such patterns can a check decide whether they cover a range.

use super::user::ModifierError;

/// The start of each rule that adds a pattern.
const RULE_PREFIX: &[u8] = b"etcd";

/// The operation for which a range is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdUse {
    /// Range, Watch, a comparison, or `prev_kv`.
    Read,
    /// Put or DeleteRange.
    Write,
}

/// The permissions for one key, or for all keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Grant {
    start: Box<[u8]>,
    is_prefix: bool,
    reads: bool,
    writes: bool,
}

impl Grant {
    fn allows(&self, usage: EtcdUse) -> bool {
        if usage == EtcdUse::Read { self.reads } else { self.writes }
    }

    fn contains(&self, key: &[u8]) -> bool {
        if self.is_prefix { key.starts_with(&self.start) } else { *key == *self.start }
    }

    /// Returns the first key after the grant; `None` if it extends to the end of the keyspace.
    fn end(&self) -> Option<Vec<u8>> {
        if !self.is_prefix {
            return Some([&self.start[..], &[0]].concat());
        }
        let last = self.start.iter().rposition(|byte| *byte < u8::MAX)?;
        Some([&self.start[..last], &[self.start[last] + 1]].concat())
    }
}

/// The etcd keys that a user may read and write. The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdGrants(Vec<Grant>);

impl EtcdGrants {
    /// Returns the permission to read and write all keys.
    pub(super) fn all() -> EtcdGrants {
        EtcdGrants(vec![Grant { start: [].into(), is_prefix: true, reads: true, writes: true }])
    }

    /// Whether a modifier of `ACL SETUSER` is meant to add a pattern.
    pub(super) fn is_rule(word: &[u8]) -> bool {
        word.split_at_checked(RULE_PREFIX.len()).is_some_and(|(start, rest)| {
            start.eq_ignore_ascii_case(RULE_PREFIX) && matches!(rest, [b'~' | b'%', ..])
        })
    }

    /// Applies a modifier for which [`is_rule`](EtcdGrants::is_rule) holds.
    pub(super) fn add(&mut self, word: &[u8]) -> Result<(), ModifierError> {
        let tilde = word.iter().position(|byte| *byte == b'~').ok_or(ModifierError::Syntax)?;
        let (reads, writes) = match &word[RULE_PREFIX.len()..tilde].to_ascii_uppercase()[..] {
            b"" | b"%RW" | b"%WR" => (true, true),
            b"%R" => (true, false),
            b"%W" => (false, true),
            _ => return Err(ModifierError::Syntax),
        };
        let pattern = &word[tilde + 1..];
        let (start, is_prefix) =
            pattern.strip_suffix(b"*").map_or((pattern, false), |it| (it, true));
        let is_literal = |byte: &u8| *byte > b' ' && !b"*?[\\".contains(byte);
        if pattern.is_empty() || !start.iter().all(is_literal) {
            return Err(ModifierError::EtcdPattern);
        }
        match self.0.iter_mut().find(|it| *it.start == *start && it.is_prefix == is_prefix) {
            Some(it) => (it.reads, it.writes) = (it.reads | reads, it.writes | writes),
            None => self.0.push(Grant { start: start.into(), is_prefix, reads, writes }),
        }
        Ok(())
    }

    /// Returns the modifiers that recreate the permissions.
    pub(super) fn rules(&self) -> impl Iterator<Item = Vec<u8>> {
        self.0.iter().map(|grant| {
            let sign: &[u8] = match (grant.reads, grant.writes) {
                (true, true) => b"~",
                (true, false) => b"%R~",
                (false, _) => b"%W~",
            };
            let star: &[u8] = if grant.is_prefix { b"*" } else { b"" };
            [RULE_PREFIX, sign, &grant.start, star].concat()
        })
    }

    /// Whether at least one key is granted for `usage`.
    #[must_use]
    pub fn permit_any(&self, usage: EtcdUse) -> bool {
        self.0.iter().any(|grant| grant.allows(usage))
    }

    /// Whether the whole keyspace is granted for `usage`.
    #[must_use]
    pub fn permit_all(&self, usage: EtcdUse) -> bool {
        self.0.iter().any(|grant| grant.allows(usage) && grant.start.is_empty())
    }

    /// Whether every key of a range is granted for `usage`. As in etcd's requests, an empty
    /// `range_end` selects `key` alone, and a single zero byte selects all keys from `key` on.
    #[must_use]
    pub fn permit(&self, usage: EtcdUse, key: &[u8], range_end: &[u8]) -> bool {
        let find = |key: &[u8]| self.0.iter().find(|it| it.allows(usage) && it.contains(key));
        let mut next = find(key);
        // Adjacent grants may cover a range together. Each step passes the end of one of them.
        while let Some(grant) = next.filter(|_| !range_end.is_empty()) {
            match grant.end() {
                Some(end) if range_end == [0] || *end < *range_end => next = find(&end),
                _ => break,
            }
        }
        next.is_some()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::cluster_version::ETCD;

    use super::EtcdUse::{Read, Write};
    use crate::acl::{ModifierError, User};

    #[test]
    fn a_range_must_lie_inside_the_grants() {
        let user = User::parse(b"on etcd~/a/* etcd%R~/b etcd%R~c* etcd%R~d* etcd%W~\xff*");
        for (usage, key, range_end, is_permitted) in [
            (Write, &b"/a/x"[..], &b""[..], true),
            (Read, b"/a/", b"/a0", true),
            (Read, b"/a/", b"/a0\0", false),
            (Read, b"/a", b"/a0", false),
            (Read, b"/a/", b"\0", false),
            (Read, b"/b", b"", true),
            (Read, b"/b", b"/b\0", true),
            (Read, b"/b", b"/c", false),
            (Write, b"/b", b"", false),
            (Read, b"c", b"e", true),
            (Write, b"\xff1", b"\0", true),
            (Read, b"\xff1", b"", false),
        ] {
            assert_eq!(user.etcd().permit(usage, key, range_end), is_permitted, "{key:?}");
        }
        assert!(!user.etcd().permit_all(Read));
        assert_eq!(User::parse(&user.rules()), user);
    }

    #[test]
    fn only_etcd_rules_grant_etcd_keys() {
        let mut user = User::parse(b"on ~* &* +@all allkeys");
        assert!(!user.etcd().permit_any(Read) && !user.etcd().permit_any(Write));
        assert_eq!(user.change_in(b"etcd~*", ETCD - 1), Err(ModifierError::Syntax));
        for invalid in ["etcd~", "etcd~a*b", "etcd~a?", "etcd~a b"] {
            assert_eq!(user.change(invalid.as_bytes()), Err(ModifierError::EtcdPattern));
        }
        assert_eq!(user.change(b"(etcd~*)"), Err(ModifierError::Syntax));
        user.change(b"ETCD%r~*").unwrap();
        assert!(user.etcd().permit_all(Read) && !user.etcd().permit_any(Write));
        user.change(b"resetetcd").unwrap();
        assert!(!user.etcd().permit_any(Read));
    }
}
