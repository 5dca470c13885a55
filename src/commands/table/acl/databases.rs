//! The databases of a selector: `db=1,2`, `alldbs` and `resetdbs`, as in Valkey 9.1.

use std::fmt;

use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::resp::{Arguments, parse_integer};

use super::user::ModifierError;
use crate::spec::CommandSpec;
use crate::spec::flag::Flag;
use crate::spec::key_spec::KeyUse;
use crate::words::{database, is};

/// A set of databases. The default has all.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Databases {
    /// One bit for each database that it lacks.
    denied: u16,
}

impl Databases {
    /// Returns `None` if a modifier is neither `db=` nor `resetdbs`.
    pub(super) fn parse(word: &[u8]) -> Option<Result<Databases, ModifierError>> {
        let none = Databases { denied: u16::MAX };
        if is(word, "resetdbs") {
            return Some(Ok(none));
        }
        let (_, list) = word.split_at_checked(3).filter(|(start, _)| is(start, "db="))?;
        Some(list.split(|byte| *byte == b',').try_fold(none, |set, word| {
            parse_integer(word).ok_or(ModifierError::Syntax)?;
            let number = database(word).or(Err(ModifierError::Database))?;
            Ok(Databases { denied: set.denied & !(1 << number) })
        }))
    }

    #[inline]
    pub(super) fn has_all(self) -> bool {
        self.denied == 0
    }

    /// The internal databases have rules of their own.
    pub(super) fn has(self, number: u8) -> bool {
        number >= DATABASES || self.denied >> number & 1 == 0
    }

    /// Checks a command of a connection that has `selected` a database. The error is the argument
    /// that names a denied database, or else the command.
    pub(super) fn permit<'a>(
        self,
        row: &CommandSpec,
        args: Arguments<'a>,
        selected: u8,
    ) -> Result<(), &'a [u8]> {
        if uses_all(row) || !self.has(selected) && uses_selected(row) {
            return Err(row.name.as_bytes());
        }
        // Of these arguments, only a database can be a number.
        let first = match row.name {
            "select" | "swapdb" => 1,
            "move" => 2,
            "copy" => 3,
            _ => return Ok(()),
        };
        let mut words = args.from(0).skip(first);
        words.find(|word| database(word).is_ok_and(|it| !self.has(it))).map_or(Ok(()), Err)
    }
}

/// Whether a command reveals or changes keys, whichever database is selected.
fn uses_all(row: &CommandSpec) -> bool {
    row.has(Flag::AllKeys)
        || matches!(row.name, "flushall" | "monitor" | "hotkeys" | "slowlog|get" | "changes|keep")
        // The absent row that earlier cluster versions have for it was permitted.
        || row.name == "commandlog|get" && row.run.barrier().is_some()
        || row.parent_name() == Some("import")
}

fn uses_selected(row: &CommandSpec) -> bool {
    row.about.keys.iter().any(|spec| spec.usage != KeyUse::NotKey)
        || row.is_in("@keyspace") && row.name != "swapdb"
        || row.has(Flag::KeyPrefix)
        || matches!(row.name, "cluster|getkeysinslot" | "cluster|countkeysinslot")
}

/// Whether a command can remove or replace the scripts and functions that all databases share.
pub(super) fn changes_shared_code(row: &CommandSpec, args: Arguments<'_>) -> bool {
    match row.name {
        "function|load" => args.len() > 3,
        "function|delete" | "function|flush" | "function|restore" | "script|flush" => true,
        _ => false,
    }
}

/// Prints its modifier.
impl fmt::Display for Databases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = (0..DATABASES).filter(|it| self.has(*it)).map(|it| it.to_string());
        match self.denied {
            0 => f.write_str("alldbs"),
            u16::MAX => f.write_str("resetdbs"),
            _ => write!(f, "db={}", Vec::from_iter(numbers).join(",")),
        }
    }
}
