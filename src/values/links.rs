//! Lets incremental snapshots refer to records.
//!
//! A *link* is a second name of a segment's file, in the data directory. It outlasts the process,
//! and only the snapshots delete it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::segment::{CHECKSUM_BYTES, Extent, Place, Record, Segment, Shared};
use crate::volume::{Damage, Host, SegmentFile};

/// Returns the name of a segment's link. Its extension is not that of the value files, which
/// operators delete and leave out of backups.
#[must_use]
pub fn link_name(segment: u32) -> String {
    format!("snapshot-{segment:08x}.cold")
}

/// Returns the segment whose link has this name.
#[must_use]
pub fn linked_segment(name: &str) -> Option<u32> {
    let number = u32::from_str_radix(name.strip_prefix("snapshot-")?.strip_suffix(".cold")?, 16);
    number.ok().filter(|number| link_name(*number) == name)
}

/// The reason why a snapshot can neither link nor copy a value.
pub type LinkError = io::Error;

/// The segments that a snapshot refers to, while it is being written.
#[derive(Default)]
pub struct Linker(BTreeMap<u32, Arc<Segment>>);

impl Linker {
    /// Links the segment of a record. Returns `None` if the snapshot must contain the value.
    ///
    /// # Errors
    /// The disk has no space for a link, and so none for the values either.
    pub fn link(&mut self, extent: &Extent) -> Result<Option<Place>, LinkError> {
        let (segment, place) = (&extent.segment, extent.place());
        if !extent.is_written() || segment.is_unlinkable.load(Relaxed) {
            return Ok(None);
        }
        if let Entry::Vacant(entry) = self.0.entry(place.segment) {
            if let Err(error) = segment.file().link() {
                if is_out_of_space(&error) {
                    return Err(error);
                }
                let path = segment.file().path();
                log::warn!("cannot link {}: {error}; snapshots copy its values", path.display());
                segment.set_unlinkable();
                return Ok(None);
            }
            segment.is_linked.store(true, Relaxed);
            segment.shared.has_links.store(true, Relaxed);
            entry.insert(Arc::clone(segment));
        }
        Ok(Some(place))
    }

    /// Returns the numbers of the linked segments.
    pub fn segments(&self) -> impl Iterator<Item = u32> {
        self.0.keys().copied()
    }

    /// Makes the linked records durable. The caller must sync the directory.
    ///
    /// # Errors
    /// A sync has failed. Since another one could succeed without any effect, later snapshots copy
    /// the values of that segment, which checks them.
    pub fn sync(&self) -> io::Result<()> {
        self.0
            .values()
            .try_for_each(|segment| segment.file().sync().inspect_err(|_| segment.set_unlinkable()))
    }
}

pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The segments that a snapshot refers to, while it is being read.
#[derive(Default)]
pub struct LinkedSegments(pub(crate) BTreeMap<u32, Arc<Segment>>);

impl LinkedSegments {
    /// Reads files that belong to no [`ValueFiles`](crate::ValueFiles), given with their numbers
    /// and lengths.
    pub fn detached(files: Vec<(u32, Box<dyn SegmentFile>, usize)>) -> LinkedSegments {
        let shared = Shared::new(Arc::new(Detached));
        shared.jobs.close();
        let segment = |(number, file, len)| (number, Segment::adopted(&shared, number, file, len));
        LinkedSegments(files.into_iter().map(segment).collect())
    }

    /// Returns a reference for reading a record.
    ///
    /// # Errors
    /// Its file is missing or too short.
    pub fn extent(&self, Place { segment: number, offset, len }: Place) -> Result<Extent, Damage> {
        let damage =
            |path, cause: &str| Damage { path, offset: offset as usize, cause: cause.into() };
        let missing = || damage(link_name(number).into(), "the snapshot does not list this file");
        let segment = Arc::clone(self.0.get(&number).ok_or_else(missing)?);
        match offset as usize + len as usize + CHECKSUM_BYTES <= segment.len.load(Relaxed) {
            true => Ok(Extent { segment, offset, len }),
            false => Err(damage(segment.file().path(), "the file is truncated")),
        }
    }

    /// Like [`extent`](Self::extent), for the store's own reference.
    ///
    /// # Errors
    /// Those of `extent`.
    pub fn record(&self, place: Place) -> Result<Record, Damage> {
        self.extent(place).map(Record::new)
    }
}

/// The host of files whose reader handles damage itself.
struct Detached;

impl Host for Detached {
    fn abort(&self, _: &Damage) -> ! {
        unreachable!("no command reads these files")
    }
}
