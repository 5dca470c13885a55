//! Items whose value is a large JSON document.
//!
//! A change goes into the document's [`Outline`], and leaves its base text as it is. A reader of
//! the whole value assembles the text again. It has only a shared reference to the store, so it
//! cannot free the former base, and leaves that to the store's maintenance.

use std::cell::{Cell, OnceCell};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvorum_collections::Kind;
use kvorum_json::{Json, Node, OUTLINED_BYTES_MIN, Outline, Splice};
use kvorum_protocol::LogIndex;
use kvorum_protocol::hash::{SAMPLE_BYTES, of_sample};

use super::{Buffer, Fields, Form, Item};
use crate::digest;

/// The store index and the key of each document that holds its text twice. It has a lock only
/// because another thread may drop a whole store.
#[derive(Clone, Default)]
pub(in crate::store) struct Assembled(Arc<Mutex<Vec<Name>>>);

type Name = (u8, Box<[u8]>);

impl Assembled {
    pub fn names(&self) -> MutexGuard<'_, Vec<Name>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A large JSON document: its base text, and the changes since then.
pub(super) struct Document {
    base: Buffer,
    /// The first path command builds it.
    outlined: OnceCell<Box<Outlined>>,
}

struct Outlined {
    /// `None` for a long string.
    outline: Option<Outline>,
    /// Set while the outline differs from the base.
    changed: Option<Changed>,
    /// Whether a command has used the outline since the last pass of the defragmentation.
    is_used: Cell<bool>,
}

struct Changed {
    text: OnceCell<Buffer>,
    assembled: Assembled,
}

/// Whether a value gets a [`Document`] as its reference.
#[inline]
pub(super) fn is_large_document(form: Form, len: usize) -> bool {
    len >= OUTLINED_BYTES_MIN && form == Form::Packed(Kind::Json)
}

impl Document {
    pub fn new(base: Buffer) -> Document {
        Document { base, outlined: OnceCell::new() }
    }

    fn outline(&self) -> Option<&Outline> {
        let outlined = self.outlined.get_or_init(|| {
            let outline = Outline::new(self.base.as_ref());
            Outlined { outline, changed: None, is_used: Cell::default() }.into()
        });
        outlined.is_used.set(true);
        outlined.outline.as_ref()
    }

    fn changes(&self) -> Option<(&Outline, &Changed)> {
        let outlined = self.outlined.get()?;
        outlined.outline.as_ref().zip(outlined.changed.as_ref())
    }

    #[inline(never)]
    pub fn len(&self) -> usize {
        let base = self.base.as_ref();
        self.changes().map_or(base.len(), |(outline, _)| outline.root(base).text_len())
    }

    /// Returns [`digest::value`] of the text, without assembling that.
    #[inline(never)]
    pub fn print(&self) -> u64 {
        let Some((outline, _)) = self.changes() else { return digest::value(self.base.as_ref()) };
        let (len, mut start) = (self.len(), [0; SAMPLE_BYTES]);
        let start = &mut start[..len.min(SAMPLE_BYTES)];
        outline.copy(self.base.as_ref(), start);
        of_sample(start, len)
    }

    fn assemble(&self, outline: &Outline) -> Buffer {
        let mut text = Buffer::new(&[]);
        outline.copy(self.base.as_ref(), text.resize(0, self.len()));
        text
    }

    /// Returns the text of the document in an item.
    #[inline(never)]
    pub fn text(&self, item: &Item) -> &Buffer {
        let Some((outline, changed)) = self.changes() else { return &self.base };
        changed.text.get_or_init(|| {
            changed.assembled.names().push((item.database(), item.key().into()));
            self.assemble(outline)
        })
    }

    /// Makes the present text the base.
    fn rebase(&mut self) {
        let Some((outline, changed)) = self.changes() else { return };
        self.base = changed.text.get().cloned().unwrap_or_else(|| self.assemble(outline));
        if let Some(Outlined { outline: Some(outline), changed, .. }) =
            self.outlined.get_mut().map(Box::as_mut)
        {
            outline.rebase();
            *changed = None;
        }
    }

    fn free_former_text(&mut self) {
        if self.changes().is_some_and(|(_, changed)| changed.text.get().is_some()) {
            self.rebase();
        }
    }

    /// Returns the text, unless an outline refers to it.
    pub fn plain_text_mut(&mut self) -> Option<&mut Buffer> {
        self.outlined.get().is_none().then_some(&mut self.base)
    }

    fn apply(&mut self, splice: &Splice, assembled: &Assembled) {
        self.free_former_text();
        self.outline();
        let Some(Outlined { outline: Some(outline), changed, .. }) =
            self.outlined.get_mut().map(Box::as_mut)
        else {
            let text = splice.applied_to(Json::new(self.base.as_ref()));
            self.outlined.take();
            return self.base.assign(&text);
        };
        outline.apply(self.base.as_ref(), splice);
        changed
            .get_or_insert_with(|| Changed { text: OnceCell::new(), assembled: assembled.clone() });
        if outline.wastes_memory() {
            self.rebase();
        }
    }
}

/// Returns the root of the JSON document in an item.
pub(super) fn root_of(item: &Item) -> Node<'_> {
    if item.is_absent() {
        item.value();
    }
    let document = item.loaded().unwrap_or(item).reference::<Document>();
    match document.and_then(|it| Some(it.outline()?.root(it.base.as_ref()))) {
        Some(root) => root,
        None => Json::new(item.value()).into(),
    }
}

/// Changes the large document in an item. One that shrinks keeps its kind of reference, so that
/// the inverse splice restores the item's size.
pub(in crate::store) fn splice(item: &mut Item, splice: &Splice, assembled: &Assembled) {
    if item.is_cold() {
        item.make_resident();
    }
    item.reference_mut::<Document>().expect("it is a large document").apply(splice, assembled);
}

/// Moves the document in an item into a new one with other metadata, and keeps its outline.
#[inline(never)]
pub(super) fn take(item: &mut Item, version: LogIndex, fields: &Fields) -> Option<Item> {
    let document = std::mem::replace(item.reference_mut()?, Document::new(Buffer::new(&[])));
    Some(Item::of_reference(version, fields, item.key(), document))
}

fn document_mut(item: &mut Item) -> Option<&mut Document> {
    if item.is_cold() { item.loaded_mut()?.reference_mut() } else { item.reference_mut() }
}

/// Frees the former base of a document whose text was assembled.
pub(in crate::store) fn free_former_text(item: &mut Item) {
    document_mut(item).into_iter().for_each(Document::free_former_text);
}

/// Drops an outline that was not used since the last call. Returns whether the item had one.
pub(in crate::store) fn age_outline(item: &mut Item) -> bool {
    let Some(document) = document_mut(item) else { return false };
    let Some(outlined) = document.outlined.get() else { return false };
    if !outlined.is_used.take() {
        document.rebase();
        document.outlined.take();
    }
    true
}
