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
//! A `Box<[u8]>` would avoid `unsafe`, but its fat pointer doubles the size of the table: 80 to 160
//! MB more at ten million keys.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::fmt;
use std::ops::Deref;
use std::ptr::NonNull;

use kvorum_protocol::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::size_class::size_class;
use crate::zero_copy::{Lent, RefCount, SpliceState};

const HEADER_BYTES: usize = 12;
const ALIGN: usize = align_of::<Tail>();

/// A shorter value has no [`Tail`], because copying it is as fast as loading the `Tail`.
const LARGE_VALUE_BYTES: usize = 2 << 10;

const VALUE_LENGTH_BITS: u32 = 27;
const VERSION_BITS: u32 = 48;

/// Exclusive upper bound of versions. Reaching it takes nine years at a million entries per second.
pub const VERSION_END: LogIndex = LogIndex(1 << VERSION_BITS);

const _: () = assert!(VALUE_BYTES_MAX < 1 << VALUE_LENGTH_BITS);
const _: () = assert!(KEY_BYTES_MAX < 1 << (64 - VERSION_BITS));

/// Flags for the optional fields between the header and the key. They are part of the snapshot
/// format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Flags(u32);

impl Flags {
    const DEADLINE: u32 = 1;
    const CREATED: u32 = 2;
    const DATABASE: u32 = 4;
    const LEASE: u32 = 8;
    const ALL: u32 = 15;

    /// Extracts the flags from the upper bits of the value length word.
    #[inline]
    pub(super) fn of_word(word: u32) -> Flags {
        Flags(word >> VALUE_LENGTH_BITS)
    }

    /// Whether this release supports all flags that are set.
    pub(super) fn are_known(self) -> bool {
        self.0 & !Flags::ALL == 0
    }

    /// Combines the flags with a value length into one word.
    #[inline]
    pub(super) fn word(self, value_len: usize) -> u32 {
        let value_len = u32::try_from(value_len).expect("bounded by VALUE_BYTES_MAX");
        value_len | self.0 << VALUE_LENGTH_BITS
    }

    /// Extracts the value length from such a word.
    #[inline]
    pub(super) fn value_len(word: u32) -> usize {
        (word & ((1 << VALUE_LENGTH_BITS) - 1)) as usize
    }

    #[inline]
    pub(super) fn has_deadline(self) -> bool {
        self.0 & Flags::DEADLINE != 0
    }

    #[inline]
    pub(super) fn has_created(self) -> bool {
        self.0 & Flags::CREATED != 0
    }

    #[inline]
    pub(super) fn has_lease(self) -> bool {
        self.0 & Flags::LEASE != 0
    }

    #[inline]
    pub(super) fn has_database(self) -> bool {
        self.0 & Flags::DATABASE != 0
    }

    /// How many bytes the fields take.
    #[inline]
    pub(super) fn bytes(self) -> usize {
        const BYTES: [usize; 16] = [0, 8, 8, 16, 4, 12, 12, 20, 8, 16, 16, 24, 12, 20, 20, 28];
        BYTES[(self.0 & Flags::ALL) as usize]
    }

    #[inline]
    fn created_at(self) -> usize {
        if self.has_deadline() { 8 } else { 0 }
    }

    #[inline]
    fn lease_at(self) -> usize {
        self.created_at() + if self.has_created() { 8 } else { 0 }
    }

    #[inline]
    fn database_at(self) -> usize {
        self.bytes() - 4
    }
}

/// The metadata of a key, besides its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fields {
    /// The entry that created the key. Creation is not tracked before cluster version 2, so for an
    /// older key this is its last write before then.
    pub created: LogIndex,
    /// The log time at which the key expires, if any.
    pub deadline: Option<LogTimeMs>,
    /// The lease that the key is attached to, if any.
    pub lease: Option<LogIndex>,
    /// The store index of the key's database.
    pub database: u8,
}

impl Fields {
    /// Returns the fields of a key without a TTL that entry `version` creates in database 0.
    #[inline]
    pub fn plain(version: LogIndex) -> Fields {
        Fields { created: version, deadline: None, lease: None, database: 0 }
    }

    #[inline]
    pub(super) fn flags(&self, version: LogIndex) -> Flags {
        Flags(
            (u32::from(self.deadline.is_some()) * Flags::DEADLINE)
                | (u32::from(self.created != version) * Flags::CREATED)
                | (u32::from(self.database != 0) * Flags::DATABASE)
                | (u32::from(self.lease.is_some()) * Flags::LEASE),
        )
    }

    /// Calls `put` with the bytes of each field that is there, in order.
    #[inline]
    pub(super) fn encode(&self, flags: Flags, mut put: impl FnMut(&[u8])) {
        if let Some(deadline) = self.deadline {
            put(&deadline.0.to_le_bytes());
        }
        if flags.has_created() {
            put(&self.created.0.to_le_bytes());
        }
        if let Some(lease) = self.lease {
            put(&lease.0.to_le_bytes());
        }
        if flags.has_database() {
            put(&u32::from(self.database).to_le_bytes());
        }
    }
}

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
    /// Invariant: points to an allocation made by `of_parts` whose header describes its size.
    /// Other pointers to it are counted in its `Tail`, and it is not written while there are any.
    header: NonNull<u8>,
}

// SAFETY: an `Item` owns its allocation as an `Arc<[u8]>` does, and holds nothing that is bound to
// a thread.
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
    pub fn of_parts(version: LogIndex, fields: &Fields, key: &[u8], value: [&[u8]; 2]) -> Item {
        let value_len = value[0].len() + value[1].len();
        assert!(key.len() <= KEY_BYTES_MAX && value_len <= VALUE_BYTES_MAX);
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
        Fields { created, deadline, lease: self.lease(), database: self.database() }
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

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        // SAFETY: the header describes the allocation (invariant of `header`), and `&self` keeps
        // it alive and unchanged.
        unsafe {
            std::slice::from_raw_parts(self.header.as_ptr().add(self.key_at()), self.key_len())
        }
    }

    /// The value.
    #[inline]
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
        // SAFETY: for a value of this length, `of_parts` wrote a `Tail` at the next aligned offset.
        has_tail(self.value_len()).then(|| unsafe { self.header.add(at()).cast().as_ref() })
    }

    /// Whether a reply or the kernel may still read the value.
    #[inline]
    fn is_borrowed(&self) -> bool {
        self.tail().is_some_and(|tail| tail.sharers.has_others() || tail.loan.is_out())
    }

    /// Whether it has no deadline and no lease, and is in database 0.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.flags().0 & !Flags::CREATED == 0
    }

    /// Whether it stores the creating entry separately from its version.
    #[inline]
    pub fn has_creation(&self) -> bool {
        self.flags().has_created()
    }

    /// Overwrites the value in place and keeps the fields. Returns false, changing nothing, if the
    /// length differs or the value is shared.
    #[inline]
    pub fn rewrite(&mut self, version: LogIndex, value: &[u8]) -> bool {
        if value.len() != self.value_len() || self.is_borrowed() {
            return false;
        }
        assert!(version < VERSION_END, "the log index outgrew its 48 bits");
        let word = version.0 << 16 | self.key_len() as u64;
        // SAFETY: the allocation begins with this word.
        unsafe { self.header.as_ptr().cast::<u64>().write_unaligned(word) };
        self.value_mut().copy_from_slice(value);
        true
    }

    /// Overwrites part of the value in place, from offset `at`. Returns false, changing nothing, if
    /// the bytes do not fit, the set of fields differs, or the value is shared.
    pub fn patch(&mut self, version: LogIndex, fields: &Fields, at: usize, bytes: &[u8]) -> bool {
        let (value_len, flags) = (self.value_len(), fields.flags(version));
        let fits = at.checked_add(bytes.len()).is_some_and(|end| end <= value_len);
        if !fits || flags != self.flags() || self.is_borrowed() {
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
        size_class(layout(self.flags(), self.key_len(), self.value_len()).size())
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
        // SAFETY: every allocation starts with `HEADER_BYTES` of header; unaligned writes, since
        // the allocation is only 4-aligned.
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
        let layout = layout(self.flags(), self.key_len(), self.value_len());
        // SAFETY: allocated in `of_parts` with this layout: neither the flags nor a length ever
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
mod tests {
    use super::*;

    /// Run under Miri for the unsafe parts.
    #[test]
    fn an_item_holds_what_it_was_given() {
        let version = LogIndex(VERSION_END.0 - 1);
        for combination in 0..16 {
            let has = |bit: u32| combination & bit != 0;
            let fields = Fields {
                created: if has(1) { LogIndex(3) } else { version },
                deadline: has(2).then_some(LogTimeMs(u64::MAX)),
                lease: has(4).then_some(LogIndex(5)),
                database: if has(8) { 15 } else { 0 },
            };
            for (key, value) in [(&b""[..], &b""[..]), (b"key", b"value"), (&[7; 300], b"v")] {
                let mut item = Item::new(version, &fields, key, value);
                assert_eq!(item.fields(), fields);
                assert_eq!((item.version(), item.key(), item.value()), (version, key, value));
                let changed = vec![b'x'; value.len()];
                assert!(item.rewrite(version, &changed));
                assert_eq!((item.key(), item.value()), (key, &changed[..]));
                assert!(!item.rewrite(version, b"another length"));
                assert_eq!(item.fields(), fields);
            }
        }
    }

    /// Run under Miri, too.
    #[test]
    fn a_shared_item_stays_as_it_was_for_as_long_as_anybody_has_it() {
        let (version, fields) = (LogIndex(5), Fields::plain(LogIndex(5)));
        let [old, new] = [1, 2].map(|byte| vec![byte; LARGE_VALUE_BYTES]);
        assert!(Item::new(version, &fields, b"k", &old[1..]).share().is_none());
        let mut item = Item::new(version, &fields, b"k", &old);
        let shared = item.share().unwrap();
        assert!(!item.rewrite(version, &new) && !item.patch(version, &fields, 0, b"x"));
        assert_eq!(shared.value(), old);
        drop(shared);
        assert!(item.rewrite(version, &new));
        let [first, second] = [(); 2].map(|()| item.share().unwrap());
        std::thread::spawn(|| drop((item, first))).join().unwrap();
        assert_eq!(
            (second.version(), second.key(), second.value()),
            (version, &b"k"[..], &new[..])
        );
    }

    #[test]
    fn a_patch_stays_within_the_value() {
        let (version, fields) = (LogIndex(5), Fields::plain(LogIndex(5)));
        let mut item = Item::of_parts(version, &fields, b"k", [b"abc", b"def"]);
        assert!(item.patch(version, &fields, 4, b"XY"));
        assert_eq!(item.value(), b"abcdXY");
        assert!(!item.patch(version, &fields, 5, b"XY"));
        assert!(!item.patch(version, &fields, usize::MAX, b"X"));
        let another = Fields { deadline: Some(LogTimeMs(9)), ..fields };
        assert!(!item.patch(version, &another, 0, b"X"), "there is no room for a deadline");
        assert_eq!(item.value(), b"abcdXY");
    }
}
