//! One member's directory in the archive, open for writing.

use std::io::ErrorKind;
use std::sync::Arc;

use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, ClusterId, LogIndex, LogTimeMs};

use super::error::ArchiveError;
use super::inventory::{Base, Inventory, sequences};
use super::point::{Span, age};
use super::segment::{SEGMENT_TMP_NAME, Segment, SegmentWriter, segment_name};
use crate::disk::Disk;
use crate::snapshot;

/// The directory and its files. After a write error it must be dropped and opened again.
pub(super) struct Directory {
    pub disk: Arc<dyn Disk>,
    cluster: ClusterId,
    files: Inventory,
    /// The last segment, while batches are appended to it.
    writer: Option<SegmentWriter>,
    /// The start and the end of the newest unbroken run of batches; `None` in an empty directory.
    run: Option<(LogEnd, LogEnd)>,
}

/// The newest base of the current run, and the work of restoring from it.
pub(super) struct Anchor {
    pub end: LogEnd,
    pub base_bytes: u64,
    /// The size of the segments after the base.
    pub log_bytes: u64,
}

impl Directory {
    /// Removes the leftovers of a crash, applies the retention period, and makes the rest durable.
    pub fn open(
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

    /// Returns the first error among the files that are ignored because they cannot be read.
    pub fn damage(&self) -> Option<&ArchiveError> {
        self.files.unreadable.first()
    }

    /// Returns the position that the next batch must follow.
    pub fn end(&self) -> Option<LogEnd> {
        self.run.map(|(_, end)| end)
    }

    /// Returns the total size of the bases and the batches.
    pub fn bytes(&self) -> u64 {
        let bases = self.files.bases.iter().map(|base| base.info.bytes);
        bases.chain(self.files.segments.iter().map(|segment| segment.bytes)).sum()
    }

    /// Starts a new run after `start`.
    pub fn restart(&mut self, start: LogEnd) {
        (self.writer, self.run) = (None, Some((start, start)));
    }

    /// Durably appends batches that follow [`end`](Directory::end), at least one. Starts a new
    /// segment if the last one has reached `segment_bytes`.
    pub fn append(&mut self, batches: &[Batch], segment_bytes: u64) -> Result<(), ArchiveError> {
        let (_, end) = self.run.as_mut().expect("the batches follow its end");
        let (disk, files) = (&*self.disk, &mut self.files);
        let writer = match self.writer.take().filter(|open| open.segment.bytes < segment_bytes) {
            Some(mut writer) => {
                writer.append(disk, batches)?;
                files.segments.pop();
                writer
            }
            None => {
                files.last_sequence += 1;
                SegmentWriter::create(disk, files.last_sequence, self.cluster, *end, batches)?
            }
        };
        *end = writer.segment.span.end;
        files.segments.push(writer.segment);
        self.writer = Some(writer);
        Ok(())
    }

    /// Fails if the open segment was removed.
    pub fn check_exists(&self) -> Result<(), ArchiveError> {
        self.writer.iter().try_for_each(|writer| writer.check_exists(&*self.disk))
    }

    /// Records a durable base. Closes the segment, so that it can expire with the previous base.
    pub fn add_base(&mut self, base: Base) {
        self.files.bases.retain(|other| other.info.index != base.info.index);
        self.files.bases.push(base);
        self.files.bases.sort_by_key(|base| age(&base.end));
        self.writer = None;
    }

    /// Whether a snapshot that ends at `end` would be a newer base for the current run.
    pub fn is_newer_base(&self, end: &LogEnd) -> bool {
        self.run.is_some_and(|(start, _)| age(end) >= age(&start))
            && self.files.bases.last().is_none_or(|base| age(end) > age(&base.end))
    }

    /// Whether the end of the current run can be restored. A base can be ahead of the log.
    pub fn has_base(&self) -> bool {
        self.run.is_some_and(|(start, end)| {
            let is_within = |base: &Base| (age(&start)..=age(&end)).contains(&age(&base.end));
            start.index == LogIndex(0) || self.files.bases.iter().any(is_within)
        })
    }

    /// Returns `None` if no base is as new as the start of the current run.
    pub fn anchor(&self) -> Option<Anchor> {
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
    pub fn prune(&mut self, keep_from: LogTimeMs) -> Result<(), ArchiveError> {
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
