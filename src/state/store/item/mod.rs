//! A key and its value in a single allocation behind a thin pointer.
//!
//! ```text
//!  0                 6            8               12
//! +-----------------+------------+---------------+----------+---------+-------+----------+----
//! | version, 48 bit | key length | value length, | deadline | created | lease | database | key,
//! |                 |    u16     | 27 bit; flags |   u64    |   u64   |  u64  |   u32    | value
//! +-----------------+------------+---------------+----------+---------+-------+----------+----
//! ```
//!
//! The fields from `deadline` to `database` are present only if their flag is set, so a key that
//! was written once and has no TTL stores none of them. A large value is followed by a [`Tail`],
//! which lets replies share it without a copy.
//!
//! The second byte of `database` is the [`Form`] of the value, so a string pays nothing for the
//! other types. The value of a small collection is its packed bytes. The value of a large one is
//! padding and an aligned [`Large`], which the item owns.
//!
//! A `Box<[u8]>` would avoid `unsafe`, but its fat pointer doubles the size of the table: 80 to 160
//! MB more at ten million keys.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::fmt;
use std::ops::Deref;
use std::ptr::NonNull;

use kvorum_collections::{CollectionRef, Large};
use kvorum_protocol::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::fields::{Fields, Flags, Form};
use super::size_class::size_class;
use crate::zero_copy::{Lent, RefCount, SpliceState};

const HEADER_BYTES: usize = 12;
const ALIGN: usize = align_of::<Large>();

const _: () = assert!(ALIGN.is_multiple_of(align_of::<Tail>()));

/// A shorter value has no [`Tail`], because copying it is as fast as loading the `Tail`.
const LARGE_VALUE_BYTES: usize = 2 << 10;

const VERSION_BITS: u32 = 48;

/// Exclusive upper bound of versions. Reaching it takes nine years at a million entries per second.
pub const VERSION_END: LogIndex = LogIndex(1 << VERSION_BITS);

const _: () = assert!(KEY_BYTES_MAX < 1 << (64 - VERSION_BITS));

/// Tracks the other readers of a large value. The value is immutable while there are any.
#[derive(Default)]
struct Tail {
    sharers: RefCount,
    loan: SpliceState,
}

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
    /// Invariant: points to an allocation made by `allocate` whose header describes its size.
    /// If its form is large, `large_slot` holds a `Large`.
    /// Other pointers to it are counted in its `Tail`, and it is not written while there are any.
    header: NonNull<u8>,
}

// SAFETY: an `Item` owns its allocation as an `Arc<[u8]>` does, and holds nothing that is bound to
// a thread. A `Large` is `Send` and `Sync`.
unsafe impl Send for Item {}
// SAFETY: `&Item` only reads the allocation, except for its `Tail`, which is atomic.
unsafe impl Sync for Item {}

impl Item {
    /// Copies `key` and `value` into a new item.
    #[inline]
    pub fn new(version: LogIndex, fields: &Fields, key: &[u8], value: &[u8]) -> Item {
        Item::of_parts(version, fields, key, [value, &[]])
    }

    /// Like `new`, with the value given in two parts.
    ///
    /// # Panics
    /// If the form is that of a large collection.
    #[inline]
    pub fn of_parts(version: LogIndex, fields: &Fields, key: &[u8], value: [&[u8]; 2]) -> Item {
        assert!(matches!(fields.form, Form::String | Form::Packed(_)));
        Item::allocate(version, fields, key, value)
    }

    /// Creates the item of a collection, whose form replaces that of `fields`.
    pub fn of_collection(
        version: LogIndex,
        fields: &Fields,
        key: &[u8],
        collection: CollectionRef<'_>,
    ) -> Item {
        let large = match collection {
            CollectionRef::Packed(kind, bytes) => {
                let fields = Fields { form: Form::Packed(kind), ..*fields };
                return Item::new(version, &fields, key, bytes);
            }
            CollectionRef::Large(large) => large.clone(),
        };
        let fields = Fields { form: Form::Large(large.kind()), ..*fields };
        let key_end = HEADER_BYTES + fields.flags(version).bytes() + key.len();
        let padding = &[0; ALIGN][..key_end.next_multiple_of(ALIGN) - key_end];
        let item = Item::allocate(version, &fields, key, [padding, &[0; size_of::<Large>()]]);
        // SAFETY: the slot is aligned and within the new allocation. Nothing before this write can
        // panic and drop the item.
        unsafe { item.large_slot().write(large) };
        item
    }

    /// Returns an item with the same key and value, and other metadata.
    pub fn with_fields(&self, version: LogIndex, fields: &Fields) -> Item {
        match self.collection() {
            Some(collection) => Item::of_collection(version, fields, self.key(), collection),
            None => Item::new(version, fields, self.key(), self.value()),
        }
    }

    fn allocate(version: LogIndex, fields: &Fields, key: &[u8], value: [&[u8]; 2]) -> Item {
        let value_len = value[0].len() + value[1].len();
        assert!(key.len() <= KEY_BYTES_MAX && value_len <= VALUE_BYTES_MAX);
        assert!(version < VERSION_END, "the log index outgrew its 48 bits");
        let flags = fields.flags(version);
        let layout = layout(flags, key.len(), value_len);
        // SAFETY: the layout is never empty, it holds at least the header.
        let Some(header) = NonNull::new(unsafe { alloc(layout) }) else {
            handle_alloc_error(layout)
        };
        // SAFETY: the allocation holds the header, the fields, the key, the value and its tail, and
        // is new, so it overlaps no source.
        unsafe {
            let mut end = header.as_ptr().add(HEADER_BYTES + flags.bytes());
            for part in [key, value[0], value[1]] {
                std::ptr::copy_nonoverlapping(part.as_ptr(), end, part.len());
                end = end.add(part.len());
            }
            if has_tail(value_len) {
                header.add(layout.size()).cast::<Tail>().sub(1).write(Tail::default());
            }
        }
        let mut item = Item { header };
        item.write_head(version, fields, flags, key.len(), value_len);
        item
    }

    /// The index of the entry that last changed the key.
    #[inline]
    pub fn version(&self) -> LogIndex {
        LogIndex(self.word() >> 16)
    }

    /// Returns the key's metadata.
    #[inline]
    pub fn fields(&self) -> Fields {
        let (created, deadline) = (self.created(), self.deadline());
        Fields {
            created,
            deadline,
            lease: self.lease(),
            database: self.database(),
            form: self.form(),
        }
    }

    /// The log time at which the key expires.
    #[inline]
    pub fn deadline(&self) -> Option<LogTimeMs> {
        // SAFETY: the flag says that the field is there.
        self.flags().has_deadline().then(|| LogTimeMs(unsafe { self.field_at(0) }))
    }

    /// The entry that created the key.
    #[inline]
    pub fn created(&self) -> LogIndex {
        let flags = self.flags();
        if !flags.has_created() {
            return self.version();
        }
        // SAFETY: the flag says that the field is there.
        LogIndex(unsafe { self.field_at(flags.created_at()) })
    }

    /// The lease that the key is attached to.
    #[inline]
    pub fn lease(&self) -> Option<LogIndex> {
        let flags = self.flags();
        // SAFETY: the flag says that the field is there.
        flags.has_lease().then(|| LogIndex(unsafe { self.field_at(flags.lease_at()) }))
    }

    /// The store index of the key's database.
    #[inline]
    pub fn database(&self) -> u8 {
        let flags = self.flags();
        if !flags.has_database() {
            return 0;
        }
        // SAFETY: the flag says that the field is there; its lowest byte comes first.
        unsafe { self.header.as_ptr().add(HEADER_BYTES + flags.database_at()).read() }
    }

    /// Returns the type and the representation of the value.
    #[inline]
    pub fn form(&self) -> Form {
        Form::from_code(self.form_code()).expect("`write_head` stored a form")
    }

    /// Whether the value is a string.
    #[inline]
    pub fn is_string(&self) -> bool {
        self.form_code() == 0
    }

    #[inline(always)]
    fn form_code(&self) -> u8 {
        let flags = self.flags();
        if !flags.has_database() {
            return 0;
        }
        // SAFETY: the flag says that the field is there, and it has four bytes.
        unsafe { self.header.as_ptr().add(HEADER_BYTES + flags.database_at() + 1).read() }
    }

    /// Returns the value if it is a collection.
    #[inline]
    pub fn collection(&self) -> Option<CollectionRef<'_>> {
        match self.form() {
            Form::Packed(kind) => Some(CollectionRef::Packed(kind, self.value())),
            _ => self.large().map(CollectionRef::Large),
        }
    }

    /// Returns the value if it is a large collection.
    #[inline]
    pub fn large(&self) -> Option<&Large> {
        // SAFETY: the invariant of `header`; `&self` keeps the value alive and unchanged.
        self.is_large().then(|| unsafe { self.large_slot().as_ref() })
    }

    /// Like [`large`](Item::large), for changing the collection.
    pub(super) fn large_mut(&mut self) -> Option<&mut Large> {
        // SAFETY: as in `large`. The value is too short to be shared, so `&mut self` is unique.
        self.is_large().then(|| unsafe { self.large_slot().as_mut() })
    }

    #[inline]
    fn is_large(&self) -> bool {
        self.form_code() & Form::REPRESENTATION == Form::LARGE
    }

    /// Returns the address of the last word of the value.
    #[inline]
    fn large_slot(&self) -> NonNull<Large> {
        // SAFETY: the header alone is longer than a word, so the offset is within the allocation.
        unsafe { self.header.add(self.value_end() - size_of::<Large>()).cast() }
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        // SAFETY: the header describes the allocation (invariant of `header`), and `&self` keeps
        // it alive and unchanged.
        unsafe {
            std::slice::from_raw_parts(self.header.as_ptr().add(self.key_at()), self.key_len())
        }
    }

    /// The bytes of a string or of a packed collection.
    #[inline(always)]
    pub fn value(&self) -> &[u8] {
        // SAFETY: as in `key`; the value follows the key.
        unsafe {
            let start = self.header.as_ptr().add(self.key_at() + self.key_len());
            std::slice::from_raw_parts(start, self.value_len())
        }
    }

    /// The caller must ensure that the value is not shared.
    #[inline]
    fn value_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `value`; `&mut self` of the only pointer leaves no other reference.
        unsafe {
            let start = self.header.as_ptr().add(self.key_at() + self.key_len());
            std::slice::from_raw_parts_mut(start, self.value_len())
        }
    }

    /// Records a send of the value, and returns its pages if it can be sent zero-copy.
    pub fn lend(&self) -> Option<Lent<'_>> {
        self.tail()?.loan.lend(self.value())
    }

    /// Returns a shared reference to the item, if its value is large.
    #[inline]
    pub fn share(&self) -> Option<SharedItem> {
        self.tail()?.sharers.join();
        Some(SharedItem(Item { header: self.header }))
    }

    #[inline]
    fn tail(&self) -> Option<&Tail> {
        let at = || self.value_end().next_multiple_of(ALIGN);
        // SAFETY: for a value of this length, `allocate` wrote a `Tail` at the next aligned offset.
        has_tail(self.value_len()).then(|| unsafe { self.header.add(at()).cast().as_ref() })
    }

    /// Whether a reply or the kernel may still read the value.
    #[inline]
    fn is_borrowed(&self) -> bool {
        self.tail().is_some_and(|tail| tail.sharers.has_others() || tail.loan.is_out())
    }

    /// Whether it is a string in database 0 without a deadline or a lease.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.flags().are_plain()
    }

    /// Whether it stores the creating entry separately from its version.
    #[inline]
    pub fn has_creation(&self) -> bool {
        self.flags().has_created()
    }

    /// Overwrites the value in place and keeps the fields. Returns false, changing nothing, if the
    /// length differs, or the value is shared or no string.
    #[inline]
    pub fn rewrite(&mut self, version: LogIndex, value: &[u8]) -> bool {
        if value.len() != self.value_len() || !self.is_string() || self.is_borrowed() {
            return false;
        }
        self.set_version(version);
        self.value_mut().copy_from_slice(value);
        true
    }

    /// Changes the version of an item whose value is not shared.
    #[inline]
    pub(super) fn set_version(&mut self, version: LogIndex) {
        assert!(version < VERSION_END, "the log index outgrew its 48 bits");
        let word = version.0 << 16 | self.key_len() as u64;
        // SAFETY: the allocation begins with this word.
        unsafe { self.header.as_ptr().cast::<u64>().write_unaligned(word) };
    }

    /// Overwrites part of the value in place, from offset `at`. Returns false, changing nothing, if
    /// the bytes do not fit, the set of fields differs, or the value is shared or no string.
    pub fn patch(&mut self, version: LogIndex, fields: &Fields, at: usize, bytes: &[u8]) -> bool {
        let (value_len, flags) = (self.value_len(), fields.flags(version));
        let fits = at.checked_add(bytes.len()).is_some_and(|end| end <= value_len);
        let are_strings = self.is_string() && fields.form == Form::String;
        if !fits || flags != self.flags() || !are_strings || self.is_borrowed() {
            return false;
        }
        self.value_mut()[at..][..bytes.len()].copy_from_slice(bytes);
        self.write_head(version, fields, flags, self.key_len(), value_len);
        true
    }

    #[inline]
    pub(super) fn value_end(&self) -> usize {
        self.key_at() + self.key_len() + self.value_len()
    }

    /// Returns the memory that the item takes, including the allocator's rounding.
    #[inline]
    pub fn bytes(&self) -> usize {
        let own = size_class(layout(self.flags(), self.key_len(), self.value_len()).size());
        own + self.large().map_or(0, Large::heap_bytes)
    }

    /// Prefetches the header and the start of the key.
    #[inline]
    pub fn prefetch_key(&self) {
        prefetch(self.header.as_ptr());
    }

    /// Prefetches the item's first cache lines.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self.header.as_ptr());
        prefetch(self.header.as_ptr().wrapping_add(64));
        prefetch(self.header.as_ptr().wrapping_add(128));
    }

    /// Prefetches the first KiB of the value. The hardware prefetcher handles the rest.
    #[inline]
    pub fn prefetch_value(&self) {
        self.value().iter().step_by(64).take(16).for_each(|byte| prefetch(byte));
    }

    fn write_head(
        &mut self,
        version: LogIndex,
        fields: &Fields,
        flags: Flags,
        key_len: usize,
        value_len: usize,
    ) {
        assert!(version < VERSION_END, "the log index outgrew its 48 bits");
        let word = version.0 << 16 | key_len as u64;
        // SAFETY: every allocation starts with `HEADER_BYTES` of header; the writes need no
        // alignment.
        unsafe {
            self.header.as_ptr().cast::<u64>().write_unaligned(word);
            let value_word = self.header.as_ptr().add(8).cast::<u32>();
            value_word.write_unaligned(flags.word(value_len));
        }
        if flags.bytes() == 0 {
            return;
        }
        let mut at = HEADER_BYTES;
        fields.encode(flags, |field| {
            // SAFETY: the allocation has space after the header for the fields in `flags`, and
            // `encode` yields exactly those.
            unsafe {
                let start = self.header.as_ptr().add(at);
                std::ptr::copy_nonoverlapping(field.as_ptr(), start, field.len());
            }
            at += field.len();
        });
    }

    #[inline]
    fn word(&self) -> u64 {
        // SAFETY: the header was written by `write_head`.
        unsafe { self.header.as_ptr().cast::<u64>().read_unaligned() }
    }

    #[inline]
    fn value_word(&self) -> u32 {
        // SAFETY: the header was written by `write_head`.
        unsafe { self.header.as_ptr().add(8).cast::<u32>().read_unaligned() }
    }

    /// # Safety
    /// `at` must be the offset, from the end of the header, of an 8-byte field that is present.
    #[inline]
    unsafe fn field_at(&self, at: usize) -> u64 {
        // SAFETY: the caller guarantees that `at` is valid.
        unsafe { self.header.as_ptr().add(HEADER_BYTES + at).cast::<u64>().read_unaligned() }
    }

    #[inline]
    fn flags(&self) -> Flags {
        Flags::of_word(self.value_word())
    }

    #[inline]
    fn key_at(&self) -> usize {
        HEADER_BYTES + self.flags().bytes()
    }

    #[inline]
    fn key_len(&self) -> usize {
        (self.word() & 0xffff) as usize
    }

    #[inline]
    fn value_len(&self) -> usize {
        Flags::value_len(self.value_word())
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
        if let Some(tail) = self.tail() {
            if !tail.sharers.leave() {
                return;
            }
            if tail.loan.is_out() && !SpliceState::recall(self.value_mut()) {
                return;
            }
        }
        if self.is_large() {
            // SAFETY: the invariant of `header`. The value is too short to be shared, so this is
            // the only pointer to the allocation.
            unsafe { self.large_slot().drop_in_place() }
        }
        let layout = layout(self.flags(), self.key_len(), self.value_len());
        // SAFETY: made by `allocate` with this layout: neither the flags nor a length ever
        // change.
        unsafe { dealloc(self.header.as_ptr(), layout) }
    }
}

/// Issues a prefetch hint. A no-op on architectures other than x86-64.
#[inline]
pub(super) fn prefetch(at: *const u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch has no visible effect and cannot fault at any address. SSE is part of
        // x86_64.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(at.cast()) }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

#[inline]
fn has_tail(value_len: usize) -> bool {
    value_len >= LARGE_VALUE_BYTES
}

fn layout(flags: Flags, key_len: usize, value_len: usize) -> Layout {
    let mut bytes = HEADER_BYTES + flags.bytes() + key_len + value_len;
    if has_tail(value_len) {
        bytes = bytes.next_multiple_of(ALIGN) + size_of::<Tail>();
    }
    Layout::from_size_align(bytes, ALIGN).expect("bounded by KEY_BYTES_MAX and VALUE_BYTES_MAX")
}

#[cfg(test)]
mod tests;
