//! An ACL selector: a set of rules on commands, keys and channels.

use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::resp::{Args, Arguments};

use super::categories_in;
use super::databases::{Databases, changes_shared_code};
use super::user::ModifierError;
use crate::consul::Verb;
use crate::denials::Reason;
use crate::glob;
use crate::spec::CommandSpec;
use crate::spec::flag::Flag;
use crate::spec::key_spec::KeyUse;
use crate::spec::traits::Role;
use crate::table::absent::absent_rows;
use crate::table::find;

/// Stands for the cluster version of stored rules. Their names were checked when they were set.
pub(super) const STORED: u16 = u16::MAX;

/// Keys that may be used.
#[derive(Clone, PartialEq, Eq)]
struct KeyPattern {
    reads: bool,
    writes: bool,
    pattern: Box<[u8]>,
}

/// A set of permissions. The default allows nothing.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Selector {
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Box<[u8]>>,
    pub(super) databases: Databases,
    /// Allows all commands, including those of later releases, unless `rules` override it.
    all_commands: bool,
    /// `+get`, `-@write`, `+config|get`, `+select|0`. The last matching rule wins.
    rules: Vec<Box<str>>,
}

/// The reason for a denial, the position of the denied argument, and the denied object.
pub(super) type Obstacle<'a> = (Reason, usize, &'a [u8]);

impl Selector {
    /// One that allows everything.
    pub(super) fn all() -> Selector {
        Selector { all_keys: true, all_channels: true, all_commands: true, ..Selector::default() }
    }

    /// Returns whether the selector allows everything, so that checks can be skipped.
    pub(super) fn allows_all(&self) -> bool {
        self.has_all_keys() && self.all_channels && self.all_commands && self.rules.is_empty()
    }

    /// Whether it has all keys of all databases.
    pub(super) fn has_all_keys(&self) -> bool {
        self.all_keys && self.databases.has_all()
    }

    /// Applies one modifier, as Redis does. A rule may only name what `cluster_version` has.
    pub(super) fn change(
        &mut self,
        word: &[u8],
        cluster_version: u16,
    ) -> Result<(), ModifierError> {
        let is =
            |names: &[&str]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        if is(&["allkeys", "~*"]) {
            self.all_keys = true;
            self.keys = Vec::new();
        } else if is(&["resetkeys"]) {
            self.all_keys = false;
            self.keys = Vec::new();
        } else if is(&["allchannels", "&*"]) {
            self.all_channels = true;
            self.channels = Vec::new();
        } else if is(&["resetchannels"]) {
            self.all_channels = false;
            self.channels = Vec::new();
        } else if is(&["allcommands", "+@all"]) {
            self.all_commands = true;
            self.rules = Vec::new();
        } else if is(&["nocommands", "-@all"]) {
            self.all_commands = false;
            self.rules = Vec::new();
        } else if is(&["alldbs"]) && Rules::of(cluster_version).has_redis_acl {
            self.databases = Databases::default();
        } else if Rules::of(cluster_version).isolates_applications
            && let Some(databases) = Databases::parse(word)
        {
            self.databases = databases?;
        } else {
            match word {
                [b'~' | b'%', ..] => self.add_keys(word)?,
                [b'&', channel @ ..] => self.add_channel(channel)?,
                [sign @ (b'+' | b'-'), name @ ..] => {
                    self.add_rule(*sign == b'+', name, cluster_version)?
                }
                _ => return Err(ModifierError::Syntax),
            }
        }
        Ok(())
    }

    fn add_keys(&mut self, word: &[u8]) -> Result<(), ModifierError> {
        if self.all_keys {
            return Err(ModifierError::AllKeys);
        }
        let (mut reads, mut writes, mut pattern) = (true, true, &word[1..]);
        if word[0] == b'%' {
            reads = false;
            writes = false;
            while let Some((letter, rest)) = pattern.split_first() {
                pattern = rest;
                match letter {
                    b'R' | b'r' if !reads => reads = true,
                    b'W' | b'w' if !writes => writes = true,
                    b'~' if reads || writes => break,
                    _ => return Err(ModifierError::Syntax),
                }
            }
        }
        check_pattern(pattern)?;
        match self.keys.iter_mut().find(|known| *known.pattern == *pattern) {
            Some(known) => {
                known.reads |= reads;
                known.writes |= writes;
            }
            None => self.keys.push(KeyPattern { reads, writes, pattern: pattern.into() }),
        }
        Ok(())
    }

    fn add_channel(&mut self, pattern: &[u8]) -> Result<(), ModifierError> {
        if self.all_channels {
            return Err(ModifierError::AllChannels);
        }
        check_pattern(pattern)?;
        if !self.channels.iter().any(|known| **known == *pattern) {
            self.channels.push(pattern.into());
        }
        Ok(())
    }

    fn add_rule(
        &mut self,
        allows: bool,
        name: &[u8],
        cluster_version: u16,
    ) -> Result<(), ModifierError> {
        let name = str::from_utf8(name).map_err(|_| ModifierError::Unknown)?.to_ascii_lowercase();
        if cluster_version != STORED {
            check_rule(allows, &name, cluster_version)?;
        }
        // The new rule supersedes earlier rules for the same command.
        self.rules.retain(|rule| {
            let before = rule[1..].strip_prefix(&name[..]);
            before.is_none_or(|rest| !rest.is_empty() && !rest.starts_with('|'))
        });
        let sign = if allows { '+' } else { '-' };
        self.rules.push(format!("{sign}{name}").into());
        Ok(())
    }

    /// Denies the category `@admin`, except for the reports that client libraries ask for.
    pub(super) fn deny_administration(&mut self) {
        let kept =
            ["client|list", "config|get", "role"].into_iter().filter(|name| self.has_command(name));
        let kept = Vec::from_iter(kept.map(|name| format!("+{name}").into()));
        self.rules.push("-@admin".into());
        self.rules.extend(kept);
    }

    /// Whether it allows a command such as `get` or `config|get`, whatever its keys are.
    pub(super) fn has_command(&self, name: &str) -> bool {
        let row = find(name.as_bytes(), NEWEST);
        row.is_some_and(|row| self.permits_command(row, Args::new().of(&[])))
    }

    /// Whether a command passes with its arguments.
    pub(super) fn permits<'a>(
        &self,
        row: &CommandSpec,
        args: Arguments<'a>,
        database: u8,
        cluster_version: u16,
    ) -> Result<(), Obstacle<'a>> {
        if !self.permits_command(row, args) {
            return Err((Reason::Command, 0, row.name.as_bytes()));
        }
        if row.about.role == Role::UsesKeysByVerb {
            row.keys(args).try_for_each(|(at, _)| self.permits_read(args.rest(at - 1)))?;
        }
        if !self.databases.has_all() {
            self.databases.permit(row, args, database).map_err(|it| (Reason::Database, 0, it))?;
            if changes_shared_code(row, args) && !self.grants_by_name(row) {
                return Err((Reason::Command, 0, row.name.as_bytes()));
            }
        }
        // `+backup` suffices alone. A category such as `+@admin` must not reveal further keys.
        if row.has(Flag::GrantedByName) && self.grants_by_name(row) {
            return Ok(());
        }
        if !self.all_keys && !row.hides_keys(args, cluster_version) {
            if matches!(row.name, "flushdb" | "flushall" | "swapdb")
                && Rules::of(cluster_version).guards_flushes
                && !(self.permits_prefix(b"", true) || self.grants_by_name(row))
            {
                return Err((Reason::Command, 0, row.name.as_bytes()));
            }
            let needs_read = row.needed_read_permission_in(cluster_version);
            for (at, usage) in row.keys(args).filter(|(_, usage)| *usage != KeyUse::NotKey) {
                let usage = if needs_read { KeyUse::ReadUpdate } else { usage };
                let is_permitted = match row.about.role {
                    Role::UsesKeysByVerb => self.permits_verb(args.get(at - 1), args.get(at)),
                    _ => self.permits_key(args.get(at), usage),
                };
                if !is_permitted {
                    return Err((Reason::Key, at, args.get(at)));
                }
            }
            if let Some(prefix) =
                prefix(row, args).filter(|prefix| !self.permits_prefix(prefix, false))
            {
                return Err((Reason::Key, 1, prefix));
            }
        }
        if !self.all_channels {
            // Applications that share a store choose their own patterns. A node delivers only the
            // messages of permitted channels.
            let may_overlap = !self.databases.has_all() && Rules::of(cluster_version).hides_names;
            each_channel(row, args, |at, channel, is_pattern| {
                let overlaps =
                    || self.channels.iter().any(|known| glob::may_overlap(known, channel));
                match self.permits_channel(channel, is_pattern)
                    || is_pattern && may_overlap && overlaps()
                {
                    true => Ok(()),
                    false => Err((Reason::Channel, at, channel)),
                }
            })?;
        }
        Ok(())
    }

    /// Whether a rule allows this command or its parent, and not just its category.
    fn grants_by_name(&self, row: &CommandSpec) -> bool {
        let mut names = self.rules.iter().filter_map(|rule| rule.strip_prefix('+'));
        names.any(|name| name == row.name || Some(name) == row.parent_name())
    }

    /// Whether a rule denies exactly this command or subcommand, and not its category.
    pub(super) fn denies_by_name(&self, name: &str) -> bool {
        self.rules.iter().any(|rule| rule.strip_prefix('-') == Some(name))
    }

    pub(super) fn permits_command(&self, row: &CommandSpec, args: Arguments<'_>) -> bool {
        if self.rules.is_empty() {
            return self.all_commands;
        }
        let parent = row.parent_name();
        let last = self.rules.iter().rev().find_map(|rule| {
            if row.about.role == Role::WritesCatalog && &**rule == "-@write" {
                return Some(false);
            }
            let (sign, name) = rule.split_at(1);
            rule_matches(name, (row, parent), args).then_some(sign == "+")
        });
        last.unwrap_or(self.all_commands)
    }

    fn permits_key(&self, key: &[u8], usage: KeyUse) -> bool {
        self.keys.iter().any(|KeyPattern { reads, writes, pattern }| {
            (*reads || !usage.reads())
                && (*writes || !usage.writes())
                && glob::matches(pattern, key)
        })
    }

    /// Returns the patterns of the keys that may be read.
    pub(super) fn read_patterns(&self) -> impl Iterator<Item = &[u8]> {
        self.patterns(|known| known.reads)
    }

    /// Returns the patterns of the keys that may be written.
    pub(super) fn write_patterns(&self) -> impl Iterator<Item = &[u8]> {
        self.patterns(|known| known.writes)
    }

    fn patterns(&self, is_wanted: fn(&&KeyPattern) -> bool) -> impl Iterator<Item = &[u8]> {
        let patterns = self.keys.iter().filter(is_wanted).map(|known| &*known.pattern);
        patterns.chain(self.all_keys.then_some(&b"*"[..]))
    }

    /// Requires `GET` or `LIST` for an operation that returns values, even beside a write.
    fn permits_read(&self, operation: Arguments<'_>) -> Result<(), Obstacle<'static>> {
        let name: &[u8] = match Verb::parse(operation.get(0)) {
            Some(Verb::Get | Verb::GetOrEmpty) => b"get",
            Some(Verb::GetTree) => b"list",
            _ => return Ok(()),
        };
        let is_permitted = find(name, NEWEST).is_some_and(|it| self.permits_command(it, operation));
        if is_permitted { Ok(()) } else { Err((Reason::Command, 1, name)) }
    }

    fn permits_verb(&self, verb: &[u8], key: &[u8]) -> bool {
        match Verb::parse(verb).unwrap_or_default() {
            verb if verb.is_tree() => self.permits_prefix(key, verb.writes()),
            verb if verb.writes() => self.permits_key(key, KeyUse::Overwrite),
            _ => self.permits_key(key, KeyUse::Read),
        }
    }

    /// Returns whether all keys with this prefix are readable, or else writable. Only a literal
    /// pattern with a trailing `*` can grant that.
    pub(super) fn permits_prefix(&self, prefix: &[u8], writes: bool) -> bool {
        self.patterns(if writes { |it| it.writes } else { |it| it.reads }).any(|pattern| {
            pattern.strip_suffix(b"*").is_some_and(|start| {
                !start.iter().any(|byte| b"*?[\\".contains(byte)) && prefix.starts_with(start)
            })
        })
    }

    /// A pattern must equal one of the user's patterns, because what else it matches is unknown.
    pub(super) fn permits_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let mut channels = self.channels.iter();
        self.all_channels
            || channels.any(|known| match is_pattern {
                true => **known == *channel,
                false => glob::matches(known, channel),
            })
    }

    /// `+@all -get`.
    pub(super) fn commands(&self) -> String {
        let all = if self.all_commands { "+@all" } else { "-@all" };
        self.rules.iter().fold(all.to_owned(), |text, rule| text + " " + rule)
    }

    /// `~a* %R~b*`.
    pub(super) fn keys(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".into();
        }
        let patterns = self.keys.iter().map(|KeyPattern { reads, writes, pattern }| {
            let sign: &[u8] = match (reads, writes) {
                (true, true) => b"~",
                (true, false) => b"%R~",
                (false, _) => b"%W~",
            };
            [sign, pattern].concat()
        });
        patterns.collect::<Vec<_>>().join(&b' ')
    }

    /// `&a*`.
    pub(super) fn channels(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".into();
        }
        let patterns = self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat());
        patterns.collect::<Vec<_>>().join(&b' ')
    }

    /// `db=1,2`. Returns `None` for all databases, because Redis has no such rule.
    pub(super) fn database_rule(&self) -> Option<Vec<u8>> {
        (!self.databases.has_all()).then(|| self.databases.to_string().into())
    }

    /// Returns the modifiers that recreate this selector.
    pub(super) fn text(&self) -> Vec<u8> {
        let resets: &[u8] = if self.all_channels { b"" } else { b"resetchannels" };
        let databases = self.database_rule().unwrap_or_default();
        let parts =
            [self.keys(), resets.into(), self.channels(), databases, self.commands().into_bytes()];
        let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        parts.join(&b' ')
    }
}

pub(super) fn check_pattern(pattern: &[u8]) -> Result<(), ModifierError> {
    let is_plain = |byte: &u8| !byte.is_ascii_whitespace() && *byte != 0 && *byte != 0x0b;
    if pattern.iter().all(is_plain) { Ok(()) } else { Err(ModifierError::Syntax) }
}

/// Checks that a rule names something that exists under a cluster version: `get`, `@read`,
/// `config|get`, or a command with its first argument, `select|0`.
fn check_rule(allows: bool, name: &str, cluster_version: u16) -> Result<(), ModifierError> {
    let absent = || absent_rows(cluster_version);
    let exists = |name: &str| {
        find(name.as_bytes(), cluster_version).is_some() || absent().any(|row| row.name == name)
    };
    if let Some(category) = name.strip_prefix('@') {
        let is_known = categories_in(cluster_version).contains(&category)
            || absent().any(|row| row.is_in(name));
        return if is_known { Ok(()) } else { Err(ModifierError::Unknown) };
    }
    if exists(name) {
        return Ok(());
    }
    let split = name.rsplit_once('|').filter(|(command, _)| allows && exists(command));
    let (command, word) = split.ok_or(ModifierError::Unknown)?;
    let has_subcommands = match find(command.as_bytes(), cluster_version) {
        Some(row) => !row.subcommands(cluster_version).is_empty(),
        None => absent().any(|row| row.parent_name() == Some(command)),
    };
    match has_subcommands {
        _ if command.contains('|') => Err(ModifierError::FirstArgument),
        _ if word.is_empty() => Err(ModifierError::Syntax),
        true => Err(ModifierError::Unknown),
        false => Ok(()),
    }
}

/// Returns whether a rule matches a command with these arguments.
fn rule_matches(
    name: &str,
    (row, parent): (&CommandSpec, Option<&str>),
    args: Arguments<'_>,
) -> bool {
    if name.starts_with('@') {
        let parent = || parent.and_then(|parent| find(parent.as_bytes(), NEWEST));
        return row.is_in(name) || parent().is_some_and(|parent| parent.is_in(name));
    }
    // `CONFIG REPLICATE` does a part of what `CONFIG SET` does, so it must not bypass its rule.
    let is_config_set = row.about.role == Role::ReplicatesSettings && name == "config|set";
    if name == row.name || Some(name) == parent || is_config_set {
        return true;
    }
    let first = name.strip_prefix(row.name).and_then(|rest| rest.strip_prefix('|'));
    first.is_some_and(|first| args.len() > 1 && args.get(1).eq_ignore_ascii_case(first.as_bytes()))
}

// Extracts the channels and key prefixes that a command accesses.

/// Calls `each` with a command's channels and whether they are patterns, until it fails.
pub(super) fn each_channel<'a, E>(
    row: &CommandSpec,
    args: Arguments<'a>,
    mut each: impl FnMut(usize, &'a [u8], bool) -> Result<(), E>,
) -> Result<(), E> {
    let are_patterns = row.has(Flag::ChannelPatterns);
    let last = match are_patterns || row.has(Flag::Channels) {
        true => args.len() - 1,
        false => usize::from(row.has(Flag::OneChannel) && args.len() > 1),
    };
    (1..=last).try_for_each(|at| each(at, args.get(at), are_patterns))
}

/// Returns the prefix of the keys that a command reads without naming them.
pub(super) fn prefix<'a>(row: &CommandSpec, args: Arguments<'a>) -> Option<&'a [u8]> {
    if row.has(Flag::AllKeys) || row.about.reads_unnamed_keys.is_some_and(|reads| reads(args)) {
        return Some(b"");
    }
    row.has(Flag::KeyPrefix).then(|| args.from(1).next().unwrap_or_default())
}
