//! The state of a client that all protocols share, and the limits on its pending requests.

use std::net::SocketAddr;

use kvorum_core::Instant;
use kvorum_protocol::{ErrorCode, LogIndex, Quorum};
use kvorum_replica::index_pause::WriteWindow;

use super::turn::{Pause, TurnContext, WAITING_MAX};
use super::window::Window;
use super::{Freshness, PasswordCheck};
use crate::admission::QuotaHandle;
use crate::auth::Access;
use crate::output::OUTBOX_BYTES_SOFT;
use crate::shards::Routing;

/// Per-connection client state, shared by all protocols.
#[derive(Debug)]
pub struct ClientState {
    /// The connection id: a generation and a slot. It repeats only after 2^32 connections.
    pub id: u64,
    /// The `CLIENT ID`, which is unique in the cluster.
    pub number: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// When it connected.
    pub since: Instant,
    /// When its input was last served.
    pub served_at: Instant,
    /// The index of its last write, which its reads wait for.
    pub last_write: LogIndex,
    /// Whether its reads leave the use of their keys unchanged.
    pub is_no_touch: bool,
    /// The applied index at which its last write without an entry was answered. `WAIT` covers it.
    pub last_unlogged_write: LogIndex,
    /// Whether its only pending request is a write that may be answered without an entry.
    pub awaits_unlogged_write: bool,
    /// Since when each of its reads at a follower with a grant has followed a pending one.
    pub(super) reads_overlap_since: Option<Instant>,
    /// The largest value among its unapplied writes, as of the last check.
    pub(super) unapplied_value_bytes: usize,
    /// Estimated reply bytes of its waiting requests. Reset when nothing waits.
    pub waiting_bytes: usize,
    /// Its pending commands whose work has no bound.
    pub(super) window: Window,
    /// Its pending writes, while the store has a search index.
    pub(super) write_window: WriteWindow,
    /// Whether its next request waits until nothing else does.
    is_paused_until_answered: bool,
    /// Whether it waits for a write that drops a search index.
    pub awaits_deletion: bool,
    /// Error code of the last rejected request, read by the request observers.
    pub refusal: Option<ErrorCode>,
    /// The deadline for the core to admit the next request.
    pub admission_deadline: Option<Instant>,
    /// The announced entry for which its next request waits.
    pub(super) awaited_announcement: Option<LogIndex>,
    /// The write quorum (W), if the client has set one.
    pub write_quorum: Option<Quorum>,
    /// The read quorum (R), if the client has set one.
    pub read_quorum: Option<Quorum>,
    /// Whether its requests are forwarded to the leader, and held during an election.
    pub forwards: bool,
    /// The client's method of finding the group for a key.
    pub routing: Routing,
    /// Whether it has requested data without routing by slot.
    pub has_used_data: bool,
    /// The [round](crate::presence) until whose end its output is held.
    pub round: Option<u64>,
    /// Its identity and permissions.
    pub access: Access,
    /// The handle on its address's quota. `None` without per-address limits.
    pub address_quota: Option<QuotaHandle>,
    /// Its pending password check, if any.
    pub password_check: Option<Box<PasswordCheck>>,
    /// Whether the node has caught up with the users and settings since its input arrived.
    pub freshness: Freshness,
    /// The newest cluster version whose snapshots it can read, if it has announced one.
    pub(super) readable_version: Option<u16>,
}

impl ClientState {
    /// Creates the state of a new connection.
    pub fn new(
        id: u64,
        number: u64,
        peer: SocketAddr,
        now: Instant,
        access: Access,
    ) -> ClientState {
        kvorum_crash::set_user(id, access.user());
        ClientState {
            id,
            number,
            peer,
            since: now,
            served_at: now,
            last_write: LogIndex(0),
            last_unlogged_write: LogIndex(0),
            awaits_unlogged_write: false,
            is_no_touch: false,
            reads_overlap_since: None,
            unapplied_value_bytes: 0,
            waiting_bytes: 0,
            window: Window::new(),
            write_window: WriteWindow::default(),
            is_paused_until_answered: false,
            awaits_deletion: false,
            refusal: None,
            admission_deadline: None,
            awaited_announcement: None,
            write_quorum: None,
            read_quorum: None,
            forwards: false,
            routing: Routing::Resp,
            has_used_data: false,
            round: None,
            access,
            address_quota: None,
            password_check: None,
            freshness: Freshness::Unknown,
            readable_version: None,
        }
    }

    /// Returns the pause that the next request must wait for, if any. `out` ends with this turn's
    /// replies, `owed` requests are unanswered, and `ready_bytes` of replies wait for an earlier
    /// one.
    #[inline]
    pub fn must_pause(
        &self,
        turn: &TurnContext<'_>,
        out: &[u8],
        owed: usize,
        ready_bytes: usize,
    ) -> Option<Pause> {
        if out.len() > turn.outbox_end {
            return Some(Pause::Output);
        }
        if turn.node.state().script_steps() >= turn.script_steps_end {
            return Some(Pause::ScriptBudget);
        }
        let is_full =
            owed >= WAITING_MAX || ready_bytes > OUTBOX_BYTES_SOFT || self.awaits_replies();
        is_full.then_some(Pause::Replies)
    }

    /// Whether the connection's R is 1. `default` is the node's read quorum.
    pub fn reads_locally(&self, default: Quorum) -> bool {
        self.read_quorum.unwrap_or(default) == Quorum::Count(1)
    }

    /// Whether its next request must wait for the pending replies: because they would exceed the
    /// output limit, or after [`pause_until_answered`](Self::pause_until_answered).
    #[inline]
    pub fn awaits_replies(&self) -> bool {
        self.waiting_bytes > OUTBOX_BYTES_SOFT || self.is_paused_until_answered
    }

    /// Holds its output until the other members have this node's subscribers. With
    /// `wants_clients`, they also list their named clients. An open round is not extended, so that
    /// a series of subscriptions cannot hold the output forever.
    pub fn await_members(&mut self, turn: &mut TurnContext<'_>, wants_clients: bool) {
        if self.round.is_some() {
            return;
        }
        let deadline = turn.now.monotonic.after(turn.node.config().election_timeout);
        self.round = turn.pubsub.subscribers.presence.begin_round(self.id, deadline, wants_clients);
    }

    /// Delays the next request until all earlier ones are answered.
    pub fn pause_until_answered(&mut self) {
        self.is_paused_until_answered = true;
    }

    /// Records that all its requests are answered.
    #[inline]
    pub fn on_all_answered(&mut self) {
        self.waiting_bytes = 0;
        self.is_paused_until_answered = false;
        self.awaits_deletion = false;
        self.window.clear();
        self.write_window.clear();
    }
}
