//! The errors that end the event loop.

use std::io;
use std::time::Duration;

use kvorum_protocol::peer::Rejection;

use kvorum_core::Disagreement;
use kvorum_storage::wal::WalError;

/// An error that stops the process.
#[derive(Debug)]
pub enum Fatal {
    /// The log cannot be trusted any more.
    Log(WalError),
    /// Another member reports that this node's log has lost acknowledged data.
    DataLost(Rejection),
    /// This node's state differs from the majority's.
    Outvoted(Disagreement),
    /// The cluster has removed this node.
    Removed,
    /// The poll itself failed.
    Poll(io::Error),
    /// During shutdown, the disk did not complete the last writes within this time.
    LogStuck(Duration),
}
