//! Receives snapshots from leaders: decides which parts to accept, and when a file is complete.

use std::sync::Arc;

use kvorum_core::SnapshotHead;
use kvorum_protocol::peer::SnapshotChunk;
use kvorum_protocol::{ClusterId, LogIndex};

use super::error::SnapshotError;
use super::reader::verify;
use super::writer::TemporaryFile;
use super::{INSTALL_TMP_NAME, Reader, SnapshotInfo, remove, snapshot_name};
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk};

/// Identifies a snapshot file by its last index, length and fingerprint. The sender is not
/// included, so a new leader can resume a transfer if its file is identical.
type Name = (LogIndex, u64, u64);

/// Receives snapshots from leaders, one at a time.
pub struct SnapshotReceiver {
    disk: Arc<dyn Disk>,
    arriving: Option<(Name, Incoming)>,
    /// The last snapshot that was received completely.
    installed: Option<Name>,
}

impl SnapshotReceiver {
    /// Creates a receiver that stores snapshots on `disk`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>) -> SnapshotReceiver {
        SnapshotReceiver { disk, arriving: None, installed: None }
    }

    /// Returns whether this part starts a new transfer.
    #[must_use]
    pub fn is_beginning(&self, part: &SnapshotChunk) -> bool {
        part.offset == 0 && !self.has(name(part)) && self.installed != Some(name(part))
    }

    /// Writes a part if it is the next one. Returns the number of bytes received so far, to report
    /// to the leader, or `None` for a later part of a transfer that has not started here.
    ///
    /// # Errors
    /// An I/O operation failed. The partial file is removed.
    pub fn take(&mut self, part: &SnapshotChunk) -> Result<Option<u64>, SnapshotError> {
        if self.installed == Some(name(part)) {
            return Ok(Some(part.total_bytes));
        }
        let taken = self.take_next(part);
        if taken.is_err() {
            self.arriving = None;
        }
        taken
    }

    /// Aborts the transfer and removes the partial file.
    pub fn abort(&mut self) {
        self.arriving = None;
    }

    /// Returns the bytes of the current transfer that are not in its file yet.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        let Some(((_, total_bytes, _), incoming)) = &self.arriving else { return 0 };
        total_bytes.saturating_sub(incoming.file.offset)
    }

    /// Aborts a transfer that the log has overtaken by reaching `index`.
    pub(crate) fn abort_up_to(&mut self, index: LogIndex) {
        self.arriving.take_if(|(_, incoming)| incoming.index <= index);
    }

    fn take_next(&mut self, part: &SnapshotChunk) -> Result<Option<u64>, SnapshotError> {
        if !self.has(name(part)) {
            if part.offset > 0 {
                return Ok(None);
            }
            // All transfers share one temporary file name, so abort the previous one.
            self.abort();
            let mut incoming = Incoming::create(Arc::clone(&self.disk), part.index)?;
            incoming.file.allocate(part.total_bytes);
            self.arriving = Some((name(part), incoming));
        }
        let (_, incoming) = self.arriving.as_mut().expect("created above");
        if incoming.offset() == part.offset {
            incoming.write(part.offset, &part.bytes)?;
        }
        Ok(Some(incoming.offset()))
    }

    /// Returns whether all parts have arrived, so that [`finish`](SnapshotReceiver::finish) can be
    /// called.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.arriving
            .as_ref()
            .is_some_and(|((_, total_bytes, _), incoming)| incoming.offset() == *total_bytes)
    }

    /// Verifies the complete file, makes it durable, and returns its description and head.
    ///
    /// # Errors
    /// The file is not a valid snapshot of this cluster, or an I/O operation failed. The file is
    /// removed, and the transfer must restart from the beginning.
    ///
    /// # Panics
    /// If no file is complete.
    pub fn finish(
        &mut self,
        cluster: ClusterId,
    ) -> Result<(SnapshotInfo, SnapshotHead), SnapshotError> {
        assert!(self.is_whole(), "parts are missing");
        let (name, incoming) = self.arriving.take().expect("checked above");
        let info = incoming.finish(Some(cluster))?;
        let file = snapshot_name(info.index);
        let head = Reader::open(&*self.disk, &file, Some(cluster)).map(|it| it.head().clone());
        if head.is_err() {
            // Nothing tracks this file, so remove it now. If that fails too, the next start finds
            // the file and does not use it unless it loads.
            let _ = remove(&*self.disk, &info);
        }
        let head = head?;
        self.installed = Some(name);
        Ok((info, head))
    }

    fn has(&self, name: Name) -> bool {
        self.arriving.as_ref().is_some_and(|(known, _)| *known == name)
    }
}

fn name(part: &SnapshotChunk) -> Name {
    (part.index, part.total_bytes, part.file)
}

/// The size of one write.
const WRITE_BYTES: usize = 1 << 20;

/// A snapshot file being received. The partial file is removed if this is dropped before
/// [`finish`](Incoming::finish) succeeds.
pub struct Incoming {
    disk: Arc<dyn Disk>,
    file: TemporaryFile,
    index: LogIndex,
    /// Received bytes not yet written; fewer than `WRITE_BYTES`.
    buffer: AlignedBuffer,
}

impl Incoming {
    /// Starts receiving the snapshot at `index`.
    ///
    /// # Errors
    /// An I/O operation failed.
    pub fn create(disk: Arc<dyn Disk>, index: LogIndex) -> Result<Incoming, SnapshotError> {
        let file = TemporaryFile::create(disk.clone(), INSTALL_TMP_NAME)?;
        Ok(Incoming { disk, file, index, buffer: AlignedBuffer::new() })
    }

    /// Returns the index of the snapshot.
    #[must_use]
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// Returns the number of bytes received, which is the next expected offset.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.file.offset + self.buffer.len() as u64
    }

    /// Appends the bytes at `offset`.
    ///
    /// # Errors
    /// [`SnapshotError::Gap`] if `offset` is not the expected one, which loses nothing. Any other
    /// error ends the transfer.
    pub fn write(&mut self, offset: u64, mut bytes: &[u8]) -> Result<(), SnapshotError> {
        if offset != self.offset() {
            let path = self.disk.path(INSTALL_TMP_NAME);
            return Err(SnapshotError::Gap { path, found: offset, expected: self.offset() });
        }
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(WRITE_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(now);
            bytes = later;
            if self.buffer.len() == WRITE_BYTES {
                self.file.write(self.buffer.as_slice())?;
                self.buffer.clear();
            }
        }
        Ok(())
    }

    /// Verifies the complete file and durably renames it. Older state may be discarded only after
    /// this returns.
    ///
    /// # Errors
    /// The file is not an intact snapshot of this index and of `cluster` (if given), or an I/O
    /// operation failed.
    pub fn finish(mut self, cluster: Option<ClusterId>) -> Result<SnapshotInfo, SnapshotError> {
        // Pad a partial last block. If more than trailing zeros is missing, the checksums fail.
        self.buffer.pad_to(BLOCK_BYTES);
        if !self.buffer.is_empty() {
            self.file.write(self.buffer.as_slice())?;
        }
        self.file.sync()?;
        let found = verify(&*self.disk, INSTALL_TMP_NAME, cluster)?;
        if found.index != self.index {
            let path = self.disk.path(INSTALL_TMP_NAME);
            let (found, expected) = (found.index, self.index);
            return Err(SnapshotError::OtherIndex { path, found, expected });
        }
        self.file.publish(self.index)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvorum_protocol::Term;

    use super::*;
    use crate::disk::FileDisk;

    const FILE: &[u8] = b"all of it";

    fn part(term: u64, file: u64, offset: usize, end: usize) -> SnapshotChunk {
        SnapshotChunk {
            term: Term(term),
            index: LogIndex(7),
            index_term: Term(1),
            total_bytes: FILE.len() as u64,
            file,
            offset: offset as u64,
            bytes: Bytes::from_static(&FILE[offset..end]),
        }
    }

    fn receiver() -> (tempfile::TempDir, SnapshotReceiver) {
        let temp = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(temp.path(), false).unwrap();
        (temp, SnapshotReceiver::new(Arc::new(disk)))
    }

    #[test]
    fn the_next_leader_resumes_the_same_file() {
        let (_temp, mut receiver) = receiver();
        assert!(receiver.is_beginning(&part(2, 1, 0, 4)));
        assert_eq!(receiver.take(&part(2, 1, 0, 4)).unwrap(), Some(4));
        // The reply gives the new leader the offset at which to resume.
        assert!(!receiver.is_beginning(&part(3, 1, 0, 4)));
        assert_eq!(receiver.take(&part(3, 1, 0, 4)).unwrap(), Some(4));
        assert_eq!(receiver.take(&part(3, 1, 4, 9)).unwrap(), Some(9));
        assert!(receiver.is_whole());
    }

    #[test]
    fn another_file_of_the_same_index_restarts_the_transfer() {
        let (temp, mut receiver) = receiver();
        assert_eq!(receiver.take(&part(2, 1, 0, 4)).unwrap(), Some(4));
        assert!(receiver.is_beginning(&part(3, 2, 0, 6)));
        receiver.abort();
        assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 1, "only the lock");
        assert_eq!(receiver.take(&part(3, 2, 0, 6)).unwrap(), Some(6));
        // The rest of the other file arrives late.
        assert_eq!(receiver.take(&part(2, 1, 4, 9)).unwrap(), None);
        assert_eq!(receiver.take(&part(3, 2, 6, 9)).unwrap(), Some(9));
        assert!(receiver.is_whole());
    }

    #[test]
    fn an_invalid_snapshot_restarts_the_transfer() {
        let (_temp, mut receiver) = receiver();
        assert_eq!(receiver.take(&part(2, 1, 0, 9)).unwrap(), Some(9));
        assert!(receiver.is_whole());
        assert!(receiver.finish(ClusterId(1)).is_err());
        assert!(!receiver.is_whole());
        assert_eq!(receiver.take(&part(2, 1, 4, 9)).unwrap(), None);
        assert_eq!(receiver.take(&part(2, 1, 0, 4)).unwrap(), Some(4));
    }
}
