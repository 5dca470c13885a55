//! Plain commands, which are most of what clients send. They skip the checks that only other
//! commands need.

use kvorum_protocol::command::Call;
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::shards::hash_slot;

use super::{NUMBERED, NUMBERS, numbered};
use crate::Needed;
use crate::connection::CommandNumber;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{Find, KeySpec};
use crate::spec::traits::{Reach, Role};
use crate::spec::{CommandSpec, Handler, StateHandler};

/// A command that reads or writes only the keys in its arguments, does not block, and has no other
/// effect on its connection or its node. It has a valid number of arguments.
#[derive(Clone, Copy, Debug)]
pub struct PlainCommand {
    pub(crate) number: CommandNumber,
    pub(crate) row: &'static CommandSpec,
    reads: bool,
    /// Whether its first argument is its only key.
    has_one_key: bool,
}

/// The plain commands by their numbers.
static PLAIN: [Option<PlainCommand>; NUMBERS] = {
    let (rows, mut plain, mut number) = (NUMBERED, [None; NUMBERS], 0_u16);
    while (number as usize) < NUMBERS {
        if let Some(row) = rows[number as usize] {
            plain[number as usize] = PlainCommand::of_row(CommandNumber(number), row);
        }
        number += 1;
    }
    plain
};

impl CommandNumber {
    /// Whether the command is [plain](PlainCommand) and not [costly](CommandNumber::is_costly), so
    /// that its admission depends only on its size.
    #[inline]
    #[must_use]
    pub fn is_plain(self) -> bool {
        PLAIN[self.index()].is_some() && !self.is_costly()
    }
}

impl PlainCommand {
    const fn of_row(number: CommandNumber, row: &'static CommandSpec) -> Option<PlainCommand> {
        let reads = match row.run {
            Handler::Read(_) | Handler::FastPath(_, StateHandler::Read(_)) => true,
            Handler::Write(_) | Handler::FastPath(_, StateHandler::Write(_)) => false,
            _ => return None,
        };
        let about = &row.about;
        let is_plain = matches!((about.role, about.reach), (Role::Plain, Reach::Keys))
            && !about.keys.is_empty()
            && about.subcommands.is_empty()
            && about.blocking.is_none()
            && about.listing.is_none()
            && about.reads_unnamed_keys.is_none()
            && !row.has(Flag::RunsScript);
        let has_one_key = matches!(
            about.keys,
            [KeySpec { first: 1, find: Find::Range { last: 1, .. }, locate: None, .. }]
        );
        if is_plain { Some(PlainCommand { number, row, reads, has_one_key }) } else { None }
    }

    /// Returns the command that `args` name, if it is plain.
    #[inline]
    #[must_use]
    pub fn of(args: Arguments<'_>) -> Option<&'static PlainCommand> {
        PlainCommand::named(args.get(0), args.len())
    }

    #[inline(always)]
    fn named(name: &[u8], count: usize) -> Option<&'static PlainCommand> {
        let (number, row) = numbered(name)?;
        PLAIN[usize::from(number)].as_ref().filter(|_| row.takes(count))
    }

    /// Returns the key of a call, if its command is plain and always has one key.
    #[inline]
    #[must_use]
    pub fn only_key(call: Call<'_>, cluster_version: u16) -> Option<&[u8]> {
        let mut words = call.iter();
        let command = PlainCommand::named(words.next()?, call.len())?;
        words.next().filter(|_| command.has_one_key && command.row.exists_in(cluster_version))
    }

    /// Returns the slot of its keys, unless they have none or several.
    #[inline]
    #[must_use]
    pub fn slot(&self, args: Arguments<'_>) -> Option<u16> {
        if self.has_one_key && args.len() > 1 {
            return Some(hash_slot(args.get(1)));
        }
        self.row.slot(args)
    }

    /// Whether it only reads.
    #[inline]
    #[must_use]
    pub fn reads(&self) -> bool {
        self.reads
    }

    /// Returns its keys.
    pub fn keys<'a>(&self, args: Arguments<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.row.keys(args).map(move |(at, _)| args.get(at))
    }

    /// Returns the keys whose values it reads.
    pub fn needed_values<'a>(
        &self,
        args: Arguments<'a>,
    ) -> impl Iterator<Item = Needed<'a>> + use<'a> {
        self.row.needed_values(args)
    }

    /// Whether its first argument is its only key.
    #[inline]
    #[must_use]
    pub fn has_one_key(&self) -> bool {
        self.has_one_key
    }

    /// Returns the position, among `count` arguments, of a field or member that it probably uses.
    #[inline]
    #[must_use]
    pub fn element_position(&self, count: usize) -> Option<usize> {
        self.row.element_position(count)
    }
}
