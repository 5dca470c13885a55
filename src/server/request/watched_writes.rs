//! Lets a pipelined `WATCH` pass its connection's earlier transactions.
//!
//! A read waits until the connection's writes are applied, and `EXEC` waits for the reply to
//! `WATCH`. So each transaction of a pipeline would need its own sync. But `WATCH` returns only
//! versions, and it may return them early if no unapplied entry can change them. That includes the
//! entries of other connections, whose effects the connection's transactions can see.

use std::collections::HashMap;

use kvorum_commands::PlainCommand;
use kvorum_core::Node;
use kvorum_protocol::command::Transaction;
use kvorum_protocol::resp::{Args, Arguments};
use kvorum_protocol::{LogIndex, Term};

/// A run ends at this many keys, which bounds the memory. The next `WATCH` then waits as usual.
const KEYS_MAX: usize = 8192;

/// The keys of the latest *run*: consecutive entries of one leader that are watched transactions.
#[derive(Debug, Default)]
pub struct WatchedWrites {
    term: Term,
    /// The entry before the run.
    before: LogIndex,
    last: LogIndex,
    /// The last entry that names a key, by the checksum of the key's name.
    keys: HashMap<u32, LogIndex>,
}

impl WatchedWrites {
    /// Records a transaction, and returns true, if it is the last entry of this leader's log.
    pub fn add(&mut self, node: &Node, index: LogIndex, transaction: Transaction<'_>) -> bool {
        let term = node.raft().term();
        if !node.leads() || index.next() != node.raft().log().next_index() {
            return false;
        }
        let continues = (self.term, self.last.next()) == (term, index)
            && self.last > node.applied()
            && self.keys.len() < KEYS_MAX;
        if !continues {
            (self.term, self.before) = (term, LogIndex(index.0 - 1));
            self.keys.clear();
        }
        let mut args = Args::new();
        let is_known = transaction.calls(true).all(|call| {
            let args = args.load(call);
            let Some(command) = PlainCommand::of(args) else { return false };
            command.keys(args).all(|key| {
                self.keys.insert(crc32fast::hash(key), index);
                self.keys.len() <= KEYS_MAX
            })
        });
        self.last = if is_known { index } else { LogIndex(0) };
        is_known
    }

    /// Whether the unapplied entries up to `last_write`, which [`add`](Self::add) has recorded,
    /// leave the keys of a `WATCH` unchanged.
    pub fn spares(&self, node: &Node, last_write: LogIndex, watch: Arguments<'_>) -> bool {
        let is_applied = |index: &LogIndex| *index <= node.applied();
        node.leads()
            && self.term == node.raft().term()
            && is_applied(&self.before)
            && last_write <= self.last
            && watch.from(1).all(|key| self.keys.get(&crc32fast::hash(key)).is_none_or(is_applied))
    }
}
