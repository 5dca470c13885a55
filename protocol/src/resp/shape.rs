//! The reply format of a data command.

/// The reply format for the [`Response`](crate::Response) to one data command. The event loop
/// stores it with the request until the response arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Shape {
    /// `OK` (SET, MSET, SAVE).
    Done,
    /// The number of deleted keys (DEL, UNLINK).
    Deleted,
    /// A bulk string, or null (GET).
    Value,
    /// An array of those (MGET).
    Values,
    /// A number; an absent key counts 0 (EXISTS, STRLEN).
    Number,
    /// The number of other nodes that hold the last write (WAIT).
    Wait,
    /// Whether this node does, as 0 or 1, and how many others do (WAITAOF).
    Waitaof,
    /// The neutral reply of a read-only command.
    Read,
    /// The neutral reply of a command that may write.
    Written,
    /// The number of this node's connections that receive the published message.
    Receivers(u32),
    /// The replies of a transaction's commands.
    Exec,
    /// `OK`; the connection stores the keys' versions.
    Watch,
}

impl Shape {
    /// Returns whether the command writes, so that a failure may leave its outcome unknown.
    #[must_use]
    pub fn is_write(self) -> bool {
        match self {
            Shape::Done | Shape::Deleted | Shape::Written | Shape::Exec => true,
            Shape::Receivers(_) => true,
            Shape::Read | Shape::Watch => false,
            Shape::Value | Shape::Values | Shape::Number => false,
            Shape::Wait | Shape::Waitaof => false,
        }
    }

    /// Returns whether the command waits for the replication of an earlier write.
    #[must_use]
    pub fn is_wait(self) -> bool {
        matches!(self, Shape::Wait | Shape::Waitaof)
    }
}
