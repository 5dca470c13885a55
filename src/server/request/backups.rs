//! Passes requests for snapshots and exports on to the reactor, which replies later.

use kvorum_commands::ExportCommand;
use kvorum_protocol::cluster_version::{
    COLLECTIONS, COUNTED_LOOPS, HARDENED, Rules, STREAMS, announced,
};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use kvorum_protocol::{ErrorCode, LogIndex, Read, Response, SnapshotRead};

use super::client::ClientState;
use super::turn::TurnContext;
use crate::shards::refuse_if_superseded;
use crate::stats::latencies::Group;
use crate::workers::snapshots::{Format, SnapshotRequest};

/// Returns the cluster version of the command line that sends this read to a majority.
/// Before version 7 it does not announce it, but begins a backup or export with a read of its own.
#[inline]
pub(super) fn version_of_old_client(read: &Read<'_>, min_version: LogIndex) -> Option<u16> {
    match read {
        Read::Length(b"kvorum") => Some(COUNTED_LOOPS),
        Read::Transaction(transaction) => {
            let is_empty = transaction.checks().count() + transaction.calls(true).len() == 0;
            is_empty.then(|| match (announced(*transaction), min_version.0) {
                (Some(version), _) => version,
                (None, 0) => HARDENED,
                (None, 1) => COLLECTIONS,
                (None, _) => STREAMS,
            })
        }
        _ => None,
    }
}

/// The form in which a connection receives snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotForm {
    /// The file as it is on disk.
    Stored,
    /// The same, unless its cluster version is above this one, the newest that the client reads.
    Old(u16),
    /// A [`Downgrade`](kvorum_storage::snapshot::Downgrade) of the file.
    Downgraded(u16),
}

impl ClientState {
    /// Starts `SNAPSHOT` and `BACKUP`.
    pub(super) fn take_snapshot(&mut self, turn: &mut TurnContext<'_>, tag: u32) {
        let to = self.reply_to(turn, tag, Group::Other);
        let version = match self.snapshot_form {
            SnapshotForm::Old(version) | SnapshotForm::Downgraded(version)
                if !Rules::of(version).includes(turn.node.state().metadata.version) =>
            {
                version
            }
            _ => return turn.group.request_snapshot(SnapshotRequest::Take(to)),
        };
        if !Rules::of(version).leases_have_owners {
            log::warn!(
                "{}: this backup or export is made by an older kvorum release, so it omits leases, \
                 leased keys and replicated settings; upgrade the client",
                self.peer
            );
        }
        self.snapshot_form = SnapshotForm::Downgraded(version);
        turn.group.request_snapshot(SnapshotRequest::BeginStream(to, Format::Downgrade(version)));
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
        turn.group.request_snapshot(match self.snapshot_form {
            SnapshotForm::Downgraded(_) => SnapshotRequest::ReadStream(to, Some(read)),
            SnapshotForm::Stored | SnapshotForm::Old(_) => SnapshotRequest::Read(to, read),
        });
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
                let format = Format::Export { options, may_read_libraries, may_read_indexes };
                SnapshotRequest::BeginStream(to, format)
            }
            ExportCommand::Next => {
                self.waiting_bytes += SNAPSHOT_CHUNK_BYTES_MAX;
                SnapshotRequest::ReadStream(to, None)
            }
        });
        Ok(())
    }
}
