//! One member's directory in the archive, open for writing.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::mem;
use std::sync::Arc;

use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, ClusterId, LogIndex};

use super::destination::{Anchor, BaseCopy, CHECK_MS, Destination, Permits};
use super::error::ArchiveError;
use super::feed::{Order, Progress};
use super::inventory::{Base, Inventory, sequences};
use super::local::Local;
use super::point::{Checkpoint, Span};
use super::retention::Retention;
use super::segment::{SEGMENT_TMP_NAME, Segment, SegmentWriter, segment_name};
use crate::disk::Disk;
use crate::snapshot::{self, Incoming, SnapshotInfo, snapshot_name};

/// The directory and its files. After a write error it must be dropped and opened again.
struct Directory {
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    files: Inventory,
    /// The bases of a history that the node's log has diverged from. They are not in `files`.
    abandoned: Vec<Base>,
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
    /// The time of the last check for missing files.
    checked_at_ms: u64,
    /// Whether a file was missing, until the directory is open again.
    has_lost_file: bool,
    /// The error of the last attempt to delete the expired files.
    retention_failure: Option<Arc<str>>,
}

impl OwnDirectory {
    pub fn new(open: Opener, cluster: ClusterId, segment_bytes: u64) -> OwnDirectory {
        OwnDirectory {
            open,
            cluster,
            segment_bytes,
            directory: None,
            has_reported_damage: false,
            checked_at_ms: 0,
            has_lost_file: false,
            retention_failure: None,
        }
    }

    fn prepared(&mut self) -> &mut Directory {
        self.directory.as_mut().expect("the destination is prepared")
    }

    /// Deletes the expired files, and returns whether that has failed. The log continues anyway.
    fn prune(&mut self, retention: &Retention) -> bool {
        let is_retry = self.retention_failure.is_some();
        let error = self.prepared().prune(retention, is_retry).err();
        if let Some(error) = error.as_ref().filter(|_| !is_retry) {
            log::warn!("archiving continues, but expired files stay: {error}");
        }
        self.retention_failure = error.map(|error| error.to_string().into());
        self.retention_failure.is_some()
    }
}

impl Destination for OwnDirectory {
    fn prepare(
        &mut self,
        order: &Order,
        _: &mut Local,
        retention: &mut Retention,
    ) -> Result<Permits, ArchiveError> {
        let is_new = self.directory.is_none();
        if is_new {
            let directory = Directory::open((self.open)()?, self.cluster)?;
            let damage = directory.files.unreadable.first();
            if let Some(damage) = damage.filter(|_| !self.has_reported_damage) {
                log::warn!("{damage}; `kvorum wal ranges` shows what can still be restored");
            }
            self.has_reported_damage = damage.is_some();
            self.directory = Some(directory);
        }
        let is_due = is_new || order.has_passed(CHECK_MS, Some(self.checked_at_ms));
        if is_due {
            self.checked_at_ms = order.now_ms;
        }
        if !is_new {
            self.prepared().check_exists(is_due).inspect_err(|_| self.has_lost_file = true)?;
        }
        retention.note(self.end());
        // This comes before any write, which may need the space.
        let has_failed = (is_due || self.retention_failure.is_none()) && self.prune(retention);
        if is_new {
            self.prepared().sync_last_header()?;
        }
        let has_new_gap = mem::take(&mut self.has_lost_file) && !self.prepared().has_base();
        Ok(Permits { log: true, bases: true, has_new_gap, has_failed, ..Permits::default() })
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
        progress.retention_failure.clone_from(&self.retention_failure);
        if let Some(end) = self.end().filter(|_| directory.has_base()) {
            progress.restorable = end;
        }
    }

    fn restart(&mut self, start: LogEnd) {
        let directory = self.prepared();
        directory.writer = None;
        directory.run = Some((start, start));
        directory.abandon(start, |_| true);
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
    /// Removes the leftovers of a crash, and finds the newest run.
    fn open(disk: Arc<dyn Disk>, cluster: ClusterId) -> Result<Directory, ArchiveError> {
        remove(&*disk, SEGMENT_TMP_NAME)?;
        snapshot::remove_temporary_files(&*disk)?;
        let mut files = Inventory::read(&*disk)?;
        files.segments.retain(|segment| segment.cluster == cluster);
        files.bases.retain(|base| base.cluster == cluster);
        let spans = Vec::from_iter(files.segments.iter().map(|segment| segment.span));
        let mut directory =
            Directory { disk, cluster, files, abandoned: Vec::new(), writer: None, run: None };
        for [earlier, later] in spans.array_windows() {
            if later.start != earlier.end && later.start.index <= earlier.end.index {
                directory.abandon(later.start, |base| base.end.time <= earlier.end.time);
            }
        }
        let mut spans = spans.into_iter().rev();
        let run = spans.next().map(|last| {
            let earlier = |start, span: Span| match span.end == start {
                true => Ok(span.start),
                false => Err(start),
            };
            let (Ok(start) | Err(start)) = spans.try_fold(last.start, earlier);
            (start, last.end)
        });
        directory.run = run.or(directory.files.bases.last().map(|base| (base.end, base.end)));
        Ok(directory)
    }

    /// Sets aside the bases of the earlier history, whose indexes a run from `start` uses again.
    fn abandon(&mut self, start: LogEnd, is_earlier: impl Fn(&Base) -> bool) {
        let conflicts = |base: &mut Base| {
            base.end.index >= start.index && base.end != start && is_earlier(base)
        };
        self.abandoned.extend(self.files.bases.extract_if(.., conflicts));
    }

    /// After a crash or a failed sync, the last header may be only in the page cache.
    fn sync_last_header(&self) -> Result<(), ArchiveError> {
        let Some(last) = self.files.segments.last() else { return Ok(()) };
        let name = segment_name(last.sequence);
        let written = self.disk.open(&name).and_then(|file| last.write_header(&*file));
        written.map_err(ArchiveError::io("write", &*self.disk, &name))
    }

    /// Returns the total size of the bases and the batches.
    fn bytes(&self) -> u64 {
        let bases = self.files.bases.iter().chain(&self.abandoned).map(|base| base.info.bytes);
        bases.chain(self.files.segments.iter().map(|segment| segment.bytes)).sum()
    }

    /// Durably appends batches that follow the run, at least one. Starts a new segment if the last
    /// one has reached `segment_bytes`, or if the log time goes back.
    fn append(
        &mut self,
        batches: &[Batch],
        checkpoint: Option<Checkpoint>,
        segment_bytes: u64,
    ) -> Result<(), ArchiveError> {
        let (_, end) = self.run.as_mut().expect("the batches follow its end");
        let (disk, files) = (&*self.disk, &mut self.files);
        let goes_back = batches[0].header().log_time < end.time;
        let fits = |open: &SegmentWriter| open.segment.bytes < segment_bytes && !goes_back;
        let writer = match self.writer.take().filter(fits) {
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

    /// Fails if the open segment was removed, or, with `is_thorough`, any file. Opening the
    /// directory again then continues from the files that are left.
    fn check_exists(&self, is_thorough: bool) -> Result<(), ArchiveError> {
        let (disk, Inventory { bases, segments, .. }) = (&*self.disk, &self.files);
        if is_thorough {
            let names =
                BTreeSet::from_iter(disk.list().map_err(ArchiveError::io("list", disk, ""))?);
            let bases = bases.iter().map(|base| snapshot_name(base.info.index));
            let mut known = bases.chain(segments.iter().map(|it| segment_name(it.sequence)));
            if let Some(name) = known.find(|name| !names.contains(name)) {
                return Err(ArchiveError::io("find", disk, &name)(ErrorKind::NotFound.into()));
            }
        }
        self.writer.iter().try_for_each(|writer| writer.check_exists(disk))
    }

    /// Records a durable base. Closes the segment, so that it can expire with the previous base.
    fn add_base(&mut self, base: Base) {
        self.files.bases.retain(|other| other.info.index != base.info.index);
        self.abandoned.retain(|other| other.info.index != base.info.index);
        self.files.bases.push(base);
        self.files.bases.sort_by_key(|base| base.end.index);
        self.writer = None;
    }

    /// Whether a snapshot that ends at `end` would be a newer base for the current run.
    fn is_newer_base(&self, end: &LogEnd) -> bool {
        self.run.is_some_and(|(start, _)| end.index >= start.index)
            && self.files.bases.last().is_none_or(|base| end.index > base.end.index)
    }

    /// Whether the end of the current run can be restored. A base can be ahead of the log.
    fn has_base(&self) -> bool {
        self.run.is_some_and(|(start, end)| {
            let is_within = |base: &Base| (start.index..=end.index).contains(&base.end.index);
            start.index == LogIndex(0) || self.files.bases.iter().any(is_within)
        })
    }

    /// Returns `None` if no base is as new as the start of the current run.
    fn anchor(&self) -> Option<Anchor> {
        let (start, run_end) = self.run?;
        let (end, base_bytes) = match self.files.bases.last() {
            Some(base) if base.end.index >= start.index => (base.end, base.info.bytes),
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

    /// Removes the files before the newest expired base. A retry also finds those that are left.
    fn prune(&mut self, retention: &Retention, is_retry: bool) -> Result<(), ArchiveError> {
        let (disk, Inventory { bases, segments, last_sequence, .. }) =
            (&*self.disk, &mut self.files);
        let Some(kept) = bases.iter().rposition(|base| retention.has_expired(&base.end)) else {
            return Ok(());
        };
        let oldest = bases[kept].end.index;
        let closed = &segments[..segments.len() - usize::from(self.writer.is_some())];
        // The segments before this one are older, even those of an abandoned history.
        let covered =
            closed.iter().rposition(|it| it.span.end.index <= oldest).map_or(0, |at| at + 1);
        if (kept, covered) == (0, 0) && !is_retry {
            return Ok(());
        }
        let highest = segments.drain(..covered).map(|it| it.span.end.index).max();
        let mut expired = Vec::from_iter(bases.drain(..kept));
        expired.extend(self.abandoned.extract_if(.., |base| Some(base.end.index) <= highest));
        // Go by the names, so that unreadable files expire too.
        for info in snapshot::list(disk)? {
            if info.index < oldest || expired.iter().any(|base| base.info.index == info.index) {
                snapshot::remove(disk, &info)?;
            }
        }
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
