//! Finds the ranges of history in archives and data directories. Writes and locks nothing, so the
//! nodes may be running.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_bucket::Address;
use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, ClusterId, LogIndex, LogTimeMs, MemberList, Op, Term};

use super::bucket::{self, Buckets};
use super::error::ArchiveError;
use super::inventory::{Base, Inventory, is_directory_name};
use super::part::{BaseFile, Part, Place, Prefetch};
use super::point::{Coverage, Point, Span};
use super::range::Range;
use super::segment::segment_sequence;
use crate::disk::{Disk, FileDisk};
use crate::snapshot::{self, Reader, snapshot_name};
use crate::wal::{self, Identity};

/// The contents of some archives and data directories.
pub struct Catalog {
    /// The ranges, oldest first.
    pub ranges: Vec<Range>,
    /// The batches at the ends of write-ahead logs that are not known to be committed. They are in
    /// no range.
    pub uncommitted: Vec<(ClusterId, Batch)>,
    /// The errors of the files that are left out, because they cannot be read.
    pub unreadable: Vec<ArchiveError>,
    /// The ends of the directories whose last segments are among those files.
    damaged_ends: Vec<LogEnd>,
    /// The highest index in the ranges that were removed.
    highest_removed: LogIndex,
}

/// Whether `path` is an archive or one member's directory in an archive, and not a data directory.
#[must_use]
pub fn is_archive(path: &Path) -> bool {
    let disk = FileDisk::open_read_only(path);
    let is_archived = |name: &String| is_directory_name(name) || segment_sequence(name).is_some();
    wal::owner(&disk).is_none() && disk.list().is_ok_and(|names| names.iter().any(is_archived))
}

impl Catalog {
    /// Reads the headers in these directories. Each is an archive, a member's directory in an
    /// archive, or a data directory.
    ///
    /// # Errors
    /// A directory cannot be listed, or is none of these.
    pub fn open(paths: &[PathBuf]) -> Result<Catalog, ArchiveError> {
        Ok(Found::in_directories(paths)?.into_catalog())
    }

    /// Like [`open`](Catalog::open), and also lists archives in buckets, or single timelines there.
    ///
    /// # Errors
    /// As `open`, or a request has failed.
    pub fn open_with(
        paths: &[PathBuf],
        addresses: &[Address],
        buckets: &Arc<dyn Buckets>,
    ) -> Result<Catalog, ArchiveError> {
        let mut found = Found::in_directories(paths)?;
        for address in addresses {
            let listing = bucket::find(buckets, address)?;
            if listing.segments.is_empty() && listing.bases.is_empty() {
                return Err(ArchiveError::Empty(address.to_string().into()));
            }
            found.parts.extend(listing.segments.into_iter().map(|(object, span)| Part {
                cluster: object.timeline().cluster,
                span,
                place: Place::Remote(object),
            }));
            found
                .bases
                .extend(listing.bases.into_iter().map(|(it, base)| (BaseFile::Remote(it), base)));
        }
        let mut catalog = found.into_catalog();
        let is_request = |error: &mut _| matches!(error, ArchiveError::Bucket(_));
        let failed = catalog.unreadable.extract_if(.., is_request).next();
        failed.map_or(Ok(catalog), Err)
    }

    /// Like [`open`](Catalog::open), for members' directories on any kind of disk.
    #[must_use]
    pub fn of_disks(disks: impl IntoIterator<Item = Arc<dyn Disk>>) -> Catalog {
        let mut found = Found::default();
        disks.into_iter().for_each(|disk| found.add(disk));
        found.into_catalog()
    }

    /// Returns the points that can be restored, oldest first.
    #[must_use]
    pub fn coverage(&self) -> Vec<Coverage> {
        self.ranges.iter().filter_map(Range::coverage).collect()
    }

    /// Returns the highest index in any file, of any cluster.
    #[must_use]
    pub fn highest(&self) -> LogIndex {
        let uncommitted = self.uncommitted.iter().map(|(_, batch)| batch.header().last_index());
        let ends = self.ranges.iter().map(|range| range.span.end.index);
        ends.chain(uncommitted).fold(self.highest_removed, Ord::max)
    }

    /// Removes each range whose element in `kept` is false.
    pub fn keep(&mut self, kept: &[bool]) {
        self.highest_removed = self.highest();
        let mut kept = kept.iter();
        self.ranges.retain(|_| kept.next() == Some(&true));
    }

    /// Returns the highest term of a committed entry, of any cluster.
    #[must_use]
    pub fn last_term(&self) -> Term {
        self.ranges.iter().map(|range| range.span.end.term).max().unwrap_or_default()
    }

    /// Whether an unreadable segment has the writes after a range.
    #[must_use]
    pub fn ends_at_damage(&self, range: &Range) -> bool {
        self.damaged_ends.contains(&range.span.end)
    }

    /// Returns the range that contains `point`, among those of `cluster` if it is given.
    ///
    /// # Errors
    /// No range contains the point, or several do.
    pub fn select(&self, point: Point, cluster: Option<ClusterId>) -> Result<&Range, ArchiveError> {
        let contains = |range: &&Range| {
            cluster.is_none_or(|cluster| cluster == range.cluster)
                && range.coverage().is_some_and(|coverage| coverage.contains(point))
        };
        let mut ranges: Vec<&Range> = self.ranges.iter().filter(contains).collect();
        if let Point::Version(version) = point
            && !ranges.is_empty()
        {
            ranges.retain(|range| !range.skips(version));
            if ranges.is_empty() {
                return Err(ArchiveError::Skipped { version });
            }
        }
        if let Point::Time(time) = point {
            // The first base of a restored cluster has the time of the point that it was restored
            // to, but the history until its first own entry is that of the old cluster.
            let has_begun = |range: &&Range| {
                range.span.first_time <= time
                    && !range.parts.is_empty()
                    && !range.only_skips_until(time)
            };
            let is_restored_later = |range: &Range| {
                let restored_to = range.span.start.time;
                let is_old = |it: &Coverage| {
                    it.cluster != range.cluster && it.contains(Point::Time(restored_to))
                };
                restored_to < time
                    && self.coverage().iter().any(is_old)
                    && range.only_skips_until(time)
            };
            let begun = Vec::from_iter(ranges.iter().copied().filter(has_begun));
            if !begun.is_empty() {
                ranges = begun;
            } else if cluster.is_none() {
                ranges.retain(|range| !is_restored_later(range));
            }
            ranges = self.contenders(&ranges, time);
        }
        match ranges[..] {
            [range] => Ok(range),
            [] => Err(ArchiveError::NotCovered { point: Some(point), available: self.coverage() }),
            _ => {
                let candidates = ranges.iter().filter_map(|range| range.coverage()).collect();
                Err(ArchiveError::Ambiguous { point, candidates })
            }
        }
    }

    /// Returns the histories that a time can mean, given the ranges that contain it.
    fn contenders<'a>(&'a self, ranges: &[&'a Range], time: LogTimeMs) -> Vec<&'a Range> {
        let is_among = |range: &Range| ranges.iter().any(|it| std::ptr::eq(*it, range));
        let ends_then = |range: &Range| range.span.end.time == time;
        let is_meant = |range: &&Range| {
            // The time of its last write names one of two histories in a directory.
            if ranges.iter().any(|it| it.cluster == range.cluster && ends_then(it)) {
                return is_among(range) && ends_then(range);
            }
            // A range that ends while the clock is ahead seems to contain the times of later ones.
            let is_succeeded =
                ranges.iter().any(|it| it.succeeds(range) && range.jumps_over(time, it));
            // An idle store ends earlier than its copy, but has a state at that time too.
            let is_idle =
                range.span.end.time < time && ranges.iter().any(|it| it.competes_with(range));
            is_among(range) && !is_succeeded || is_idle
        };
        self.ranges.iter().filter(is_meant).collect()
    }

    /// Checks every byte of the bases and batches. Returns the errors of all damaged files.
    #[must_use]
    pub fn verify(self) -> Vec<ArchiveError> {
        let mut errors = self.unreadable;
        for range in &self.ranges {
            for (file, base) in &range.bases {
                let name = snapshot_name(base.info.index);
                errors.extend(
                    file.open(true).and_then(|it| Ok(snapshot::verify(&*it, &name, None)?)).err(),
                );
            }
            let mut prefetch = Prefetch::new(&range.parts, None);
            for at in 0..range.parts.len() {
                errors.extend(prefetch.read(at, &mut |_, _| ControlFlow::Continue(())).err());
            }
        }
        errors
    }
}

/// The contents of the directories read so far.
#[derive(Default)]
struct Found {
    parts: Vec<Part>,
    bases: Vec<(BaseFile, Base)>,
    uncommitted: Vec<(ClusterId, Batch)>,
    unreadable: Vec<ArchiveError>,
    damaged_ends: Vec<LogEnd>,
}

impl Found {
    fn in_directories(paths: &[PathBuf]) -> Result<Found, ArchiveError> {
        let mut found = Found::default();
        for path in paths {
            let disk = FileDisk::open_read_only(path);
            let names = disk.list().map_err(ArchiveError::io("list", &disk, ""))?;
            let members = names.iter().filter(|name| is_directory_name(name));
            let before = found.count();
            for path in members.map(|name| path.join(name)).chain([path.clone()]) {
                found.add(Arc::new(FileDisk::open_read_only(&path)));
            }
            if found.count() == before {
                return Err(ArchiveError::Empty(path.clone()));
            }
        }
        Ok(found)
    }

    fn count(&self) -> usize {
        self.parts.len() + self.bases.len() + self.uncommitted.len() + self.unreadable.len()
    }

    fn into_catalog(self) -> Catalog {
        let Found { parts, bases, uncommitted, mut unreadable, damaged_ends } = self;
        let ranges = Range::join(parts, bases, &mut unreadable);
        Catalog { ranges, uncommitted, unreadable, damaged_ends, highest_removed: LogIndex(0) }
    }

    fn add(&mut self, disk: Arc<dyn Disk>) {
        let Inventory { bases, segments, mut unreadable, last_sequence } =
            match Inventory::read(&*disk) {
                Ok(inventory) => inventory,
                Err(error) => return self.unreadable.push(error),
            };
        self.unreadable.append(&mut unreadable);
        if segments.last().map_or(0, |last| last.sequence) < last_sequence {
            self.damaged_ends.extend(segments.last().map(|last| last.span.end));
            self.damaged_ends
                .extend(bases.last().map(|last| last.end).filter(|_| segments.is_empty()));
        }
        if let Some(owner) = wal::owner(&*disk) {
            self.add_log(&disk, &owner, bases.last());
        }
        self.parts.extend(segments.into_iter().map(|segment| Part {
            cluster: segment.cluster,
            span: segment.span,
            place: Place::Segment(Arc::clone(&disk), segment),
        }));
        self.bases.extend(bases.into_iter().map(|base| (BaseFile::Local(Arc::clone(&disk)), base)));
    }

    /// Adds the write-ahead log of a data directory, whose newest snapshot is `newest`.
    fn add_log(&mut self, disk: &Arc<dyn Disk>, owner: &Identity, newest: Option<&Base>) {
        let mut spans: Vec<Span> = Vec::new();
        let mut extend = |start: &LogEnd, batch: &Batch| match spans.last_mut() {
            Some(last) if last.end == *start && start.time <= batch.header().log_time => {
                last.extend(batch.header())
            }
            _ => spans.push(Span::of(*start, batch.header())),
        };
        let mut voters = SoleVoter { owner, is_sole: None };
        if let Some(newest) = newest {
            let name = snapshot_name(newest.info.index);
            let head = Reader::open(&**disk, &name, None);
            voters.note(head.as_ref().ok().map(|reader| &reader.head().members));
        }
        let rest = wal::read_committed(&**disk, &mut |start, batch| {
            voters.note_batch(batch);
            extend(start, batch);
            ControlFlow::Continue(())
        });
        let rest = rest.expect("the reading was not stopped");
        rest.uncommitted.iter().for_each(|(_, batch)| voters.note_batch(batch));
        for (start, batch) in rest.uncommitted {
            match voters.is_sole {
                Some(true) => extend(&start, &batch),
                _ => self.uncommitted.push((owner.cluster, batch)),
            }
        }
        self.unreadable.extend(rest.damage.map(ArchiveError::from));
        let part =
            |span| Part { cluster: owner.cluster, span, place: Place::Log(Arc::clone(disk)) };
        self.parts.extend(spans.into_iter().map(part));
    }
}

/// Tracks whether a log's owner has been the only voter throughout. Such a node is its own
/// majority, so all entries in its log are committed.
struct SoleVoter<'a> {
    owner: &'a Identity,
    /// `None` before the first member list.
    is_sole: Option<bool>,
}

impl SoleVoter<'_> {
    /// Records a member list; `None` if it cannot be read.
    fn note(&mut self, members: Option<&MemberList>) {
        let is_sole = |list: &MemberList| list.voters().all(|voter| voter.id == self.owner.node);
        self.is_sole = Some(self.is_sole.unwrap_or(true) && members.is_some_and(is_sole));
    }

    /// Records the member list in a batch, which is always its only entry.
    fn note_batch(&mut self, batch: &Batch) {
        if let Some((_, command)) = batch.entries().next()
            && let Op::Membership(bytes) = command.op
        {
            self.note(MemberList::decode(bytes).ok().as_ref());
        }
    }
}
