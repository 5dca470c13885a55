//! One member's directory in the archive, open for writing.

use std::io::ErrorKind;
use std::sync::Arc;

use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, ClusterId, LogIndex, LogTimeMs};

use super::destination::{Anchor, BaseCopy, Destination, Permits};
use super::error::ArchiveError;
use super::feed::{Order, Progress};
use super::inventory::{Base, Inventory, sequences};
use super::local::Local;
use super::point::{Checkpoint, Span, age};
use super::segment::{SEGMENT_TMP_NAME, Segment, SegmentWriter, segment_name};
use crate::disk::Disk;
use crate::snapshot::{self, Incoming, SnapshotInfo, snapshot_name};

/// The directory and its files. After a write error it must be dropped and opened again.
struct Directory {
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    files: Inventory,
    /// The last segment, while batches are appended to it.
    writer: Option<SegmentWriter>,
    /// The start and the end of the newest unbroken run of batches; `None` in an empty directory.
    run: Option<(LogEnd, LogEnd)>,
}

/// Opens the node's directory in the archive.
pub type Opener = Box<dyn FnMut() -> Result<Arc<dyn Disk>, ArchiveError> + Send>;

/// The directory as the archiver's destination.
pub(super) struct OwnDirectory {
    open: Opener,
    cluster: ClusterId,
    /// A segment is closed at this size.
    segment_bytes: u64,
    /// `None` at first, and after an error.
    directory: Option<Directory>,
    has_reported_damage: bool,
}

impl OwnDirectory {
    pub fn new(open: Opener, cluster: ClusterId, segment_bytes: u64) -> OwnDirectory {
        OwnDirectory { open, cluster, segment_bytes, directory: None, has_reported_damage: false }
    }

    fn prepared(&mut self) -> &mut Directory {
        self.directory.as_mut().expect("the destination is prepared")
    }
}

impl Destination for OwnDirectory {
    fn prepare(
        &mut self,
        _: &Order,
        _: &mut Local,
        keep_from: LogTimeMs,
    ) -> Result<Permits, ArchiveError> {
        if self.directory.is_none() {
            let directory = Directory::open((self.open)()?, self.cluster, keep_from)?;
            let damage = directory.files.unreadable.first();
            if let Some(damage) = damage.filter(|_| !self.has_reported_damage) {
                log::warn!("{damage}; `kvorum wal ranges` shows what can still be restored");
            }
            self.has_reported_damage = damage.is_some();
            self.directory = Some(directory);
        }
        self.prepared().check_exists()?;
        self.prepared().prune(keep_from)?;
        Ok(Permits { log: true, bases: true, ..Permits::default() })
    }

    fn close(&mut self) {
        self.directory = None;
    }

    /// The copy holds the directory's lock.
    fn reopens_during_copy(&self) -> bool {
        false
    }

    fn end(&self) -> Option<LogEnd> {
        self.directory.as_ref()?.run.map(|(_, end)| end)
    }

    fn describe(&self, progress: &mut Progress) {
        let Some(directory) = &self.directory else { return };
        progress.bytes = directory.bytes();
        if let Some(end) = self.end().filter(|_| directory.has_base()) {
            progress.restorable = end;
        }
    }

    fn restart(&mut self, start: LogEnd) {
        let directory = self.prepared();
        directory.writer = None;
        directory.run = Some((start, start));
    }

    fn append(
        &mut self,
        batches: &[Batch],
        checkpoint: Option<Checkpoint>,
    ) -> Result<(), ArchiveError> {
        let segment_bytes = self.segment_bytes;
        self.prepared().append(batches, checkpoint, segment_bytes)
    }

    fn anchor(&self) -> Option<Anchor> {
        self.directory.as_ref()?.anchor()
    }

    fn is_newer_base(&self, end: &LogEnd) -> bool {
        self.directory.as_ref().is_some_and(|directory| directory.is_newer_base(end))
    }

    fn create_base(&mut self, base: &Base) -> Result<Box<dyn BaseCopy>, ArchiveError> {
        let disk = Arc::clone(&self.prepared().disk);
        if disk.free_bytes().is_ok_and(|free| free < base.info.bytes) {
            let (name, full) = (snapshot_name(base.info.index), ErrorKind::StorageFull.into());
            return Err(ArchiveError::io("write", &*disk, &name)(full));
        }
        Ok(Box::new((Incoming::create(disk, base.info.index)?, base.cluster)))
    }

    fn add_base(&mut self, base: Base) {
        let directory = self.prepared();
        let path = directory.disk.path(&snapshot_name(base.info.index));
        directory
            .add_base(Base { info: SnapshotInfo { path, keys_bytes: None, ..base.info }, ..base });
    }
}

/// The copy is read back and verified, as a follower's is.
impl BaseCopy for (Incoming, ClusterId) {
    fn write(&mut self, bytes: &[u8], _: &mut dyn FnMut()) -> Result<(), ArchiveError> {
        Ok(self.0.write(self.0.offset(), bytes)?)
    }

    fn finish(self: Box<Self>) -> Result<(), ArchiveError> {
        Ok(self.0.finish(Some(self.1)).map(drop)?)
    }
}

impl Directory {
    /// Removes the leftovers of a crash, applies the retention period, and makes the rest durable.
    fn open(
        disk: Arc<dyn Disk>,
        cluster: ClusterId,
        keep_from: LogTimeMs,
    ) -> Result<Directory, ArchiveError> {
        remove(&*disk, SEGMENT_TMP_NAME)?;
        snapshot::remove_temporary_files(&*disk)?;
        let mut files = Inventory::read(&*disk)?;
        files.segments.retain(|segment| segment.cluster == cluster);
        files.bases.retain(|base| base.cluster == cluster);
        let mut directory = Directory { disk, cluster, files, writer: None, run: None };
        // This comes before any write, which may need the space.
        directory.prune(keep_from)?;
        let Directory { disk, files, .. } = &directory;
        let mut spans = files.segments.iter().rev().map(|segment| segment.span);
        let run = spans.next().map(|last| {
            let earlier = |start, span: Span| match span.end == start {
                true => Ok(span.start),
                false => Err(start),
            };
            let (Ok(start) | Err(start)) = spans.try_fold(last.start, earlier);
            (start, last.end)
        });
        if let Some(last) = files.segments.last() {
            // After a crash or a failed sync, this header may be only in the page cache.
            let name = segment_name(last.sequence);
            let written = disk.open(&name).and_then(|file| last.write_header(&*file));
            written.map_err(ArchiveError::io("write", &**disk, &name))?;
        }
        directory.run = run.or(files.bases.last().map(|base| (base.end, base.end)));
        Ok(directory)
    }

    /// Returns the total size of the bases and the batches.
    fn bytes(&self) -> u64 {
        let bases = self.files.bases.iter().map(|base| base.info.bytes);
        bases.chain(self.files.segments.iter().map(|segment| segment.bytes)).sum()
    }

    /// Durably appends batches that follow the run, at least one. Starts a new segment if the last
    /// one has reached `segment_bytes`.
    fn append(
        &mut self,
        batches: &[Batch],
        checkpoint: Option<Checkpoint>,
        segment_bytes: u64,
    ) -> Result<(), ArchiveError> {
        let (_, end) = self.run.as_mut().expect("the batches follow its end");
        let (disk, files) = (&*self.disk, &mut self.files);
        let writer = match self.writer.take().filter(|open| open.segment.bytes < segment_bytes) {
            Some(mut writer) => {
                writer.append(disk, batches, checkpoint)?;
                files.segments.pop();
                writer
            }
            None => {
                files.last_sequence += 1;
                SegmentWriter::create(
                    disk,
                    files.last_sequence,
                    self.cluster,
                    *end,
                    batches,
                    checkpoint,
                )?
            }
        };
        *end = writer.segment.span.end;
        files.segments.push(writer.segment);
        self.writer = Some(writer);
        Ok(())
    }

    /// Fails if the open segment was removed.
    fn check_exists(&self) -> Result<(), ArchiveError> {
        self.writer.iter().try_for_each(|writer| writer.check_exists(&*self.disk))
    }

    /// Records a durable base. Closes the segment, so that it can expire with the previous base.
    fn add_base(&mut self, base: Base) {
        self.files.bases.retain(|other| other.info.index != base.info.index);
        self.files.bases.push(base);
        self.files.bases.sort_by_key(|base| age(&base.end));
        self.writer = None;
    }

    /// Whether a snapshot that ends at `end` would be a newer base for the current run.
    fn is_newer_base(&self, end: &LogEnd) -> bool {
        self.run.is_some_and(|(start, _)| age(end) >= age(&start))
            && self.files.bases.last().is_none_or(|base| age(end) > age(&base.end))
    }

    /// Whether the end of the current run can be restored. A base can be ahead of the log.
    fn has_base(&self) -> bool {
        self.run.is_some_and(|(start, end)| {
            let is_within = |base: &Base| (age(&start)..=age(&end)).contains(&age(&base.end));
            start.index == LogIndex(0) || self.files.bases.iter().any(is_within)
        })
    }

    /// Returns `None` if no base is as new as the start of the current run.
    fn anchor(&self) -> Option<Anchor> {
        let (start, run_end) = self.run?;
        let (end, base_bytes) = match self.files.bases.last() {
            Some(base) if age(&base.end) >= age(&start) => (base.end, base.info.bytes),
            // A run from the first entry starts with the empty state, and is as old as that entry.
            _ if start.index == LogIndex(0) => {
                let first = self.files.segments.first();
                let time = first.map_or(run_end.time, |first| first.span.first_time);
                (LogEnd { time, ..start }, 0)
            }
            _ => return None,
        };
        let is_after = |segment: &&Segment| segment.span.start.index >= end.index;
        let after = self.files.segments.iter().rev().take_while(is_after);
        Some(Anchor { end, base_bytes, log_bytes: after.map(|segment| segment.bytes).sum() })
    }

    /// Removes the files that only points before `keep_from` need: those older than the newest base
    /// that is not after `keep_from`.
    fn prune(&mut self, keep_from: LogTimeMs) -> Result<(), ArchiveError> {
        let (disk, Inventory { bases, segments, last_sequence, .. }) =
            (&*self.disk, &mut self.files);
        let Some(kept) = bases.iter().rposition(|base| base.end.time <= keep_from) else {
            return Ok(());
        };
        let closed = &segments[..segments.len() - usize::from(self.writer.is_some())];
        let is_covered = |segment: &&Segment| age(&segment.span.end) <= age(&bases[kept].end);
        let covered = closed.iter().take_while(is_covered).count();
        if (kept, covered) == (0, 0) {
            return Ok(());
        }
        // Go by the names, so that unreadable files expire too.
        let (oldest, bases_kept) = (bases[kept].end.index, bases.split_off(kept));
        let expired = std::mem::replace(bases, bases_kept);
        for info in snapshot::list(disk)? {
            let is_among = |bases: &[Base]| bases.iter().any(|base| base.info.index == info.index);
            if is_among(&expired) || info.index < oldest && !is_among(bases) {
                snapshot::remove(disk, &info)?;
            }
        }
        segments.drain(..covered);
        let first_kept = segments.first().map_or(*last_sequence + 1, |first| first.sequence);
        for sequence in sequences(disk)?.into_iter().take_while(|sequence| *sequence < first_kept) {
            remove(disk, &segment_name(sequence))?;
        }
        disk.sync_dir().map_err(ArchiveError::io("sync", disk, ""))
    }
}

/// Removes a file if it exists.
fn remove(disk: &dyn Disk, name: &str) -> Result<(), ArchiveError> {
    match disk.remove(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.map_err(ArchiveError::io("remove", disk, name)),
    }
}
