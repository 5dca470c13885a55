//! The `ACL` commands. [`crate::table::acl`] defines the rules.
//!
//! Users are stored in an internal database ([`USERS`]): the key is the name, and the value is the
//! rules as `ACL LIST` shows them. Changes are thus replicated and durable. Unauthenticated
//! connections act as `default`, which exists implicitly until it is changed.

use kvorum_protocol::cluster_version::{COMMANDS, NEWEST, RELEASE_0_1_6, Rules};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{USER_BYTES_MAX, USERS, USERS_MAX};
use kvorum_protocol::resp::{Args, Arguments, Reply, Version};

use super::leases::Owned;
use super::{ModifierError, ROLE_PREFIX, User, categories_in, modifier_version};
use crate::command_error::{Checked, CommandError};
use crate::data::functions::{fcall_as, fcall_ro_as};
use crate::data::scripts::{eval_as, eval_ro_as, evalsha_as, evalsha_ro_as};
use crate::data::search::define;
use crate::denials::DEFAULT;
use crate::effects::{After, ServerEffect};
use crate::keyspace::{Keyspace, KeyspaceMut, Target, within};
use crate::spec::flag::Flag;
use crate::spec::traits::{Growth, Reach, Role, Targets};
use crate::spec::{
    ABOUT, About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, Secrets,
    argument, help, many, optional, row, word,
};
use crate::table::{all_in, resolve, resolve_in};
use crate::words::{hexadecimal, integer, is};

const ADMIN: About = About {
    flags: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &["@admin", "@slow", "@dangerous"],
    since: "6.0.0",
    group: "server",
    complexity: "O(N) where N is the number of users",
    ..ABOUT
};

/// The metadata of the subcommands that need no admin permission.
const REPORT: About =
    About { flags: &[Flag::NoScript, Flag::Loading, Flag::Stale], categories: &["@slow"], ..ADMIN };

const NAME: Argument = argument("username", Kind::String);

const CALL: &[Argument] =
    &[NAME, argument("command", Kind::String), optional(many(argument("arg", Kind::String)))];

pub(crate) const ROWS: &[CommandSpec] = &[row("acl", -2, Handler::Subcommand, ADMIN)
    .summary("Manages users and their permissions.")
    .categories(&["@slow"])
    .flags(&[])
    .parent_of(ACL)];

const ACL: &[CommandSpec] = &[
    row("acl|setuser", -3, Handler::Alone(set_user), ADMIN)
        .growth(Growth::Administration)
        .summary("Creates a user, or changes its passwords and permissions.")
        .reach(Reach::Also(Target::Users))
        .targets(Targets::First)
        .arguments(&[NAME, optional(many(argument("rule", Kind::String)))])
        .secrets(Secrets::Of(|args| {
            Some(Secrets::From(if is_plausible_name(args.get(2)) { 3 } else { 2 }))
        }))
        .options_version(|args| args.from(3).map(modifier_version).fold(COMMANDS, u16::max)),
    row("acl|deluser", -3, Handler::Alone(delete_users), ADMIN)
        .growth(Growth::Never)
        .summary("Removes users, and closes their connections.")
        .reach(Reach::Also(Target::Users))
        .targets(Targets::All)
        .arguments(&[many(NAME)]),
    row("acl|list", 2, Handler::Read(list), ADMIN).summary("Returns all users with their rules."),
    row("acl|users", 2, Handler::Read(users), ADMIN).summary("Returns the names of all users."),
    row("acl|getuser", 3, Handler::Read(get_user), ADMIN)
        .summary("Returns the permissions of a user.")
        .targets(Targets::First)
        .arguments(&[NAME]),
    row("acl|dryrun", -4, Handler::Read(dry_run), ADMIN)
        .summary("Checks whether a user may run a command, without running it.")
        .targets(Targets::First)
        .secrets(Secrets::Of(|args| {
            let is_harmless = resolve(args.rest(3)).is_ok_and(|it| it.about.secrets.is_none());
            (!is_harmless).then_some(Secrets::From(4))
        }))
        .since("7.0.0")
        .arguments(CALL),
    row("acl|run", -5, Handler::Write(run_script), ADMIN)
        .summary("Runs a script with a user's permissions. Nodes use it for restricted users.")
        .role(Role::RunsAsUser)
        .flags(&[Flag::DenyOom, Flag::Admin, Flag::NoScript, Flag::SkipMonitor])
        .since("8.4.0")
        .arguments(CALL),
    row("acl|run_ro", -5, Handler::Read(run_reading_script), ADMIN)
        .summary("Runs a read-only script with a user's permissions.")
        .role(Role::RunsAsUser)
        .flags(&[Flag::ReadOnly, Flag::Admin, Flag::NoScript, Flag::SkipMonitor])
        .since("8.4.0")
        .arguments(CALL),
    row("acl|run_list", -4, Handler::Read(run_listing), ADMIN)
        .summary("Runs a command such as SCAN, and omits the names that a user may not read.")
        .role(Role::RunsAsUser)
        .flags(&[Flag::ReadOnly, Flag::Admin, Flag::NoScript, Flag::SkipMonitor])
        .since("8.4.0")
        .cluster_version(RELEASE_0_1_6)
        .arguments(CALL),
    row("acl|whoami", 2, Handler::Barrier(who_am_i), REPORT)
        .summary("Returns the user of the connection."),
    row("acl|cat", -2, Handler::Answer(categories), REPORT)
        .summary("Returns the categories, or the commands of one.")
        .arguments(&[optional(argument("category", Kind::String))]),
    row("acl|genpass", -2, Handler::Barrier(generate), REPORT)
        .summary("Returns a random password in hexadecimal.")
        .arguments(&[optional(argument("bits", Kind::Integer))]),
    row("acl|log", -2, Handler::Barrier(log), ADMIN)
        .summary("Returns the requests that this node has recently denied.")
        .arguments(&[optional(argument(
            "operation",
            Kind::OneOf(&[argument("count", Kind::Integer), word("reset", "RESET")]),
        ))]),
    row("acl|load", 2, Handler::Answer(no_file), ADMIN)
        .summary("Returns an error: users are replicated, and not stored in a file."),
    row("acl|save", 2, Handler::Answer(no_file), ADMIN)
        .summary("Returns an error: users are saved with the data."),
    row("acl|help", 2, Handler::Answer(|_, reply| help(ACL, reply)), REPORT)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale]),
];

const NO_FILE: CommandError<'static> = CommandError::Words(
    "ERR This server is not configured to use an ACL file: users are part of the replicated state, \
     and saved as all of it is",
);

/// Returns a stored user, or the implicit `default` user as Redis shows it: without its etcd rule.
pub(crate) fn user_of(keys: &dyn Keyspace, name: &[u8]) -> Option<User> {
    let found =
        keys.of(USERS).find(name).and_then(|found| found.value.as_string()).map(User::parse);
    found.or_else(|| (name == DEFAULT.as_bytes()).then(User::unrestricted))
}

/// All names, in order.
fn names(keys: &dyn Keyspace) -> Vec<Vec<u8>> {
    let mut names = vec![DEFAULT.as_bytes().to_vec()];
    keys.of(USERS).each(&mut |name| names.push(name.to_vec()));
    names.sort_unstable();
    names.dedup();
    names
}

/// Rejects whitespace, because names appear in line-based output such as `CLIENT LIST`.
fn check_name(name: &[u8]) -> Result<&str, CommandError<'static>> {
    let name = str::from_utf8(name).ok().filter(|name| !name.is_empty());
    let name = name.filter(|name| !name.chars().any(|c| c.is_whitespace() || c.is_control()));
    let name =
        name.ok_or(CommandError::Words("ERR Usernames can't contain spaces or null characters"))?;
    if name.len() > USER_BYTES_MAX {
        return Err(CommandError::Words("ERR Usernames can't be longer than 255 bytes"));
    }
    Ok(name)
}

/// Whether a word is a valid name, and not a misplaced password rule.
fn is_plausible_name(word: &[u8]) -> bool {
    check_name(word).is_ok() && !matches!(word, [b'>' | b'<', ..])
}

/// Returns the modifiers, joining a parenthesized selector that spans several arguments. The error
/// is the text of the reply.
fn modifiers(args: Arguments<'_>) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let mut modifiers: Vec<Vec<u8>> = Vec::new();
    let mut is_open = false;
    for word in args.from(3) {
        match modifiers.last_mut().filter(|_| is_open) {
            Some(last) => {
                last.push(b' ');
                last.extend_from_slice(word);
            }
            None => {
                is_open = word.starts_with(b"(");
                modifiers.push(word.to_vec());
            }
        }
        is_open &= !word.ends_with(b")");
    }
    match is_open {
        true => {
            let words = b"ERR Unmatched parenthesis in acl selector starting at '";
            Err([&words[..], &modifiers.pop().expect("it is the last one"), b"'."].concat())
        }
        false => Ok(modifiers),
    }
}

/// Returns the modifiers without a final `nx`, which is no rule.
fn without_nx(mut modifiers: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    modifiers.pop_if(|last| is(last, "nx"));
    modifiers
}

/// Applies modifiers to a user. The error is the text of the reply.
fn apply(user: &mut User, modifiers: &[Vec<u8>], cluster_version: u16) -> Result<(), Vec<u8>> {
    modifiers.iter().try_for_each(|modifier| {
        user.change_in(modifier, cluster_version).map_err(|why| {
            let why = format!("': {why}");
            [b"ERR Error in ACL SETUSER modifier '", &modifier[..], why.as_bytes()].concat()
        })
    })
}

/// Whether a call is an `ACL SETUSER` with a word that is no rule or name, and so may be a mistyped
/// password, which must not enter the log. If so, appends the neutral reply.
pub fn is_malformed_setuser(call: Call<'_>, keys: &dyn Keyspace, out: &mut Vec<u8>) -> bool {
    let mut args = Args::new();
    let args = args.load(call);
    if !resolve(args).is_ok_and(|row| row.name == "acl|setuser") {
        return false;
    }
    let (user, reply) = (user_of(keys, args.get(2)), &mut Reply::new(out, Version::Resp3));
    if user.is_none() && !is_plausible_name(args.get(2)) {
        check_name(args.get(2)).err().unwrap_or(RULE_AS_NAME).write(reply);
        return true;
    }
    let is_malformed = |modifier: &Vec<u8>| {
        use ModifierError::{Hash, Syntax, Unknown};
        matches!(User::default().change(modifier), Err(Syntax | Unknown | Hash))
    };
    // The reply names the first error, as that of an entry does.
    let checked =
        modifiers(args).map(without_nx).and_then(|all| match all.iter().any(is_malformed) {
            true => apply(&mut user.unwrap_or_default(), &all, NEWEST),
            false => Ok(()),
        });
    checked.inspect_err(|text| reply.error(text)).is_err()
}

const RULE_AS_NAME: CommandError<'static> =
    CommandError::Words("ERR Usernames can't start with > or <; put the name before the rules");

/// Returns the rules that an `ACL` command would give the `default` user. Returns `None` if the
/// command is invalid, or does not set that user.
#[must_use]
pub fn changed_default(before: &User, args: Arguments<'_>) -> Option<User> {
    if args.len() < 3 || !is(args.get(1), "setuser") || args.get(2) != DEFAULT.as_bytes() {
        return None;
    }
    let (mut user, modifiers) = (before.clone(), without_nx(modifiers(args).ok()?));
    apply(&mut user, &modifiers, NEWEST).ok()?;
    user.narrow_initial_etcd_rule(before, &modifiers);
    Some(user)
}

/// Returns whether a user can authenticate and change users.
#[must_use]
pub fn administers(user: &User) -> bool {
    let can_log_in = user.needs_no_password() || user.passwords().len() > 0;
    user.is_on() && can_log_in && user.permits_administration().is_ok()
}

/// Like [`administers`], but excludes a `default` user that has `etcdlogin` and no password,
/// because the server denies it the administration.
fn counts_as_administrator(keys: &dyn Keyspace, name: &[u8], user: &User) -> bool {
    let is_confined = Rules::of(keys.cluster_version()).is_closed_by_default
        && name == DEFAULT.as_bytes()
        && user.closes_only_etcd();
    administers(user) && !is_confined
}

/// Returns whether any user that `counted` accepts is an administrator.
fn has_administrator(keys: &dyn Keyspace, counted: impl Fn(&[u8]) -> bool) -> bool {
    let mut counted = names(keys).into_iter().filter(|name| counted(name));
    counted.any(|name| {
        user_of(keys, &name).is_some_and(|it| counts_as_administrator(keys, &name, &it))
    })
}

const NO_ADMINISTRATOR_LEFT: CommandError<'static> = CommandError::Words(
    "ERR nobody could change users any more: first make a user that can, as with ACL SETUSER admin \
     on >password ~* &* +@all",
);

fn set_user(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let name = check_name(args.get(2))?;
    let mut modifiers = match modifiers(args) {
        Ok(modifiers) => modifiers,
        Err(text) => {
            reply.error(&text);
            return Ok(());
        }
    };
    let has_nx = Rules::of(keys.cluster_version()).set_user_has_nx;
    let keeps_existing = modifiers.pop_if(|last| has_nx && is(last, "nx")).is_some();
    let before = user_of(keys, name.as_bytes());
    if before.is_none() && keys.count(USERS).keys >= USERS_MAX {
        return Err(CommandError::Words("ERR there are 10000 users, and may not be more"));
    }
    let is_initial = name == DEFAULT && keys.of(USERS).find(name.as_bytes()).is_none();
    let mut user = match is_initial && Rules::of(keys.cluster_version()).keeps_default_user {
        true => User::initial_default(),
        false => before.clone().unwrap_or_default(),
    };
    if let Err(text) = apply(&mut user, &modifiers, keys.cluster_version()) {
        reply.error(&text);
        return Ok(());
    }
    if name == DEFAULT
        && Rules::of(keys.cluster_version()).is_closed_by_default
        && let Some(before) = &before
    {
        user.narrow_initial_etcd_rule(before, &modifiers);
    }
    if keeps_existing && before.as_ref().is_some_and(|before| before.rules() != user.rules()) {
        let remedy = "' exists with other rules; choose another name, or omit nx to replace it";
        reply.error(format!("ERR user '{name}{remedy}").as_bytes());
        return Ok(());
    }
    let is_administrator = |user: &User| counts_as_administrator(keys, name.as_bytes(), user);
    if before.as_ref().is_some_and(is_administrator)
        && !is_administrator(&user)
        && !has_administrator(keys, |other| other != name.as_bytes())
    {
        return Err(NO_ADMINISTRATOR_LEFT);
    }
    // A disabled user is stored as a new one, so that a node that learns of this together with a
    // later `on` still closes its connections.
    let is_disabled = before.is_some_and(|before| before.is_on()) && !user.is_on();
    let is_new = is_disabled && Rules::of(keys.cluster_version()).disabling_renews_user;
    within(keys, USERS, |users| {
        if is_new {
            users.remove(name.as_bytes());
        }
        users.set(name.as_bytes(), &user.rules(), None)
    });
    reply.simple("OK");
    Ok(())
}

fn delete_users(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    if args.from(2).any(|name| name == DEFAULT.as_bytes()) {
        return Err(CommandError::Words("ERR The 'default' user cannot be removed"));
    }
    if !has_administrator(keys, |name| !args.from(2).any(|gone| gone == name)) {
        return Err(NO_ADMINISTRATOR_LEFT);
    }
    let mut removed = 0;
    within(keys, USERS, |users| {
        removed = args.from(2).filter(|name| users.remove(name)).count();
    });
    let roles = args.from(2).filter_map(|name| name.strip_prefix(ROLE_PREFIX.as_bytes()));
    // `root` is built in, so its users keep it.
    revoke_roles(
        keys,
        &roles.filter(|role| *role != super::ROOT_ROLE.as_bytes()).collect::<Vec<_>>(),
    );
    reply.unsigned(removed as u64);
    Ok(())
}

/// Revokes deleted roles, so that a later role of the same name has no users.
fn revoke_roles(keys: &mut dyn KeyspaceMut, roles: &[&[u8]]) {
    if roles.is_empty() {
        return;
    }
    for name in names(keys) {
        let mut user = user_of(keys, &name).expect("it is listed");
        if roles.iter().filter(|role| user.revoke_role(role)).count() > 0 {
            within(keys, USERS, |users| users.set(&name, &user.rules(), None));
        }
    }
}

fn list(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let names = names(keys);
    reply.array(names.len());
    for name in names {
        let user = user_of(keys, &name).expect("it is listed");
        reply.bulk(&[b"user ", &name[..], b" ", &user.listed().rules()].concat());
    }
    Ok(())
}

fn users(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let names = names(keys);
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name));
    Ok(())
}

fn get_user(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let Some(user) = user_of(keys, args.get(2)).map(User::listed) else {
        reply.null();
        return Ok(());
    };
    let mut selectors = user.selectors();
    let root = selectors.next().expect("there is a first one");
    reply.map(3 + root.len());
    reply.bulk(b"flags");
    let flags = user.flags();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.simple(flag));
    reply.bulk(b"passwords");
    reply.array(user.passwords().len());
    user.passwords().for_each(|hash| reply.bulk(hash.as_bytes()));
    put_selector(&root, reply);
    reply.bulk(b"selectors");
    reply.array(selectors.len());
    for selector in selectors {
        reply.map(selector.len());
        put_selector(&selector, reply);
    }
    Ok(())
}

fn put_selector(parts: &[Vec<u8>], reply: &mut Reply<'_>) {
    for (name, part) in ["commands", "keys", "channels", "databases"].iter().zip(parts) {
        reply.bulk(name.as_bytes());
        reply.bulk(part);
    }
}

fn dry_run<'a>(args: Arguments<'a>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Answered<'a> {
    let user = user_of(keys, args.get(2)).ok_or(CommandError::Missing("User", args.get(2)))?;
    let call = args.rest(3);
    let row = resolve_in(call, reply.cluster_version).map_err(|refusal| match refusal {
        CommandError::WrongArity(name) => CommandError::WrongArity(name),
        _ => CommandError::Missing("Command", call.get(0)),
    })?;
    match user.permits_row(row, call, keys.database(), reply.cluster_version) {
        Ok(()) => reply.simple("OK"),
        Err(_) if row.is_for_all() => reply.simple("OK"),
        Err(denial) => denial.explain(reply),
    }
    Ok(())
}

/// Returns the user that `ACL RUN` names, after checking that the cluster version has the command
/// to run. A disabled user counts as missing.
fn acting<'a>(args: Arguments<'a>, keys: &dyn Keyspace) -> Result<User, CommandError<'a>> {
    let user = user_of(keys, args.get(2)).filter(User::is_on);
    let user = user.ok_or(CommandError::Missing("User", args.get(2)))?;
    resolve_in(args.rest(3), keys.cluster_version()).map(|_| user)
}

fn run_script<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let user = acting(args, keys)?;
    match Owned::of(args, reply.cluster_version) {
        Some(command) => command.change(&user, keys, reply),
        None => match resolve_in(args.rest(3), reply.cluster_version) {
            Ok(row) if row.about.role == Role::DefinesIndex => {
                let args = args.rest(3);
                define(
                    &|schema, writes| user.permits_index(args, schema, writes),
                    args,
                    keys,
                    reply,
                )
            }
            _ => run_as(&user, args.rest(3), keys, reply),
        },
    }
}

fn run_reading_script<'a>(
    args: Arguments<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let user = acting(args, keys)?;
    match Owned::of(args, reply.cluster_version) {
        Some(command) => command.read(&user, keys, reply),
        None => read_as(&user, args.rest(3), keys, reply),
    }
}

fn run_listing<'a>(
    args: Arguments<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (user, call) = (acting(args, keys)?, args.rest(3));
    let list = resolve(call)?.about.listing.ok_or(CommandError::NotHere(call.get(0)))?;
    list(Some(&user), call, keys, reply)
}

fn who_am_i(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.bulk(context.facts.client.user.as_bytes());
    Ok(())
}

fn wrong_arity(args: Arguments<'_>) -> CommandError<'_> {
    CommandError::SubcommandArity { subcommand: args.get(1), command: "ACL" }
}

fn categories<'a>(args: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let categories = categories_in(reply.cluster_version);
    match args.len() {
        2 => {
            reply.array(categories.len());
            categories.iter().for_each(|category| reply.bulk(category.as_bytes()));
        }
        3 => {
            let known = categories.iter().find(|category| is(args.get(2), category));
            let category = known.ok_or(CommandError::Category(args.get(2)))?;
            let category = format!("@{category}");
            let all = all_in(reply.cluster_version);
            let found: Vec<&CommandSpec> = all.filter(|row| row.is_in(&category)).collect();
            reply.array(found.len());
            found.iter().for_each(|row| reply.bulk(row.name.as_bytes()));
        }
        _ => return Err(wrong_arity(args)),
    }
    Ok(())
}

/// The longest password that `ACL GENPASS` makes, in bits, as in Redis.
const PASSWORD_BITS_MAX: usize = 4096;

fn generate<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let bits = match args.len() {
        2 => 256,
        3 => {
            let bits = usize::try_from(integer(args.get(2))?).ok();
            bits.filter(|bits| (1..=PASSWORD_BITS_MAX).contains(bits)).ok_or(CommandError::Words(
                "ERR ACL GENPASS argument must be the number of bits for the output password, a \
                 positive number up to 4096",
            ))?
        }
        _ => return Err(wrong_arity(args)),
    };
    let mut bytes = [0; PASSWORD_BITS_MAX / 8];
    (context.facts.users.draw)(&mut bytes);
    let digits = bytes.iter().copied().flat_map(hexadecimal).map(char::from);
    let password: String = digits.take(bits.div_ceil(4)).collect();
    context.reply.bulk(password.as_bytes());
    Ok(())
}

/// `ACL LOG [count | RESET]`.
fn log<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let count = match args.len() {
        2 => 10,
        3 if is(args.get(2), "RESET") => {
            context.after = After::Effect(ServerEffect::ForgetDenials);
            context.reply.simple("OK");
            return Ok(());
        }
        3 => usize::try_from(integer(args.get(2))?).unwrap_or(0),
        _ => return Err(wrong_arity(args)),
    };
    let wall_ms = context.facts.server.unix_time_us / 1000;
    let is_shown = |user: &str| context.facts.sees_user(user);
    context.facts.users.denials.print(count, wall_ms, is_shown, &mut context.reply);
    Ok(())
}

fn no_file(_: Arguments<'_>, _: &mut Reply<'_>) -> Checked {
    Err(NO_FILE)
}

/// Runs the script or function in `args` with a user's permissions.
pub(crate) fn run_as<'a>(
    user: &User,
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    match resolve(args)?.name {
        "eval" => eval_as(Some(user), args, keys, reply),
        "evalsha" => evalsha_as(Some(user), args, keys, reply),
        "fcall" => fcall_as(Some(user), args, keys, reply),
        _ => read_as(user, args, keys, reply),
    }
}

/// Like `run_as`, for read-only scripts and functions.
pub(crate) fn read_as<'a>(
    user: &User,
    args: Arguments<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    match resolve(args)?.name {
        "eval_ro" => eval_ro_as(Some(user), args, keys, reply),
        "evalsha_ro" => evalsha_ro_as(Some(user), args, keys, reply),
        "fcall_ro" => fcall_ro_as(Some(user), args, keys, reply),
        _ => Err(CommandError::NotHere(args.get(0))),
    }
}
