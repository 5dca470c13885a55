//! The types of the command table: a command's handler and metadata.

pub(crate) mod flag;
pub(crate) mod key_spec;
pub(crate) mod needed;
pub(crate) mod traits;

use kvorum_protocol::catalog::arity_allows;
use kvorum_protocol::cluster_version::{COMMANDS, Rules};
use kvorum_protocol::limits::Limits;
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::shards::hash_slot;

use crate::command_error::{Checked, CommandError};
use crate::connection::ConnectionState;
use crate::effects::{Action, After};
use crate::keyspace::{Keyspace, KeyspaceMut, Permissions};
use crate::stats::facts::Facts;
use flag::Flag;
use key_spec::{KeySpec, KeyUse};
use needed::{Needed, Part};
use traits::{Blocking, Growth, Reach, Role, ScriptWork, Targets};

/// One command or subcommand. `about` holds the fields that have defaults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandSpec {
    /// In lower case; `client|id` for a subcommand.
    pub(crate) name: &'static str,
    /// The argument count including the name, or a minimum if negative. Checked before `run`.
    pub(crate) arity: i8,
    /// The handler.
    pub(crate) run: Handler,
    pub(crate) summary: &'static str,
    pub(crate) about: About,
}

/// A command's handler, classified by the access that it needs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Handler {
    /// Reads the keyspace.
    Read(ReadFn),
    /// Writes the keyspace. The command becomes a log entry and runs on every node. A failed
    /// command changes nothing.
    Write(WriteFn),
    /// Like `Write`, but not allowed in transactions or scripts.
    Alone(WriteFn),
    /// Like `Write`, for a pub/sub message. The reply is the number of receivers on this node.
    Publish(WriteFn),
    /// Runs on the keyspace, with a fast path for the most common form.
    FastPath(FastPath, StateHandler),
    /// Becomes another kind of request to the node.
    Request(MakeRequest),
    /// Replies immediately, without node or connection state.
    Answer(Answer),
    /// Changes only the connection state. In a transaction the second handler, if any, runs
    /// instead.
    Session(ChangeSession, Option<StateHandler>),
    /// Becomes a request that depends on the connection state.
    SessionRequest(MakeSessionRequest, Option<StateHandler>),
    /// Reads node state or changes connection state, so it waits until all earlier commands of the
    /// connection are answered.
    Barrier(BarrierFn),
    /// Like `Barrier`. In a script or a log entry, whose result must be the same on all nodes, the
    /// second handler replies as if the node had nothing to report.
    Report(BarrierFn, Answer),
    /// Requires a subcommand.
    Subcommand,
}

pub(crate) type ReadFn = for<'a> fn(Arguments<'a>, &dyn Keyspace, &mut Reply<'_>) -> Answered<'a>;

pub(crate) type WriteFn =
    for<'a> fn(Arguments<'a>, &mut dyn KeyspaceMut, &mut Reply<'_>) -> Answered<'a>;

pub(crate) type BarrierFn = for<'a> fn(Arguments<'a>, &mut CommandContext<'_>) -> Answered<'a>;

pub(crate) type Answer = for<'a> fn(Arguments<'a>, &mut Reply<'_>) -> Answered<'a>;

/// Lists of keys are encoded into the buffer.
pub(crate) type MakeRequest =
    for<'a> fn(Arguments<'a>, &Limits, &'a mut Vec<u8>) -> Result<Action<'a>, CommandError<'a>>;

pub(crate) type ChangeSession =
    for<'a> fn(Arguments<'a>, &mut ConnectionState, &mut Reply<'_>) -> Answered<'a>;

pub(crate) type MakeSessionRequest = for<'a> fn(
    Arguments<'a>,
    &mut ConnectionState,
    &Limits,
    &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>>;

/// A handler that runs on the keyspace, including in transactions.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StateHandler {
    Read(ReadFn),
    Write(WriteFn),
    Answer(Answer),
}

/// A dedicated request for database 0, which is cheaper than a call and is supported by cluster
/// version 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FastPath {
    /// Whether the fast path applies to this argument count, including the name.
    pub(crate) fits: fn(usize) -> bool,
    pub(crate) request: MakeRequest,
}

impl Handler {
    /// Returns the handler of a command that runs at the client's node, with the node's state.
    pub(crate) fn barrier(&self) -> Option<BarrierFn> {
        match *self {
            Handler::Barrier(run) | Handler::Report(run, _) => Some(run),
            _ => None,
        }
    }

    /// Returns the keyspace handler for a command that is sent on its own.
    #[inline]
    pub(crate) fn state_alone(&self) -> Option<StateHandler> {
        match *self {
            Handler::Alone(run) => Some(StateHandler::Write(run)),
            _ => self.state(),
        }
    }

    /// Returns the keyspace handler, if the command has one for transactions and scripts.
    #[inline]
    pub(crate) fn state(&self) -> Option<StateHandler> {
        match *self {
            Handler::Read(run) => Some(StateHandler::Read(run)),
            Handler::Write(run) | Handler::Publish(run) => Some(StateHandler::Write(run)),
            Handler::FastPath(_, state) => Some(state),
            Handler::Answer(run) | Handler::Report(_, run) => Some(StateHandler::Answer(run)),
            Handler::Session(_, state) | Handler::SessionRequest(_, state) => state,
            Handler::Alone(_) | Handler::Request(_) | Handler::Barrier(_) | Handler::Subcommand => {
                None
            }
        }
    }
}

/// `Ok` once the reply is written. On error, the reply is unchanged.
pub(crate) type Answered<'a> = Result<(), CommandError<'a>>;

/// The context of a barrier command.
pub(crate) struct CommandContext<'s> {
    pub(crate) session: &'s mut ConnectionState,
    pub(crate) facts: &'s Facts<'s>,
    pub(crate) reply: Reply<'s>,
    /// The follow-up action. The default keeps the connection open.
    pub(crate) after: After,
}

/// See [`About::part`].
type NeededPart = for<'a> fn(Arguments<'a>, usize) -> Part<'a>;

/// The remaining fields of Redis's COMMAND and COMMAND DOCS replies. The commands of a family share
/// most of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct About {
    pub(crate) flags: &'static [Flag],
    pub(crate) categories: &'static [&'static str],
    pub(crate) keys: &'static [KeySpec],
    /// The Redis version that introduced the command.
    pub(crate) since: &'static str,
    pub(crate) group: &'static str,
    pub(crate) complexity: &'static str,
    pub(crate) arguments: &'static [Argument],
    pub(crate) subcommands: &'static [CommandSpec],
    pub(crate) role: Role,
    pub(crate) reach: Reach,
    pub(crate) growth: Growth,
    pub(crate) script_work: ScriptWork,
    pub(crate) targets: Targets,
    /// Validates the arguments of a blocking command, and returns what it waits for.
    pub(crate) blocking: Option<fn(Arguments<'_>) -> Checked<Blocking<'_>>>,
    /// Returns whether the options can read any key, and so need read permission for all keys.
    pub(crate) reads_unnamed_keys: Option<fn(Arguments<'_>) -> bool>,
    /// Returns whether it reads the values of its keys, if their specifications suggest otherwise.
    pub(crate) needs_values: Option<fn(Arguments<'_>) -> bool>,
    /// Returns what it needs of the value of the key at a position.
    pub(crate) part: NeededPart,
    /// The handler of a command that lists names, for a restricted user.
    pub(crate) listing: Option<Listing>,
    /// The arguments to redact as passwords.
    pub(crate) secrets: Option<Secrets>,
    /// The cluster version that adds the command. The leader admits it only from this version on,
    /// and an entry that is applied under an older version treats it as unknown.
    pub(crate) cluster_version: u16,
    /// Returns the cluster version that the given options need, if the command gained options after
    /// its release. The leader checks it at admission. The handler must compare it with the version
    /// in force too, because only the handler can reject the option as the older release did.
    pub(crate) options_version: Option<fn(Arguments<'_>) -> u16>,
}

/// A read that omits the names that a user may not read. `None` stands for an unrestricted user.
pub(crate) type Listing =
    fn(Option<&dyn Permissions>, Arguments<'_>, &dyn Keyspace, &mut Reply<'_>) -> Checked;

/// Which arguments may be passwords.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Secrets {
    /// All from this one on.
    From(usize),
    /// This argument and the next.
    Pair(usize),
    /// The values of the name-value pairs after the subcommand.
    Values,
    /// Those that the function returns, which is another variant.
    Of(fn(Arguments<'_>) -> Option<Secrets>),
}

impl CommandSpec {
    /// Returns which of these arguments may be passwords.
    pub(crate) fn secrets_in(&self, args: Arguments<'_>) -> Option<Secrets> {
        match self.about.secrets? {
            Secrets::Of(find) => find(args),
            secrets => Some(secrets),
        }
    }

    /// Whether the arguments may have a password, and the command needs no log entry.
    pub(crate) fn has_stray_secrets(&self, args: Arguments<'_>) -> bool {
        self.secrets_in(args).is_some()
            && !matches!(self.run.state_alone(), Some(StateHandler::Write(_)))
    }
}

/// One argument, as redis-cli shows it while a command is typed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Argument {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) token: Option<&'static str>,
    pub(crate) optional: bool,
    pub(crate) multiple: bool,
}

/// The type of an argument.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Key,
    String,
    /// A string that names a field or a member.
    Element,
    Integer,
    Double,
    Pattern,
    PureToken,
    OneOf(&'static [Argument]),
    Block(&'static [Argument]),
}

impl Argument {
    /// Returns the parts of a block, or else the argument itself.
    #[inline]
    fn parts(&self) -> &[Argument] {
        match self.kind {
            Kind::Block(parts) => parts,
            _ => std::slice::from_ref(self),
        }
    }
}

impl CommandSpec {
    /// Whether the command has a flag.
    #[inline]
    pub(crate) const fn has(&self, flag: Flag) -> bool {
        let mut flags = self.about.flags;
        while let [first, rest @ ..] = flags {
            if *first as u8 == flag as u8 {
                return true;
            }
            flags = rest;
        }
        false
    }

    /// Whether the command exists under a cluster version. Reads need no log entry, so the commands
    /// of [`COMMANDS`] also exist before the first write has raised the version.
    #[inline]
    pub(crate) fn exists_in(&self, cluster_version: u16) -> bool {
        Rules::of(cluster_version.max(COMMANDS)).includes(self.about.cluster_version)
    }

    /// Whether the arity allows `count` arguments, the name included.
    #[inline]
    pub(crate) fn takes(&self, count: usize) -> bool {
        arity_allows(self.arity, count)
    }

    /// Whether the argument at `at` is a key at a fixed position, among `count` arguments.
    pub(crate) fn is_key(&self, at: usize, count: usize) -> bool {
        self.about
            .keys
            .iter()
            .filter_map(KeySpec::fixed_range)
            .any(|range| range.contains(at, count))
    }

    /// Returns the slot of the keys, unless they have none or several.
    pub(crate) fn slot(&self, args: Arguments<'_>) -> Option<u16> {
        let mut slots = self.keys(args).map(|(at, _)| hash_slot(args.get(at)));
        slots.next().filter(|first| slots.all(|slot| slot == *first))
    }

    /// Returns the position and the use of each key. An invalid number of keys yields none, because
    /// the command then fails. Shard channels are included.
    pub(crate) fn keys<'a>(
        &self,
        args: Arguments<'a>,
    ) -> impl Iterator<Item = (usize, KeyUse)> + use<'a> {
        self.about.keys.iter().flat_map(move |spec| {
            let usage = spec.usage_with(args);
            spec.positions(args).into_iter().flatten().map(move |at| (at, usage))
        })
    }

    /// Sets [`About::part`].
    pub(crate) const fn needs_part(mut self, part: NeededPart) -> CommandSpec {
        self.about.part = part;
        self
    }

    /// Sets [`About::needs_values`].
    pub(crate) const fn needs_values(mut self, needs: fn(Arguments<'_>) -> bool) -> CommandSpec {
        self.about.needs_values = Some(needs);
        self
    }

    /// Returns the declared keys whose values the command reads.
    pub(crate) fn needed_values<'a>(
        &self,
        args: Arguments<'a>,
    ) -> impl Iterator<Item = Needed<'a>> + use<'a> {
        let (is_needed, part) = (self.about.needs_values.map(|needs| needs(args)), self.about.part);
        let is_read = |usage| {
            !matches!(usage, KeyUse::Create | KeyUse::Overwrite | KeyUse::Remove | KeyUse::NotKey)
        };
        self.keys(args)
            .filter(move |(_, usage)| is_needed.unwrap_or(is_read(*usage)))
            .map(move |(at, _)| Needed::Key(args.get(at), part(args, at)))
    }

    /// Returns the position, among `count` arguments, of a field or member of the first key. Only
    /// the argument after the key and the last one are considered.
    #[inline]
    pub(crate) fn element_position(&self, count: usize) -> Option<usize> {
        let is_element = |argument: &Argument| matches!(argument.kind, Kind::Element);
        let (3.., [_, rest @ ..]) = (count, self.about.arguments) else { return None };
        if is_element(rest.first()?.parts().first()?) {
            return Some(2);
        }
        is_element(rest.last()?.parts().last()?).then_some(count - 1)
    }

    /// Returns whether the command may grow the data and so needs free memory.
    pub(crate) fn grows_data(&self) -> bool {
        self.has(Flag::DenyOom)
    }

    /// Returns whether every client may send the command, even before authentication.
    pub(crate) fn is_for_all(&self) -> bool {
        self.has(Flag::NoAuth)
    }

    /// Whether it is in a category (`@read`).
    pub(crate) fn is_in(&self, category: &str) -> bool {
        self.about.categories.contains(&category)
    }

    /// Returns the subcommands that exist under a cluster version.
    pub(crate) fn subcommands(&self, cluster_version: u16) -> Vec<&'static CommandSpec> {
        self.about.subcommands.iter().filter(|sub| sub.exists_in(cluster_version)).collect()
    }

    /// Whether the command only reads keys.
    pub(crate) fn reads(&self) -> bool {
        self.has(Flag::ReadOnly)
    }

    /// Returns whether this is an admin command.
    pub(crate) fn is_for_administrators(&self) -> bool {
        self.has(Flag::Admin)
    }

    /// Whether a script may call the command.
    pub(crate) fn is_for_scripts(&self) -> bool {
        !self.has(Flag::NoScript)
    }

    /// `client` of `client|id`.
    pub(crate) fn parent_name(&self) -> Option<&'static str> {
        self.name.split_once('|').map(|(parent, _)| parent)
    }

    /// `id` of `client|id`.
    pub(crate) fn last_word(&self) -> &'static str {
        self.name.rsplit_once('|').map_or(self.name, |(_, word)| word)
    }
}

/// Starts a row with the metadata of its family. The setters below replace single fields.
pub(crate) const fn row(name: &'static str, arity: i8, run: Handler, about: About) -> CommandSpec {
    CommandSpec { name, arity, run, summary: "", about }
}

macro_rules! setters {
    ($($name:ident($type:ty) => $($field:ident).+ $(as $wrap:ident)?;)*) => {
        impl CommandSpec {$(
            pub(crate) const fn $name(mut self, value: $type) -> CommandSpec {
                $(let value = $wrap(value);)?
                self.$($field).+ = value;
                self
            }
        )*}
    };
}

setters! {
    summary(&'static str) => summary;
    flags(&'static [Flag]) => about.flags;
    categories(&'static [&'static str]) => about.categories;
    key_specs(&'static [KeySpec]) => about.keys;
    since(&'static str) => about.since;
    group(&'static str) => about.group;
    complexity(&'static str) => about.complexity;
    arguments(&'static [Argument]) => about.arguments;
    parent_of(&'static [CommandSpec]) => about.subcommands;
    role(Role) => about.role;
    reach(Reach) => about.reach;
    growth(Growth) => about.growth;
    script_work(ScriptWork) => about.script_work;
    targets(Targets) => about.targets;
    blocking(fn(Arguments<'_>) -> Checked<Blocking<'_>>) => about.blocking as Some;
    listing(Listing) => about.listing as Some;
    secrets(Secrets) => about.secrets as Some;
    cluster_version(u16) => about.cluster_version;
    options_version(fn(Arguments<'_>) -> u16) => about.options_version as Some;
}

/// The default metadata.
pub(crate) const ABOUT: About = About {
    flags: &[],
    categories: &[],
    keys: &[],
    since: "1.0.0",
    group: "",
    complexity: "O(1)",
    arguments: &[],
    subcommands: &[],
    role: Role::Plain,
    reach: Reach::Keys,
    growth: Growth::ByKeys,
    script_work: ScriptWork::None,
    targets: Targets::Keys,
    blocking: None,
    reads_unnamed_keys: None,
    needs_values: None,
    part: |_, _| Part::Ends,
    listing: None,
    secrets: None,
    cluster_version: COMMANDS,
    options_version: None,
};

pub(crate) const KEY: Argument = argument("key", Kind::Key);

/// A positional argument.
pub(crate) const fn argument(name: &'static str, kind: Kind) -> Argument {
    Argument { name, kind, token: None, optional: false, multiple: false }
}

/// An argument preceded by a keyword.
pub(crate) const fn token(word: &'static str, name: &'static str, kind: Kind) -> Argument {
    Argument { token: Some(word), ..argument(name, kind) }
}

/// Makes an argument optional.
pub(crate) const fn optional(argument: Argument) -> Argument {
    Argument { optional: true, ..argument }
}

/// Makes an argument repeatable.
pub(crate) const fn many(argument: Argument) -> Argument {
    Argument { multiple: true, ..argument }
}

/// Describes an option without a value, for COMMAND DOCS.
pub(crate) const fn word(name: &'static str, token_word: &'static str) -> Argument {
    token(token_word, name, Kind::PureToken)
}

/// `COMMAND HELP`, `CLIENT HELP` and the like, for the command in `args`.
pub(crate) fn help(subcommands: &[CommandSpec], reply: &mut Reply<'_>) -> Checked {
    let name = subcommands[0].parent_name().unwrap_or_default().to_ascii_uppercase();
    let subcommands: Vec<_> =
        subcommands.iter().filter(|sub| sub.exists_in(reply.cluster_version)).collect();
    reply.array(1 + 2 * subcommands.len());
    reply.simple(&format!("{name} <subcommand> [<arg> ...]. Subcommands are:"));
    for sub in subcommands {
        reply.simple(&sub.last_word().to_ascii_uppercase());
        reply.simple(&format!("    {}", sub.reported_summary(reply.cluster_version)));
    }
    Ok(())
}
