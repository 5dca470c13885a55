//! Interprets `SELECT`, `MULTI` and `EXEC` in an AOF, so that only its writes remain.
//!
//! Like Redis, it holds back the commands of a transaction until its `EXEC`, so that a file which
//! was cut off within one yields none of them.

use super::aof::{AofReader, Command};
use super::error::{FileError, Problem};
use super::input::Input;
use super::rdb::check_database;
use super::tail::Cut;

/// A transaction is held back until it takes this much memory. The rest of it is not.
const QUEUED_BYTES_MAX: usize = 64 << 20;

/// The memory of a queued word beside its content.
const WORD_OVERHEAD_BYTES: usize = 48;

/// A command of an AOF with its database.
pub struct Write<'a> {
    /// The offset of the command.
    pub offset: u64,
    /// The selected database, which kvorum may lack.
    pub database: u64,
    /// The name and the arguments.
    pub words: &'a [&'a [u8]],
}

impl Write<'_> {
    /// Returns an error about this command.
    pub fn error(&self, problem: Problem) -> FileError {
        let key = self.words.get(1).map(|key| (self.database, key.to_vec()));
        FileError { offset: self.offset, key, problem }
    }

    /// Returns the database if kvorum has it.
    pub fn checked_database(&self) -> Result<u8, FileError> {
        check_database(self.database).map_err(|problem| self.error(problem))
    }
}

struct Transaction {
    /// The offset of `MULTI`.
    offset: u64,
    /// The offset, the database and the words of each command.
    queued: Vec<(u64, u64, Vec<Vec<u8>>)>,
    bytes: usize,
}

/// The state of one AOF file's replay.
#[derive(Default)]
pub struct Replay {
    database: u64,
    transaction: Option<Transaction>,
}

impl Replay {
    /// Calls `take` with each write in the rest of the input. If it returns a cut, `take` has
    /// received exactly the writes before the offset of the cut's error.
    pub fn run<E: From<FileError>>(
        mut self,
        input: &mut Input<'_>,
        take: &mut dyn FnMut(Write<'_>) -> Result<(), E>,
    ) -> Result<Option<Cut>, E> {
        let mut reader = AofReader::new(input);
        let mut error = loop {
            match reader.next() {
                Ok(Some(command)) => self.command(&command, take)?,
                Ok(None) if self.transaction.is_none() => return Ok(None),
                Ok(None) => {
                    break FileError::at(input.offset(), Problem::Truncated(input.offset()));
                }
                Err(error) if error.is_truncated() || error.is_damaged() => break error,
                Err(error) => return Err(error.into()),
            }
        };
        let at = error.offset;
        if let Some(Transaction { offset, bytes, .. }) = self.transaction {
            if bytes > QUEUED_BYTES_MAX {
                let what =
                    "a huge transaction has no EXEC; cut the file at this offset with head -c";
                return Err(FileError::at(offset, Problem::Unreadable(what.to_owned())).into());
            }
            error.offset = offset;
        }
        Ok(Some(Cut { error, at, is_in_rdb: false }))
    }

    fn command<E: From<FileError>>(
        &mut self,
        command: &Command<'_>,
        take: &mut dyn FnMut(Write<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let &Command { offset, ref words, .. } = command;
        let is = |name: &str| words[0].eq_ignore_ascii_case(name.as_bytes());
        let damaged = |how| FileError::at(offset, Problem::Damaged(how));
        match &mut self.transaction {
            _ if is("SELECT") => {
                let number = words.get(1).and_then(|it| str::from_utf8(it).ok()?.parse().ok());
                self.database = number.ok_or_else(|| damaged("SELECT has no database"))?;
            }
            None if is("MULTI") => {
                self.transaction = Some(Transaction { offset, queued: Vec::new(), bytes: 0 });
            }
            None if is("EXEC") => return Err(damaged("EXEC without MULTI").into()),
            None => take(Write { offset, database: self.database, words })?,
            Some(_) if is("MULTI") => return Err(damaged("MULTI within MULTI").into()),
            Some(transaction) if is("EXEC") => {
                transaction.release(take)?;
                self.transaction = None;
            }
            Some(transaction) => {
                let owned = words.iter().map(|word| word.to_vec()).collect();
                transaction.queued.push((offset, self.database, owned));
                let bytes = words.iter().map(|word| word.len() + WORD_OVERHEAD_BYTES);
                transaction.bytes += bytes.sum::<usize>();
                if transaction.bytes > QUEUED_BYTES_MAX {
                    transaction.release(take)?;
                }
            }
        }
        Ok(())
    }
}

impl Transaction {
    fn release<E>(&mut self, take: &mut dyn FnMut(Write<'_>) -> Result<(), E>) -> Result<(), E> {
        self.queued.drain(..).try_for_each(|(offset, database, words)| {
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            take(Write { offset, database, words: &words })
        })
    }
}
