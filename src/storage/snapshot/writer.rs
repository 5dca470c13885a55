//! Writes a snapshot chunk by chunk to a temporary file, and renames it when complete.

use std::io;
use std::sync::Arc;

use kvorum_core::SnapshotHead;
use kvorum_core::state::State;
use kvorum_core::state::store::ColdItems;
use kvorum_core::state::store::EncodedItem;
use kvorum_protocol::{ClusterId, LogIndex};
use kvorum_values::Linker;

use super::error::SnapshotError;
use super::incremental::{Links, Portion};
use super::layout::{
    BODY_BYTES_SOFT, CHUNK_HEADER_BYTES, ChunkHeader, HeadBody, Kind, SLICE_BYTES_MAX, Totals,
    keys_name, snapshot_name,
};
use super::sequence::padded_bytes;
use super::{SNAPSHOT_TMP_NAME, SnapshotInfo};
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, DiskFile, PIECE_BYTES, Throttle};

/// The number of bytes between syncs; small enough not to delay the log's syncs for long.
const SYNC_BYTES: u64 = 8 << 20;

/// Writes one snapshot. Its methods block on disk I/O.
///
/// The partial file is removed if the writer is dropped before [`finish`](SnapshotWriter::finish)
/// succeeds. Older snapshots are never modified.
pub struct SnapshotWriter {
    file: TemporaryFile,
    index: LogIndex,
    items: Chunk,
    sessions: Chunk,
    linked: Chunk,
    /// Exists if the snapshot may be incremental.
    linker: Option<Linker>,
    /// The length of the written chunks in a full snapshot, and whether that differs.
    full_bytes: u64,
    has_linked_chunks: bool,
    /// `crc` of the last header written.
    prev: u32,
    totals: Totals,
    unsynced_bytes: u64,
    throttle: Arc<Throttle>,
}

/// A chunk being filled. The buffer starts with space for the header.
struct Chunk {
    kind: Kind,
    items: u32,
    buffer: AlignedBuffer,
}

impl SnapshotWriter {
    /// Starts the snapshot of `cluster` that `head` describes.
    ///
    /// # Errors
    /// An I/O operation failed.
    pub fn create(
        disk: Arc<dyn Disk>,
        cluster: ClusterId,
        head: &SnapshotHead,
    ) -> Result<SnapshotWriter, SnapshotError> {
        let mut writer = SnapshotWriter {
            file: TemporaryFile::create(disk, SNAPSHOT_TMP_NAME)?,
            index: head.end.index,
            items: Chunk::new(Kind::Strays),
            sessions: Chunk::new(Kind::Sessions),
            linked: Chunk::new(Kind::Linked),
            linker: None,
            full_bytes: 0,
            has_linked_chunks: false,
            prev: 0,
            totals: Totals::default(),
            unsynced_bytes: 0,
            throttle: Arc::default(),
        };
        let mut body = Vec::new();
        HeadBody::encode(cluster, head, &mut body);
        let mut chunk = Chunk::new(Kind::Head);
        chunk.append(&body, 0);
        writer.write(&mut chunk)?;
        Ok(writer)
    }

    /// Makes the writer pause between short writes while `throttle` is on.
    pub(crate) fn with_throttle(self, throttle: Arc<Throttle>) -> SnapshotWriter {
        SnapshotWriter { throttle, ..self }
    }

    /// Makes the snapshot refer to its cold values, if it has any.
    #[must_use]
    pub fn incremental(self) -> SnapshotWriter {
        SnapshotWriter { linker: Some(Linker::default()), ..self }
    }

    /// Returns the numbers of the segments that it has linked.
    pub(crate) fn linked_segments(&self) -> impl Iterator<Item = u32> {
        self.linker.iter().flat_map(Linker::segments).map(|(number, _)| number)
    }

    /// Claims disk space for a file of up to `bytes`, before other files take it.
    pub(crate) fn allocate(&mut self, bytes: u64) {
        self.file.allocate(bytes);
    }

    /// Returns the size of the file so far.
    pub(crate) fn offset(&self) -> u64 {
        self.file.offset
    }

    /// Adds `count` sessions, encoded by `Sessions::walk`: at most 4 MiB plus one session.
    ///
    /// # Errors
    /// An I/O operation failed.
    ///
    /// # Panics
    /// If `body` is larger than that.
    pub fn sessions(&mut self, count: u32, body: &[u8]) -> Result<(), SnapshotError> {
        assert!(body.len() <= SLICE_BYTES_MAX, "a slice of {} bytes", body.len());
        self.put(|writer| &mut writer.sessions, count, body)
    }

    /// Adds the items of `count` keys, encoded by `Store::walk` or `Store::take_strays`.
    ///
    /// # Errors
    /// An I/O operation failed.
    pub fn items(&mut self, count: u32, body: &[u8]) -> Result<(), SnapshotError> {
        if body.len() <= SLICE_BYTES_MAX {
            return self.put(Self::items_mut, count, body);
        }
        let mut rest = body;
        while !rest.is_empty() {
            let (item, after) = EncodedItem::decode(rest).expect("the store encodes items");
            self.put(Self::items_mut, item.is_key().into(), &rest[..rest.len() - after.len()])?;
            rest = after;
        }
        Ok(())
    }

    /// Adds items whose values are in the value files.
    ///
    /// # Errors
    /// An I/O operation failed.
    pub fn cold_items(&mut self, items: ColdItems) -> Result<(), SnapshotError> {
        let keys = items.keys();
        let Some(linker) = &mut self.linker else {
            let body =
                items.encode().map_err(|it| self.file.error("write", io::Error::other(it)))?;
            return self.items(keys, &body);
        };
        let body = items.encode_linked(linker).map_err(|it| self.file.error("write", it))?;
        if body.len() > BODY_BYTES_SOFT {
            self.close(Self::linked_mut)?;
        }
        self.put(Self::linked_mut, keys, &body)
    }

    /// Completes the snapshot. On return it is durable under its final name.
    ///
    /// # Errors
    /// An I/O operation failed.
    pub fn finish(mut self) -> Result<SnapshotInfo, SnapshotError> {
        self.complete()
    }

    /// Like [`finish`](Self::finish), but a failed snapshot keeps its space until it is dropped.
    pub(crate) fn complete(&mut self) -> Result<SnapshotInfo, SnapshotError> {
        for chunk in [Self::sessions_mut, Self::items_mut, Self::linked_mut] {
            self.close(chunk)?;
        }
        let (links_at, full_bytes) = (self.file.offset, self.full_bytes + BLOCK_BYTES as u64);
        let linker = self.linker.take().filter(|_| self.has_linked_chunks);
        if let Some(linker) = &linker {
            let mut chunk = Chunk::new(Kind::Links);
            chunk.append(&Links { full_bytes, segments: linker.segments().collect() }.encode(), 0);
            self.write(&mut chunk)?;
        }
        let totals = Totals {
            chunks: self.totals.chunks + 1,
            bytes: self.file.offset + padded_bytes(size_of::<Totals>()) as u64,
            ..self.totals
        };
        let mut chunk = Chunk::new(Kind::End);
        chunk.append(&totals.encode(), 0);
        let Some(linker) = linker else {
            self.write(&mut chunk)?;
            return self.file.publish_as(self.index, &snapshot_name(self.index));
        };
        chunk.append(&links_at.to_le_bytes(), 0);
        self.write(&mut chunk)?;
        let synced = linker.sync().and_then(|()| self.file.disk.sync_dir());
        synced.map_err(|source| self.file.error("sync the value files of", source))?;
        let keys = self.file.publish_as(self.index, &keys_name(self.index))?;
        Ok(SnapshotInfo { bytes: full_bytes, keys_bytes: Some(keys.bytes), ..keys })
    }

    fn linked_mut(&mut self) -> &mut Chunk {
        &mut self.linked
    }

    fn sessions_mut(&mut self) -> &mut Chunk {
        &mut self.sessions
    }

    fn items_mut(&mut self) -> &mut Chunk {
        &mut self.items
    }

    fn put(
        &mut self,
        chunk_of: impl Fn(&mut SnapshotWriter) -> &mut Chunk,
        count: u32,
        body: &[u8],
    ) -> Result<(), SnapshotError> {
        let chunk = chunk_of(self);
        chunk.append(body, count);
        if chunk.body_bytes() >= BODY_BYTES_SOFT { self.close(chunk_of) } else { Ok(()) }
    }

    /// Writes a non-empty chunk, and starts the next one of the same kind.
    fn close(
        &mut self,
        chunk_of: impl Fn(&mut SnapshotWriter) -> &mut Chunk,
    ) -> Result<(), SnapshotError> {
        let chunk = chunk_of(self);
        if chunk.body_bytes() == 0 {
            return Ok(());
        }
        let mut full = std::mem::replace(chunk, Chunk::new(chunk.kind));
        let count = u64::from(full.items);
        match full.kind {
            Kind::Sessions => self.totals.sessions += count,
            _ => self.totals.keys += count,
        }
        self.write(&mut full)?;
        full.clear();
        *chunk_of(self) = full;
        Ok(())
    }

    fn write(&mut self, chunk: &mut Chunk) -> Result<(), SnapshotError> {
        self.full_bytes += chunk.full_bytes();
        self.has_linked_chunks |= chunk.kind == Kind::Linked;
        self.prev = chunk.seal(self.prev);
        self.totals.chunks += 1;
        let piece_bytes = if self.throttle.is_on() { PIECE_BYTES } else { chunk.buffer.len() };
        for piece in chunk.buffer.as_slice().chunks(piece_bytes) {
            self.throttle.run(|| self.file.write(piece))?;
        }
        self.unsynced_bytes += chunk.buffer.len() as u64;
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            self.file.sync()?;
        }
        Ok(())
    }
}

impl Chunk {
    fn new(kind: Kind) -> Chunk {
        let mut chunk = Chunk { kind, items: 0, buffer: AlignedBuffer::new() };
        chunk.clear();
        chunk
    }

    fn clear(&mut self) {
        self.items = 0;
        self.buffer.clear();
        self.buffer.extend_zeros(CHUNK_HEADER_BYTES);
    }

    fn body_bytes(&self) -> usize {
        self.buffer.len() - CHUNK_HEADER_BYTES
    }

    /// Returns its length in a full snapshot.
    fn full_bytes(&self) -> u64 {
        let mut body = &self.buffer.as_slice()[CHUNK_HEADER_BYTES..];
        if self.kind != Kind::Linked {
            return padded_bytes(body.len()) as u64;
        }
        let mut bytes = 0;
        while !body.is_empty() {
            bytes +=
                padded_bytes(Portion::take(&mut body).expect("the store encodes items").full_len());
        }
        bytes as u64
    }

    fn append(&mut self, body: &[u8], count: u32) {
        self.items += count;
        self.buffer.extend_from_slice(body);
    }

    /// Fills in the header and pads the last block. Returns the header's checksum.
    fn seal(&mut self, prev: u32) -> u32 {
        let body = &self.buffer.as_slice()[CHUNK_HEADER_BYTES..];
        let header = ChunkHeader {
            prev,
            body_crc: crc32fast::hash(body),
            body_bytes: u32::try_from(body.len()).expect("bounded by BODY_BYTES_MAX"),
            kind: self.kind,
            first_bucket: 0,
            last_bucket: 0,
            items: self.items,
        };
        let (bytes, crc) = header.encode();
        self.buffer.as_mut_slice()[..CHUNK_HEADER_BYTES].copy_from_slice(&bytes);
        self.buffer.pad_to(BLOCK_BYTES);
        crc
    }
}

/// Appends one chunk that follows the header with checksum `prev`, and returns its own checksum.
pub(super) fn append_chunk(
    kind: Kind,
    count: u32,
    body: &[u8],
    prev: u32,
    out: &mut Vec<u8>,
) -> u32 {
    let mut chunk = Chunk::new(kind);
    chunk.append(body, count);
    let crc = chunk.seal(prev);
    out.extend_from_slice(chunk.buffer.as_slice());
    crc
}

/// A sequentially written file that is removed on drop unless it was published.
pub(super) struct TemporaryFile {
    disk: Arc<dyn Disk>,
    name: &'static str,
    file: Box<dyn DiskFile>,
    /// How many bytes were written.
    pub offset: u64,
    allocated: u64,
    is_published: bool,
}

impl TemporaryFile {
    pub fn create(disk: Arc<dyn Disk>, name: &'static str) -> Result<TemporaryFile, SnapshotError> {
        let file = match disk.create_zeroed(name, 0) {
            Ok(file) => file,
            Err(source) => {
                // A partial file may exist.
                let _ = disk.remove(name);
                return Err(SnapshotError::Io { action: "create", path: disk.path(name), source });
            }
        };
        Ok(TemporaryFile { disk, name, file, offset: 0, allocated: 0, is_published: false })
    }

    pub fn allocate(&mut self, bytes: u64) {
        self.allocated = bytes;
        self.file.allocate(bytes);
    }

    /// Appends whole blocks.
    pub fn write(&mut self, blocks: &[u8]) -> Result<(), SnapshotError> {
        let written = self.file.write_at(self.offset, blocks);
        written.map_err(|source| self.error("write", source))?;
        self.offset += blocks.len() as u64;
        Ok(())
    }

    pub fn sync(&self) -> Result<(), SnapshotError> {
        self.file.sync().map_err(|source| self.error("sync", source))
    }

    /// Syncs the file and durably renames it to the snapshot name for `index`.
    pub fn publish(mut self, index: LogIndex) -> Result<SnapshotInfo, SnapshotError> {
        self.publish_as(index, &snapshot_name(index))
    }

    fn publish_as(&mut self, index: LogIndex, name: &str) -> Result<SnapshotInfo, SnapshotError> {
        if self.allocated > self.offset {
            // The file is complete even if it keeps these blocks.
            _ = self.file.truncate(self.offset);
        }
        self.sync()?;
        let is_new =
            self.disk.open_to_read(name).is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
        let renamed = self.disk.rename(self.name, name);
        renamed.map_err(|source| self.error("rename", source))?;
        self.is_published = true;
        self.disk.sync_dir().map_err(|source| {
            // A power failure could undo the rename, so remove the file, unless it has replaced one
            // of the same state. If that fails too, the next start syncs the directory first.
            _ = is_new.then(|| self.disk.remove(name));
            self.error("sync the directory of", source)
        })?;
        Ok(SnapshotInfo { index, bytes: self.offset, path: self.disk.path(name), keys_bytes: None })
    }

    fn error(&self, action: &'static str, source: io::Error) -> SnapshotError {
        SnapshotError::Io { action, path: self.disk.path(self.name), source }
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if !self.is_published {
            // If this fails, the next start removes the file.
            let _ = self.disk.remove(self.name);
        }
    }
}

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
    progress: impl FnMut(u64),
) -> Result<SnapshotInfo, SnapshotError> {
    write_with(SnapshotWriter::create(disk, cluster, head)?, state, progress)
}

/// Like [`write()`], with a new writer for that snapshot.
///
/// # Errors
/// An I/O operation failed. No snapshot is created.
pub fn write_with(
    mut writer: SnapshotWriter,
    state: &mut State,
    mut progress: impl FnMut(u64),
) -> Result<SnapshotInfo, SnapshotError> {
    let (mut body, mut keys) = (Vec::new(), 0);
    state.sessions.begin_walk(writer.index);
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
    state.store.begin_walk(writer.index);
    loop {
        body.clear();
        let slice = state.store.walk(usize::MAX, SLICE_BYTES, &mut body);
        writer.items(slice.items, &body)?;
        keys += u64::from(slice.items);
        while let Some(items) = ColdItems::take(&mut state.store) {
            keys += u64::from(items.keys());
            writer.cold_items(items)?;
        }
        progress(keys);
        if slice.is_last {
            break;
        }
    }
    writer.finish()
}
