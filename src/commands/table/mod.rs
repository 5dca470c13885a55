//! The command table. A command is one `CommandSpec` and one function, side by side in the file of
//! its family. Name lookup, subcommands, arity checks, `COMMAND`, `COMMAND DOCS` and `HELP` are all
//! derived from the table.
//!
//! To add a command, add its `CommandSpec` and its function. To add a family, add its file and list
//! it in `FAMILIES`. A new command must name a cluster version that is not released yet in
//! `About::cluster_version`.

pub(crate) mod absent;
pub mod acl;
pub(crate) mod command;
pub(crate) mod plain;
pub(crate) mod spelled;

use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_3};
use kvorum_protocol::command::{Call, Op};
use kvorum_protocol::resp::{Args, Arguments};

use crate::command_error::CommandError;
use crate::connection::CommandNumber;
use crate::spec::flag::Flag;
use crate::spec::key_spec::KeyUse;
use crate::spec::traits::Role;
use crate::spec::{CommandSpec, Handler};
use crate::stats::commands::CommandStats;
use crate::{admin, data};

const FAMILIES: &[&[CommandSpec]] = &[
    data::string::ROWS,
    data::string::numbers::ROWS,
    data::string::conditions::ROWS,
    data::string::lcs::ROWS,
    data::string::bits::ROWS,
    data::string::bitfield::ROWS,
    data::keys::ROWS,
    data::databases::ROWS,
    data::range::ROWS,
    data::object::ROWS,
    data::expiry::ROWS,
    admin::connection::ROWS,
    data::transactions::ROWS,
    data::scripts::ROWS,
    data::functions::ROWS,
    acl::commands::ROWS,
    data::leases::ROWS,
    data::leases::directory::ROWS,
    admin::client::ROWS,
    admin::publish::ROWS,
    admin::replication::ROWS,
    admin::server::ROWS,
    admin::config::ROWS,
    admin::diagnosis::ROWS,
    admin::observation::ROWS,
    command::ROWS,
    data::export::ROWS,
    data::hash::ROWS,
    data::hash::expiry::ROWS,
    data::set::ROWS,
    data::sorted_set::ROWS,
    data::sorted_set::range::ROWS,
    data::sorted_set::algebra::ROWS,
    data::list::ROWS,
    data::pop::ROWS,
    data::sample::ROWS,
    data::sort::ROWS,
    data::stream::ROWS,
    data::geo::ROWS,
    data::hyperloglog::ROWS,
    data::string::msetex::ROWS,
    data::dump::ROWS,
    admin::lifecycle::ROWS,
    admin::unsupported::ROWS,
    admin::cluster::ROWS,
    admin::sentinel::ROWS,
    data::import::ROWS,
    data::pipeline::ROWS,
    data::memcached::ROWS,
    data::consul::ROWS,
    data::changes::ROWS,
    data::shards::ROWS,
    data::array::ROWS,
    data::json::ROWS,
    data::bloom::ROWS,
    data::search::ROWS,
    data::string::increx::ROWS,
    data::list::batch::ROWS,
];

/// One more than the highest command number. Commands and subcommands are numbered from 1.
pub(crate) const NUMBERS: usize = {
    let (mut count, mut family) = (1, 0);
    while family < FAMILIES.len() {
        let mut at = 0;
        while at < FAMILIES[family].len() {
            count += 1 + FAMILIES[family][at].about.subcommands.len();
            at += 1;
        }
        family += 1;
    }
    count
};

/// Whether the command with each number can wait for an element. No subcommand can.
pub(crate) static BLOCKS: [bool; NUMBERS] = {
    let (mut blocks, mut slot) = ([false; NUMBERS], 0);
    while slot < SLOTS {
        if let Some((_, number, row)) = INDEX[slot] {
            blocks[number as usize] = row.about.blocking.is_some();
        }
        slot += 1;
    }
    blocks
};

/// The answers of [`CommandNumber::is_costly`].
static COSTLY: [bool; NUMBERS] = {
    let (rows, mut costly, mut number) = (&NUMBERED, [false; NUMBERS], 0);
    while number < NUMBERS {
        if let Some(row) = rows[number] {
            let (group, mut keys) = (row.about.group, row.about.keys);
            costly[number] =
                group.eq_ignore_ascii_case("scripting") || group.eq_ignore_ascii_case("json");
            while let [spec, rest @ ..] = keys {
                costly[number] |= row.has(Flag::Write) && matches!(spec.usage, KeyUse::Read);
                keys = rest;
            }
        }
        number += 1;
    }
    costly
};

/// The command or subcommand with each number.
pub(crate) const NUMBERED: [Option<&CommandSpec>; NUMBERS] = {
    let (mut rows, mut slot) = ([None; NUMBERS], 0);
    while slot < SLOTS {
        if let Some((_, number, row)) = INDEX[slot] {
            rows[number as usize] = Some(row);
            let mut at = 0;
            while at < row.about.subcommands.len() {
                rows[number as usize + 1 + at] = Some(&row.about.subcommands[at]);
                at += 1;
            }
        }
        slot += 1;
    }
    rows
};

/// The number of commands, without subcommands.
const COUNT: usize = {
    let (mut count, mut family) = (0, 0);
    while family < FAMILIES.len() {
        count += FAMILIES[family].len();
        family += 1;
    }
    count
};

const HEAD_BYTES: usize = size_of::<u64>();

/// The bit of each byte in which the two cases of a letter differ.
const CASE_BITS: u64 = u64::from_le_bytes([0x20; HEAD_BYTES]);

/// The load factor is at most one quarter, so most lookups need one probe.
const SLOTS: usize = (4 * COUNT).next_power_of_two();

/// A hash table with linear probing, built at compile time. Each slot holds the [`head`] of a
/// command's name, its number and its `CommandSpec`.
static INDEX: [Option<(u64, u16, &CommandSpec)>; SLOTS] = {
    let mut index = [None; SLOTS];
    let (mut number, mut family) = (1, 0);
    while family < FAMILIES.len() {
        let rows = FAMILIES[family];
        let mut at = 0;
        while at < rows.len() {
            assert!(!rows[at].summary.is_empty(), "a command needs a summary");
            let name = rows[at].name.as_bytes();
            let mut slot = slot(head(name));
            while index[slot].is_some() {
                slot = (slot + 1) % SLOTS;
            }
            index[slot] = Some((head(name), number, &rows[at]));
            // Subcommands are numbered after their parent.
            #[allow(clippy::cast_possible_truncation, reason = "there are some hundreds")]
            let numbers = 1 + rows[at].about.subcommands.len() as u16;
            number += numbers;
            at += 1;
        }
        family += 1;
    }
    index
};

/// Returns the first bytes of a name as one word, so that most names are compared in one step.
/// Two names of the same length, up to [`HEAD_BYTES`], have different words.
#[inline]
const fn head(name: &[u8]) -> u64 {
    match *name {
        [a, b, c, d, e, f, g, h, ..] => u64::from_le_bytes([a, b, c, d, e, f, g, h]),
        [a, b, c, d, ..] => {
            let [.., e, f, g, h] = *name else { unreachable!() };
            u64::from_le_bytes([a, b, c, d, e, f, g, h])
        }
        [a, .., c] => u64::from_le_bytes([a, name[1], c, 0, 0, 0, 0, 0]),
        [a] => a as u64,
        [] => 0,
    }
}

/// Returns the first slot to probe for this head in either case, by Fibonacci hashing.
#[inline]
const fn slot(head: u64) -> usize {
    (((head | CASE_BITS).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as usize * SLOTS) >> 16
}

/// All commands, without their subcommands.
pub(crate) fn rows() -> impl Iterator<Item = &'static CommandSpec> {
    FAMILIES.iter().copied().flatten()
}

/// Returns the commands and subcommands that exist under a cluster version.
pub(crate) fn all_in(cluster_version: u16) -> impl Iterator<Item = &'static CommandSpec> {
    by_number().filter(move |row| row.exists_in(cluster_version))
}

/// Returns the lowercase name and summary of each command that reads or writes the keyspace,
/// directly or through a subcommand. For clients of the other protocols.
pub fn data_commands() -> impl Iterator<Item = (&'static str, &'static str)> {
    let is_data = |row: &CommandSpec| {
        matches!(row.run, Handler::Read(_) | Handler::Write(_) | Handler::FastPath(..))
    };
    let has_data =
        move |row: &&CommandSpec| is_data(row) || row.about.subcommands.iter().any(is_data);
    rows().filter(has_data).map(|row| (row.name, row.summary))
}

/// All commands and their subcommands, in the order of their numbers.
pub(crate) fn by_number() -> impl Iterator<Item = &'static CommandSpec> {
    rows().flat_map(|row| std::iter::once(row).chain(row.about.subcommands))
}

/// The number of the command with this name, which has no `|`.
const fn number_of(name: &str) -> CommandNumber {
    let name = name.as_bytes();
    let mut slot = slot(head(name));
    while let Some((_, number, row)) = INDEX[slot] {
        let (known, mut at) = (row.name.as_bytes(), 0);
        while known.len() == name.len()
            && at < name.len()
            && known[at] == name[at].to_ascii_lowercase()
        {
            at += 1;
        }
        if known.len() == name.len() && at == name.len() {
            return CommandNumber(number);
        }
        slot = (slot + 1) % SLOTS;
    }
    panic!("there is no such command")
}

/// Returns the number of a call's command, without checking its arguments.
fn number_of_call(call: Call<'_>) -> CommandNumber {
    let mut words = call.iter();
    let Some((number, row)) = words.next().and_then(numbered) else {
        return CommandNumber::default();
    };
    let sub = words.next().filter(|_| !row.about.subcommands.is_empty());
    let sub = sub.and_then(|name| subcommand(row, name)).map_or(0, |at| 1 + at);
    CommandNumber(number + u16::try_from(sub).expect("a command has few of them"))
}

/// Returns the lowest cluster version under which a write has its present meaning: that of the
/// operation, or a later one that an option needs.
#[must_use]
pub fn cluster_version_of(op: &Op<'_>) -> u16 {
    let of_options = |call: Call<'_>| {
        let mut args = Args::new();
        let args = args.load(call);
        resolve(args).ok()?.about.options_version.map(|version| version(args))
    };
    let options = match *op {
        Op::Call(call) => of_options(call),
        Op::Transaction(transaction) if transaction.is_large() => Some(RELEASE_0_1_3),
        Op::Transaction(transaction) => {
            transaction.calls(true).chain(transaction.calls(false)).filter_map(of_options).max()
        }
        _ => None,
    };
    op.cluster_version().max(options.unwrap_or(0))
}

/// Whether a command has this name.
#[must_use]
pub fn is_command(name: &[u8]) -> bool {
    command(name).is_some()
}

/// Whether the arguments name a command, and their number suits it.
#[must_use]
pub fn is_valid_call(args: Arguments<'_>) -> bool {
    resolve(args).is_ok()
}

/// Returns the role of the command with this name, without regard to its subcommands.
#[must_use]
pub fn role_of(name: &[u8]) -> Role {
    command(name).map_or(Role::Plain, |row| row.about.role)
}

/// Returns the first key of a command, if the command exists and has one.
#[must_use]
pub fn first_key(args: Arguments<'_>) -> Option<&[u8]> {
    resolve(args).ok()?.keys(args).next().map(|(at, _)| args.get(at))
}

/// Returns a field or member that a call probably uses.
#[inline]
#[must_use]
pub fn likely_element(call: Call<'_>) -> Option<&[u8]> {
    let (count, mut words) = (call.len(), call.iter());
    let row = command(words.next()?)?;
    words.nth(row.element_position(count)? - 1)
}

/// Whether a command's reply names the leader.
#[must_use]
pub fn reports_leader(args: Arguments<'_>) -> bool {
    resolve(args).is_ok_and(|row| row.about.role == Role::ReportsLeader)
}

/// Whether the command reports the size of the data and the process: `INFO` or `MEMORY`.
#[must_use]
pub fn reports_memory(args: Arguments<'_>) -> bool {
    [&b"INFO"[..], b"MEMORY"].iter().any(|name| args.get(0).eq_ignore_ascii_case(name))
}

/// The command of this name.
#[inline]
fn command(name: &[u8]) -> Option<&'static CommandSpec> {
    numbered(name).map(|(_, row)| row)
}

/// The command of this name, and its number.
#[inline(always)]
fn numbered(name: &[u8]) -> Option<(u16, &'static CommandSpec)> {
    let head = head(name);
    let mut slot = slot(head);
    loop {
        let (known, number, row) = INDEX[slot]?;
        if are_same_letters(known, head)
            && row.name.len() == name.len()
            && (name.len() <= HEAD_BYTES || have_same_tail(row.name.as_bytes(), name))
        {
            return Some((number, row));
        }
        slot = (slot + 1) % SLOTS;
    }
}

/// Compares eight bytes of a command's name with those that a client has sent, in any case.
#[inline(always)]
fn are_same_letters(known: u64, sent: u64) -> bool {
    // Among the characters of command names, only letters have both bits 5 and 6.
    known == sent | (known & (known >> 1) & CASE_BITS)
}

/// Compares two names of the same length, which have the same [`head`].
#[inline]
fn have_same_tail(known: &[u8], sent: &[u8]) -> bool {
    match known.last_chunk().zip(sent.last_chunk()).filter(|_| known.len() <= 2 * HEAD_BYTES) {
        Some((one, other)) => {
            are_same_letters(u64::from_le_bytes(*one), u64::from_le_bytes(*other))
        }
        None => known.eq_ignore_ascii_case(sent),
    }
}

/// Returns the position of the subcommand with this name.
fn subcommand(row: &CommandSpec, name: &[u8]) -> Option<usize> {
    let is_named = |sub: &CommandSpec| sub.last_word().as_bytes().eq_ignore_ascii_case(name);
    row.about.subcommands.iter().position(is_named)
}

/// Returns the command with this full name, `get` or `client|id`, under a cluster version.
pub(crate) fn find(full_name: &[u8], cluster_version: u16) -> Option<&'static CommandSpec> {
    let row = match full_name.iter().position(|byte| *byte == b'|') {
        Some(at) => {
            let row = command(&full_name[..at])?;
            Some(&row.about.subcommands[subcommand(row, &full_name[at + 1..])?])
        }
        None => command(full_name),
    };
    row.filter(|row| row.exists_in(cluster_version))
}

/// Finds the command that `args` name (there is at least one) and compares their number with its
/// arity.
#[inline(always)]
pub(crate) fn resolve(args: Arguments<'_>) -> Result<&'static CommandSpec, CommandError<'_>> {
    resolve_in(args, NEWEST)
}

/// Like [`resolve`], but a command of a later cluster version is unknown. Code that applies an
/// entry must use this, so that all members compute the same result.
#[inline(always)]
pub(crate) fn resolve_in(
    args: Arguments<'_>,
    cluster_version: u16,
) -> Result<&'static CommandSpec, CommandError<'_>> {
    resolve_numbered(args, cluster_version).map(|(_, row)| row)
}

/// Like [`resolve_in`], and also returns the number of the command.
#[inline(always)]
pub(crate) fn resolve_numbered(
    args: Arguments<'_>,
    cluster_version: u16,
) -> Result<(CommandNumber, &'static CommandSpec), CommandError<'_>> {
    let (number, row) = named(args, cluster_version)?;
    if row.takes(args.len()) { Ok((number, row)) } else { Err(CommandError::WrongArity(row.name)) }
}

/// Returns the command that `args` name under a cluster version, without checking its arity.
#[inline(always)]
pub(crate) fn named(
    args: Arguments<'_>,
    cluster_version: u16,
) -> Result<(CommandNumber, &'static CommandSpec), CommandError<'_>> {
    let found = numbered(args.get(0)).filter(|(_, row)| row.exists_in(cluster_version));
    let (mut number, mut row) = found.ok_or(CommandError::UnknownCommand(args))?;
    if !row.about.subcommands.is_empty() && args.len() > 1 {
        let name = args.get(1);
        let unknown = CommandError::UnknownSubcommand { subcommand: name, command: row.name };
        let exists = |at: &usize| row.about.subcommands[*at].exists_in(cluster_version);
        let at = subcommand(row, name).filter(exists).ok_or(unknown)?;
        row = &row.about.subcommands[at];
        number += 1 + u16::try_from(at).expect("a command has few of them");
    }
    Ok((CommandNumber(number), row))
}

/// Returns the number of a command without checking its arity, or 0 if it is unknown.
#[inline(never)]
pub(crate) fn number_of_arguments(args: Arguments<'_>) -> CommandNumber {
    named(args, NEWEST).map_or(CommandNumber::default(), |(number, _)| number)
}

impl CommandNumber {
    /// Returns the number of the top-level command with this name.
    ///
    /// # Panics
    /// If there is no such command.
    #[must_use]
    pub const fn of(name: &str) -> CommandNumber {
        number_of(name)
    }

    /// Returns the number of the subcommand with this full name, such as `client|id`.
    ///
    /// # Panics
    /// If there is no such subcommand.
    #[must_use]
    pub const fn of_subcommand(name: &str) -> CommandNumber {
        let (rows, mut number) = (&NUMBERED, 0);
        loop {
            match rows[number as usize] {
                Some(row) if row.name.eq_ignore_ascii_case(name) => return CommandNumber(number),
                _ => number += 1,
            }
        }
    }

    /// Returns the number of a call's command, without checking its arguments.
    #[must_use]
    pub fn of_call(call: Call<'_>) -> CommandNumber {
        number_of_call(call)
    }

    /// Whether the command's work may far exceed the size of its request and its reply: a script,
    /// a JSON path, or a write that computes its value from other keys.
    #[inline]
    #[must_use]
    pub fn is_costly(self) -> bool {
        COSTLY[self.index()]
    }

    /// Returns the name of a known command.
    pub(crate) fn name(self) -> Option<&'static str> {
        self.row().map(|row| row.name)
    }

    /// Returns the row of a known command.
    pub(crate) fn row(self) -> Option<&'static CommandSpec> {
        static ROWS: [Option<&CommandSpec>; NUMBERS] = NUMBERED;
        ROWS[self.index()]
    }
}

impl Default for CommandStats {
    fn default() -> CommandStats {
        CommandStats::new(by_number().map(|row| row.name).collect())
    }
}

#[cfg(test)]
mod catalog;
#[cfg(test)]
mod tests;
