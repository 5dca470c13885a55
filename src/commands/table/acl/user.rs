//! An ACL user: its status, passwords and permissions.

use std::fmt;

use kvorum_protocol::cluster_version::{COMMANDS, ETCD, NEWEST, Rules};
use kvorum_protocol::request::Request;
use kvorum_protocol::resp::{Args, Arguments};

use super::etcd::ROOT_ROLE;
use super::selector::{STORED, Selector, check_pattern};
use super::{EtcdGrants, EtcdUse};
use crate::denials::{Denial, Reason};
use crate::glob::matches_ignore_case;
use crate::spec::CommandSpec;
use crate::table::resolve;

/// The start of the rule with the hash of the voters' `--password-file`. A leader writes it, and
/// `ACL LIST` omits it.
pub const PASSWORD_FILE: &str = "passwordfile#";

/// The prefix of an argon2id hash. Its parameters follow.
const ARGON2: &str = "$argon2id$";

/// No hash that kvorum makes is longer.
const HASH_BYTES_MAX: usize = 256;

/// The most passwords per user, because authentication may have to check all of them.
const PASSWORDS_MAX: usize = 8;

/// The start of a rule that adds a pattern for the names of Consul's services.
const SERVICE: &[u8] = b"service~";

/// The modifiers that take away all keys or all commands.
const RESETS: [&[u8]; 3] = [b"resetkeys", b"-@all", b"nocommands"];

/// Why an `ACL SETUSER` modifier is rejected. Displays as Redis's error text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModifierError {
    /// The modifier is malformed.
    Syntax,
    /// A command or category does not exist.
    Unknown,
    /// A key pattern after all keys are allowed.
    AllKeys,
    /// A channel pattern after all channels are allowed.
    AllChannels,
    /// The user does not have the password that is to be removed.
    NoPassword,
    /// An invalid password hash.
    Hash,
    /// `+config|get|x`.
    FirstArgument,
    /// More passwords than a user may have.
    TooManyPasswords,
    /// A pattern for etcd keys that is neither a key nor a prefix.
    EtcdPattern,
    /// A database that does not exist.
    Database,
}

impl fmt::Display for ModifierError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ModifierError::Syntax => "Syntax error",
            ModifierError::Unknown => "Unknown command or category name in ACL",
            ModifierError::AllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and \
                 does not have any effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            ModifierError::AllChannels => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                 does not have any effect. Try 'resetchannels' to start with an empty list of \
                 channels"
            }
            ModifierError::NoPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            ModifierError::Hash => {
                "The password hash must be exactly 64 characters and contain only lowercase \
                 hexadecimal characters"
            }
            ModifierError::Database => "The provided database ID is out of range",
            ModifierError::FirstArgument => "Allowing first-arg of a subcommand is not supported",
            ModifierError::TooManyPasswords => {
                "A user has at most 8 passwords; remove one that is not used any more"
            }
            ModifierError::EtcdPattern => {
                "A pattern for etcd keys must be a literal key, or a literal prefix followed by *"
            }
        })
    }
}

/// A user. A new one is off, has no password, and may do nothing.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct User {
    is_on: bool,
    /// `nopass`: any password is accepted.
    needs_no_password: bool,
    passwords: Vec<Box<str>>,
    /// The last hash that came from `--password-file`. It stays when that password is removed, so
    /// that the unchanged file does not add it again.
    file_password: Option<Box<str>>,
    root: Selector,
    others: Vec<Selector>,
    etcd: EtcdGrants,
    /// The rules that limit its changes of Consul's catalog to some services.
    services: Vec<Vec<u8>>,
}

/// Shows the permissions and omits the password hashes.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules = self.root.text();
        write!(f, "User({}, {})", if self.is_on { "on" } else { "off" }, rules.escape_ascii())
    }
}

impl User {
    /// Returns the unrestricted user that applies when no users are configured.
    #[must_use]
    pub fn unrestricted() -> User {
        let (is_on, needs_no_password, root) = (true, true, Selector::all());
        User { is_on, needs_no_password, root, ..User::default() }
    }

    /// Returns the `default` user as long as no `ACL SETUSER` has changed it. Only this user has
    /// the etcd keyspace without a rule, so that etcd clients work on a node without users.
    #[must_use]
    pub fn initial_default() -> User {
        User { etcd: EtcdGrants::all(), ..User::unrestricted() }
    }

    /// Parses the output of [`rules`](User::rules). Ignores unknown rules, which a later release
    /// may have written.
    #[must_use]
    pub fn parse(rules: &[u8]) -> User {
        let mut user = User::default();
        let mut rest = rules;
        while !rest.is_empty() {
            let end = if rest[0] == b'(' { b')' } else { b' ' };
            let at = rest.iter().position(|byte| *byte == end).unwrap_or(rest.len());
            let at = if end == b')' { (at + 1).min(rest.len()) } else { at };
            let _ = user.change_in(&rest[..at], STORED);
            rest = rest[at..].strip_prefix(b" ").unwrap_or(&rest[at..]);
        }
        user
    }

    /// Applies one `ACL SETUSER` modifier. Passwords must already be hashed.
    ///
    /// # Errors
    /// The modifier is invalid. The user is unchanged.
    pub fn change(&mut self, word: &[u8]) -> Result<(), ModifierError> {
        self.change_in(word, NEWEST)
    }

    /// Like [`change`](User::change), but accepts only the modifiers of a cluster version.
    pub(crate) fn change_in(
        &mut self,
        word: &[u8],
        cluster_version: u16,
    ) -> Result<(), ModifierError> {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let is_root = |user: &User| user.etcd.roles().iter().any(|role| role == ROOT_ROLE);
        let was_root = is_root(self);
        let isolates = Rules::of(cluster_version).isolates_applications;
        match word {
            b"" => {}
            // kvorum always validates a dump that it restores.
            _ if is("sanitize-payload") => {}
            _ if is("skip-sanitize-payload") && Rules::of(cluster_version).has_redis_acl => {}
            _ if is("on") => self.is_on = true,
            _ if is("off") => {
                self.is_on = false;
                self.etcd.needs_login.take_if(|needs_login| !*needs_login);
            }
            _ if isolates && is("etcdlogin") => self.etcd.needs_login = Some(true),
            _ if isolates && is("etcdnologin") => self.etcd.needs_login = Some(false),
            _ if isolates && is("allservices") => self.services.clear(),
            _ if isolates && word.to_ascii_lowercase().starts_with(SERVICE) => {
                let rule = check_pattern(word).map(|()| word.to_ascii_lowercase())?;
                self.services.retain(|known| *known != rule);
                self.services.push(rule);
            }
            _ if is("nopass") => {
                self.needs_no_password = true;
                self.passwords = Vec::new();
            }
            _ if is("resetpass") => {
                self.needs_no_password = false;
                self.passwords = Vec::new();
            }
            _ if is("clearselectors") => self.others.clear(),
            _ if is("reset") => {
                *self = User { file_password: self.file_password.take(), ..User::default() };
            }
            _ if Rules::of(cluster_version).stores_password_file
                && let Some(hash) = word.strip_prefix(PASSWORD_FILE.as_bytes()) =>
            {
                match cluster_version {
                    STORED => self.file_password = Some(checked_hash(hash)?.into()),
                    _ => self.set_file_password(checked_hash(hash)?),
                }
            }
            _ if Rules::of(cluster_version).has_etcd && is("resetetcd") => {
                self.etcd = EtcdGrants::default()
            }
            _ if Rules::of(cluster_version).has_etcd && EtcdGrants::is_rule(word) => {
                self.etcd.add(word)?
            }
            _ if Rules::of(cluster_version).administers_etcd && is("etcdauth") => {
                self.etcd.awaits_auth = true
            }
            _ if Rules::of(cluster_version).administers_etcd && EtcdGrants::is_change(word) => {
                self.etcd.change(word)?;
            }
            [b'#', hash @ ..] => self.add_password(hash, cluster_version)?,
            // Password hashing substitutes a bare `!` for a password that the user does not have.
            b"!" => return Err(ModifierError::NoPassword),
            [b'!', hash @ ..] => self.remove_password(hash)?,
            // An inner `)` would make the end of the stored selector ambiguous.
            [b'(', rules @ .., b')'] if rules.contains(&b')') => {
                return Err(ModifierError::Syntax);
            }
            [b'(', rules @ .., b')'] => {
                let mut selector = Selector::default();
                let mut rules = rules.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty());
                rules.try_for_each(|rule| selector.change(rule, cluster_version))?;
                self.others.push(selector);
            }
            _ => self.root.change(word, cluster_version)?,
        }
        // The role has made its user an administrator, who could grant it again.
        if was_root && !is_root(self) && self.is_unrestricted() {
            for rule in ["resetkeys", "resetchannels", "nocommands"] {
                self.change_in(rule.as_bytes(), cluster_version)?;
            }
        }
        Ok(())
    }

    /// Replaces the password of the former `--password-file` with that of a new one. Other
    /// passwords stay.
    pub fn set_file_password(&mut self, hash: &str) {
        if self.file_password() == Some(hash) {
            return;
        }
        let former = self.file_password.replace(hash.into());
        self.passwords.retain(|known| Some(known) != former.as_ref() && **known != *hash);
        self.passwords.push(hash.into());
        self.needs_no_password = false;
    }

    /// Returns the last hash that came from `--password-file`, even if it was removed since.
    /// A user that needs no password has none.
    #[must_use]
    pub fn file_password(&self) -> Option<&str> {
        self.file_password.as_deref().filter(|_| !self.needs_no_password)
    }

    fn add_password(&mut self, hash: &[u8], cluster_version: u16) -> Result<(), ModifierError> {
        let hash = checked_hash(hash)?;
        if !self.passwords.iter().any(|known| **known == *hash) {
            // The password of a file may be one more.
            if self.passwords.len() >= PASSWORDS_MAX && cluster_version != STORED {
                return Err(ModifierError::TooManyPasswords);
            }
            self.passwords.push(hash.into());
        }
        self.needs_no_password = false;
        Ok(())
    }

    fn remove_password(&mut self, hash: &[u8]) -> Result<(), ModifierError> {
        let hash = checked_hash(hash)?;
        let at = self.passwords.iter().position(|known| **known == *hash);
        self.passwords.remove(at.ok_or(ModifierError::NoPassword)?);
        Ok(())
    }

    /// Returns the modifiers that recreate this user.
    #[must_use]
    pub fn rules(&self) -> Vec<u8> {
        let mut text = self.flags().join(" ").into_bytes();
        for password in &self.passwords {
            text.extend_from_slice(b" #");
            text.extend_from_slice(password.as_bytes());
        }
        text.push(b' ');
        text.extend_from_slice(&self.root.text());
        for selector in &self.others {
            text.extend_from_slice(b" (");
            text.extend_from_slice(&selector.text());
            text.push(b')');
        }
        for rule in self.further_rules() {
            text.push(b' ');
            text.extend(rule);
        }
        if let Some(hash) = self.file_password() {
            text.extend_from_slice(format!(" {PASSWORD_FILE}{hash}").as_bytes());
        }
        text
    }

    /// Returns the rules for etcd and Consul.
    fn further_rules(&self) -> impl Iterator<Item = Vec<u8>> {
        self.etcd.rules().chain(self.services.iter().cloned())
    }

    /// Returns the root selector, and then the others.
    #[inline]
    pub(super) fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        [&self.root].into_iter().chain(&self.others)
    }

    /// Whether no rule limits it to some of Consul's services.
    #[must_use]
    pub fn has_all_services(&self) -> bool {
        self.services.is_empty() || self.services.iter().any(|rule| &rule[SERVICE.len()..] == b"*")
    }

    /// Whether its rules include a service of Consul's catalog.
    #[must_use]
    pub fn has_service(&self, name: &str) -> bool {
        let matches = |rule: &Vec<u8>| matches_ignore_case(&rule[SERVICE.len()..], name.as_bytes());
        self.services.is_empty() || self.services.iter().any(matches)
    }

    /// Returns the user as `ACL LIST` shows it: with zeros for the hash of `--password-file`, with
    /// which peers authenticate.
    #[must_use]
    pub fn listed(mut self) -> User {
        let hidden = self.file_password.take();
        for hash in self.passwords.iter_mut().filter(|hash| Some(&**hash) == hidden.as_ref()) {
            *hash = "0".repeat(64).into();
        }
        self
    }

    pub(crate) fn flags(&self) -> Vec<&'static str> {
        let flags = [(self.is_on, "on"), (!self.is_on, "off"), (self.needs_no_password, "nopass")];
        flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect()
    }

    /// Returns the commands, keys, channels and databases of each selector for `ACL GETUSER`.
    pub(crate) fn selectors(&self) -> impl ExactSizeIterator<Item = Vec<Vec<u8>>> {
        let shown = |of: &Selector| {
            let parts = [of.commands().into_bytes(), of.keys(), of.channels()];
            Vec::from_iter(parts.into_iter().chain(of.database_rule()))
        };
        let mut all: Vec<_> = self.all_selectors().map(shown).collect();
        let keys = Some(self.root.keys()).filter(|keys| !keys.is_empty());
        all[0][1] = keys.into_iter().chain(self.further_rules()).collect::<Vec<_>>().join(&b' ');
        all.into_iter()
    }

    /// Returns the user's permissions in the etcd keyspace.
    #[must_use]
    pub fn etcd(&self) -> &EtcdGrants {
        &self.etcd
    }

    /// Takes the etcd pattern `*` from the `default` user, as far as the `modifiers` that have
    /// changed `before` take the Redis keys, unless they grant it again. No operator has asked for
    /// the pattern with which that user starts.
    pub(super) fn narrow_initial_etcd_rule(&mut self, before: &User, modifiers: &[Vec<u8>]) {
        let mut granted = EtcdGrants::default();
        for rule in modifiers.iter().filter(|word| EtcdGrants::is_rule(word)) {
            granted.add(rule).expect("the modifiers have been applied");
        }
        // A user that lost its Redis keys below cluster version 12 still has the pattern.
        let is_reset = |word: &Vec<u8>| RESETS.iter().any(|it| word.eq_ignore_ascii_case(it));
        let resets = modifiers.iter().any(is_reset);
        for usage in [EtcdUse::Read, EtcdUse::Write] {
            let loses_keys =
                (resets || before.has_redis_keys(usage)) && !self.has_redis_keys(usage);
            if loses_keys && !granted.permit_all(usage) {
                self.etcd.revoke_whole_keyspace(usage);
            }
        }
    }

    /// Whether it may read, or write, all Redis keys.
    fn has_redis_keys(&self, usage: EtcdUse) -> bool {
        // Each use has two commands, so that denying a single command changes nothing else.
        let commands: [&[&[u8]]; 2] = match usage {
            EtcdUse::Read => [&[b"GET", b"*"], &[b"HGET", b"*", b"f"]],
            EtcdUse::Write => [&[b"SET", b"*", b"v"], &[b"HSET", b"*", b"f", b"v"]],
        };
        commands.iter().any(|words| self.permits_words(words, 0).is_ok())
    }

    /// Whether it may read or write all etcd keys, but not all Redis keys.
    #[must_use]
    pub fn has_wider_etcd_access(&self) -> bool {
        let is_wider = |usage| self.etcd.permit_all(usage) && !self.has_redis_keys(usage);
        is_wider(EtcdUse::Read) || is_wider(EtcdUse::Write)
    }

    /// Returns the user without the commands that administer the server.
    #[must_use]
    pub fn without_administration(mut self) -> User {
        [&mut self.root]
            .into_iter()
            .chain(&mut self.others)
            .for_each(Selector::deny_administration);
        self
    }

    /// Returns whether the root selector allows a command such as `get` or `config|get`.
    #[must_use]
    pub fn has_command(&self, name: &str) -> bool {
        self.root.has_command(name)
    }

    /// Returns whether any rule concerns Redis commands, keys or channels.
    #[must_use]
    pub fn has_redis_rules(&self) -> bool {
        self.root.text() != Selector::default().text() || !self.others.is_empty()
    }

    /// Revokes an etcd role, and returns whether the user had it.
    pub(super) fn revoke_role(&mut self, role: &[u8]) -> bool {
        self.etcd.revoke_role(role)
    }

    /// Returns whether the user is enabled.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns whether any password is accepted (`nopass`).
    #[must_use]
    pub fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// Whether it has `etcdlogin` and `nopass`. Such a `default` user must not administer, because
    /// an anonymous client could then create a user for the etcd port.
    #[must_use]
    pub fn closes_only_etcd(&self) -> bool {
        self.needs_no_password && self.etcd.needs_login == Some(true)
    }

    /// The hashes of its passwords: SHA-256 in hexadecimal, or the text form of argon2id.
    pub fn passwords(&self) -> impl ExactSizeIterator<Item = &str> {
        self.passwords.iter().map(|hash| &**hash)
    }

    /// Returns whether the user accepts every password that it accepted as `former`.
    #[must_use]
    pub fn has_passwords_of(&self, former: &User) -> bool {
        let has_all = former.passwords.iter().all(|hash| self.passwords.contains(hash));
        self.needs_no_password || !former.needs_no_password && has_all
    }

    /// Returns whether the user is unrestricted, so that checks can be skipped.
    #[must_use]
    pub fn is_unrestricted(&self) -> bool {
        self.root.allows_all() && self.has_all_services()
    }

    /// Checks that the user may run a command, which has at least a name. Unknown commands pass,
    /// since they fail later.
    ///
    /// # Errors
    /// The missing permission.
    pub fn permits(&self, args: Arguments<'_>, database: u8) -> Result<(), Denial> {
        resolve(args).map_or(Ok(()), |row| self.permits_row(row, args, database, NEWEST))
    }

    /// Like [`permits`](User::permits), for the words of a command.
    ///
    /// # Errors
    /// The missing permission.
    pub fn permits_words(&self, words: &[&[u8]], database: u8) -> Result<(), Denial> {
        let mut args = Args::new();
        words.iter().for_each(|word| args.add(word));
        self.permits(args.of(&[]), database)
    }

    /// Returns the patterns of the keys that the user may read in a database.
    pub fn read_patterns(&self, database: u8) -> impl Iterator<Item = &[u8]> {
        let selectors = self.all_selectors().filter(move |it| it.databases.has(database));
        selectors.flat_map(Selector::read_patterns)
    }

    /// Returns whether a key matches one of the user's [read patterns](User::read_patterns).
    #[must_use]
    pub fn may_read(&self, database: u8, key: &[u8]) -> bool {
        self.read_patterns(database).any(|pattern| crate::glob::matches(pattern, key))
    }

    /// Returns whether the user may subscribe to a channel or pattern.
    #[must_use]
    pub fn permits_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let mut selectors = self.all_selectors();
        selectors.any(|selector| selector.permits_channel(channel, is_pattern))
    }

    /// Whether a selector allows a command, whatever its keys and channels are.
    pub(super) fn permits_command(&self, row: &CommandSpec, args: Arguments<'_>) -> bool {
        self.all_selectors().any(|it| it.permits_command(row, args))
    }

    /// Whether a rule of the root selector denies exactly this command or subcommand.
    pub(super) fn denies_by_name(&self, name: &str) -> bool {
        self.root.denies_by_name(name)
    }

    pub(crate) fn permits_row(
        &self,
        row: &CommandSpec,
        args: Arguments<'_>,
        database: u8,
        cluster_version: u16,
    ) -> Result<(), Denial> {
        self.permits_effects(row, args, database, Rules::of(cluster_version))?;
        match row.name {
            // Every client must be able to find the group of its keys.
            "shard|map" | "shard|slots" | "shard|aware" => return Ok(()),
            "shard|status" | "shard|placement"
                if self.permits_request(&Request::Status).is_ok() =>
            {
                return Ok(());
            }
            _ => {}
        }
        // Report the denial of the selector that got furthest.
        let mut furthest = (Reason::Command, 0, row.name.as_bytes());
        for selector in self.all_selectors() {
            let Err(obstacle) = selector.permits(row, args, database, cluster_version) else {
                return Ok(());
            };
            if (obstacle.0, obstacle.1) > (furthest.0, furthest.1) {
                furthest = obstacle;
            }
        }
        if Rules::of(cluster_version).permits_discovery && self.permits_discovery(row, args) {
            return Ok(());
        }
        let (reason, _, object) = furthest;
        Err(Denial { reason, object: object.into() })
    }
}

/// Returns the lowest cluster version that accepts one word of `ACL SETUSER`, or [`COMMANDS`] if
/// none does. The word may be a selector or a part of one.
pub(crate) fn modifier_version(word: &[u8]) -> u16 {
    if EtcdGrants::is_rule(word) {
        return ETCD;
    }
    let word = word.strip_prefix(b"(").unwrap_or(word);
    let rules = word.strip_suffix(b")").unwrap_or(word).split(|byte| *byte == b' ');
    let first_version = |rule| {
        (COMMANDS..=NEWEST).find(|version| User::default().change_in(rule, *version).is_ok())
    };
    rules.filter_map(first_version).fold(COMMANDS, u16::max)
}

fn checked_hash(word: &[u8]) -> Result<&str, ModifierError> {
    str::from_utf8(word).ok().filter(|hash| is_hash(hash)).ok_or(ModifierError::Hash)
}

fn is_hash(word: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    let is_sha256 = word.len() == 64 && word.bytes().all(is_digit);
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"$+/=,.-".contains(&byte);
    is_sha256
        || word.starts_with(ARGON2) && word.len() <= HASH_BYTES_MAX && word.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::command::{Call, Command, Op};

    use super::*;

    const SHA256: &str = "2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";

    fn user(modifiers: &str) -> User {
        let mut user = User::default();
        modifiers.split(' ').for_each(|word| user.change(word.as_bytes()).unwrap());
        user
    }

    fn permits(user: &User, command: &str) -> bool {
        let mut args = Args::new();
        command.split(' ').for_each(|word| args.add(word.as_bytes()));
        user.permits(args.of(&[]), 0).is_ok()
    }

    #[test]
    fn rules_survive_being_written_and_read() {
        for (modifiers, expected) in [
            ("reset", "off resetchannels -@all".to_owned()),
            ("on nopass allkeys allchannels allcommands", "on nopass ~* &* +@all".into()),
            (
                "on ~a* %R~b* %W~c %R~c &x +@read -get +SET +config|get +select|0",
                "on ~a* %R~b* ~c resetchannels &x -@all +@read -get +set +config|get +select|0"
                    .into(),
            ),
            ("+get +@all -get -set +get", "off resetchannels +@all -set +get".into()),
        ] {
            let user = user(modifiers);
            assert_eq!(String::from_utf8(user.rules()).unwrap(), expected);
            assert_eq!(User::parse(&user.rules()), user);
        }
        let mut user = user("on +get ~a");
        user.change(format!("#{SHA256}").as_bytes()).unwrap();
        user.change(b"(+set %W~b c)").unwrap_err();
        user.change(b"(+set %W~b)").unwrap();
        user.change(b"#$argon2id$v=19$m=19456,t=2,p=1$c2FsdA$aGFzaA").unwrap();
        assert_eq!(User::parse(&user.rules()), user);
        assert!(!format!("{user:?}").contains("2d71"), "hashes show themselves nowhere");
    }

    #[test]
    fn a_password_file_replaces_only_its_own_password_and_only_when_it_changes() {
        let [first, second] = ["1", "2"].map(|digit| digit.repeat(64));
        let passwords = |rules: &str| {
            let user = User::parse(&user(rules).rules());
            assert!(!user.needs_no_password(), "{rules}");
            Vec::from_iter(user.passwords().map(str::to_owned))
        };
        let file = format!("{PASSWORD_FILE}{first}");
        assert_eq!(passwords(&format!("nopass {file}")), [&*first]);
        assert_eq!(passwords(&format!("{file} nopass {file}")), [&*first]);
        assert_eq!(passwords(&format!("{file} nopass #{SHA256} {file}")), [SHA256]);
        let rotated = passwords(&format!("{file} #{SHA256} {PASSWORD_FILE}{second}"));
        assert_eq!(rotated, [SHA256, &second]);
        for removal in ["resetpass", "reset", &format!("!{first}")] {
            assert_eq!(passwords(&format!("{file} {removal} #{SHA256} {file}")), [SHA256]);
        }
        let full =
            Vec::from_iter((2..10).map(|digit| format!("#{}", digit.to_string().repeat(64))));
        assert_eq!(passwords(&format!("{} {file}", full.join(" "))).len(), PASSWORDS_MAX + 1);
        assert_eq!(modifier_version(file.as_bytes()), 12);
    }

    #[test]
    fn each_command_is_judged_with_its_keys_and_channels() {
        let ada = user("on ~a* %R~r* &c* +@all -del -config +config|get");
        for (command, expected) in [
            ("get a1", true),
            ("get r", true),
            ("get b", false),
            ("set r 1", false),
            ("set a 1 get", true),
            ("mget a r b", false),
            ("del a", false),
            ("copy r a", true),
            ("copy a r", false),
            ("config get x", true),
            ("config set x 1", false),
            ("publish c1 x", true),
            ("publish d x", false),
            ("psubscribe c1*", false),
            ("psubscribe c*", true),
            ("eval x 2 a r", false),
            ("eval_ro x 2 a r", true),
            ("eval x 0", true),
            ("list a", true),
            ("list ab", true),
            ("list r1 withvalues", true),
            ("list b", false),
            ("ping", true),
        ] {
            assert_eq!(permits(&ada, command), expected, "{command}");
        }
        assert!(!permits(&user("on ~ab* +list"), "list a"), "there are others beside ab*");
        assert!(!permits(&user("on ~a*b +list"), "list a"));
    }

    #[test]
    fn a_script_is_permitted_again_only_in_the_name_of_its_user() {
        let still_permits = |user: &User, command: &str| {
            let (words, mut bytes): (Vec<_>, _) = (command.split(' ').collect(), Vec::new());
            Call::encode(0, words.into_iter().map(str::as_bytes), &mut bytes);
            let command = Command::new(Op::Call(Call::written(&bytes)));
            user.still_permits(b"ada", &Request::Write(command))
        };
        let ada = user("on ~a* +@all -@admin");
        for (command, expected) in [
            ("set a 1", true),
            ("set b 1", false),
            ("acl run ada eval x 1 a", true),
            ("acl run ada eval x 1 b", false),
            ("acl run bob eval x 1 a", false),
            ("eval x 1 a", false),
        ] {
            assert_eq!(still_permits(&ada, command), expected, "{command}");
        }
        assert!(still_permits(&User::unrestricted(), "eval x 1 a"));
        assert!(!still_permits(&user("off ~* &* +@all"), "set a 1"));
    }

    #[test]
    fn one_selector_has_to_allow_all_of_a_command() {
        let mut ada = user("on ~a +get");
        ada.change(b"(~b +set)").unwrap();
        for (command, expected) in [("get a", true), ("set b 1", true), ("set a 1", false)] {
            assert_eq!(permits(&ada, command), expected, "{command}");
        }
    }
}
