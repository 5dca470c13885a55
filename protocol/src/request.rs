//! Client requests, independent of the protocol.

use std::fmt;

use crate::command::{Call, Command, KeyList, Transaction};
use crate::types::{LogIndex, NodeId, Quorum};

/// A request, decoded. Borrows from the buffer that it was read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// Changes the state, through the log.
    Write(Command<'a>),
    /// Reads the state.
    Read(Read<'a>),
    /// Asks for the leader's client address.
    WhoIsLeader,
    /// Sets W and R of this connection; `None` leaves one as it is.
    Quorum {
        /// W: how many voters hold a write durably before it is acknowledged.
        write: Option<Quorum>,
        /// R: how many voters a read consults.
        read: Option<Quorum>,
    },
    /// Asks the leader to transfer leadership.
    Transfer {
        /// The target voter. `None` selects the one with the most up-to-date log.
        to: Option<NodeId>,
    },
    /// Asks a leader to change the members.
    ChangeMembers {
        /// The change in words: [`Change::parse`](crate::Change::parse) reads them.
        change: &'a str,
        /// Requires the current member list to have this index. `None` is unconditional.
        base: Option<LogIndex>,
    },
    /// Checks that the node responds.
    Ping,
    /// Asks for the node's state in one line.
    Status,
    /// Requests the member list, as one line.
    Members,
    /// Asks the node for a snapshot of at least its present state, on its own disk.
    Snapshot,
    /// Asks for a part of a snapshot that is on the node's disk.
    SnapshotRead(SnapshotRead),
    /// Subscribes to key changes until the connection or the watch ends.
    Watch(Watch<'a>),
    /// Cancels the watch that this connection started with this request id.
    Unwatch(u32),
    /// Authenticates the connection for the requests that follow.
    Auth {
        /// The user name.
        user: &'a [u8],
        /// The password.
        password: Password<'a>,
    },
}

/// A plaintext password, redacted in debug output.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Password<'a>(pub &'a [u8]);

impl fmt::Debug for Password<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(a password)")
    }
}

/// The keys to watch and the starting position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watch<'a> {
    /// The number of the database.
    pub database: u8,
    /// The key prefix.
    pub prefix: &'a [u8],
    /// Matches only the key that equals the prefix.
    pub is_whole_key: bool,
    /// Reports changes after this entry. `None` starts from now.
    pub from: Option<LogIndex>,
}

/// A byte range of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRead {
    /// The last entry that the snapshot covers; 0 for the newest one.
    pub index: LogIndex,
    /// The offset in the file.
    pub offset: u64,
    /// The most bytes to return; at least 1. The node may return fewer.
    pub bytes_max: u32,
}

/// A read of the state at one log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read<'a> {
    /// The value of a key.
    Get(&'a [u8]),
    /// The values of several keys at one point of the log.
    GetMany(KeyList<'a>),
    /// The number of these keys that exist. A repeated key counts each time.
    Exists(KeyList<'a>),
    /// The length of a value in bytes; 0 when the key is absent.
    Length(&'a [u8]),
    /// A read-only command.
    Call(Call<'a>),
    /// Several read-only commands, executed at one log position if the checks pass.
    Transaction(Transaction<'a>),
}
