//! The files of an incremental snapshot: its *key file*, and the links of the value files that it
//! refers to. See `FORMAT.md`.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use kvorum_core::SnapshotHead;
use kvorum_core::snapshot::u64_at;
use kvorum_core::state::store::{Body, LinkedItem};
use kvorum_protocol::{ClusterId, DecodeError, LogIndex};
use kvorum_values::{
    Damage, LinkedSegments, Salt, SegmentFile, ValueFiles, link_name, linked_segment,
};

use super::error::SnapshotError;
use super::layout::{
    BODY_BYTES_SOFT, CHUNK_HEADER_BYTES, ChunkHeader, END_BYTES, Fault, Kind, keys_index,
    snapshot_index,
};
use super::reader::{read_chunk, read_head};
use super::sequence::{ChunkLocation, Sequence};
use super::{DAMAGED_SUFFIX, io_error, read_unaligned};
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, PRESERVED_NAME, ReadFile};

/// Separates the numbers of the segments from their salts.
const NO_SEGMENT: [u8; 4] = [0; 4];

/// The contents of the LINKS chunk.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Links {
    /// The length of the equivalent full snapshot.
    pub full_bytes: u64,
    /// The number and the salt of each linked segment.
    pub segments: Vec<(u32, Salt)>,
}

impl Links {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = self.full_bytes.to_le_bytes().to_vec();
        body.extend(self.numbers().flat_map(u32::to_le_bytes));
        if self.segments.iter().any(|(_, salt)| *salt != Salt::LEGACY) {
            body.extend(NO_SEGMENT);
            body.extend(self.segments.iter().flat_map(|(_, salt)| salt.0.to_le_bytes()));
        }
        body
    }

    fn decode(body: &[u8]) -> Option<Links> {
        let (full_bytes, rest) = body.split_first_chunk()?;
        let (words, []) = rest.as_chunks() else { return None };
        let numbers = words.split(|it| *it == NO_SEGMENT).next()?;
        let salts = match words.get(numbers.len() + 1..).map(|it| it.as_flattened().as_chunks()) {
            None => vec![Salt::LEGACY; numbers.len()],
            Some((salts, [])) if salts.len() == numbers.len() => {
                salts.iter().map(|it| Salt(u64::from_le_bytes(*it))).collect()
            }
            Some(_) => return None,
        };
        let segments = numbers.iter().copied().map(u32::from_le_bytes).zip(salts).collect();
        Some(Links { full_bytes: u64::from_le_bytes(*full_bytes), segments })
    }

    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        self.segments.iter().map(|(number, _)| *number)
    }

    /// Reads the links of a key file, to which its last block leads.
    pub fn read(disk: &dyn Disk, name: &str, file: &dyn ReadFile) -> Result<Links, SnapshotError> {
        let failed = |source| io_error(disk, "read", name, source);
        let file_bytes = file.bytes().map_err(failed)?;
        let corrupt = |offset, fault| SnapshotError::Corrupt {
            path: disk.path(name),
            chunk: 0,
            offset,
            fault,
        };
        let read = |offset: u64, len: usize| match offset.checked_add(len as u64) {
            Some(end) if end <= file_bytes => read_unaligned(file, offset, len).map_err(failed),
            _ => Err(corrupt(offset, Fault::Cut)),
        };
        let body_at = |offset, kind| {
            let header = read(offset, CHUNK_HEADER_BYTES)?.try_into().expect("it is complete");
            let (header, _) = ChunkHeader::decode(&header).map_err(|it| corrupt(offset, it))?;
            let location = ChunkLocation { chunk: 0, offset, header };
            let bytes = read(offset, location.bytes())?;
            let body = location.body(&bytes).map_err(|fault| corrupt(offset, fault))?;
            (header.kind == kind)
                .then(|| body.to_vec())
                .ok_or_else(|| corrupt(offset, Fault::Order))
        };
        let end_at = file_bytes.saturating_sub(BLOCK_BYTES as u64);
        let invalid = || corrupt(end_at, Fault::Body(DecodeError::Invalid("list of links")));
        let end = Some(body_at(end_at, Kind::End)?).filter(|it| it.len() == END_BYTES + 8);
        let links_at = u64_at(&end.ok_or_else(invalid)?, END_BYTES);
        Links::decode(&body_at(links_at, Kind::Links)?).ok_or_else(invalid)
    }

    /// Like `read`, given only the name.
    pub fn of(disk: &dyn Disk, name: &str) -> Result<Links, SnapshotError> {
        let file = disk.open_to_read(name).map_err(|it| io_error(disk, "read", name, it))?;
        Links::read(disk, name, &*file)
    }

    /// Opens all links for reading. They then stay readable if the snapshot is removed.
    pub fn open(&self, disk: &dyn Disk, name: &str) -> Result<LinkedSegments, SnapshotError> {
        let mut files = Vec::new();
        self.for_each(disk, name, |(number, salt)| {
            let (path, file) =
                (disk.path(&link_name(number)), disk.open_to_read(&link_name(number))?);
            let len = usize::try_from(file.bytes()?).unwrap_or(usize::MAX);
            files.push(((number, salt), Box::new(LinkFile { path, file: file.into() }) as _, len));
            Ok(())
        })?;
        Ok(LinkedSegments::detached(files))
    }

    /// Makes the links segments of a store.
    pub fn adopt(
        &self,
        disk: &dyn Disk,
        name: &str,
        files: &ValueFiles,
    ) -> Result<LinkedSegments, SnapshotError> {
        let mut segments = LinkedSegments::default();
        self.for_each(disk, name, |segment| files.adopt(segment, &mut segments))?;
        Ok(segments)
    }

    /// Calls `open` for each segment. A missing link is damage, unless the snapshot is gone too.
    fn for_each(
        &self,
        disk: &dyn Disk,
        name: &str,
        mut open: impl FnMut((u32, Salt)) -> io::Result<()>,
    ) -> Result<(), SnapshotError> {
        for &segment in &self.segments {
            let (Err(error), link) = (open(segment), link_name(segment.0)) else { continue };
            if error.kind() == io::ErrorKind::NotFound && Links::of(disk, name)? == *self {
                let cause = "the file is missing, or the key file is not this node's own".into();
                let damage = Damage { path: disk.path(&link), offset: 0, cause };
                return Err(SnapshotError::Values { path: disk.path(name), damage });
            }
            return Err(io_error(disk, "read", &link, error));
        }
        Ok(())
    }
}

struct LinkFile {
    path: PathBuf,
    file: Mutex<Box<dyn ReadFile>>,
}

impl SegmentFile for LinkFile {
    fn path(&self) -> PathBuf {
        self.path.clone()
    }

    fn write(&self, _: usize, _: &[u8]) -> io::Result<()> {
        unreachable!("nothing is appended to a link")
    }

    fn read(&self, offset: usize, len: usize, take: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        read_unaligned(&**file, offset as u64, len).map(|bytes| take(&bytes))
    }
}

/// The items of a LINKED chunk that make one chunk of the full snapshot.
pub(super) struct Portion<'a>(Vec<LinkedItem<'a>>);

impl<'a> Portion<'a> {
    /// Takes the first portion from the body of a chunk.
    pub fn take(body: &mut &'a [u8]) -> Result<Portion<'a>, Fault> {
        let (mut items, mut len) = (Vec::new(), 0);
        while !body.is_empty() && len < BODY_BYTES_SOFT {
            let item;
            (item, *body) = LinkedItem::decode(body).map_err(Fault::Body)?;
            len += item.full_len();
            items.push(item);
        }
        Ok(Portion(items))
    }

    pub fn full_len(&self) -> usize {
        self.0.iter().map(LinkedItem::full_len).sum()
    }

    pub fn keys(&self) -> u32 {
        self.0.iter().map(|linked| u32::from(linked.item.is_key())).sum()
    }

    pub fn omit(&mut self, keys: &DamagedKeys) {
        self.0.retain(|it| !keys.contains(&(it.item.fields.database, it.item.key.into())));
    }

    /// Reads the values, and returns the body of the full chunk. `path` is that of the key file.
    pub fn expand(&self, segments: &LinkedSegments, path: &Path) -> Result<Vec<u8>, SnapshotError> {
        let damaged = |damage| SnapshotError::Values { path: path.to_owned(), damage };
        let extents = self.0.iter().map(|LinkedItem { item, link, .. }| {
            link.map(|link| segments.extent(link.place, link.owner(item))).transpose()
        });
        let extents: Vec<_> = extents.collect::<Result<_, _>>().map_err(damaged)?;
        let mut body = Body::default();
        body.bytes.reserve(self.full_len());
        for (item, extent) in self.0.iter().zip(&extents) {
            body.bytes.extend_from_slice(item.bytes);
            body.leave_space(extent.as_ref());
        }
        body.fill().map_err(damaged)
    }
}

/// The store index and the name of each key whose value cannot be read.
pub type DamagedKeys = BTreeSet<(u8, Box<[u8]>)>;

/// Reads all linked values of a key file.
///
/// # Errors
/// The key file is damaged, or a link is missing.
pub fn damaged_keys(disk: &dyn Disk, name: &str) -> Result<DamagedKeys, SnapshotError> {
    let (failed, path) = (|source| io_error(disk, "read", name, source), disk.path(name));
    let (file, segments) =
        (disk.open_to_read(name).map_err(failed)?, Links::of(disk, name)?.open(disk, name)?);
    let mut sequence = Sequence::of_key_file(file.bytes().map_err(failed)?);
    let (mut buffer, mut keys) = (AlignedBuffer::new(), DamagedKeys::new());
    let is_damaged = |portion: &Portion<'_>| portion.expand(&segments, &path).is_err();
    while !sequence.has_ended() {
        let location = read_chunk(&path, &*file, &mut sequence, &mut buffer)?;
        let corrupt = |fault| location.corrupt(&path, fault);
        let mut body = location.body(buffer.as_slice()).map_err(corrupt)?;
        while location.header.kind == Kind::Linked && !body.is_empty() {
            let portion = Some(Portion::take(&mut body).map_err(corrupt)?).filter(is_damaged);
            let items = portion
                .into_iter()
                .flat_map(|it| it.0)
                .filter(|it| is_damaged(&Portion(vec![*it])));
            keys.extend(items.map(|it| (it.item.fields.database, it.item.key.into())));
        }
    }
    Ok(keys)
}

/// Whether a directory has any link.
#[must_use]
pub(super) fn has_links(disk: &dyn Disk) -> bool {
    disk.list().is_ok_and(|names| names.iter().any(|it| linked_segment(it).is_some()))
}

/// Whether a directory has a link that no intact key file lists.
#[must_use]
pub fn has_unlisted_links(disk: &dyn Disk) -> bool {
    listed_and_linked(disk).is_ok_and(|[listed, linked]| !linked.is_subset(&listed))
}

/// Returns the segments that an intact key file lists, and that have no link.
///
/// # Errors
/// An I/O operation failed.
pub fn missing_links(disk: &dyn Disk) -> Result<BTreeSet<u32>, SnapshotError> {
    listed_and_linked(disk).map(|[listed, linked]| &listed - &linked)
}

fn listed_and_linked(disk: &dyn Disk) -> Result<[BTreeSet<u32>; 2], SnapshotError> {
    let names = disk.list().map_err(|source| io_error(disk, "list", "", source))?;
    let mut listed = BTreeSet::new();
    for name in names.iter().filter(|name| keys_index(name).is_some()) {
        match Links::of(disk, name) {
            Ok(links) => listed.extend(links.numbers()),
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error),
        }
    }
    Ok([listed, names.iter().filter_map(|it| linked_segment(it)).collect()])
}

fn damaged_index(name: &str) -> Option<LogIndex> {
    keys_index(name.strip_suffix(DAMAGED_SUFFIX)?)
}

/// Returns the head of the newest snapshot that has an intact one, even if the file is set aside or
/// its values are damaged.
#[must_use]
pub fn newest_head(disk: &dyn Disk, cluster: ClusterId) -> Option<SnapshotHead> {
    let mut names = disk.list().ok()?;
    let keys = |name: &str| keys_index(name.trim_end_matches(DAMAGED_SUFFIX));
    names.retain(|name| {
        keys(name).or(snapshot_index(name.trim_end_matches(DAMAGED_SUFFIX))).is_some()
    });
    names.sort_unstable();
    names.iter().rev().find_map(|name| {
        let new = if keys(name).is_some() { Sequence::of_key_file } else { Sequence::new };
        let (file, mut buffer) = (disk.open_to_read(name).ok()?, AlignedBuffer::new());
        let mut sequence = new(file.bytes().ok()?);
        let location = read_chunk(&disk.path(name), &*file, &mut sequence, &mut buffer).ok()?;
        Some(read_head(disk, name, &location, buffer.as_slice(), Some(cluster)).ok()?.1)
    })
}

/// Removes the snapshots that are set aside, and the files from before a repair. Returns whether
/// there was such a snapshot.
pub(crate) fn discard_damaged(disk: &dyn Disk) -> io::Result<bool> {
    let mut names = disk.list()?;
    names.retain(|name| name.strip_suffix(DAMAGED_SUFFIX).is_some_and(super::is_named));
    disk.discard_preserved()?;
    names.iter().try_for_each(|name| disk.remove(name))?;
    Ok(!names.is_empty())
}

/// Returns false if a file is certainly not among those from before a repair.
pub(crate) fn may_be_preserved(disk: &dyn Disk, name: &str) -> bool {
    let opened = disk.open_to_read(&format!("{PRESERVED_NAME}/{name}"));
    !opened.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Removes the links that are neither `in_use` nor listed by a key file. Those of a damaged key
/// file stay until a snapshot replaces it, because the other members may be damaged too.
///
/// # Errors
/// An I/O operation failed, or a key file is unreadable. All links then stay.
pub fn remove_unused_links(
    disk: &dyn Disk,
    in_use: impl IntoIterator<Item = u32>,
) -> Result<(), SnapshotError> {
    let names = disk.list().map_err(|source| io_error(disk, "list", "", source))?;
    let mut unused: BTreeSet<u32> = names.iter().filter_map(|it| linked_segment(it)).collect();
    in_use.into_iter().for_each(|number| _ = unused.remove(&number));
    let snapshots =
        names.iter().filter_map(|it| Some((snapshot_index(it).or(keys_index(it))?, it)));
    let (newest, newest_name) = snapshots.max().unzip();
    let has_links = |name: &&String| keys_index(name).is_some() || damaged_index(name) > newest;
    let damaged = names.iter().filter(|name| damaged_index(name).is_some());
    // A snapshot from before a repair does not replace the preserved files.
    if newest_name.is_some_and(|name| !may_be_preserved(disk, name))
        && !damaged.clone().any(|name| has_links(&name))
    {
        disk.discard_preserved().map_err(|it| io_error(disk, "remove", PRESERVED_NAME, it))?;
        for name in damaged {
            disk.remove(name).map_err(|source| io_error(disk, "remove", name, source))?;
        }
    }
    for name in names.iter().filter(has_links) {
        Links::of(disk, name)?.numbers().for_each(|number| _ = unused.remove(&number));
    }
    if !unused.is_empty() {
        // A power failure must not bring back a key file without its links.
        disk.sync_dir().map_err(|source| io_error(disk, "sync the directory of", "", source))?;
    }
    unused.into_iter().map(link_name).try_for_each(|name| {
        disk.remove(&name).map_err(|source| io_error(disk, "remove", &name, source))
    })
}

/// Lets new segments have other numbers than the links.
///
/// # Errors
/// The directory cannot be read.
pub fn skip_linked_numbers(disk: &dyn Disk, files: &ValueFiles) -> Result<(), SnapshotError> {
    let names = disk.list().map_err(|source| io_error(disk, "list", "", source))?;
    names.iter().filter_map(|it| linked_segment(it)).for_each(|it| files.skip_number(it));
    Ok(())
}
