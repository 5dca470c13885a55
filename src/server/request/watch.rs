//! Starts watches.

use kvorum_protocol::{ErrorCode, Response, Watch};

use super::execute::ClientState;
use super::turn::Turn;
use crate::watch::{Target, TooMany, WatchRequest};

impl ClientState {
    /// Begins a watch, whose events come under `tag`.
    pub(super) fn watch(
        &self,
        turn: &mut Turn<'_>,
        tag: u32,
        watch: &Watch<'_>,
        with_collections: bool,
    ) -> Response<'static> {
        let live = turn.pubsub.watchers.open(turn.node);
        let from = watch.from.unwrap_or(turn.node.applied());
        let Watch { database, prefix, is_whole_key, .. } = *watch;
        let target = Target { database, is_whole_key, prefix: prefix.into() };
        let request = WatchRequest { connection: self.id, tag, target, with_collections };
        match turn.pubsub.watchers.begin(request, from, watch.from.is_some(), live) {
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
