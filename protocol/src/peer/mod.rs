//! The peer protocol. `PEER.md` in this directory is the specification, and this module is its
//! reference implementation.
//!
//! - [`Message`] defines the messages, named as in the Raft paper where possible.
//! - [`wire`] encodes and decodes messages, and [`frame`] delimits frames.
//! - [`handshake`] runs on each connection before the first message.

mod durability;
mod forward;
pub mod frame;
mod grant;
pub mod handshake;
mod introduction;
mod message;
mod presence;
mod rejection;
mod secret;
mod trace;
pub mod wire;

pub use durability::{Durability, Level, Notice};
pub use forward::{Forward, ForwardReport};
pub use grant::{Grant, GrantRefusal, GrantStep};
pub use introduction::Introduction;
pub use message::{Append, Lane, LeaderTime, Lease, Message, SnapshotChunk, UsageStep};
pub use presence::{NamedClient, NamedClients, PRESENCE_BYTES_MAX, Presence, Row};
pub use rejection::{Reason, Rejection};
pub use secret::{SECRET_BYTES_MIN, Secret};
pub use trace::Trace;

/// The version of the peer protocol.
pub const VERSION: u16 = 4;

/// A rebuild of a group starts at the next multiple of this term, which elections never reach.
pub const TERMS_PER_GENERATION: u64 = 1_000_000_000;

/// Returns the number of rebuilds before a term.
#[must_use]
pub fn generation(term: u64) -> u64 {
    term / TERMS_PER_GENERATION
}

impl Introduction {
    /// Whether the sender has data from before the last rebuild of a group that has reached `term`.
    #[must_use]
    pub fn predates_rebuild(&self, term: crate::Term) -> bool {
        self.term.0 > 0 && generation(self.term.0) < generation(term.0)
    }
}
