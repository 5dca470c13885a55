//! Makes a request see the users and the settings that were changed before it was sent.
//!
//! A node checks permissions against its applied users, and another member may have answered a
//! later change already. So a denial waits for a read barrier, and so does `CONFIG`. One barrier
//! covers all the input that the connection has buffered.
//!
//! A permitted read or write needs none, because it is checked again on a current state. The other
//! commands concern only this node, and must also work while it lags.

use super::client::ClientState;
use super::turn::TurnContext;
use crate::auth::{Digest, Ticket};

/// The state of that barrier, for one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// No barrier has begun since the input arrived.
    Unknown,
    /// The connection is woken when it ends.
    Awaited,
    /// It has ended. After a failure the applied state decides, so that an operator can still use a
    /// cluster without a quorum.
    Confirmed,
}

impl ClientState {
    /// Whether the applied users and settings may decide the current request. If not, the request
    /// must be repeated when the connection is woken.
    #[cold]
    pub fn has_fresh_state(&mut self, turn: &mut TurnContext<'_>) -> bool {
        match self.freshness {
            Freshness::Confirmed => true,
            Freshness::Awaited => false,
            Freshness::Unknown if !turn.node.may_lag() => true,
            Freshness::Unknown => {
                let ticket = Ticket { connection: self.id, digest: Digest::default() };
                turn.server.users.confirmations.ask(ticket);
                self.freshness = Freshness::Awaited;
                false
            }
        }
    }
}
