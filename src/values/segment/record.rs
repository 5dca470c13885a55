//! The references to a record.

use std::os::fd::RawFd;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::{Arc, Weak};
use std::time::Instant;

use super::{CHECKSUM_BYTES, COPIED_BYTES_MAX, Owner, Segment};
use crate::queue::lock;
use crate::volume::{ALIGNMENT, Damage};

/// Two records are read together if at most this many bytes lie between them, up to a total size.
const GAP_BYTES_MAX: usize = 32 << 10;
const RUN_BYTES_MAX: usize = 1 << 20;

/// Identifies a record. No other record ever has the same location.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location(pub(super) u64);

impl Location {
    #[inline]
    fn new(segment: &Segment, offset: u32) -> Location {
        Location(u64::from(segment.number) << u32::BITS | u64::from(offset))
    }
}

/// The place of a record, as a snapshot stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The number of its segment.
    pub segment: u32,
    /// Its offset.
    pub offset: u32,
    /// The length of its value.
    pub len: u32,
}

/// A reference for reading a record, which keeps its segment readable.
#[derive(Clone)]
pub struct Extent {
    pub(crate) segment: Arc<Segment>,
    pub(crate) offset: u32,
    pub(crate) len: u32,
    pub(crate) owner: Owner,
}

/// An [`Extent`] that does not keep its segment from being deleted.
pub struct WeakExtent(Weak<Segment>, Place, Owner);

impl WeakExtent {
    /// Returns the extent, if its segment still exists.
    #[must_use]
    pub fn upgrade(&self) -> Option<Extent> {
        let WeakExtent(ref segment, Place { offset, len, .. }, owner) = *self;
        Some(Extent { segment: segment.upgrade()?, offset, len, owner })
    }
}

impl Extent {
    /// Returns a weak reference to the same record.
    #[must_use]
    pub fn downgrade(&self) -> WeakExtent {
        WeakExtent(Arc::downgrade(&self.segment), self.place(), self.owner)
    }

    /// Returns the length of the value.
    #[inline]
    #[must_use]
    pub fn value_len(&self) -> usize {
        self.len as usize
    }

    /// Returns the identity of the record.
    #[inline]
    #[must_use]
    pub fn location(&self) -> Location {
        Location::new(&self.segment, self.offset)
    }

    pub(crate) fn place(&self) -> Place {
        Place { segment: self.segment.number, offset: self.offset, len: self.len }
    }

    /// Reads the value while the store waits. Damage [ends the process](crate::Host::abort).
    pub fn read_now<T>(&self, copy: impl Fn(&[u8]) -> T) -> T {
        let shared = &self.segment.shared;
        shared.counters.blocking_reads.fetch_add(1, Relaxed);
        shared
            .blocking(|| self.read(Instant::now(), copy))
            .unwrap_or_else(|damage| shared.host.abort(&damage))
    }

    /// Counts a blocking read, and returns whether this turn has copied too many values. The store
    /// cannot free a value while a command runs, and a script can read more than the memory holds.
    #[must_use]
    pub fn is_excessive(&self) -> bool {
        let counters = &self.segment.shared.counters;
        counters.turn_bytes.fetch_add(self.value_len(), Relaxed) >= COPIED_BYTES_MAX
    }

    /// Maps the value if a copy would be [excessive](Self::is_excessive). The result borrows from
    /// `segment`, which must be its own.
    pub(super) fn map_if_excessive<'a>(&self, segment: &'a Segment) -> Option<&'a [u8]> {
        (self.is_excessive() && self.is_written()).then(|| self.map(segment))?
    }

    /// Maps a value that has been mapped before, possibly in an earlier turn.
    pub(crate) fn map_again(&self) -> &[u8] {
        self.segment.shared.counters.turn_bytes.fetch_max(COPIED_BYTES_MAX, Relaxed);
        self.map(&self.segment).unwrap_or_else(|| self.abort("it is no longer readable".into()))
    }

    /// [Ends the process](crate::Host::abort), because a running command cannot use the value.
    pub fn abort(&self, cause: String) -> ! {
        self.segment.shared.host.abort(&self.damage(cause))
    }

    fn map<'a>(&self, segment: &'a Segment) -> Option<&'a [u8]> {
        let shared = &segment.shared;
        let is_verified = lock(&shared.verified).contains(&self.location());
        shared.blocking(|| {
            let record = segment.file().map(self.start(), self.record_len(), !is_verified)?;
            let value = if is_verified { &record[..self.value_len()] } else { self.check(record)? };
            lock(&shared.verified).extend((value.len() > 4 * ALIGNMENT).then(|| self.location()));
            Some(value)
        })
    }

    pub(crate) fn read<T>(&self, since: Instant, copy: impl Fn(&[u8]) -> T) -> Result<T, Damage> {
        let mut copied = None;
        read_all(&[self], |_, value| copied = Some(copy(value)))?;
        self.segment.shared.count_read(since);
        Ok(copied.expect("the read has succeeded"))
    }

    /// Returns the descriptor of its file, if the record is written.
    pub(crate) fn descriptor(&self) -> Option<RawFd> {
        self.segment.file().descriptor().filter(|_| self.is_written())
    }

    pub(crate) fn start(&self) -> usize {
        self.offset as usize
    }

    pub(super) fn record_len(&self) -> usize {
        self.value_len() + CHECKSUM_BYTES
    }

    pub(crate) fn end(&self) -> usize {
        self.start() + self.record_len()
    }

    pub(crate) fn is_written(&self) -> bool {
        self.end() <= self.segment.written.load(Acquire)
    }

    /// Whether the record is readable and passes its check. A failure is not reported as damage.
    pub(crate) fn is_valid(&self) -> bool {
        let mut is_valid = false;
        let check = &mut |bytes: &[u8]| is_valid = self.check(bytes).is_some();
        self.segment.read(self.start(), self.record_len(), check).is_ok() && is_valid
    }

    /// Reports damage to the reactor.
    fn damage(&self, cause: String) -> Damage {
        let damage = Damage { path: self.segment.file().path(), offset: self.start(), cause };
        self.segment.shared.report(&damage);
        damage
    }
}

/// Reads values in the order of their locations, and neighbors with one request to the disk. Calls
/// `each` with the position of an extent and its value.
///
/// # Errors
/// A value is damaged. [`ValueFiles::damage`](crate::ValueFiles::damage) reports it too.
pub fn read_all(extents: &[&Extent], mut each: impl FnMut(usize, &[u8])) -> Result<(), Damage> {
    let mut sorted: Vec<_> = extents.iter().copied().enumerate().collect();
    sorted.sort_unstable_by_key(|(_, extent)| extent.location());
    let runs = sorted.chunk_by(|(_, one), (_, next)| {
        Arc::ptr_eq(&one.segment, &next.segment)
            && next.start() <= one.end() + GAP_BYTES_MAX
            && one.start() / RUN_BYTES_MAX == next.start() / RUN_BYTES_MAX
            && next.is_written()
    });
    for run in runs {
        let (first, last, mut damaged) = (run[0].1, run[run.len() - 1].1, None);
        let read = first.segment.read(first.start(), last.end() - first.start(), &mut |bytes| {
            for &(position, extent) in run {
                match extent.check(&bytes[extent.start() - first.start()..]) {
                    Some(value) => each(position, value),
                    None => damaged = Some(extent),
                }
            }
        });
        read.map_err(|error| first.damage(error.to_string()))?;
        damaged.map_or(Ok(()), |extent| Err(extent.damage("wrong checksum".into())))?;
    }
    Ok(())
}

/// The store's own reference to a record. The record is garbage once this is dropped.
///
/// Every cold item has one, and its size counts for the floor. So it leaves out the [`Owner`],
/// which the item can compute.
pub struct Record {
    pub(super) segment: Arc<Segment>,
    offset: u32,
    len: u32,
}

impl Record {
    pub(crate) fn new(segment: Arc<Segment>, offset: u32, len: u32) -> Record {
        for counter in [&segment.live_bytes, &segment.shared.counters.live_bytes] {
            counter.fetch_add(len as usize + CHECKSUM_BYTES, Relaxed);
        }
        Record { segment, offset, len }
    }

    /// Returns a second reference to the same bytes, for an item that replaces this one's.
    #[must_use]
    pub fn duplicate(&self) -> Record {
        Record::new(Arc::clone(&self.segment), self.offset, self.len)
    }

    /// Returns a reference for reading.
    #[must_use]
    pub fn extent(&self, owner: Owner) -> Extent {
        Extent { segment: Arc::clone(&self.segment), offset: self.offset, len: self.len, owner }
    }

    /// Returns the length of the value.
    #[inline]
    #[must_use]
    pub fn value_len(&self) -> usize {
        self.len as usize
    }

    /// Returns the identity of the record.
    #[inline]
    #[must_use]
    pub fn location(&self) -> Location {
        Location::new(&self.segment, self.offset)
    }

    /// Whether the value should move, so that its segment can be deleted.
    #[inline]
    #[must_use]
    pub fn is_in_sparse_segment(&self) -> bool {
        self.segment.is_sparse.load(Relaxed)
    }

    /// Maps the value if a copy would be [excessive](Extent::is_excessive).
    #[must_use]
    pub fn map_if_excessive(&self, owner: Owner) -> Option<&[u8]> {
        self.extent(owner).map_if_excessive(&self.segment)
    }

    /// Changes the totals of the memory that records save, and that their loaded copies take. They
    /// are kept here, because an item can reach its record but not its store.
    pub fn account(&self, saved_bytes: isize, loaded_bytes: isize) {
        let counters = &self.segment.shared.counters;
        counters.saved_bytes.fetch_add(saved_bytes, Relaxed);
        counters.loaded_bytes.fetch_add(loaded_bytes, Relaxed);
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        for counter in [&self.segment.live_bytes, &self.segment.shared.counters.live_bytes] {
            counter.fetch_sub(self.value_len() + CHECKSUM_BYTES, Relaxed);
        }
    }
}
