//! Lets incremental snapshots refer to records.
//!
//! A *link* is a second name of a segment's file, in the data directory. It outlasts the process,
//! and only the snapshots delete it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use crate::queue::lock;
use crate::segment::{CHECKSUM_BYTES, Extent, Owner, Place, Record, Salt, Segment, Shared};
use crate::volume::TOO_SHORT;
use crate::volume::{Damage, Host, SegmentFile};

/// A link is not the snapshot's own if this many of its records fail their checks, and none passes.
const SAMPLES_MAX: usize = 8;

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

    /// Returns the number and the salt of each linked segment.
    pub fn segments(&self) -> impl Iterator<Item = (u32, Salt)> {
        self.0.values().map(|segment| (segment.number, segment.salt))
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
pub struct LinkedSegments(pub(crate) BTreeMap<u32, Linked>);

pub(crate) struct Linked {
    segment: Arc<Segment>,
    /// The first records that the store has taken.
    samples: Mutex<Vec<Extent>>,
}

impl From<Arc<Segment>> for Linked {
    fn from(segment: Arc<Segment>) -> Linked {
        Linked { segment, samples: Mutex::default() }
    }
}

/// A link with its length.
pub type OpenLink = ((u32, Salt), Box<dyn SegmentFile>, usize);

impl LinkedSegments {
    /// Reads files that belong to no [`ValueFiles`](crate::ValueFiles).
    #[must_use]
    pub fn detached(files: Vec<OpenLink>) -> LinkedSegments {
        let shared = Shared::new(Arc::new(Detached));
        shared.jobs.close();
        let segments = files.into_iter().map(|it| Segment::adopted(&shared, it.0, it.1, it.2));
        LinkedSegments(segments.map(|segment| (segment.number, segment.into())).collect())
    }

    fn find(&self, Place { segment: number, offset, len }: Place) -> Result<&Linked, Damage> {
        let damage =
            |path, cause: &str| Damage { path, offset: offset as usize, cause: cause.into() };
        let missing = || damage(link_name(number).into(), "the snapshot does not list this file");
        let linked = self.0.get(&number).ok_or_else(missing)?;
        match offset as usize + len as usize + CHECKSUM_BYTES <= linked.segment.len.load(Relaxed) {
            true => Ok(linked),
            false => Err(damage(linked.segment.file().path(), TOO_SHORT)),
        }
    }

    /// Returns a reference for reading a record.
    ///
    /// # Errors
    /// Its file is missing or too short.
    pub fn extent(&self, place: Place, owner: Owner) -> Result<Extent, Damage> {
        let segment = Arc::clone(&self.find(place)?.segment);
        Ok(Extent { segment, offset: place.offset, len: place.len, owner })
    }

    /// Like [`extent`](Self::extent), for the store's own reference.
    ///
    /// # Errors
    /// Those of `extent`.
    pub fn record(&self, place: Place, owner: impl FnOnce() -> Owner) -> Result<Record, Damage> {
        let Linked { segment, samples } = self.find(place)?;
        let (record, mut samples) =
            (Record::new(Arc::clone(segment), place.offset, place.len), lock(samples));
        if samples.len() < SAMPLES_MAX {
            samples.push(record.extent(owner()));
        }
        Ok(record)
    }

    /// Reads a few of the store's [records](Self::record) from each file, so that a node finds a
    /// foreign file at its start. Single damaged records do not keep it from serving the others.
    ///
    /// # Errors
    /// None of the records of a file is valid.
    pub fn verify_origin(&self) -> Result<(), Damage> {
        for Linked { segment, samples } in self.0.values() {
            let samples = lock(samples);
            if let Some(first) = samples.first().filter(|_| !samples.iter().any(Extent::is_valid)) {
                let cause = "the file is damaged, or comes from another node or an earlier time";
                let (path, offset) = (segment.file().path(), first.start());
                return Err(Damage { path, offset, cause: cause.into() });
            }
        }
        Ok(())
    }
}

/// The host of files whose reader handles damage itself.
struct Detached;

impl Host for Detached {
    fn abort(&self, _: &Damage) -> ! {
        unreachable!("no command reads these files")
    }
}
