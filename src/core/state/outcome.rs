//! What an entry did to the state.

use kvorum_protocol::LogIndex;

use crate::core::output::{Answer, Refusal};

/// What an entry did, and which entry that was: a write that was sent twice takes effect by the
/// first of its entries that is applied, and that one's outcome is the answer to all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The entry that took effect.
    pub version: LogIndex,
    /// What it did.
    pub applied: Applied,
}

/// What an entry did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// Nothing to answer: a no-op, or a change of members.
    Nothing,
    /// Values were stored, or a session was opened.
    Written,
    /// This many keys were removed.
    Deleted(u32),
    /// A command or a transaction ran, and has answered `OK`. Until the next entry is applied, what
    /// any has answered stands in [`State::reply`](super::State::reply).
    RepliedOk,
    /// The same with null.
    RepliedNull,
    /// The same with a number that is not large.
    RepliedNumber(i32),
    /// The same with anything else, which is kept elsewhere if it has to be known again.
    Replied,
    /// Nothing: its session is over, or never was.
    SessionExpired,
    /// Nothing: its session has moved on, and does not know whether it was applied before.
    SequenceTooOld,
    /// Nothing: the memory is full. A session does not record this outcome.
    MemoryFull,
}

impl Outcome {
    /// What the client is told who waits for it. What a command has answered is `reply`, and is
    /// appended to `values`.
    #[must_use]
    pub fn answer(self, reply: &[u8], values: &mut Vec<u8>) -> Answer {
        let version = self.version;
        match self.applied {
            Applied::RepliedOk
            | Applied::RepliedNull
            | Applied::RepliedNumber(_)
            | Applied::Replied => {
                let start = values.len();
                values.extend_from_slice(reply);
                Answer::Reply { version, start, end: values.len() }
            }
            Applied::Written | Applied::Nothing => Answer::Written { version },
            Applied::Deleted(count) => Answer::Deleted { version, count },
            Applied::SessionExpired => Answer::Refused(Refusal::SessionExpired),
            Applied::MemoryFull => Answer::Refused(Refusal::MemoryLimit),
            Applied::SequenceTooOld => Answer::Refused(Refusal::SequenceTooOld),
        }
    }
}
