//! Lets a pipelined `WATCH` pass its connection's earlier transactions.
//!
//! A read waits until the connection's writes are applied, and `EXEC` waits for the reply to
//! `WATCH`. So each transaction of a pipeline would need its own sync. But `WATCH` returns only
//! versions, and a write to other keys does not change them.

use std::collections::VecDeque;

use kvorum_commands::PlainCommand;
use kvorum_core::Node;
use kvorum_protocol::LogIndex;
use kvorum_protocol::command::Transaction;
use kvorum_protocol::resp::{Args, Arguments};

/// A longer pipeline waits as usual, which bounds the search.
const KEYS_MAX: usize = 256;

/// The keys of a connection's unapplied writes, if all those writes are watched transactions.
#[derive(Debug, Default)]
pub(super) struct WatchedWrites {
    /// The checksum of each key's name, after the index of its entry. The list is complete if it
    /// ends with the connection's last write.
    keys: VecDeque<(LogIndex, u32)>,
}

impl WatchedWrites {
    fn is_complete(&self, last_write: LogIndex) -> bool {
        self.keys.back().is_some_and(|(index, _)| *index == last_write)
    }

    /// Records the transaction at `index`, whose connection has written `previous` before.
    pub(super) fn add(
        &mut self,
        node: &Node,
        (previous, index): (LogIndex, LogIndex),
        transaction: Transaction<'_>,
    ) {
        let is_complete = previous <= node.applied() || self.is_complete(previous);
        while self.keys.pop_front_if(|(index, _)| *index <= node.applied()).is_some() {}
        let mut args = Args::new();
        let is_complete = is_complete
            && transaction.calls(true).all(|call| {
                let args = args.load(call);
                let Some(command) = PlainCommand::of(args) else { return false };
                self.keys.extend(command.keys(args).map(|key| (index, crc32fast::hash(key))));
                self.keys.len() <= KEYS_MAX
            });
        if !is_complete {
            self.keys = VecDeque::new();
        }
    }

    /// Whether the writes up to `last_write` leave the keys of a `WATCH` unchanged.
    pub(super) fn spares(&self, node: &Node, last_write: LogIndex, watch: Arguments<'_>) -> bool {
        self.is_complete(last_write)
            && node.leads()
            && watch.from(1).all(|key| {
                let hash = crc32fast::hash(key);
                self.keys.iter().all(|(_, written)| *written != hash)
            })
    }
}
