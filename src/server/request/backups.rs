//! Passes requests for snapshots and exports on to the reactor, which replies later.

use kvorum_commands::ExportCommand;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use kvorum_protocol::{ErrorCode, Response, SnapshotRead};

use super::client::ClientState;
use super::turn::TurnContext;
use crate::shards::refuse_if_superseded;
use crate::stats::latencies::Group;
use crate::workers::snapshots::{ExportRequest, SnapshotRequest};

const OLD_CLIENT: &str =
    "this kvorum command line is too old to read the server's snapshots; upgrade the command line";

impl ClientState {
    /// Starts `SNAPSHOT` and `BACKUP`.
    ///
    /// # Errors
    /// The client has announced that it cannot read the snapshot.
    pub(super) fn take_snapshot(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
    ) -> Result<(), Response<'static>> {
        let needed = turn.node.state().metadata.version;
        if self.readable_version.is_some_and(|readable| readable < needed) {
            return Err(Response::Error { code: ErrorCode::BadRequest, message: OLD_CLIENT });
        }
        let to = self.reply_to(turn, tag, Group::Other);
        turn.group.request_snapshot(SnapshotRequest::Take(to));
        Ok(())
    }

    /// Starts `SNAPSHOT_READ`.
    ///
    /// # Errors
    /// The node's data is outdated.
    pub(super) fn read_snapshot(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        read: SnapshotRead,
    ) -> Result<(), Response<'static>> {
        refuse_if_superseded(turn.node, self.routing)?;
        let bytes_max = usize::try_from(read.bytes_max).unwrap_or(usize::MAX);
        self.waiting_bytes += bytes_max.min(SNAPSHOT_CHUNK_BYTES_MAX);
        let to = self.reply_to(turn, tag, Group::Other);
        turn.group.request_snapshot(SnapshotRequest::Read(to, read));
        Ok(())
    }

    /// Starts `EXPORT`.
    ///
    /// # Errors
    /// The response to a syntax error, or to a request for outdated data.
    #[cold]
    pub(super) fn export(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        call: Call<'_>,
    ) -> Result<(), Response<'static>> {
        let message = "expected EXPORT BEGIN [LEASED] [NOEXPIRY] [TOTALS] [EXTRAS] or EXPORT NEXT";
        let refusal = Response::Error { code: ErrorCode::BadRequest, message };
        let command = ExportCommand::parse(call).ok_or(refusal)?;
        refuse_if_superseded(turn.node, self.routing)?;
        let to = self.reply_to(turn, tag, Group::Other);
        turn.group.request_snapshot(match command {
            ExportCommand::Begin(options) => {
                let permits = |words: &[&[u8]]| {
                    self.access.passes(|user| user.permits_words(words, 0).is_ok())
                };
                let may_read_libraries = permits(&[b"FUNCTION", b"LIST", b"WITHCODE"]);
                let may_read_indexes = permits(&[b"FT._DEFINITIONS"]);
                let request = ExportRequest { options, may_read_libraries, may_read_indexes };
                SnapshotRequest::BeginStream(to, request)
            }
            ExportCommand::Next => {
                self.waiting_bytes += SNAPSHOT_CHUNK_BYTES_MAX;
                SnapshotRequest::ReadStream(to)
            }
        });
        Ok(())
    }
}
