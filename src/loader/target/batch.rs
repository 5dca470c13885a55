//! Commands that are sent as one transaction, and so become one entry of the log.

use kvorum_client::{CallOptions, Cause, Client, Value};
use kvorum_commands::memcached::NOT_STORED;
use kvorum_protocol::command::{Check, Transaction, TransactionBuilder};

use super::TargetError;

/// A batch is full with this many bytes or commands, which take a node a few milliseconds.
const FULL_BYTES: usize = 256 << 10;
const FULL_COMMANDS: usize = 4096;

/// The commands of one transaction.
#[derive(Clone, Default)]
pub struct Batch {
    pub(super) writes: TransactionBuilder,
    /// The offset of each command in the source.
    offsets: Vec<u64>,
    /// The number of commands that precede those of the source.
    guards: usize,
    /// The bytes that compressed values expand to.
    pub(super) inflated_bytes: usize,
}

impl Batch {
    /// Returns a batch that begins with a command which is not the source's.
    pub(super) fn guarded(words: &[&[u8]]) -> Batch {
        let mut batch = Batch { guards: 1, ..Batch::default() };
        batch.command(0, 0, words);
        batch
    }

    /// Adds a command, whose offset appears in its error.
    ///
    /// # Panics
    /// If there are no words, or kvorum lacks the database.
    pub fn command(&mut self, offset: u64, database: u8, words: &[&[u8]]) {
        self.writes.call(database, words.iter().copied());
        self.offsets.push(offset);
    }

    /// Adds a condition without which no command runs.
    pub fn check(&mut self, check: &Check<'_>) {
        self.writes.check(check);
    }

    /// Returns whether there are no commands but the guard.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.offsets.len() == self.guards
    }

    /// Returns the encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.writes.bytes()
    }

    /// Returns whether the batch should be sent.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes().max(self.inflated_bytes) >= FULL_BYTES || self.offsets.len() >= FULL_COMMANDS
    }

    /// Executes commands exactly once.
    pub(super) fn send_commands(&self, client: &Client) -> Result<(), TargetError> {
        match self.send(client, false) {
            // The batch was applied, and if it has failed, so will the next guard.
            Err(error) if self.guards > 0 && is_reply_gone(&error) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Executes commands that each store a whole key, so that repeating them is harmless. Returns
    /// the number of commands that have kept an existing key.
    pub(super) fn send_keys(&self, client: &Client) -> Result<u64, TargetError> {
        match self.send(client, true) {
            Err(error) if is_reply_gone(&error) => self.send(client, true),
            result => result,
        }
    }

    fn send(&self, client: &Client, has_keys: bool) -> Result<u64, TargetError> {
        let replies = client.with(CallOptions::default()).write_each(&self.writes)?;
        let mut kept = 0;
        for (at, reply) in replies.ok_or(TargetError::CheckFailed)?.into_iter().enumerate() {
            match reply {
                // After a guard, every command that succeeds replies with a null.
                Value::Null if has_keys && self.guards == 0 => kept += 1,
                Value::Error(message) if has_keys && message.starts_with("BUSYKEY") => kept += 1,
                Value::Status(status) if has_keys && status == NOT_STORED => kept += 1,
                Value::Error(message) => return Err(self.error(at, message, has_keys)),
                _ => {}
            }
        }
        Ok(kept)
    }

    fn error(&self, at: usize, message: String, has_keys: bool) -> TargetError {
        let mut encoded = Vec::new();
        self.writes.encode(&mut encoded);
        let call = Transaction::decode(&encoded).ok().and_then(|it| it.calls(true).nth(at));
        let word = |at| call.and_then(|call| call.iter().nth(at)).unwrap_or_default();
        let offset = self.offsets.get(at).copied().unwrap_or_default();
        if has_keys && at >= self.guards {
            return TargetError::Key { offset, name: word(1).to_vec(), message };
        }
        let name = word(0).to_ascii_uppercase().escape_ascii().to_string();
        TargetError::Command { offset, name, message }
    }
}

fn is_reply_gone(error: &TargetError) -> bool {
    matches!(error, TargetError::Call(error) if *error.cause() == Cause::ReplyGone)
}
