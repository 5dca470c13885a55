//! The records of a backlog's pages. Several trees can share one, so it is loaded, unloaded and
//! moved in place.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use kvorum_collections::{Page, PageBytes, PageContents, PageSource};

use super::{Extent, Owner, Record, Shared};
use crate::queue::lock;

/// The record of a [`Page`].
pub struct PageRecord {
    this: Weak<PageRecord>,
    record: Mutex<Record>,
    owner: Owner,
    loaded: Mutex<Option<Arc<Loaded>>>,
    /// Whether a request has needed it since the hand has last passed it.
    is_used: AtomicBool,
    has_read_ahead: AtomicBool,
}

/// The bytes of a page in memory.
struct Loaded {
    bytes: Box<[u8]>,
    shared: Arc<Shared>,
}

impl AsRef<[u8]> for Loaded {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Loaded {
    fn drop(&mut self) {
        self.shared.counters.loaded_bytes.fetch_sub(self.bytes.len().cast_signed(), Relaxed);
    }
}

/// The bytes of a page in memory that the kernel can reclaim.
struct Mapped(Extent);

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        self.0.map_again()
    }
}

impl PageRecord {
    /// Returns an absent page.
    #[must_use]
    pub fn new(record: Record, owner: Owner) -> Arc<PageRecord> {
        Arc::new_cyclic(|this| {
            let (loaded, is_used, has_read_ahead) = Default::default();
            record.segment.add_page(this.clone());
            PageRecord {
                this: this.clone(),
                record: record.into(),
                owner,
                loaded,
                is_used,
                has_read_ahead,
            }
        })
    }

    /// Returns the record of a page of the store.
    #[must_use]
    pub fn of(page: &Page) -> Arc<PageRecord> {
        let source: Arc<dyn Any + Send + Sync> = page.source.clone();
        source.downcast().expect("the store has no other pages")
    }

    /// Returns its present place.
    #[must_use]
    pub fn extent(&self) -> Extent {
        lock(&self.record).extent(self.owner)
    }

    /// Whether its bytes are only on the disk.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        lock(&self.loaded).is_none()
    }

    /// Keeps it in memory for another round of the hand.
    pub fn note_use(&self) {
        self.is_used.store(true, Relaxed);
    }

    /// Returns true once each time that the page is in memory, or about to be.
    #[must_use]
    pub fn starts_read_ahead(&self) -> bool {
        !self.has_read_ahead.swap(true, Relaxed)
    }

    /// Loads the bytes that were fetched from its extent.
    pub fn install(&self, bytes: Vec<u8>) {
        self.load(bytes);
    }

    fn load(&self, bytes: Vec<u8>) -> Arc<Loaded> {
        let shared = Arc::clone(&lock(&self.record).segment.shared);
        let mut loaded = lock(&self.loaded);
        Arc::clone(loaded.get_or_insert_with(|| {
            shared.counters.loaded_bytes.fetch_add(bytes.len().cast_signed(), Relaxed);
            lock(&shared.loaded_pages).push(self.this.clone(), bytes.len());
            Arc::new(Loaded { bytes: bytes.into(), shared })
        }))
    }

    /// Replaces its record by a copy.
    pub(crate) fn relocate(&self, record: Record) {
        record.segment.add_page(self.this.clone());
        *lock(&self.record) = record;
    }
}

impl PageSource for PageRecord {
    fn read(&self) -> PageBytes {
        self.note_use();
        if let Some(loaded) = lock(&self.loaded).clone() {
            return loaded;
        }
        let extent = self.extent();
        match extent.map_if_excessive(&extent.segment).is_some() {
            true => Arc::new(Mapped(extent)),
            false => self.load(extent.read_now(<[u8]>::to_vec)),
        }
    }

    fn store(&self, bytes: &[u8], contents: &PageContents) -> Arc<dyn PageSource> {
        let files = self.extent().segment.shared.files.get().and_then(Weak::upgrade);
        let (files, owner) = (files.expect("the store keeps its files"), Owner::of_page(contents));
        PageRecord::new(files.append_blocking(bytes, owner), owner)
    }
}

/// The pages in memory, in the order of a CLOCK hand.
#[derive(Default)]
pub struct LoadedPages {
    /// Each has the value of `total_bytes` after it was loaded.
    pages: VecDeque<(Weak<PageRecord>, u64)>,
    total_bytes: u64,
}

/// A page that the hand has reached.
pub struct LoadedPage {
    /// The page.
    pub page: Arc<PageRecord>,
    /// Its size.
    pub bytes: usize,
    /// The size of the pages that were loaded after it.
    pub age_bytes: u64,
    /// Whether it was used since the last round.
    pub is_used: bool,
}

impl LoadedPages {
    fn push(&mut self, page: Weak<PageRecord>, bytes: usize) {
        if self.pages.len() == self.pages.capacity() {
            self.pages.retain(|(page, _)| page.strong_count() > 0);
            self.pages.reserve(self.pages.len());
        }
        self.total_bytes += bytes as u64;
        self.pages.push_back((page, self.total_bytes));
    }

    /// Returns the number of steps in one round of the hand.
    #[must_use]
    pub fn steps(&self) -> usize {
        self.pages.len()
    }

    /// Moves the hand by one page, and unloads that unless `keeps` returns true.
    pub fn step(&mut self, keeps: impl FnOnce(&LoadedPage) -> bool) {
        let Some((weak, loaded_at)) = self.pages.pop_front() else { return };
        let Some(page) = weak.upgrade() else { return };
        let bytes = lock(&page.loaded).as_ref().map_or(0, |it| it.bytes.len());
        let (age_bytes, is_used) =
            (self.total_bytes - loaded_at, page.is_used.swap(false, Relaxed));
        let reached = LoadedPage { page, bytes, age_bytes, is_used };
        if keeps(&reached) {
            self.pages.push_back((weak, loaded_at));
        } else {
            reached.page.has_read_ahead.store(false, Relaxed);
            *lock(&reached.page.loaded) = None;
        }
    }
}
