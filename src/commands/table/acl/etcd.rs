//! A user's permissions in the etcd keyspace. No other rule implies them.
//!
//! The rules mirror those for Redis keys: `etcd~pattern`, `etcd%R~pattern`, `etcd%W~pattern` and
//! `resetetcd`. A pattern is a key, or a prefix followed by `*`. etcd's requests name ranges of
//! keys, and only for such patterns can a check decide whether they cover a range.
//!
//! From cluster version 9 on, `etcd!pattern` removes a pattern, and `etcd+role` and `etcd-role`
//! grant and revoke a role. A role is a disabled user, whose patterns its users have too.
//! `etcdauth` marks a user that etcd's tools have created: as in etcd, it is restricted only once
//! authentication is required.
//!
//! From cluster version 10 on, `etcdlogin` and `etcdnologin` on the `default` user decide whether
//! the etcd port serves anonymous clients, whether or not the other ports do.

use super::user::ModifierError;

/// The start of the name of the user that stores a role.
pub const ROLE_PREFIX: &str = "etcd-role:";

/// The role that has all keys, even without a user that stores it.
pub const ROOT_ROLE: &str = "root";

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
pub struct Grant {
    start: Box<[u8]>,
    is_prefix: bool,
    reads: bool,
    writes: bool,
}

impl Grant {
    /// Returns the grant for the `key` and `range_end` of a request, if a pattern can express them.
    #[must_use]
    pub fn of_range(key: &[u8], range_end: &[u8], reads: bool, writes: bool) -> Option<Grant> {
        let start = if key == [0] && range_end == [0] { &[] } else { key };
        let grants =
            [false, true].map(|is_prefix| Grant { start: start.into(), is_prefix, reads, writes });
        let grant = grants.into_iter().find(|grant| grant.range().1 == range_end)?;
        (start.iter().all(is_literal) && !grant.pattern().is_empty()).then_some(grant)
    }

    /// Returns its keys as the `key` and `range_end` of a request.
    #[must_use]
    pub fn range(&self) -> (&[u8], Vec<u8>) {
        let range_end = if self.is_prefix { self.end().unwrap_or(vec![0]) } else { Vec::new() };
        (if self.start.is_empty() { &[0] } else { &self.start }, range_end)
    }

    fn pattern(&self) -> Vec<u8> {
        [&self.start[..], if self.is_prefix { b"*" } else { b"" }].concat()
    }

    /// Returns the modifier that adds it.
    #[must_use]
    pub fn rule(&self) -> Vec<u8> {
        let sign: &[u8] = match (self.reads, self.writes) {
            (true, true) => b"~",
            (true, false) => b"%R~",
            (false, _) => b"%W~",
        };
        [RULE_PREFIX, sign, &self.pattern()].concat()
    }

    /// Returns the modifier that removes its pattern.
    #[must_use]
    pub fn removal(&self) -> Vec<u8> {
        [RULE_PREFIX, b"!", &self.pattern()].concat()
    }

    /// Whether it permits an operation.
    #[must_use]
    pub fn allows(&self, usage: EtcdUse) -> bool {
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
        Grant::end_of_prefix(&self.start)
    }

    /// Returns the first key after all keys with a prefix, if there is one.
    #[must_use]
    pub fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
        Some([&prefix[..last], &[prefix[last] + 1]].concat())
    }
}

fn is_literal(byte: &u8) -> bool {
    *byte > b' ' && !b"*?[\\".contains(byte)
}

/// Returns the character after the prefix of a modifier.
fn sign_of(word: &[u8]) -> Option<u8> {
    let (start, rest) = word.split_at_checked(RULE_PREFIX.len())?;
    rest.first().copied().filter(|_| start.eq_ignore_ascii_case(RULE_PREFIX))
}

/// The etcd keys that a user may read and write. The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdGrants {
    grants: Vec<Grant>,
    /// In order. Their keys count only in the result of [`with_roles`](EtcdGrants::with_roles).
    roles: Vec<String>,
    /// `etcdauth`.
    pub(super) awaits_auth: bool,
    /// `etcdlogin` or `etcdnologin`.
    pub(super) needs_login: Option<bool>,
}

impl EtcdGrants {
    /// Returns the permission to read and write all keys.
    #[must_use]
    pub fn all() -> EtcdGrants {
        let all = Grant { start: [].into(), is_prefix: true, reads: true, writes: true };
        EtcdGrants { grants: vec![all], ..EtcdGrants::default() }
    }

    /// Returns the permissions, without those of the roles.
    #[must_use]
    pub fn grants(&self) -> &[Grant] {
        &self.grants
    }

    /// Returns the names of the roles, in order.
    #[must_use]
    pub fn roles(&self) -> &[String] {
        &self.roles
    }

    /// Whether the user acts as `default` while that serves anonymous clients the whole keyspace.
    #[must_use]
    pub fn awaits_auth(&self) -> bool {
        self.awaits_auth
    }

    /// Returns whether etcd's authentication is enabled, if that differs from the other ports.
    #[must_use]
    pub fn needs_login(&self) -> Option<bool> {
        self.needs_login
    }

    /// Adds the permissions of the roles. `of_user` returns those of the user with a name.
    #[must_use]
    pub fn with_roles<'a>(&self, of_user: impl Fn(&str) -> Option<&'a EtcdGrants>) -> EtcdGrants {
        if self.roles.iter().any(|role| role == ROOT_ROLE) {
            return EtcdGrants::all();
        }
        let mut all = self.clone();
        for role in self.roles.iter().filter_map(|role| of_user(&[ROLE_PREFIX, role].concat())) {
            all.grants.extend_from_slice(&role.grants);
        }
        all
    }

    /// Whether a modifier of `ACL SETUSER` is meant to add a pattern.
    pub(super) fn is_rule(word: &[u8]) -> bool {
        matches!(sign_of(word), Some(b'~' | b'%'))
    }

    /// Whether a modifier is meant to remove a pattern, or to grant or revoke a role.
    pub(super) fn is_change(word: &[u8]) -> bool {
        matches!(sign_of(word), Some(b'!' | b'+' | b'-'))
    }

    /// Applies a modifier for which [`is_change`](EtcdGrants::is_change) holds.
    pub(super) fn change(&mut self, word: &[u8]) -> Result<(), ModifierError> {
        let operand = &word[RULE_PREFIX.len() + 1..];
        if operand.is_empty() || operand.iter().any(|byte| *byte <= b' ') {
            return Err(ModifierError::Syntax);
        }
        match sign_of(word) {
            Some(b'!') => self.grants.retain(|grant| grant.pattern() != operand),
            Some(b'-') => _ = self.revoke_role(operand),
            _ => {
                let role = str::from_utf8(operand).map_err(|_| ModifierError::Syntax)?;
                if let Err(at) = self.roles.binary_search_by(|other| other.as_str().cmp(role)) {
                    self.roles.insert(at, role.to_owned());
                }
            }
        }
        Ok(())
    }

    /// Removes one operation from the pattern `*`.
    pub(super) fn revoke_whole_keyspace(&mut self, usage: EtcdUse) {
        for grant in self.grants.iter_mut().filter(|grant| grant.start.is_empty()) {
            grant.reads &= usage != EtcdUse::Read;
            grant.writes &= usage != EtcdUse::Write;
        }
        self.grants.retain(|grant| grant.reads || grant.writes);
    }

    pub(super) fn revoke_role(&mut self, role: &[u8]) -> bool {
        self.roles.extract_if(.., |other| other.as_bytes() == role).count() > 0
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
        if pattern.is_empty() || !start.iter().all(is_literal) {
            return Err(ModifierError::EtcdPattern);
        }
        match self.grants.iter_mut().find(|it| *it.start == *start && it.is_prefix == is_prefix) {
            Some(it) => {
                it.reads |= reads;
                it.writes |= writes;
            }
            None => self.grants.push(Grant { start: start.into(), is_prefix, reads, writes }),
        }
        Ok(())
    }

    /// Returns the modifiers that recreate the permissions.
    pub(super) fn rules(&self) -> impl Iterator<Item = Vec<u8>> {
        let roles = self.roles.iter().map(|role| [RULE_PREFIX, b"+", role.as_bytes()].concat());
        self.grants
            .iter()
            .map(Grant::rule)
            .chain(roles)
            .chain(self.awaits_auth.then(|| b"etcdauth".into()))
            .chain(self.needs_login.map(|it| if it { "etcdlogin" } else { "etcdnologin" }.into()))
    }

    /// Whether at least one key is granted for `usage`.
    #[must_use]
    pub fn permit_any(&self, usage: EtcdUse) -> bool {
        self.grants.iter().any(|grant| grant.allows(usage))
    }

    /// Whether the whole keyspace is granted for `usage`.
    #[must_use]
    pub fn permit_all(&self, usage: EtcdUse) -> bool {
        self.grants.iter().any(|grant| grant.allows(usage) && grant.start.is_empty())
    }

    /// Whether every key of a range is granted for `usage`. As in etcd's requests, an empty
    /// `range_end` selects `key` alone, and a single zero byte selects all keys from `key` on.
    #[must_use]
    pub fn permit(&self, usage: EtcdUse, key: &[u8], range_end: &[u8]) -> bool {
        let find = |key: &[u8]| self.grants.iter().find(|it| it.allows(usage) && it.contains(key));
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
    use crate::table::acl::{ModifierError, User};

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
    fn roles_add_their_patterns_from_cluster_version_9_on() {
        let role = User::parse(b"etcd%R~a* etcd~b etcd~c etcd!b");
        let mut user = User::parse(b"on etcd+web etcd+app etcd+app etcd+gone etcd-gone");
        assert_eq!(user.etcd().roles(), ["app", "web"]);
        assert_eq!(User::parse(&user.rules()), user);
        let all = user.etcd().with_roles(|name| (name == "etcd-role:app").then(|| role.etcd()));
        assert_eq!([b"a", b"b", b"c"].map(|key| all.permit(Read, key, b"")), [true, false, true]);
        assert!(!user.etcd().permit_any(Read));
        assert_eq!(user.change_in(b"etcd+root", ETCD), Err(ModifierError::Syntax));
        assert_eq!(user.change(b"etcd+a b"), Err(ModifierError::Syntax));
        user.change(b"etcd+root").unwrap();
        assert!(user.etcd().with_roles(|_| None).permit_all(Write));
    }

    #[test]
    fn only_keys_and_prefixes_become_patterns() {
        for (key, range_end, rule) in [
            ("a", "", Some("etcd~a")),
            ("/a/", "/a0", Some("etcd~/a/*")),
            ("\0", "\0", Some("etcd~*")),
            ("a", "c", None),
            ("a", "\0", None),
            ("a*", "", None),
            ("", "", None),
        ] {
            let grant = super::Grant::of_range(key.as_bytes(), range_end.as_bytes(), true, true);
            assert_eq!(grant.as_ref().map(super::Grant::rule), rule.map(Vec::from), "{key:?}");
            grant.inspect(|it| assert_eq!(it.range(), (key.as_bytes(), range_end.into())));
        }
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
