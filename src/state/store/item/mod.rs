//! A key and its value behind a thin pointer.
//!
//! ```text
//!  0       8     12
//! +-------+-----+----------+-------+----------+------+-----+-------+
//! | shape | age | deadline | lease | database | form | key | value |
//! |  u64  | u32 |   u64    |  u64  |    u8    |  u8  |     |       |
//! +-------+-----+----------+-------+----------+------+-----+-------+
//! ```
//!
//! The [`Shape`] has the version, the lengths, and flags for the optional fields from `deadline` to
//! `form`. The age is the number of entries from the key's creation to its version, so a key does
//! not grow when it is overwritten. If one of these numbers is too large, the header is *wide*:
//! the creating entry (`u64`) and the high bytes of the version and the key length replace the age.
//!
//! A string or a packed collection is stored in the item if it is short. Otherwise the value is an
//! aligned reference that the item owns: a [`Buffer`], the [`Large`] of a large collection, a large
//! [`Document`], or a [`Cold`] value or [`ColdCollection`].
//!
//! A string's attributes are a *trailer* at the end of the allocation, so they affect no offset.
//! The two high bits of `form` select its size.
//!
//! A `Box<[u8]>` would avoid `unsafe`, but its fat pointer doubles the size of the table: 80 to 160
//! MB more at ten million keys.

mod cold;
pub(super) mod document;
mod footprint;
mod handle;
mod shape;
mod vacated;

pub(super) use cold::large_bytes;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::fmt;
use std::ops::Deref;
use std::ptr::NonNull;

use kvorum_collections::{CollectionRef, Large, prefetch};
use kvorum_protocol::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::attributes::PackedAttributes;
use super::buffer::Buffer;
use super::fields::{Fields, Form};
use super::size_class::size_class;
use super::usage::Mark;
use crate::zero_copy::Lent;

use cold::{Cold, ColdCollection};
pub(crate) use cold::{CollectionFacts, ValueFacts};
use document::{Document, is_large_document};
pub(super) use footprint::Footprint;
use handle::Handle;
use shape::{
    DEADLINE, INDIRECT, LEASE, LONG_VALUE_BYTES, LOW_VERSION_BITS, Shape, Storage, TYPED, WIDE,
};
pub(super) use vacated::Vacated;

const ALIGN: usize = 8;

/// The offset of the age, or of the creating entry in a wide header.
const AGE_AT: usize = 8;

/// The offsets of the high bytes in a wide header.
const HIGH_VERSION_AT: usize = 16;
const HIGH_KEY_LEN_AT: usize = 17;

/// The bits of `form` for a trailer that is a `u32`, and for one that is a `u128`.
const SHORT_TRAILER: u8 = 0x40;
const LONG_TRAILER: u8 = 0x80;
const TRAILER: u8 = SHORT_TRAILER | LONG_TRAILER;

/// Exclusive upper bound of versions. Reaching it takes nine years at a million entries per second.
pub const VERSION_END: LogIndex = LogIndex(1 << (LOW_VERSION_BITS + u8::BITS));

const _: () = assert!(KEY_BYTES_MAX <= u16::MAX as usize);

/// The types by which an item refers to its value. Their sizes differ.
trait Reference {}
impl Reference for Buffer {}
impl Reference for Large {}
impl Reference for Document {}
impl Reference for Cold {}
impl Reference for ColdCollection {}

const _: () = assert!(size_of::<Buffer>() != size_of::<Large>());
const _: () = assert!(
    size_of::<Document>() > size_of::<Buffer>() && size_of::<Document>() > size_of::<Large>()
);
const _: () = assert!(size_of::<Cold>() > size_of::<Document>() && align_of::<Document>() <= ALIGN);
const _: () = assert!(size_of::<ColdCollection>() > size_of::<Cold>());
const _: () = assert!(align_of::<ColdCollection>() <= ALIGN && align_of::<u64>() == ALIGN);
const _: () = assert!(align_of::<Buffer>() <= ALIGN && align_of::<Large>() <= ALIGN);

/// An item as it was when it was [shared](Item::share), unaffected by later writes to its key.
#[derive(Debug)]
pub struct SharedItem(Item);

impl Deref for SharedItem {
    type Target = Item;

    #[inline]
    fn deref(&self) -> &Item {
        &self.0
    }
}

/// An owned key and value with the version of the last change.
pub struct Item {
    /// Invariant: the only pointer to an allocation whose header describes its layout, and whose
    /// fields, key and value are initialized.
    handle: Handle,
}

impl Item {
    /// Copies `key` and `value` into a new item.
    ///
    /// # Panics
    /// If the form is that of a large collection.
    pub fn new(version: LogIndex, fields: &Fields, key: &[u8], value: &[u8]) -> Item {
        assert!(matches!(fields.form, Form::String | Form::Packed(_)));
        if value.len() >= LONG_VALUE_BYTES {
            assert!(value.len() <= VALUE_BYTES_MAX);
            return Item::of_buffer(version, fields, key, Buffer::new(value));
        }
        // SAFETY: the value is written at once, into the space that was allocated for it.
        unsafe {
            let (item, start) = Item::allocate(version, fields, key, Storage::inline(value.len()));
            start.copy_from_nonoverlapping(value.as_ptr(), value.len());
            item
        }
    }

    /// Creates the item of a long value without copying it.
    pub(super) fn of_buffer(version: LogIndex, fields: &Fields, key: &[u8], value: Buffer) -> Item {
        match is_large_document(fields.form, value.as_ref().len()) {
            true => Item::of_reference(version, fields, key, Document::new(value)),
            false => Item::of_reference(version, fields, key, value),
        }
    }

    /// Creates the item of a collection, whose form replaces that of `fields`.
    pub fn of_collection(
        version: LogIndex,
        fields: &Fields,
        key: &[u8],
        collection: CollectionRef<'_>,
    ) -> Item {
        match collection {
            CollectionRef::Packed(kind, bytes) => {
                Item::new(version, &Fields { form: Form::Packed(kind), ..*fields }, key, bytes)
            }
            CollectionRef::Large(large) => {
                let fields = Fields { form: Form::Large(large.kind()), ..*fields };
                Item::of_reference(version, &fields, key, large.clone())
            }
        }
    }

    /// Returns an item with the same key, value and form, and other metadata. It shares a long
    /// value.
    pub fn with_fields(&self, version: LogIndex, fields: &Fields) -> Item {
        let (fields, key) = (&Fields { form: self.form(), ..*fields }, self.key());
        match (self.buffer(), self.large()) {
            (Some(buffer), _) => Item::of_buffer(version, fields, key, buffer.clone()),
            (_, Some(large)) => Item::of_reference(version, fields, key, large.clone()),
            _ => Item::new(version, fields, key, self.value()),
        }
    }

    fn of_reference<T: Reference>(version: LogIndex, fields: &Fields, key: &[u8], it: T) -> Item {
        // SAFETY: the reference is written at once, into the aligned space for it.
        unsafe {
            let (item, start) = Item::allocate(version, fields, key, Storage::of::<T>());
            start.cast::<T>().write(it);
            item
        }
    }

    /// Returns a new item and the address of its value.
    ///
    /// # Safety
    /// The caller must write the value before the item is read or dropped.
    #[inline(always)]
    unsafe fn allocate(
        version: LogIndex,
        fields: &Fields,
        key: &[u8],
        value: Storage,
    ) -> (Item, *mut u8) {
        assert!(key.len() <= KEY_BYTES_MAX);
        let shape = Shape::new(version, fields, key.len(), value);
        let layout = layout(allocated_bytes(shape, key.len(), trailer_of(fields)));
        // SAFETY: the layout is not empty, and is that of the shape.
        unsafe {
            let Some(header) = NonNull::new(alloc(layout)) else { handle_alloc_error(layout) };
            write_header(header, shape, version, fields, key.len());
            let start = header.as_ptr();
            start.add(shape.offset(INDIRECT)).copy_from_nonoverlapping(key.as_ptr(), key.len());
            (
                Item { handle: Handle::new(header, Mark::UNKNOWN) },
                start.add(value_at(shape, key.len())),
            )
        }
    }

    /// The index of the entry that last changed the key.
    #[inline]
    pub fn version(&self) -> LogIndex {
        let high = u64::from(self.high_byte::<HIGH_VERSION_AT>());
        LogIndex(high << LOW_VERSION_BITS | self.shape().low_version())
    }

    /// Returns the key's metadata.
    #[inline(always)]
    pub fn fields(&self) -> Fields {
        let (created, deadline, lease) = (self.created(), self.deadline(), self.lease());
        let (database, form, attributes) = (self.database(), self.form(), self.attributes());
        Fields { created, deadline, lease, database, form, attributes }
    }

    /// Whether the item is a string with attributes.
    #[inline(always)]
    pub(super) fn has_attributes(&self) -> bool {
        self.trailer() != 0
    }

    /// Returns the attributes of a string.
    #[inline(always)]
    pub fn attributes(&self) -> PackedAttributes {
        let at = || self.own_bytes() - trailer_bytes(self.trailer());
        // SAFETY: the bits select the type that `write_header` has written.
        unsafe {
            match self.trailer() {
                0 => PackedAttributes::NONE,
                SHORT_TRAILER => PackedAttributes(self.read::<u32>(at()).into()),
                _ => PackedAttributes(self.read(at())),
            }
        }
    }

    /// The log time at which the key expires.
    #[inline]
    pub fn deadline(&self) -> Option<LogTimeMs> {
        // SAFETY: this is the type of the field.
        unsafe { self.field(DEADLINE) }
    }

    /// The entry that created the key.
    #[inline]
    pub fn created(&self) -> LogIndex {
        let shape = self.shape();
        // SAFETY: the flag selects the type that `write_header` has written.
        unsafe {
            match shape.has(WIDE) {
                true => self.read(AGE_AT),
                false => {
                    LogIndex(shape.low_version().wrapping_sub(self.read::<u32>(AGE_AT).into()))
                }
            }
        }
    }

    /// The lease that the key is attached to.
    #[inline]
    pub fn lease(&self) -> Option<LogIndex> {
        // SAFETY: this is the type of the field.
        unsafe { self.field(LEASE) }
    }

    /// The store index of the key's database.
    #[inline]
    pub fn database(&self) -> u8 {
        self.database_and_form()[0]
    }

    /// Returns the type and the representation of the value.
    #[inline]
    pub fn form(&self) -> Form {
        Form::from_code(self.database_and_form()[1] & !TRAILER)
            .expect("`write_header` stored a form")
    }

    /// Whether the value is a string.
    #[inline]
    pub fn is_string(&self) -> bool {
        self.database_and_form()[1] & !TRAILER == 0
    }

    /// Returns the value if it is a collection.
    #[inline(always)]
    pub fn collection(&self) -> Option<CollectionRef<'_>> {
        match self.large() {
            Some(large) => Some(CollectionRef::Large(large)),
            None => Some(CollectionRef::Packed(self.form().kind()?, self.value())),
        }
    }

    /// Returns the value if it is a large collection. An [absent](Item::is_absent) one is read from
    /// the disk first.
    #[inline]
    pub fn large(&self) -> Option<&Large> {
        self.reference()
            .or_else(|| self.reference::<ColdCollection>().and_then(|_| self.cold_large()))
    }

    /// Returns the value if it is a large collection, and is not cold.
    #[inline]
    pub(crate) fn resident_large(&self) -> Option<&Large> {
        self.reference()
    }

    /// Like [`large`](Item::large), for changing the collection, which is then no longer cold.
    #[inline]
    pub(super) fn large_mut(&mut self) -> Option<&mut Large> {
        if self.reference::<ColdCollection>().is_some() {
            self.make_resident();
        }
        self.reference_mut()
    }

    /// Returns the value if it is a long string or a long packed collection, and is in memory.
    #[inline]
    pub(crate) fn buffer(&self) -> Option<&Buffer> {
        self.reference().or_else(|| {
            let item = self.loaded().unwrap_or(self);
            item.reference().or_else(|| Some(item.reference::<Document>()?.text(item)))
        })
    }

    /// Like [`buffer`](Item::buffer), for changing the bytes. An outlined document has none.
    #[inline]
    pub(super) fn buffer_mut(&mut self) -> Option<&mut Buffer> {
        match self.reference::<Document>() {
            Some(_) => self.reference_mut().and_then(Document::plain_text_mut),
            None => self.reference_mut(),
        }
    }

    /// The key.
    #[inline(always)]
    pub fn key(&self) -> &[u8] {
        let at = self.shape().offset(INDIRECT);
        // SAFETY: the invariant of `handle`; `&self` keeps the allocation alive and unchanged.
        unsafe { std::slice::from_raw_parts(self.header().as_ptr().add(at), self.key_len()) }
    }

    /// The bytes of a string or of a packed collection. A large collection has none. An
    /// [absent](Item::is_absent) value is read from the disk first.
    #[inline(always)]
    pub fn value(&self) -> &[u8] {
        if self.shape().has(INDIRECT) {
            return self.reference().map_or_else(|| self.cold_value(), Buffer::as_ref);
        }
        // SAFETY: as in `key`.
        unsafe { std::slice::from_raw_parts(self.value_start(), self.shape().value_len()) }
    }

    /// Returns the length of [`value`](Item::value), without reading it.
    #[inline(always)]
    pub fn value_len(&self) -> usize {
        match self.shape().has(INDIRECT) {
            true => self.reference::<Buffer>().map_or_else(
                || match self.reference::<Document>() {
                    Some(document) => document.len(),
                    None => {
                        self.record().filter(|_| !self.is_large()).map_or(0, |it| it.value_len())
                    }
                },
                |it| it.as_ref().len(),
            ),
            false => self.shape().value_len(),
        }
    }

    /// Records a send of the value, and returns its pages if it can be sent zero-copy.
    pub fn lend(&self) -> Option<Lent<'_>> {
        self.buffer()?.lend()
    }

    /// Returns a copy of the item that shares its value, if that is long.
    #[inline]
    pub fn share(&self) -> Option<SharedItem> {
        self.buffer().map(|_| SharedItem(self.with_fields(self.version(), &self.fields())))
    }

    /// Overwrites the version, the fields and a short value. Returns false, changing nothing, if
    /// the item would need another layout.
    #[inline(always)]
    pub(super) fn rewrite(&mut self, version: LogIndex, fields: &Fields, value: &[u8]) -> bool {
        let start = self.value_start();
        let fits = value.len() < LONG_VALUE_BYTES
            && self.rewrite_header(version, fields, Storage::inline(value.len()));
        if fits {
            // SAFETY: the item holds a value of this length, and `&mut self` rules out an overlap.
            unsafe { start.copy_from_nonoverlapping(value.as_ptr(), value.len()) }
        }
        fits
    }

    /// Changes the version and the fields, which must have the item's form.
    #[inline(always)]
    pub(super) fn set_fields(&mut self, version: LogIndex, fields: &Fields) {
        if !self.rewrite_header(version, fields, self.shape().storage()) {
            let item = self
                .take_cold(version, fields)
                .or_else(|| document::take(self, version, fields))
                .unwrap_or_else(|| self.with_fields(version, fields));
            self.assign(item);
        }
    }

    #[inline(always)]
    fn rewrite_header(&mut self, version: LogIndex, fields: &Fields, value: Storage) -> bool {
        let key_len = self.key_len();
        let shape = Shape::new(version, fields, key_len, value);
        let fits = shape.has_layout_of(self.shape()) && trailer_of(fields) == self.trailer();
        if fits {
            // SAFETY: the layout stays the same.
            unsafe { write_header(self.header(), shape, version, fields, key_len) }
        }
        fits
    }

    /// Replaces the bytes of a string or of a packed collection, in place if their size class stays
    /// the same.
    #[inline]
    pub(super) fn set_value(&mut self, value: &[u8]) {
        assert!(value.len() <= VALUE_BYTES_MAX);
        if let Some(bytes) = self.resize_inline(value.len()) {
            bytes.copy_from_slice(value);
        } else if value.len() >= LONG_VALUE_BYTES
            && !is_large_document(self.form(), value.len())
            && let Some(buffer) = self.reference_mut::<Buffer>()
        {
            buffer.assign(value);
        } else {
            self.assign(Item::new(self.version(), &self.fields(), self.key(), value));
        }
    }

    /// Overwrites a string from offset `at`, extending it with zeros as needed.
    pub(super) fn patch(&mut self, at: usize, bytes: &[u8]) {
        let end = at + bytes.len();
        let len = self.value().len().max(end);
        assert!(len <= VALUE_BYTES_MAX);
        if len >= LONG_VALUE_BYTES && self.buffer_mut().is_none() {
            let buffer = Buffer::new(self.value());
            self.assign(Item::of_buffer(self.version(), &self.fields(), self.key(), buffer));
        }
        if let Some(buffer) = self.buffer_mut() {
            buffer.resize(at, len)[..bytes.len()].copy_from_slice(bytes);
        } else if let Some(value) = self.resize_inline(len) {
            value[at..end].copy_from_slice(bytes);
        } else {
            let mut value = vec![0; len];
            value[..self.value().len()].copy_from_slice(self.value());
            value[at..end].copy_from_slice(bytes);
            self.set_value(&value);
        }
    }

    /// Truncates a short value or extends it with zeros, if the allocation keeps its size.
    #[inline]
    fn resize_inline(&mut self, len: usize) -> Option<&mut [u8]> {
        let (former, key_len, start) = (self.shape(), self.key_len(), self.value_start());
        if former.has(INDIRECT) || len >= LONG_VALUE_BYTES {
            return None;
        }
        let (shape, former_len) = (former.with_storage(Storage::inline(len)), former.value_len());
        if len != former_len && allocated_bytes(shape, key_len, self.trailer()) != self.own_bytes()
        {
            return None;
        }
        // SAFETY: the new shape describes the same allocation, and added bytes are initialized.
        unsafe {
            if len > former_len {
                start.add(former_len).write_bytes(0, len - former_len);
            }
            self.header().cast().write(shape);
            Some(std::slice::from_raw_parts_mut(start, len))
        }
    }

    /// Returns the memory that the item takes, including the allocator's rounding. A shared value
    /// counts in full, and a cold one as if it were resident.
    #[inline(always)]
    pub fn bytes(&self) -> usize {
        let own = self.own_bytes();
        if !self.shape().has(INDIRECT) {
            return own;
        }
        match (self.resident_large(), self.reference::<Buffer>()) {
            (Some(large), _) => own + large.heap_bytes(),
            (_, Some(buffer)) => own + buffer.heap_bytes(),
            _ => self.bytes_if_resident(),
        }
    }

    /// Moves the item to a new allocation, and returns the former one.
    fn reallocate(&mut self) -> Vec<u64> {
        let bytes = self.own_bytes();
        // SAFETY: nothing points into an item, so its bytes can move. Every size class is a whole
        // number of words, so the vector frees the former allocation with its layout.
        unsafe {
            let Some(header) = NonNull::new(alloc(layout(bytes))) else {
                handle_alloc_error(layout(bytes))
            };
            header.copy_from_nonoverlapping(self.header(), bytes);
            let former = self.header();
            self.handle = Handle::new(header, self.mark());
            Vec::from_raw_parts(former.as_ptr().cast(), 0, bytes / ALIGN)
        }
    }

    /// Prefetches the header and the start of the key.
    #[inline]
    pub fn prefetch_key(&self) {
        prefetch(self.header().as_ptr());
    }

    /// Prefetches the item's first cache lines.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self.header().as_ptr());
        prefetch(self.header().as_ptr().wrapping_add(64));
        prefetch(self.header().as_ptr().wrapping_add(128));
    }

    /// Prefetches about `len` bytes of the item, up to 1 KiB, without accessing it.
    #[inline]
    pub(super) fn prefetch_bytes(&self, len: usize) {
        for offset in (0..len.min(1024) + 64).step_by(64) {
            prefetch(self.header().as_ptr().wrapping_add(offset));
        }
    }

    /// Prefetches the first KiB of the value. The hardware prefetcher handles the rest.
    #[inline]
    pub fn prefetch_value(&self) {
        if !self.is_absent() && self.reference::<Document>().is_none() {
            self.value().iter().step_by(64).take(16).for_each(|byte| prefetch(byte));
        }
    }

    /// Returns the record of the key's use.
    #[inline(always)]
    pub(super) fn mark(&self) -> Mark {
        self.handle.mark.get()
    }

    #[inline(always)]
    pub(super) fn set_mark(&self, mark: Mark) {
        self.handle.mark.set(mark);
    }

    /// Replaces the item by another one of the same key, and keeps the mark.
    #[inline]
    pub(super) fn assign(&mut self, other: Item) {
        other.set_mark(self.mark());
        *self = other;
    }

    #[inline(always)]
    fn header(&self) -> NonNull<u8> {
        self.handle.pointer()
    }

    #[inline(always)]
    fn shape(&self) -> Shape {
        // SAFETY: every allocation starts with it.
        unsafe { self.read(0) }
    }

    #[inline(always)]
    fn key_len(&self) -> usize {
        usize::from(self.high_byte::<HIGH_KEY_LEN_AT>()) << u8::BITS | self.shape().low_key_len()
    }

    #[inline(always)]
    fn high_byte<const AT: usize>(&self) -> u8 {
        const { assert!(AT <= HIGH_KEY_LEN_AT) };
        // SAFETY: a wide header has this byte.
        if self.shape().has(WIDE) { unsafe { self.read(AT) } } else { 0 }
    }

    #[inline(always)]
    fn database_and_form(&self) -> [u8; 2] {
        // SAFETY: this is the type of the field.
        unsafe { self.field(TYPED) }.unwrap_or_default()
    }

    #[inline(always)]
    fn trailer(&self) -> u8 {
        self.database_and_form()[1] & TRAILER
    }

    #[inline(always)]
    fn own_bytes(&self) -> usize {
        allocated_bytes(self.shape(), self.key_len(), self.trailer())
    }

    #[inline(always)]
    fn value_start(&self) -> *mut u8 {
        // SAFETY: the value is within the allocation. Unlike with `wrapping_add`, the compiler
        // knows that the address is not null, so a test for a reference need not compute it.
        unsafe { self.header().add(value_at(self.shape(), self.key_len())).as_ptr() }
    }

    /// Returns the address of the item's reference, if it has this type.
    #[inline(always)]
    fn slot<T: Reference>(&self) -> Option<*mut T> {
        (self.shape().storage() == Storage::of::<T>()).then(|| self.value_start().cast())
    }

    #[inline(always)]
    fn reference<T: Reference>(&self) -> Option<&T> {
        // SAFETY: the invariant of `handle`; `&self` keeps the reference alive and unchanged.
        self.slot().map(|slot| unsafe { &*slot })
    }

    #[inline(always)]
    fn reference_mut<T: Reference>(&mut self) -> Option<&mut T> {
        // SAFETY: as in `reference`, and `&mut self` is unique.
        self.slot().map(|slot| unsafe { &mut *slot })
    }

    /// # Safety
    /// `T` must be the type of the field that `flag` announces.
    #[inline(always)]
    unsafe fn field<T: Copy>(&self, flag: u64) -> Option<T> {
        // SAFETY: the field is present, and the caller names its type.
        self.shape().has(flag).then(|| unsafe { self.read(self.shape().offset(flag)) })
    }

    /// # Safety
    /// The header must have a `T` at offset `at`.
    #[inline(always)]
    unsafe fn read<T: Copy>(&self, at: usize) -> T {
        // SAFETY: the caller upholds the contract.
        unsafe { self.header().add(at).cast().read_unaligned() }
    }
}

impl fmt::Debug for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at version {}", self.key().escape_ascii(), self.version())
    }
}

impl Drop for Item {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: the invariant of `handle`.
        unsafe {
            if let Some(buffer) = self.slot::<Buffer>() {
                buffer.drop_in_place();
            } else if let Some(large) = self.slot::<Large>() {
                large.drop_in_place();
            } else if let Some(document) = self.slot::<Document>() {
                document.drop_in_place();
            } else if let Some(cold) = self.slot::<Cold>() {
                self.end_accounting();
                cold.drop_in_place();
            } else if let Some(cold) = self.slot::<ColdCollection>() {
                self.end_accounting();
                cold.drop_in_place();
            }
            dealloc(self.header().as_ptr(), layout(self.own_bytes()));
        }
    }
}

/// Writes everything before the key, and the trailer.
///
/// # Safety
/// `shape` must be made of the other arguments, and `header` must be writable with its layout
/// and the trailer of `fields`.
#[inline(always)]
unsafe fn write_header(
    header: NonNull<u8>,
    shape: Shape,
    version: LogIndex,
    fields: &Fields,
    key_len: usize,
) {
    // SAFETY: the shape has the flag of each field that is written.
    #[expect(clippy::cast_possible_truncation, reason = "the shape and the limits bound them")]
    unsafe {
        if shape.has(WIDE) {
            assert!(version < VERSION_END, "the log index outgrew its 48 bits");
            header.add(AGE_AT).cast().write(fields.created);
            header.add(HIGH_VERSION_AT).write((version.0 >> LOW_VERSION_BITS) as u8);
            header.add(HIGH_KEY_LEN_AT).write((key_len >> u8::BITS) as u8);
        } else {
            header.add(AGE_AT).cast().write(version.0.wrapping_sub(fields.created.0) as u32);
        }
        header.cast().write(shape);
        if let Some(deadline) = fields.deadline {
            header.add(shape.offset(DEADLINE)).cast::<LogTimeMs>().write_unaligned(deadline);
        }
        if let Some(lease) = fields.lease {
            header.add(shape.offset(LEASE)).cast::<LogIndex>().write_unaligned(lease);
        }
        if shape.has(TYPED) {
            let (trailer, PackedAttributes(attributes)) = (trailer_of(fields), fields.attributes);
            let form = fields.form.code() | trailer;
            header.add(shape.offset(TYPED)).cast().write([fields.database, form]);
            let at = || allocated_bytes(shape, key_len, trailer) - trailer_bytes(trailer);
            match trailer {
                0 => {}
                SHORT_TRAILER => header.add(at()).cast::<u32>().write_unaligned(attributes as u32),
                _ => header.add(at()).cast::<u128>().write_unaligned(attributes),
            }
        }
    }
}

#[inline(always)]
fn trailer_of(fields: &Fields) -> u8 {
    match fields.attributes.0 {
        0 => 0,
        1..=0xffff_ffff => SHORT_TRAILER,
        _ => LONG_TRAILER,
    }
}

#[inline(always)]
fn trailer_bytes(trailer: u8) -> usize {
    match trailer {
        0 => 0,
        SHORT_TRAILER => size_of::<u32>(),
        _ => size_of::<u128>(),
    }
}

#[inline(always)]
fn value_at(shape: Shape, key_len: usize) -> usize {
    let key_end = shape.offset(INDIRECT) + key_len;
    if shape.has(INDIRECT) { (key_end + ALIGN - 1) & !(ALIGN - 1) } else { key_end }
}

/// Returns the size of the allocation. It fills its size class, so a value can grow within it.
#[inline(always)]
fn allocated_bytes(shape: Shape, key_len: usize, trailer: u8) -> usize {
    size_class(value_at(shape, key_len) + shape.value_len() + trailer_bytes(trailer))
}

#[inline(always)]
fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, ALIGN).expect("bounded by the shape")
}

#[cfg(test)]
mod tests;
