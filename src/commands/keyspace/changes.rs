//! The request and the results of [`Keyspace::read_changes`](super::Keyspace::read_changes).

use kvorum_protocol::types::LogIndex;

/// The arguments of `CHANGES READ`.
#[derive(Clone, Copy, Debug)]
pub struct ChangesRequest {
    /// The number that the reader has chosen for its session.
    pub session: u64,
    /// The number of earlier reads in the session.
    pub sequence: u64,
    /// A new round starts with the changes after this index.
    pub after: LogIndex,
    /// A new round also has the keys of this database at this cursor of `SCAN`.
    pub scan: Option<(u8, u64)>,
}

/// The end of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundEnd {
    /// The round has returned all changes up to this index.
    pub through: LogIndex,
    /// No later entry had been applied when the round started.
    pub is_current: bool,
    /// The next cursor, if the round has scanned a database.
    pub cursor: Option<u64>,
}

/// Why a node cannot return the changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangesRefusal {
    /// Its journal does not reach back to the index.
    Lost,
    /// It has not served the previous read of the session.
    Reset,
}

impl ChangesRefusal {
    /// Returns the error reply.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            ChangesRefusal::Lost => "ERR the changes after this index are not kept",
            ChangesRefusal::Reset => "ERR this node has not served the session's previous read",
        }
    }
}
