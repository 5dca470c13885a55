//! Starts watches.

use std::time::Duration;

use kvorum_core::Refusal;
use kvorum_protocol::shards::hash_slot;
use kvorum_protocol::{ErrorCode, Response, Watch};
use kvorum_replica::slots::{Place, place};
use kvorum_replica::watch::{Target, TooMany, WatchRequest};

use super::client::ClientState;
use super::turn::TurnContext;

impl ClientState {
    /// Whether a watch can begin now. It waits while the slot of its key is arriving.
    ///
    /// # Errors
    /// Another group has the key, and the client would wait for its events in vain.
    pub(super) fn admit_watch(
        &mut self,
        turn: &TurnContext<'_>,
        watch: &Watch<'_>,
        timeout: Option<Duration>,
    ) -> Result<bool, Refusal> {
        if self.routing.is_aware() || !watch.is_whole_key {
            return Ok(true);
        }
        self.await_slot(turn, hash_slot(watch.prefix), timeout)
    }

    /// Whether this group serves a slot. Returns false while the slot is arriving.
    ///
    /// # Errors
    /// Another group serves it, or the request has waited for too long.
    pub fn await_slot(
        &mut self,
        turn: &TurnContext<'_>,
        slot: u16,
        timeout: Option<Duration>,
    ) -> Result<bool, Refusal> {
        let result = match place(turn.node, slot) {
            Place::Arriving => return self.await_admission(turn, timeout).map(|()| false),
            Place::Here => Ok(true),
            Place::Elsewhere => Err(Refusal::Moved { slot }),
        };
        self.admission_deadline = None;
        result
    }

    /// Begins a watch, whose events come under `tag`.
    pub(super) fn watch(
        &self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        watch: &Watch<'_>,
        with_collections: bool,
    ) -> Response<'static> {
        let live = turn.watchers.open(turn.node);
        let from = watch.from.unwrap_or(turn.node.applied());
        let Watch { database, prefix, is_whole_key, .. } = *watch;
        let target = Target { database, is_whole_key, prefix: prefix.into() };
        let request = WatchRequest { connection: self.id, tag, target, with_collections };
        match turn.watchers.begin(request, from, watch.from.is_some(), live) {
            Ok(()) => Response::Watching { from },
            Err(TooMany::OfConnection) => Response::Error {
                code: ErrorCode::BadRequest,
                message: "this connection has reached the limit of 4096 watches; open another one",
            },
            Err(TooMany::OfNode) => Response::Error {
                code: ErrorCode::Busy,
                message: "the watches on this node have reached their memory limit of 64 MiB; \
                          cancel some, or watch at another member",
            },
        }
    }
}
