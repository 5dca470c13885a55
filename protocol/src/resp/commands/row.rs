//! What a row of the table is: all that is known of one command.

use super::flag::Flag;
use super::key_spec::{KeySpec, KeyUse};
use crate::cluster_version::COMMANDS;
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::limits::Limits;
use crate::resp::args::Arguments;
use crate::resp::command_error::CommandError;
use crate::resp::connection_state::ConnectionState;
use crate::resp::dispatch::{Action, After};
use crate::resp::encode::Reply;
use crate::resp::facts::Facts;

/// One command or subcommand. What stands here itself, no row can leave out.
#[derive(Clone, Copy, Debug)]
pub(in crate::resp) struct Row {
    /// In lower case; `client|id` for a subcommand.
    pub(in crate::resp) name: &'static str,
    /// How many arguments with the name; a negative number is a minimum. Compared before `run`.
    pub(in crate::resp) arity: i8,
    /// What carries the command out.
    pub(in crate::resp) run: Run,
    pub(super) summary: &'static str,
    pub(in crate::resp) about: About,
}

/// What carries a command out, by what it needs.
#[derive(Clone, Copy, Debug)]
pub(in crate::resp) enum Run {
    /// It reads the state.
    Look(Look),
    /// It changes the state: it becomes an entry of the log, and runs on every node where that is
    /// applied. One that fails has changed nothing.
    Change(Change),
    /// The same, and only alone: neither in a transaction nor in a script.
    Alone(Change),
    /// The same for a message: the answer is how many get it who are connected to this node.
    Publish(Change),
    /// It runs on the state, too, and what people send most often has a shorter way.
    Quick(Quick, State),
    /// It becomes another request to the node.
    Request(MakeRequest),
    /// It is answered at once, and needs nothing of the node and of the connection.
    Answer(Answer),
    /// It changes what the connection remembers, and nothing else.
    /// Within a transaction the other function takes its place, if there is one.
    Session(ChangeSession, Option<State>),
    /// It becomes a request to the node that depends on what the connection remembers.
    SessionRequest(MakeSessionRequest, Option<State>),
    /// It shows the node's state or changes the connection's, so it waits until everything before
    /// it on its connection is answered.
    Barrier(for<'a> fn(Arguments<'a>, &mut Scene<'_>) -> Answered<'a>),
    /// It does nothing without a subcommand.
    Subcommand,
}

pub(in crate::resp) type Look =
    for<'a> fn(Arguments<'a>, &dyn Keyspace, &mut Reply<'_>) -> Answered<'a>;

pub(in crate::resp) type Change =
    for<'a> fn(Arguments<'a>, &mut dyn KeyspaceMut, &mut Reply<'_>) -> Answered<'a>;

pub(in crate::resp) type Answer = for<'a> fn(Arguments<'a>, &mut Reply<'_>) -> Answered<'a>;

/// Lists of keys are encoded into the buffer.
pub(in crate::resp) type MakeRequest =
    for<'a> fn(Arguments<'a>, &Limits, &'a mut Vec<u8>) -> Result<Action<'a>, CommandError<'a>>;

pub(in crate::resp) type ChangeSession =
    for<'a> fn(Arguments<'a>, &mut ConnectionState, &mut Reply<'_>) -> Answered<'a>;

pub(in crate::resp) type MakeSessionRequest = for<'a> fn(
    Arguments<'a>,
    &mut ConnectionState,
    &Limits,
    &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>>;

/// What carries a command out on the state, also within a transaction.
#[derive(Clone, Copy, Debug)]
pub(in crate::resp) enum State {
    Look(Look),
    Change(Change),
    Answer(Answer),
}

/// A request of its own, which reads and writes with fewer steps than a call does, and which
/// members of cluster version 1 know. It is for database 0.
#[derive(Clone, Copy, Debug)]
pub(in crate::resp) struct Quick {
    /// Whether it can do what so many arguments ask for, the name included.
    pub(in crate::resp) fits: fn(usize) -> bool,
    pub(in crate::resp) request: MakeRequest,
}

impl Run {
    /// What runs on the state, if the command is sent by itself.
    #[inline]
    pub(in crate::resp) fn state_alone(&self) -> Option<State> {
        match *self {
            Run::Alone(run) => Some(State::Change(run)),
            _ => self.state(),
        }
    }

    /// What runs on the state, if the command does.
    #[inline]
    pub(in crate::resp) fn state(&self) -> Option<State> {
        match *self {
            Run::Look(run) => Some(State::Look(run)),
            Run::Change(run) | Run::Publish(run) => Some(State::Change(run)),
            Run::Quick(_, state) => Some(state),
            Run::Answer(run) => Some(State::Answer(run)),
            Run::Session(_, state) | Run::SessionRequest(_, state) => state,
            Run::Alone(_) | Run::Request(_) | Run::Barrier(_) | Run::Subcommand => None,
        }
    }
}

/// Whether the reply is written, or the command is refused and the reply as it was.
pub(in crate::resp) type Answered<'a> = Result<(), CommandError<'a>>;

/// What a command sees and changes behind a barrier.
pub(in crate::resp) struct Scene<'s> {
    pub(in crate::resp) session: &'s mut ConnectionState,
    pub(in crate::resp) facts: &'s Facts<'s>,
    pub(in crate::resp) reply: Reply<'s>,
    /// What becomes of the connection: it goes on, unless the command says otherwise.
    pub(in crate::resp) after: After,
}

/// The further columns of Redis's COMMAND and COMMAND DOCS replies. The commands of a family share
/// most of them.
#[derive(Clone, Copy, Debug)]
pub(in crate::resp) struct About {
    pub(super) flags: &'static [Flag],
    pub(super) categories: &'static [&'static str],
    pub(super) keys: &'static [KeySpec],
    /// The version of Redis that brought the command.
    pub(super) since: &'static str,
    pub(super) group: &'static str,
    pub(super) complexity: &'static str,
    pub(super) arguments: &'static [Argument],
    pub(super) subcommands: &'static [Row],
    /// Which arguments are passwords, that nobody else may see.
    pub(in crate::resp) secrets: Option<Secrets>,
    /// The cluster version that adds the command. The leader admits it only from this version on,
    /// and an entry that is applied under an older version treats it as unknown.
    pub(super) cluster_version: u16,
    /// Returns the cluster version that the given options need, if the command gained options after
    /// its release. The leader checks it at admission. The handler must compare it with the version
    /// in force too, because only the handler can reject the option as the older release did.
    pub(super) options_version: Option<fn(Arguments<'_>) -> u16>,
}

/// Which arguments are passwords.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::resp) enum Secrets {
    /// All of them.
    All,
    /// All from this one on.
    From(usize),
    /// This number of arguments behind this word.
    Behind { word: &'static [u8], count: usize },
}

/// One argument, as redis-cli shows it while a command is typed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Argument {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) token: Option<&'static str>,
    pub(super) optional: bool,
    pub(super) multiple: bool,
}

/// The type of an argument.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Key,
    String,
    Integer,
    Double,
    Pattern,
    PureToken,
    OneOf(&'static [Argument]),
    Block(&'static [Argument]),
}

impl Row {
    /// Whether the command has a flag.
    #[inline]
    pub(in crate::resp) fn has(&self, flag: Flag) -> bool {
        self.about.flags.contains(&flag)
    }

    /// Whether the command exists under a cluster version. Reads need no log entry, so the commands
    /// of [`COMMANDS`] also exist before the first write has raised the version.
    #[inline]
    pub(in crate::resp) fn exists_in(&self, cluster_version: u16) -> bool {
        self.about.cluster_version <= cluster_version.max(COMMANDS)
    }

    /// Whether the arity allows `count` arguments, the name included.
    #[inline]
    pub(in crate::resp) fn takes(&self, count: usize) -> bool {
        let wanted = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { count >= wanted } else { count == wanted }
    }

    /// Whether the argument at `at` is a key at a fixed position, among `count` arguments.
    pub(in crate::resp) fn is_key(&self, at: usize, count: usize) -> bool {
        self.about.keys.iter().any(|spec| spec.has_position(at, count))
    }

    /// Returns the position and the use of each key. An invalid number of keys yields none, because
    /// the command then fails. Shard channels are included.
    pub(in crate::resp) fn keys<'a>(
        &self,
        args: Arguments<'a>,
    ) -> impl Iterator<Item = (usize, KeyUse)> + use<'a> {
        self.about.keys.iter().flat_map(move |spec| {
            let usage = spec.usage_with(args);
            spec.positions(args).into_iter().flatten().map(move |at| (at, usage))
        })
    }

    /// Whether the command may make the data larger, so that it needs memory to be left.
    pub(in crate::resp) fn grows_data(&self) -> bool {
        self.has(Flag::DenyOom)
    }

    /// Whether everybody may send it, also before a login.
    pub(in crate::resp) fn is_for_all(&self) -> bool {
        self.has(Flag::NoAuth)
    }

    /// Whether it is in a category (`@read`).
    pub(in crate::resp) fn is_in(&self, category: &str) -> bool {
        self.about.categories.contains(&category)
    }

    /// Returns the subcommands that exist under a cluster version.
    pub(in crate::resp) fn subcommands(&self, cluster_version: u16) -> Vec<&'static Row> {
        self.about.subcommands.iter().filter(|sub| sub.exists_in(cluster_version)).collect()
    }

    /// Whether the command only reads keys.
    pub(in crate::resp) fn reads(&self) -> bool {
        self.has(Flag::ReadOnly)
    }

    /// Whether it is for those who run the node.
    pub(in crate::resp) fn is_for_administrators(&self) -> bool {
        self.has(Flag::Admin)
    }

    /// Whether a script may call the command.
    pub(in crate::resp) fn is_for_scripts(&self) -> bool {
        !self.has(Flag::NoScript)
    }

    /// `client` of `client|id`.
    pub(in crate::resp) fn parent_name(&self) -> Option<&'static str> {
        self.name.split_once('|').map(|(parent, _)| parent)
    }

    /// `id` of `client|id`.
    pub(super) fn last_word(&self) -> &'static str {
        self.name.rsplit_once('|').map_or(self.name, |(_, word)| word)
    }
}

/// What most commands have in common.
pub(super) const ABOUT: About = About {
    flags: &[],
    categories: &[],
    keys: &[],
    since: "1.0.0",
    group: "",
    complexity: "O(1)",
    arguments: &[],
    subcommands: &[],
    secrets: None,
    cluster_version: COMMANDS,
    options_version: None,
};

pub(super) const KEY: Argument = argument("key", Kind::Key);

/// An argument that stands where it stands.
pub(super) const fn argument(name: &'static str, kind: Kind) -> Argument {
    Argument { name, kind, token: None, optional: false, multiple: false }
}

/// An argument with a word in front.
pub(super) const fn token(word: &'static str, name: &'static str, kind: Kind) -> Argument {
    Argument { token: Some(word), ..argument(name, kind) }
}

/// The argument, which may be left out.
pub(super) const fn optional(argument: Argument) -> Argument {
    Argument { optional: true, ..argument }
}

/// The argument, which may be repeated.
pub(super) const fn many(argument: Argument) -> Argument {
    Argument { multiple: true, ..argument }
}
