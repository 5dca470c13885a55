//! Writes a snapshot file that is received in order from another node.

use std::sync::Arc;

use kvorum_protocol::{ClusterId, LogIndex};

use super::error::SnapshotError;
use super::reader::verify;
use super::writer::TemporaryFile;
use super::{INSTALL_TMP_NAME, SnapshotInfo};
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk};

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
