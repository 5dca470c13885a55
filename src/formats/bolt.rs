//! Reads the buckets of a bbolt file, the storage format of etcd.
//!
//! The file is an array of pages. Pages 0 and 1 are meta pages, and the valid one with the higher
//! transaction id names the root bucket, whose values are the other buckets. A bucket is a B+ tree.
//! Each node has a header, a table of elements, and their keys and values, and may continue on
//! overflow pages. A small bucket is one leaf inside its value. Numbers are little-endian.
//!
//! The file is untrusted. A walk does not recurse, and refuses nodes or elements that overlap, so
//! its time is linear in the size of the file.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::{fmt, io};

use bytes::{Buf as _, Bytes};
use sha2::{Digest as _, Sha256};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// The size of a page's header, of an element and of a bucket's header.
const HEADER_BYTES: u64 = 16;

/// The fields of a meta page, which their checksum follows.
const META_BYTES: usize = 56;

/// The SHA-256 that `etcdctl snapshot save` appends.
const HASH_BYTES: u64 = 32;
const HASHED_BYTES_PER_READ: u64 = 1 << 20;

/// The longest key, as in bbolt.
const KEY_BYTES_MAX: u64 = 32 << 10;

/// The longest value. etcd's default limit is 1.5 MiB.
const VALUE_BYTES_MAX: u64 = 1 << 30;

const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u8 = 4;

/// The reason that a file cannot be read.
#[derive(Debug)]
pub enum Problem {
    /// The file cannot be read.
    Io(io::Error),
    /// The file ends within a page.
    Truncated,
    /// The SHA-256 hash at the end of a snapshot does not match.
    WrongHash,
    /// Neither meta page is valid.
    NoMetaPage,
    /// The bucket with this name is missing.
    NoBucket(&'static str),
    /// The offset of the damage, and its description.
    Damaged(u64, &'static str),
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Io(error) => write!(f, "cannot read the etcd snapshot: {error}"),
            Problem::Truncated => f.write_str("the etcd snapshot is truncated"),
            Problem::WrongHash => f.write_str("the etcd snapshot does not match its SHA-256"),
            Problem::NoMetaPage => f.write_str("both meta pages of the etcd snapshot are invalid"),
            Problem::NoBucket(name) => {
                write!(f, "the bbolt file lacks etcd's bucket `{name}`")
            }
            Problem::Damaged(offset, what) => {
                write!(f, "the etcd snapshot is damaged at byte {offset}: {what}")
            }
        }?;
        f.write_str("; use an intact file from `etcdctl snapshot save`, or a member/snap/db")
    }
}

/// A range of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Extent {
    /// The position of the first byte.
    pub offset: u64,
    /// The number of bytes.
    pub len: u64,
}

impl Extent {
    /// Fails unless the content of this range `is_valid`.
    pub fn require(self, is_valid: bool, what: &'static str) -> Result<(), Problem> {
        if is_valid { Ok(()) } else { Err(Problem::Damaged(self.offset, what)) }
    }

    /// Returns the `len` bytes at `start`, which must be within this range.
    fn part(self, start: u64, len: u64) -> Result<Extent, Problem> {
        self.require(start + len <= self.len, "a length exceeds its page")?;
        Ok(Extent { offset: self.offset + start, len })
    }

    fn read(self, file: &impl FileExt) -> Result<Bytes, Problem> {
        self.require(self.len <= VALUE_BYTES_MAX, "a value exceeds 1 GiB")?;
        let mut bytes = vec![0; usize::try_from(self.len).expect("1 GiB fits in a usize")];
        match file.read_exact_at(&mut bytes, self.offset) {
            Ok(()) => Ok(bytes.into()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(Problem::Truncated),
            Err(error) => Err(Problem::Io(error)),
        }
    }
}

/// Returns the page sizes that are accepted. bbolt uses that of the operating system.
fn page_sizes() -> impl Iterator<Item = u64> {
    (8..=16).map(|shift| 1 << shift)
}

/// Returns whether `start` is the beginning of the meta page with this id.
pub fn is_meta_page(start: &[u8], id: u8) -> bool {
    start.starts_with(&[id, 0, 0, 0, 0, 0, 0, 0, META])
}

/// Returns whether a file has at least one of bbolt's meta pages.
pub fn is_bolt(file: &impl FileExt) -> bool {
    let has = |offset, id| {
        Extent { offset, len: 9 }.read(file).is_ok_and(|start| is_meta_page(&start, id))
    };
    has(0, 0) || page_sizes().any(|size| has(size, 1))
}

/// Returns the 64-bit FNV-1a hash, which is the checksum of a meta page.
pub fn checksum(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[derive(Clone, Copy)]
struct Meta {
    page_bytes: u64,
    root: u64,
    /// The number of pages in use. The file may be longer.
    pages: u64,
    transaction: u64,
}

impl Meta {
    /// Returns `None` if the page at `offset` is not a valid meta page.
    fn read(file: &impl FileExt, offset: u64) -> Option<Meta> {
        let extent = Extent { offset: offset + HEADER_BYTES, len: META_BYTES as u64 + 8 };
        let mut bytes = extent.read(file).ok()?;
        let expected = (MAGIC, VERSION, checksum(&bytes[..META_BYTES]));
        let [magic, version, page_bytes, _flags] = [(); 4].map(|()| bytes.get_u32_le());
        let [root, _sequence, _freelist, pages, transaction, sum] =
            [(); 6].map(|()| bytes.get_u64_le());
        let page_bytes = page_sizes().find(|size| *size == u64::from(page_bytes))?;
        ((magic, version, sum) == expected).then_some(Meta { page_bytes, root, pages, transaction })
    }
}

/// A node that a walk has yet to read.
#[derive(Clone, Copy)]
enum Node {
    Page(u64),
    Inline(Extent),
}

/// An opened file.
pub struct Bolt<F> {
    file: F,
    meta: Meta,
    /// Whether the file ends with a SHA-256, which is then correct.
    pub has_hash: bool,
    /// Whether one meta page is invalid. It may have been the newer one.
    pub has_invalid_meta_page: bool,
}

impl<F: FileExt> Bolt<F> {
    /// Checks the meta pages, the length and the hash of a file of `len` bytes.
    pub fn open(file: F, len: u64) -> Result<Bolt<F>, Problem> {
        let first = Meta::read(&file, 0);
        let second = page_sizes()
            .filter(|size| first.is_none_or(|first| first.page_bytes == *size))
            .find_map(|size| Meta::read(&file, size).filter(|meta| meta.page_bytes == size));
        let newest = first.into_iter().chain(second).max_by_key(|meta| meta.transaction);
        let meta = newest.ok_or(Problem::NoMetaPage)?;
        let has_hash = len % meta.page_bytes == HASH_BYTES;
        if len / meta.page_bytes < meta.pages || !(has_hash || len.is_multiple_of(meta.page_bytes))
        {
            return Err(Problem::Truncated);
        }
        if has_hash {
            check_hash(&file, len - HASH_BYTES)?;
        }
        let has_invalid_meta_page = first.is_none() || second.is_none();
        Ok(Bolt { file, meta, has_hash, has_invalid_meta_page })
    }

    /// Reads a part of the file.
    pub fn read(&self, extent: Extent) -> Result<Bytes, Problem> {
        extent.read(&self.file)
    }

    /// Passes each key of a bucket and the place of its value to `visit`, in ascending order.
    pub fn for_each(
        &self,
        bucket: &'static str,
        visit: impl FnMut(&[u8], Extent) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        let mut found = None;
        self.walk(Node::Page(self.meta.root), |name, value| {
            found = found.or((name == bucket.as_bytes()).then_some(value));
            Ok(())
        })?;
        let value = found.ok_or(Problem::NoBucket(bucket))?;
        let root = match self.read(value.part(0, HEADER_BYTES)?)?.get_u64_le() {
            0 => Node::Inline(value.part(HEADER_BYTES, value.len - HEADER_BYTES)?),
            id => Node::Page(id),
        };
        self.walk(root, visit)
    }

    fn walk(
        &self,
        root: Node,
        mut visit: impl FnMut(&[u8], Extent) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        let (mut stack, mut visited, mut previous) = (vec![root], BTreeMap::new(), Bytes::new());
        while let Some(node) = stack.pop() {
            let node = match node {
                Node::Page(id) => self.locate(id, &mut visited)?,
                Node::Inline(extent) => extent,
            };
            let mut header = self.read(node.part(8, 4)?)?;
            let (kind, count) = (header.get_u16_le(), u64::from(header.get_u16_le()));
            let mut table = self.read(node.part(HEADER_BYTES, count * HEADER_BYTES)?)?;
            if kind == BRANCH && count > 0 {
                let children = table.chunks(16).map(|element| (&element[8..]).get_u64_le());
                stack.extend(children.rev().map(Node::Page));
                continue;
            }
            node.require(kind == LEAF, "a page is neither a branch nor a leaf")?;
            let mut end = (1 + count) * HEADER_BYTES;
            for element in 1..=count {
                let [_flags, position, key_len, value_len] =
                    [(); 4].map(|()| u64::from(table.get_u32_le()));
                let start = element * HEADER_BYTES + position;
                node.require(start >= end && key_len <= KEY_BYTES_MAX, "an element is invalid")?;
                end = start + key_len + value_len;
                let key = self.read(node.part(start, key_len)?)?;
                node.require(key > previous, "the keys are out of order")?;
                visit(&key, node.part(start + key_len, value_len)?)?;
                previous = key;
            }
        }
        Ok(())
    }

    /// Returns the range of a page and its overflow pages. `visited` maps the first page of each
    /// earlier node to the page after it.
    fn locate(&self, id: u64, visited: &mut BTreeMap<u64, u64>) -> Result<Extent, Problem> {
        let Meta { page_bytes, pages, .. } = self.meta;
        let page = Extent { offset: id.min(pages) * page_bytes, len: HEADER_BYTES };
        page.require((2..pages).contains(&id), "a page number is out of range")?;
        let mut header = self.read(page)?;
        let (own_id, _, overflow) = (header.get_u64_le(), header.get_u32_le(), header.get_u32_le());
        let end = id + 1 + u64::from(overflow);
        page.require(own_id == id && end <= pages, "the header of a page is invalid")?;
        let is_new = visited.range(..end).next_back().is_none_or(|(_, after)| *after <= id);
        page.require(is_new, "a page is referenced twice")?;
        visited.insert(id, end);
        Ok(Extent { len: (end - id) * page_bytes, ..page })
    }
}

/// Compares the hash of the first `len` bytes with the one that follows them.
fn check_hash(file: &impl FileExt, len: u64) -> Result<(), Problem> {
    let (mut hash, mut offset) = (Sha256::new(), 0);
    while offset < len {
        hash.update(Extent { offset, len: HASHED_BYTES_PER_READ.min(len - offset) }.read(file)?);
        offset += HASHED_BYTES_PER_READ;
    }
    let stored = Extent { offset: len, len: HASH_BYTES }.read(file)?;
    if hash.finalize()[..] == stored[..] { Ok(()) } else { Err(Problem::WrongHash) }
}
