//! The dictionary of words and tags, with the documents of each.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::slots::Slots;

/// The memory of a term beyond its text, and that of a bitmap beyond its documents.
const TERM_BYTES: usize = 104;
const BITMAP_BYTES: usize = 192;

/// The key of a term is its [slot](super::Slot) and its text.
#[derive(Default)]
pub struct Terms {
    ids: BTreeMap<Arc<[u8]>, u32>,
    pub all: Slots<Term>,
    pub bytes: usize,
}

pub struct Term {
    key: Arc<[u8]>,
    documents: Postings,
}

/// Most terms occur once.
enum Postings {
    One(u32),
    Many(Box<RoaringBitmap>),
}

impl Term {
    pub fn text(&self) -> &[u8] {
        &self.key[size_of::<super::Slot>()..]
    }

    /// Returns the number of its documents.
    pub fn count(&self) -> u64 {
        if let Postings::Many(all) = &self.documents { all.len() } else { 1 }
    }

    pub fn add_to(&self, documents: &mut RoaringBitmap) {
        match &self.documents {
            Postings::One(only) => _ = documents.insert(*only),
            Postings::Many(all) => *documents |= &**all,
        }
    }
}

impl Terms {
    pub fn count(&self) -> usize {
        self.ids.len()
    }

    pub fn id(&self, key: &[u8]) -> Option<u32> {
        self.ids.get(key).copied()
    }

    /// Returns the terms from a key on, each with its key and its id.
    pub fn from<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = (&'a [u8], u32)> + use<'a> {
        let later = self.ids.range::<[u8], _>((Bound::Included(key), Bound::Unbounded));
        later.map(|(key, id)| (&**key, *id))
    }

    /// Returns the memory that the dictionary needs to add another document to a term.
    pub(super) fn growth(&self, key: &[u8]) -> usize {
        match self.id(key).map(|id| &self.all[id].documents) {
            None => TERM_BYTES + key.len(),
            Some(Postings::One(_)) => BITMAP_BYTES,
            Some(Postings::Many(_)) => 0,
        }
    }

    /// Adds a document to a term, unless it has that. Returns the id of the term.
    pub(super) fn add(&mut self, key: &[u8], document: u32) -> u32 {
        let Some(id) = self.id(key) else {
            self.bytes += TERM_BYTES + key.len();
            let id = self.all.insert(Term { key: key.into(), documents: Postings::One(document) });
            self.ids.insert(Arc::clone(&self.all[id].key), id);
            return id;
        };
        let documents = &mut self.all[id].documents;
        match documents {
            Postings::One(only) if *only == document => {}
            Postings::One(only) => {
                *documents = Postings::Many(Box::new([*only, document].into()));
                self.bytes += BITMAP_BYTES;
            }
            Postings::Many(all) => _ = all.insert(document),
        }
        id
    }

    /// Removes a document from a term that has it, and the term with its last document.
    pub(super) fn remove(&mut self, id: u32, document: u32) {
        if let Postings::Many(all) = &mut self.all[id].documents {
            all.remove(document);
            if !all.is_empty() {
                return;
            }
            self.bytes -= BITMAP_BYTES;
        }
        let Term { key, .. } = self.all.remove(id);
        self.ids.remove(&key);
        self.bytes -= TERM_BYTES + key.len();
    }
}
