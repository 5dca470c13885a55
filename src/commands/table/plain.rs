//! Plain commands, which are most of what clients send. They skip the checks that only other
//! commands need.

use kvorum_protocol::resp::Arguments;

use super::{NUMBERED, NUMBERS, numbered};
use crate::connection::CommandNumber;
use crate::spec::flag::Flag;
use crate::spec::traits::{Reach, Role};
use crate::spec::{CommandSpec, Handler, StateHandler};

/// A command that reads or writes only the keys in its arguments, does not block, and has no other
/// effect on its connection or its node. It has a valid number of arguments.
#[derive(Clone, Copy, Debug)]
pub struct PlainCommand {
    pub(crate) number: CommandNumber,
    pub(crate) row: &'static CommandSpec,
    reads: bool,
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
            && about.reads_unnamed_keys.is_none()
            && !row.has(Flag::RunsScript);
        if is_plain { Some(PlainCommand { number, row, reads }) } else { None }
    }

    /// Returns the command that `args` name, if it is plain.
    #[inline]
    #[must_use]
    pub fn of(args: Arguments<'_>) -> Option<&'static PlainCommand> {
        let (number, row) = numbered(args.get(0))?;
        PLAIN[usize::from(number)].as_ref().filter(|_| row.takes(args.len()))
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

    /// Returns the position, among `count` arguments, of a field or member that it probably uses.
    #[inline]
    #[must_use]
    pub fn element_position(&self, count: usize) -> Option<usize> {
        self.row.element_position(count)
    }
}
