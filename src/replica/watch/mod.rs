//! Key watches. Uses no sockets or clocks, so that the simulator runs the same code as the server.
//!
//! Once per turn, after applying, [`Watchers`] reads each new entry of the node's history once for
//! all live watches. An [`Index`] finds the watches that match a key, and `progress` schedules
//! periodic progress notifications.

mod events;
mod index;
mod progress;
mod watchers;

use kvorum_protocol::{KeyChange, Response};

use kvorum_core::{Node, Refusal};

pub use index::{Index, Target};
pub use watchers::{TooMany, WatchRequest, Watchers};

/// The backpressure state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backpressure {
    /// It accepts more events.
    Open,
    /// This turn's budget is spent.
    NextTurn,
    /// Its buffer is full. Call [`Watchers::resume`] once the client has read.
    Full,
}

/// The connections that receive watch events.
pub trait Listeners {
    /// Returns a connection's backpressure state. A closed one accepts events and discards them.
    fn backpressure(&mut self, connection: u64) -> Backpressure;

    /// Whether this turn's budget is spent.
    fn is_spent(&self) -> bool;

    /// Sends another response to the request `tag` of a connection.
    fn answer(&mut self, connection: u64, tag: u32, response: &Response<'_>);

    /// Reports a collection that was written. The value of `change` is the name of its type.
    fn report_collection(&mut self, connection: u64, tag: u32, change: &KeyChange<'_>);

    /// Whether a connection routes by slot, so that its watches continue across a handover.
    fn is_aware(&mut self, _connection: u64) -> bool {
        false
    }

    /// Sends the error that ends the watch `tag` of a connection.
    fn refuse(&mut self, connection: u64, tag: u32, refusal: Refusal, node: &Node) {
        self.answer(connection, tag, &refusal.response(node.members()));
    }
}
