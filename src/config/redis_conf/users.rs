//! Converts `requirepass`, `user`, `aclfile` and `rename-command` to `ACL SETUSER` commands.
//!
//! Users are replicated state, so the commands run after the first start. Until then
//! `password_file` protects a server that needed authentication in Redis.

use std::collections::HashSet;

use kvorum_commands::acl::{DEFAULT, ModifierError, User, administers};
use kvorum_protocol::limits::{USER_BYTES_MAX, USERS_MAX};
use sha2::{Digest as _, Sha256};

use super::source::{ConvertError, Directive, Directives};
use super::{Conversion, equivalents};

/// The `password_file` of a converted configuration. The server does not start without the file.
pub(super) const PASSWORD_FILE: &str = "/etc/kvorum/default.password";

/// The commands that ACL rules cannot deny.
const ALWAYS_ALLOWED: [&[u8]; 4] = [b"auth", b"hello", b"quit", b"reset"];

/// The rules that the configuration adds to those of every user.
#[derive(Default)]
struct Common {
    /// `acl-pubsub-default allchannels`.
    has_all_channels: bool,
    /// One rule such as `-flushall` for each `rename-command`.
    denials: Vec<Vec<u8>>,
}

/// A user, and the rules that create it.
struct Account {
    name: String,
    rules: Vec<Vec<u8>>,
    user: User,
}

/// The access of clients that do not authenticate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Anonymous {
    Refused,
    Restricted,
    Unrestricted,
}

/// Converts the users.
pub(super) fn convert(
    directives: &mut Directives,
    conversion: &mut Conversion,
) -> Result<Anonymous, ConvertError> {
    let common = Common::take(directives, conversion)?;
    let password = directives.take_set("requirepass");
    let (mut accounts, mut default) = (Vec::new(), None);
    for line in user_lines(directives)? {
        let account = Account::declared(&line, &common, conversion)?;
        match account.name == DEFAULT {
            true => default = Some((account, line)),
            false => accounts.push(account),
        }
    }
    let (default, is_open) = match default {
        Some((default, line)) => {
            if let Some(password) = &password {
                conversion
                    .differs(password, "has no effect, as in Redis, because of `user default`");
            }
            let is_open = protect(&default.user, &line, conversion);
            (Some(default), is_open)
        }
        None => (implicit_default(password.as_ref(), &common, conversion)?, password.is_none()),
    };
    let is_restricted = default.as_ref().is_some_and(|it| !it.user.is_unrestricted());
    if is_restricted {
        conversion.differs(
            "user default",
            "it has full access until you run the ACL commands; run them before clients connect",
        );
    }
    if let Some(default) = default {
        // The commands run as `default`, so it must lose its permissions last.
        accounts.push(default);
        if !accounts.iter().any(|account| administers(&account.user)) {
            conversion.differs(
                "user default",
                "no user could run ACL SETUSER any more, so kvorum refuses the last ACL command; \
                 first run `kvorum user add admin --admin`",
            );
        }
    }
    if accounts.iter().any(|account| !account.user.is_unrestricted()) {
        conversion.differs(
            "user",
            "the ACL commands also deny kvorum's own commands to a user that lacks their \
             equivalents, such as LIST and EXPORT without SCAN, and BACKUP without SYNC",
        );
    }
    conversion.commands.extend(accounts.iter().map(Account::command));
    Ok(match (is_open, is_restricted) {
        (false, _) => Anonymous::Refused,
        (true, true) => Anonymous::Restricted,
        (true, false) => Anonymous::Unrestricted,
    })
}

/// Returns the `user` lines of the configuration or of its ACL file.
fn user_lines(directives: &mut Directives) -> Result<Vec<Directive>, ConvertError> {
    let mut lines = directives.take_all("user");
    if let Some(file) = directives.take_set("aclfile") {
        if !lines.is_empty() {
            return Err(file.error("Redis refuses `aclfile` together with `user`; remove one"));
        }
        lines = directives.read_acl_file(&file)?;
    }
    let mut names = HashSet::new();
    for line in &lines {
        if line.name != "user" {
            return Err(line.error("each line of an ACL file must start with `user`"));
        }
        if !names.insert(line.arguments.first()) {
            return Err(line.error("this user is declared twice; merge the two lines"));
        }
        if names.len() > USERS_MAX {
            return Err(line.error(format_args!("kvorum has at most {USERS_MAX} users")));
        }
    }
    Ok(lines)
}

/// Sets `password_file` if a declared `default` user needs it. Returns whether that user is open.
fn protect(default: &User, line: &Directive, conversion: &mut Conversion) -> bool {
    if default.is_on() && default.needs_no_password() {
        return true;
    }
    let step = match default.is_on() && default.passwords().len() > 0 {
        true => "write a password of the user `default` to",
        false => {
            "the ACL commands disable the user `default`, but they must run as that user; \
                  write a new password for it to"
        }
    };
    conversion.set("password_file", PASSWORD_FILE);
    conversion.differs(line, format_args!("{step} {PASSWORD_FILE}, for only the server to read"));
    false
}

/// Converts a `default` user without a `user` line. Returns it if it needs an ACL command.
fn implicit_default(
    requirepass: Option<&Directive>,
    common: &Common,
    conversion: &mut Conversion,
) -> Result<Option<Account>, ConvertError> {
    let mut rules = Vec::new();
    if let Some(directive) = requirepass {
        let password = directive.bytes()?;
        conversion.set("password_file", PASSWORD_FILE);
        let is_plain = password.trim_ascii() == password
            && str::from_utf8(password).is_ok_and(|text| !text.contains(char::is_control));
        let step = if is_plain {
            "write the password to"
        } else {
            rules.push(hashed(b'#', password));
            "a password file cannot hold this password, so the ACL commands set it; write another \
             one to"
        };
        conversion.differs(
            directive,
            format_args!("{step} {PASSWORD_FILE}, for only the server to read"),
        );
    }
    rules.extend(common.denials.iter().cloned());
    let all = [&b"+@all"[..]].into_iter().chain(common.denials.iter().map(Vec::as_slice));
    rules.extend(equivalents::denials(all));
    let mut account =
        Account { name: DEFAULT.to_owned(), rules: Vec::new(), user: User::unrestricted() };
    rules.into_iter().for_each(|rule| account.add(rule).expect("the rule has been checked"));
    Ok(Some(account).filter(|account| !account.rules.is_empty()))
}

impl Common {
    fn take(
        directives: &mut Directives,
        conversion: &mut Conversion,
    ) -> Result<Common, ConvertError> {
        let mut common = Common::default();
        if let Some(channels) = directives.take("acl-pubsub-default") {
            common.has_all_channels =
                channels.choice(&[("allchannels", true), ("resetchannels", false)])?;
        }
        for rename in directives.take_all("rename-command") {
            let [command, new_name] = &rename.arguments[..] else {
                return Err(rename.error("expected a command and its new name"));
            };
            let command = command.to_ascii_lowercase();
            let denial = [b"-", &command[..]].concat();
            if User::default().change(&denial).is_err() {
                // The name may be the secret that an earlier line has given to a command.
                conversion.lacks(&rename, "kvorum has no command of this name");
                continue;
            }
            let name = command.to_ascii_uppercase().escape_ascii().to_string();
            if ALWAYS_ALLOWED.contains(&&command[..]) {
                conversion.lacks(&rename, format_args!("every client can run {name}"));
                continue;
            }
            let mut note = format!("the ACL commands deny {name} to every user");
            if !new_name.is_empty() {
                note += ", and the new name does not exist; grant the command to an administrator";
            }
            conversion.differs(&rename, note);
            common.denials.push(denial);
        }
        Ok(common)
    }
}

impl Account {
    /// Converts a `user` line. A user with a rule that kvorum cannot enforce is disabled.
    fn declared(
        line: &Directive,
        common: &Common,
        conversion: &mut Conversion,
    ) -> Result<Account, ConvertError> {
        let is_name = |name: &&str| {
            (1..=USER_BYTES_MAX).contains(&name.len())
                && !name.contains(|it: char| it.is_whitespace() || it.is_control())
        };
        let name = line.arguments.first().and_then(|name| str::from_utf8(name).ok());
        let name = name.filter(is_name).ok_or_else(|| {
            line.error(format_args!(
                "expected a name of 1 to {USER_BYTES_MAX} bytes without spaces"
            ))
        })?;
        let mut account =
            Account { name: name.to_owned(), rules: Vec::new(), user: User::default() };
        let mut closing = common.denials.clone();
        let reset = std::iter::once(b"reset".to_vec());
        for (number, rule) in reset.chain(join_selectors(line)?).enumerate() {
            let is_reset = rule.eq_ignore_ascii_case(b"reset");
            let rule = match &rule[..] {
                [b'>', password @ ..] => hashed(b'#', password),
                [b'<', password @ ..] => hashed(b'!', password),
                [b'(', rules @ .., b')'] => selector(rules, common, |rule| {
                    conversion.lacks(line, unknown_rule(name, rule));
                }),
                _ => rule,
            };
            match account.add(rule.clone()) {
                Ok(()) if is_reset && common.has_all_channels => {
                    account.add(b"allchannels".into()).expect("the rule is valid");
                }
                Ok(()) => {}
                Err(ModifierError::Unknown) => conversion.lacks(line, unknown_rule(name, &rule)),
                Err(error) => {
                    // The rule itself is not shown: it may be a password without its `>`.
                    let note = format!("{name} is disabled because of its rule {number}: {error}");
                    conversion.differs(line, note);
                    closing.push(b"off".into());
                }
            }
        }
        let all = account.rules.iter().chain(&closing).map(Vec::as_slice);
        closing.extend(equivalents::denials(all));
        closing.into_iter().for_each(|rule| account.add(rule).expect("the rule has been checked"));
        Ok(account)
    }

    fn add(&mut self, rule: Vec<u8>) -> Result<(), ModifierError> {
        self.user.change(&rule).map(|()| self.rules.push(rule))
    }

    fn command(&self) -> String {
        let words =
            std::iter::once(self.name.as_bytes()).chain(self.rules.iter().map(Vec::as_slice));
        // The store may have a user with this name, such as its administrator.
        let words = words.chain((self.name != DEFAULT).then_some(&b"nx"[..]));
        words.fold("ACL SETUSER".to_owned(), |line, word| line + " " + &quoted(word))
    }
}

/// Returns the rules of a `user` line, with each selector as one rule.
fn join_selectors(line: &Directive) -> Result<Vec<Vec<u8>>, ConvertError> {
    let (mut words, mut rules) = (line.arguments.iter().skip(1), Vec::new());
    while let Some(word) = words.next() {
        let mut rule = word.clone();
        while rule.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend(words.next().ok_or_else(|| line.error("a selector lacks its `)`"))?);
        }
        rules.push(rule);
    }
    Ok(rules)
}

/// Returns a selector with the common rules, and without the rules for unknown commands.
fn selector(rules: &[u8], common: &Common, mut on_unknown: impl FnMut(&[u8])) -> Vec<u8> {
    let mut kept: Vec<&[u8]> =
        Vec::from_iter(common.has_all_channels.then_some(&b"allchannels"[..]));
    for rule in rules.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty()) {
        match User::default().change(rule) {
            Err(ModifierError::Unknown) => on_unknown(rule),
            _ => kept.push(rule),
        }
    }
    kept.extend(common.denials.iter().map(Vec::as_slice));
    let denials = equivalents::denials(kept.iter().copied());
    kept.extend(denials.iter().map(Vec::as_slice));
    [b"(", &kept.join(&b' ')[..], b")"].concat()
}

/// No client can run a command that kvorum does not have, so omitting its rule changes nothing.
/// A misspelled deny rule, however, leaves the intended commands allowed.
fn unknown_rule(user: &str, rule: &[u8]) -> String {
    let kind = if rule.get(1) == Some(&b'@') { "category" } else { "command" };
    let advice =
        if rule.starts_with(b"-") { ", so it denies nothing; check its spelling" } else { "" };
    let rule = rule.escape_ascii();
    format!("the rule {rule} of {user} is omitted: kvorum has no such {kind}{advice}")
}

/// Returns the rule that adds (`#`) or removes (`!`) a password by its SHA-256, as Redis stores it.
fn hashed(sign: u8, password: &[u8]) -> Vec<u8> {
    [&[sign], hex::encode(Sha256::digest(password)).as_bytes()].concat()
}

/// Quotes a word for `redis-cli`, if it needs quotes.
fn quoted(word: &[u8]) -> String {
    let escaped = word.escape_ascii().to_string();
    let is_plain = !word.is_empty() && escaped.as_bytes() == word && !word.contains(&b' ');
    if is_plain { escaped } else { format!("\"{escaped}\"") }
}
