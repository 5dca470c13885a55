//! Reads the files of a range from directories and buckets.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use kvorum_core::LogEnd;
use kvorum_protocol::{Batch, ClusterId};

use super::bucket::Remote;
use super::error::ArchiveError;
use super::point::{Point, Span, Timeline};
use super::segment::{Segment, Visit, segment_name};
use crate::disk::Disk;
use crate::wal;

/// A bucket has many small segments, so this many are downloaded at once, up to this size.
const PREFETCH_OBJECTS: usize = 16;
const PREFETCH_BYTES: u64 = 64 << 20;

/// The directory of a file. It has the files of one store, and possibly of a copy of that store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The address of its `Disk`.
    Directory(usize),
    Timeline(Timeline),
}

/// The place of a base.
#[derive(Clone)]
pub(super) enum BaseFile {
    Local(Arc<dyn Disk>),
    Remote(Remote),
}

impl BaseFile {
    pub fn timeline(&self) -> Option<Timeline> {
        match self {
            BaseFile::Local(_) => None,
            BaseFile::Remote(object) => Some(object.timeline()),
        }
    }

    pub fn source(&self) -> Source {
        match self {
            BaseFile::Local(disk) => Source::Directory(Arc::as_ptr(disk).addr()),
            BaseFile::Remote(object) => Source::Timeline(object.timeline()),
        }
    }

    /// Returns a disk that has the base. Unless it is read in order, it has to be downloaded first.
    pub fn open(&self, is_read_in_order: bool) -> Result<Arc<dyn Disk>, ArchiveError> {
        Ok(match self {
            BaseFile::Local(disk) => Arc::clone(disk),
            BaseFile::Remote(object) if is_read_in_order => Arc::new(object.stream()?),
            BaseFile::Remote(object) => Arc::new(object.save()?),
        })
    }
}

/// Consecutive committed batches in one place.
#[derive(Clone)]
pub(super) struct Part {
    pub cluster: ClusterId,
    pub span: Span,
    pub place: Place,
}

#[derive(Clone)]
pub(super) enum Place {
    /// The write-ahead log of a data directory.
    Log(Arc<dyn Disk>),
    Segment(Arc<dyn Disk>, Segment),
    Remote(Remote),
}

impl Part {
    pub fn timeline(&self) -> Option<Timeline> {
        self.remote().map(Remote::timeline)
    }

    pub fn source(&self) -> Source {
        match &self.place {
            Place::Log(disk) | Place::Segment(disk, _) => {
                Source::Directory(Arc::as_ptr(disk).addr())
            }
            Place::Remote(object) => Source::Timeline(object.timeline()),
        }
    }

    fn remote(&self) -> Option<&Remote> {
        if let Place::Remote(object) = &self.place { Some(object) } else { None }
    }

    fn path(&self) -> PathBuf {
        match &self.place {
            Place::Log(disk) => disk.path(""),
            Place::Segment(disk, segment) => disk.path(&segment_name(segment.sequence)),
            Place::Remote(object) => object.path(),
        }
    }

    /// Returns the error for a part that has no batch after `end`, although its span does.
    pub fn mismatch(&self, end: &LogEnd) -> ArchiveError {
        let fault = format!("it does not continue the history after version {}", end.index);
        ArchiveError::Damaged { path: self.path(), offset: 0, fault }
    }

    fn read_log(&self, disk: &dyn Disk, visit: Visit<'_>) -> Result<(), ArchiveError> {
        let mut visit_own = |_: &LogEnd, batch: &Batch| {
            visit(batch, None)?;
            match batch.header().last_index() < self.span.end.index {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        };
        let Some(rest) = wal::read_committed(disk, &mut visit_own) else { return Ok(()) };
        // The part includes this tail if the node is the only voter.
        match rest.uncommitted.iter().try_for_each(|(start, batch)| visit_own(start, batch)) {
            ControlFlow::Break(()) => Ok(()),
            ControlFlow::Continue(()) => rest.damage.map_or(Ok(()), |damage| Err(damage.into())),
        }
    }
}

/// Reads parts in ascending order, and downloads the next ones together with the current one.
pub(super) struct Prefetch<'a> {
    parts: &'a [Part],
    /// No later part is downloaded ahead.
    until: Option<Point>,
    /// The contents of parts, with their positions.
    downloaded: VecDeque<(usize, Result<Vec<u8>, ArchiveError>)>,
}

impl<'a> Prefetch<'a> {
    pub fn new(parts: &'a [Part], until: Option<Point>) -> Prefetch<'a> {
        Prefetch { parts, until, downloaded: VecDeque::new() }
    }

    /// Passes at least the batches of the part at a position to `visit`, until it breaks.
    pub fn read(&mut self, at: usize, visit: Visit<'_>) -> Result<(), ArchiveError> {
        let (part, path) = (&self.parts[at], self.parts[at].path());
        match &part.place {
            Place::Log(disk) => part.read_log(&**disk, visit),
            Place::Segment(disk, segment) => {
                let name = segment_name(segment.sequence);
                let contents =
                    disk.read(&name).map_err(ArchiveError::io("read", &**disk, &name))?;
                segment.read(&path, &contents, visit)
            }
            Place::Remote(_) => {
                let contents = self.take(at)?;
                let segment = Segment::of_contents(&path, &contents)?;
                if (segment.cluster, segment.span) != (part.cluster, part.span) {
                    let fault = "its header does not match its name".to_owned();
                    return Err(ArchiveError::Damaged { path, offset: 0, fault });
                }
                segment.read(&path, &contents, visit)
            }
        }
    }

    fn take(&mut self, at: usize) -> Result<Vec<u8>, ArchiveError> {
        self.downloaded.retain(|(position, _)| *position >= at);
        if self.downloaded.is_empty() {
            let is_wanted = |span: Span| {
                self.until.is_none_or(|it| it.includes(span.start.index.next(), span.first_time))
            };
            let mut bytes = 0;
            let objects = (self.parts.iter().enumerate().skip(at))
                .take_while(|(position, part)| *position == at || is_wanted(part.span))
                .filter_map(|(position, part)| Some((position, part.remote()?)))
                .take(PREFETCH_OBJECTS)
                .take_while(|(_, it)| {
                    let has_space = bytes < PREFETCH_BYTES;
                    bytes = bytes.saturating_add(it.bytes);
                    has_space
                });
            let (positions, objects): (Vec<usize>, Vec<&Remote>) = objects.unzip();
            self.downloaded = positions.into_iter().zip(Remote::get_all(&objects)).collect();
        }
        let (position, contents) = self.downloaded.pop_front().expect("the part is remote");
        assert_eq!(position, at, "the downloads are consecutive");
        contents
    }
}
