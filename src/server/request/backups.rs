//! Passes requests for snapshots and exports on to the reactor, which replies later.

use kvorum_commands::ExportCommand;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use kvorum_protocol::{ErrorCode, Response, SnapshotRead};

use super::execute::ClientState;
use super::turn::Turn;
use crate::server::stats::latencies::Group;
use crate::server::workers::snapshots::{Format, SnapshotRequest};
use crate::snapshot::Downgrade;

/// The command line of the release with cluster version 3 sends no version of its own. But before
/// a backup or export, and only then, it reads the length of this key from a majority.
pub const OLD_BACKUP_KEY: &[u8] = b"kvorum";

/// The form in which a connection receives snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotForm {
    /// The file as it is on disk.
    Stored,
    /// The client is an older release: it has read [`OLD_BACKUP_KEY`]. It gets the stored file
    /// only if it can parse it.
    Old,
    /// A [`Downgrade`] of the file.
    Downgraded,
}

impl ClientState {
    /// Starts `SNAPSHOT` and `BACKUP`.
    pub(super) fn take_snapshot(&mut self, turn: &mut Turn<'_>, tag: u32) {
        let to = self.reply_to(turn, tag, Group::Other);
        if self.snapshot_form == SnapshotForm::Stored
            || turn.node.state().metadata.version <= Downgrade::CLUSTER_VERSION
        {
            return turn.group.request_snapshot(SnapshotRequest::Take(to));
        }
        log::warn!(
            "{}: this backup or export is made by an older kvorum release, so it omits leases, \
             leased keys and replicated settings; upgrade the client",
            self.peer
        );
        self.snapshot_form = SnapshotForm::Downgraded;
        turn.group.request_snapshot(SnapshotRequest::BeginStream(to, Format::Downgrade));
    }

    /// Starts `SNAPSHOT_READ`.
    pub(super) fn read_snapshot(&mut self, turn: &mut Turn<'_>, tag: u32, read: SnapshotRead) {
        let bytes_max = usize::try_from(read.bytes_max).unwrap_or(usize::MAX);
        self.waiting_bytes += bytes_max.min(SNAPSHOT_CHUNK_BYTES_MAX);
        let to = self.reply_to(turn, tag, Group::Other);
        turn.group.request_snapshot(match self.snapshot_form {
            SnapshotForm::Downgraded => SnapshotRequest::ReadStream(to, Some(read)),
            SnapshotForm::Stored | SnapshotForm::Old => SnapshotRequest::Read(to, read),
        });
    }

    /// Starts `EXPORT`.
    ///
    /// # Errors
    /// The response to a syntax error.
    #[cold]
    pub(super) fn export(
        &mut self,
        turn: &mut Turn<'_>,
        tag: u32,
        call: Call<'_>,
    ) -> Result<(), Response<'static>> {
        let message = "expected EXPORT BEGIN [LEASED] [NOEXPIRY] or EXPORT NEXT";
        let refusal = Response::Error { code: ErrorCode::BadRequest, message };
        let command = ExportCommand::parse(call).ok_or(refusal)?;
        let to = self.reply_to(turn, tag, Group::Other);
        turn.group.request_snapshot(match command {
            ExportCommand::Begin(options) => {
                SnapshotRequest::BeginStream(to, Format::Export(options))
            }
            ExportCommand::Next => {
                self.waiting_bytes += SNAPSHOT_CHUNK_BYTES_MAX;
                SnapshotRequest::ReadStream(to, None)
            }
        });
        Ok(())
    }
}
