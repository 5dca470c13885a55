//! `EXPORT` and `BACKUP`, which make a point-in-time copy of all data.

use kvorum_protocol::catalog::check_call;
use kvorum_protocol::cluster_version::HARDENED;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::Limits;
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Arguments, Shape};

use crate::command_error::CommandError;
use crate::effects::Action;
use crate::keyspace::Target;
use crate::spec::flag::Flag;
use crate::spec::traits::{Reach, Role};
use crate::spec::{ABOUT, About, CommandSpec, Handler, Kind, argument, optional, row, token};
use crate::words::is;

const FAMILY: About = About {
    since: "8.4.0",
    group: "server",
    complexity: "O(N) where N is the number of keys",
    cluster_version: HARDENED,
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("export", -2, Handler::Request(export), FAMILY)
        .summary("Starts an export of all keys as JSON lines, or returns its next part.")
        .reach(Reach::Also(Target::AllKeys))
        .role(Role::Exports)
        .flags(&[Flag::ReadOnly, Flag::NoScript, Flag::NoMulti, Flag::AllKeys])
        .categories(&["@read", "@slow"])
        .arguments(&[
            argument(
                "step",
                Kind::OneOf(&[
                    token("BEGIN", "begin", Kind::PureToken),
                    token("NEXT", "next", Kind::PureToken),
                ]),
            ),
            optional(token("LEASED", "leased", Kind::PureToken)),
            optional(token("NOEXPIRY", "noexpiry", Kind::PureToken)),
        ]),
    row("backup", 1, Handler::Request(backup), FAMILY)
        .summary("Takes a snapshot and returns its index; its permission also allows the download.")
        .flags(&[Flag::Admin, Flag::NoScript, Flag::NoMulti, Flag::AllKeys, Flag::GrantedByName])
        .categories(&["@admin", "@slow", "@dangerous"]),
];

/// The options of an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExportOptions {
    /// `LEASED`: include the keys of leases and locks, with the expiry time of their lease.
    pub includes_leased: bool,
    /// `NOEXPIRY`: write no expiry times.
    pub omits_expiry: bool,
    /// `TOTALS`: write the number of elements on each line of a large collection.
    pub includes_totals: bool,
    /// `EXTRAS`: return first what the snapshot has beside ordinary keys.
    pub includes_extras: bool,
}

/// An `EXPORT` command. The node executes it outside the state machine, on a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportCommand {
    /// Starts an export on this connection.
    Begin(ExportOptions),
    /// Returns its next part.
    Next,
}

impl ExportCommand {
    /// Whether a call is an `EXPORT`.
    #[inline]
    #[must_use]
    pub fn is_named_by(call: Call<'_>) -> bool {
        call.iter().next().is_some_and(|name| is(name, "EXPORT"))
    }

    /// Parses the arguments of an `EXPORT`; `None` for a syntax error.
    #[must_use]
    pub fn parse(call: Call<'_>) -> Option<ExportCommand> {
        let mut words = call.iter().skip(1);
        let step = words.next()?;
        if is(step, "NEXT") {
            return words.next().is_none().then_some(ExportCommand::Next);
        }
        let mut options = ExportOptions::default();
        for word in words {
            match word {
                _ if is(word, "LEASED") => options.includes_leased = true,
                _ if is(word, "NOEXPIRY") => options.omits_expiry = true,
                _ if is(word, "TOTALS") => options.includes_totals = true,
                _ if is(word, "EXTRAS") => options.includes_extras = true,
                _ => return None,
            }
        }
        is(step, "BEGIN").then_some(ExportCommand::Begin(options))
    }

    /// Encodes the command into `scratch` and returns its request.
    pub fn request(self, scratch: &mut Vec<u8>) -> Request<'_> {
        let mut words: Vec<&[u8]> = vec![b"EXPORT"];
        match self {
            ExportCommand::Begin(options) => {
                words.push(b"BEGIN");
                words.extend(options.includes_leased.then_some(&b"LEASED"[..]));
                words.extend(options.omits_expiry.then_some(&b"NOEXPIRY"[..]));
                words.extend(options.includes_totals.then_some(&b"TOTALS"[..]));
                words.extend(options.includes_extras.then_some(&b"EXTRAS"[..]));
            }
            ExportCommand::Next => words.push(b"NEXT"),
        }
        scratch.clear();
        Call::encode(0, words.into_iter(), scratch);
        Request::Read(Read::Call(Call::written(scratch)))
    }
}

fn export<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    scratch.clear();
    Call::encode(0, args.from(0), scratch);
    let call = Call::trusted(scratch);
    check_call(call, limits).map_err(CommandError::OverLimit)?;
    let command = ExportCommand::parse(call).ok_or(CommandError::Syntax)?;
    Ok(Action::Request { request: command.request(scratch), shape: Shape::Read })
}

fn backup<'a>(
    _: Arguments<'a>,
    _: &Limits,
    _: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    Ok(Action::Request { request: Request::Snapshot, shape: Shape::Number })
}
