//! Writes a snapshot of a state that is not modified concurrently.

use std::sync::Arc;

use kvorum_core::SnapshotHead;
use kvorum_core::state::State;
use kvorum_protocol::ClusterId;

use super::SnapshotInfo;
use super::error::SnapshotError;
use super::writer::SnapshotWriter;
use crate::disk::Disk;

/// The number of bytes passed to the writer per call.
const SLICE_BYTES: usize = 1 << 20;

/// Writes the snapshot of `state` that `head` describes. `progress` receives the number of keys
/// written.
///
/// # Errors
/// An I/O operation failed. No snapshot is created.
pub fn write(
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    head: &SnapshotHead,
    state: &mut State,
    mut progress: impl FnMut(u64),
) -> Result<SnapshotInfo, SnapshotError> {
    let mut writer = SnapshotWriter::create(disk, cluster, head)?;
    let (mut body, mut keys) = (Vec::new(), 0);
    state.sessions.begin_walk(head.end.index);
    loop {
        body.clear();
        let slice = state.sessions.walk(usize::MAX, SLICE_BYTES, &mut body);
        writer.sessions(slice.sessions, &body)?;
        if slice.is_last {
            break;
        }
    }
    // A replayed log can leave a rehash in progress.
    state.store.settle();
    state.store.begin_walk(head.end.index);
    loop {
        body.clear();
        let slice = state.store.walk(usize::MAX, SLICE_BYTES, &mut body);
        writer.items(slice.items, &body)?;
        keys += u64::from(slice.items);
        progress(keys);
        if slice.is_last {
            break;
        }
    }
    writer.finish()
}
