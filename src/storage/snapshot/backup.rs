//! Backup files. The backup of one group is its snapshot. That of several groups is a table,
//! followed by one snapshot for each group. In a stream, each snapshot has a table of its own.
//! `FORMAT.md` specifies both.

use std::ops::Range;
use std::path::Path;

use kvorum_core::etcd::{KeyCounter, Totals};
use kvorum_core::state::consul::is_registered;
use kvorum_core::state::store::EncodedItem;
use kvorum_protocol::limits::{CONSUL, DATABASES, ETCD, SETTINGS};
use kvorum_protocol::shards::{
    GROUPS_MAX, Map, Message as _, RECORD_KEY, ROOT, Record, SLOTS, hash_slot,
};

use super::export::items;
use super::{Reader, SnapshotError, Summary, io_error};
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk};

/// The magic number at the start of a backup of several groups.
pub const GROUPS_MAGIC: [u8; 4] = *b"KVG1";

/// The size of the table's magic number, checksum and count.
const TABLE_HEADER_BYTES: usize = 12;

/// The size of a group's number and the length of its snapshot.
const ROW_BYTES: usize = 12;

/// The size of the SHA-256 digest that `etcdctl snapshot save` requires after a snapshot.
const DIGEST_BYTES: u64 = 32;

/// The location of a snapshot in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    /// The group according to the table; `None` if the file is a single snapshot.
    pub group: Option<u32>,
    pub(super) extent: Range<u64>,
}

/// A verified snapshot of a backup.
#[derive(Clone, Debug)]
pub struct Verified {
    /// Its location.
    pub section: Section,
    /// Its totals. The keys of slots that the group does not own are not counted.
    pub summary: Summary,
    /// The group's map, if the store is sharded.
    pub map: Option<Map>,
    /// The size of the etcd keyspace, if that has been written.
    pub etcd: Option<Totals>,
    /// The number of records of Consul's catalog and sessions.
    pub consul_records: u64,
}

/// Returns the table for these group numbers and snapshot lengths. Its size depends only on their
/// count.
///
/// # Panics
/// If there are more than [`GROUPS_MAX`].
#[must_use]
pub fn encode_table(groups: &[(u32, u64)]) -> Vec<u8> {
    assert!(groups.len() <= GROUPS_MAX, "a map is limited");
    let count = u32::try_from(groups.len()).expect("the count is limited");
    let mut table = [GROUPS_MAGIC, [0; 4], count.to_le_bytes()].concat();
    for (group, bytes) in groups {
        table.extend(group.to_le_bytes());
        table.extend(bytes.to_le_bytes());
    }
    table.resize(table_bytes(groups.len()), 0);
    let crc = crc32fast::hash(&table[8..]);
    table[4..8].copy_from_slice(&crc.to_le_bytes());
    table
}

fn table_bytes(groups: usize) -> usize {
    (TABLE_HEADER_BYTES + groups * ROW_BYTES).next_multiple_of(BLOCK_BYTES)
}

/// Decodes the table at `offset` of a file of `file_bytes`.
fn decode_table(start: &[u8], offset: u64, file_bytes: u64) -> Result<Vec<Section>, &'static str> {
    let word = |at: usize| Some(u32::from_le_bytes(*start.get(at..)?.first_chunk()?));
    let count = word(8).map(|count| count as usize).filter(|it| (1..=GROUPS_MAX).contains(it));
    let table = count.and_then(|count| start.get(..table_bytes(count)));
    let table = table.filter(|table| word(4) == Some(crc32fast::hash(&table[8..])));
    let (count, table) = count.zip(table).ok_or("the table of groups is corrupt")?;
    let (mut sections, mut end) = (Vec::new(), offset + table.len() as u64);
    for row in table[TABLE_HEADER_BYTES..].as_chunks::<ROW_BYTES>().0.iter().take(count) {
        let group = u32::from_le_bytes(*row.first_chunk().expect("a row has 12 bytes"));
        let bytes = u64::from_le_bytes(*row.last_chunk().expect("a row has 12 bytes"));
        if !bytes.is_multiple_of(BLOCK_BYTES as u64) {
            return Err("the table of groups is corrupt");
        }
        sections.push(Section { group: Some(group), extent: end..end.saturating_add(bytes) });
        end = end.saturating_add(bytes);
    }
    if end <= file_bytes { Ok(sections) } else { Err("the file is truncated") }
}

/// Locates the snapshots in a backup, and reads none of them. There is at least one.
///
/// # Errors
/// The file is unreadable, or its table is corrupt.
pub fn sections(disk: &dyn Disk, name: &str) -> Result<Vec<Section>, SnapshotError> {
    map_sections(disk, name, Ok)
}

/// Passes each section to `visit`, before it reads anything after that section.
fn map_sections<T>(
    disk: &dyn Disk,
    name: &str,
    mut visit: impl FnMut(Section) -> Result<T, SnapshotError>,
) -> Result<Vec<T>, SnapshotError> {
    let io = |source| io_error(disk, "read", name, source);
    let invalid = |fault| SnapshotError::Table { path: disk.path(name), fault };
    let file = super::open(disk, name)?;
    let (file_bytes, mut offset, mut results) = (file.bytes().map_err(io)?, 0, Vec::new());
    while offset < file_bytes || offset == 0 {
        let mut start = AlignedBuffer::new();
        start.extend_zeros(table_bytes(GROUPS_MAX));
        let found = file.read_at(offset, start.as_mut_slice()).map_err(io)?;
        start.truncate(found);
        if !start.as_slice().starts_with(&GROUPS_MAGIC) && offset == 0 {
            let has_digest = file_bytes % BLOCK_BYTES as u64 == DIGEST_BYTES;
            let end = if has_digest { file_bytes - DIGEST_BYTES } else { file_bytes };
            return Ok(vec![visit(Section { group: None, extent: 0..end })?]);
        } else if !start.as_slice().starts_with(&GROUPS_MAGIC) || results.len() >= GROUPS_MAX {
            return Err(invalid("unexpected data follows the last group"));
        }
        for section in decode_table(start.as_slice(), offset, file_bytes).map_err(invalid)? {
            offset = section.extent.end;
            results.push(visit(section)?);
        }
    }
    Ok(results)
}

/// Verifies every byte of a backup, and that its groups together own each slot exactly once.
///
/// # Errors
/// The first fault in the file.
pub fn verify_backup(disk: &dyn Disk, name: &str) -> Result<Vec<Verified>, SnapshotError> {
    let groups = map_sections(disk, name, |section| verify_section(disk, name, section))?;
    check_ownership(&disk.path(name), &groups).map(|()| groups)
}

/// Checks that the groups of a backup together own each slot exactly once.
///
/// # Errors
/// A group is missing, or does not fit the others.
pub fn check_ownership(path: &Path, groups: &[Verified]) -> Result<(), SnapshotError> {
    let maps = groups.iter().filter_map(|it| Some((it.section.group?, it.map.as_ref())));
    let mismatch = first_mismatch(&maps.collect::<Vec<_>>());
    mismatch.map_or(Ok(()), |group| Err(SnapshotError::Ownership { path: path.to_owned(), group }))
}

fn verify_section(
    disk: &dyn Disk,
    name: &str,
    section: Section,
) -> Result<Verified, SnapshotError> {
    let mut reader = Reader::open_section(disk, name, &section)?;
    let (mut etcd, mut consul_records) = (KeyCounter::default(), 0);
    // The record can come after the keys.
    let (mut map, mut keys_by_slot) = (None, vec![0_u64; SLOTS.into()]);
    while let Some(chunk) = reader.next_chunk()? {
        for item in items(&chunk) {
            if item.is_key() && item.fields.database < DATABASES {
                keys_by_slot[usize::from(hash_slot(item.key))] += 1;
            } else if item.fields.database == ETCD {
                etcd.read(item.key, item.value);
            } else if item.fields.database == CONSUL && is_registered(item.key) {
                consul_records += 1;
            } else if let Some(record) = record_in(&item) {
                map = Some(record.map);
            }
        }
    }
    let mut summary = reader.summary();
    if let Some(map) = &map {
        summary.keys = map.slots_of(map.own).iter().map(|it| keys_by_slot[usize::from(it)]).sum();
    }
    Ok(Verified { section, summary, map, etcd: etcd.totals(), consul_records })
}

/// Returns the record of a group, if that is the item's value.
pub(super) fn record_in(item: &EncodedItem<'_>) -> Option<Record> {
    let is_record = item.fields.database == SETTINGS && item.key == RECORD_KEY;
    is_record.then(|| Record::decode(item.value).ok())?.filter(|record| record.map.is_valid())
}

/// Returns a group that is missing, or whose map does not fit that of the root.
///
/// The root's map names one owner for each slot. If every group agrees with it about its own
/// slots, each slot is in exactly one snapshot. No map may contain a later move either, because
/// its claim would override the true one after a restore.
fn first_mismatch(groups: &[(u32, Option<&Map>)]) -> Option<u32> {
    let &(ROOT, Some(root)) = groups.first()? else { return Some(ROOT) };
    let is_present = |number| groups.binary_search_by_key(number, |group| group.0).is_ok();
    let numbers = root.groups.iter().map(|group| &group.number);
    let mut numbers = numbers.chain(root.claims.iter().map(|claim| &claim.group));
    let expected = owners(root);
    let fits = |number: u32, map: &Map| {
        let agrees = |(own, root): (&(u32, u64), &(u32, u64))| match [own.0, root.0] {
            owners if owners.contains(&number) => own == root,
            _ => own.1 <= root.1,
        };
        (map.store, map.own) == (root.store, number)
            && owners(map).iter().zip(&expected).all(agrees)
    };
    let repeated = groups.windows(2).find(|pair| pair[0].0 >= pair[1].0).map(|pair| pair[1].0);
    let unfit = || groups.iter().find(|(number, map)| !map.is_some_and(|map| fits(*number, map)));
    repeated
        .or_else(|| numbers.find(|number| !is_present(number)).copied())
        .or_else(|| unfit().map(|group| group.0))
}

/// Returns the owner and the epoch of each slot.
fn owners(map: &Map) -> Vec<(u32, u64)> {
    let mut owners = vec![(ROOT, 0); SLOTS.into()];
    for claim in &map.claims {
        claim.slots().for_each(|slot| owners[usize::from(slot)] = (claim.group, claim.epoch));
    }
    owners
}

#[cfg(test)]
mod tests {
    use std::io;

    use kvorum_protocol::shards::Group;

    use super::*;
    use crate::disk::SingleFile;

    /// Returns the map of one of three groups after moves of slots to groups.
    fn map(own: u32, moves: &[(&str, u32)]) -> Map {
        let groups = (1..=3).map(|number| Group { number, ..Group::default() }).collect();
        let mut map = Map { own, groups, ..Map::new(7, Group::default()) };
        for (epoch, (slots, group)) in (1..).zip(moves) {
            map.assign(&slots.parse().unwrap(), *group, epoch);
        }
        map
    }

    #[test]
    fn snapshots_fit_only_if_no_move_separates_them() {
        let moves = [("0-99", 2), ("0-9", 3), ("0-9", 2)];
        // The number of moves that each group has applied.
        let mismatch = |applied: [usize; 3]| {
            let maps = [1, 2, 3].map(|own| map(own, &moves[..applied[own as usize - 1]]));
            first_mismatch(&maps.each_ref().map(|map| (map.own, Some(map))))
        };
        for applied in [[0, 0, 0], [1, 1, 0], [2, 2, 2], [3, 3, 3]] {
            assert_eq!(mismatch(applied), None, "{applied:?}");
        }
        assert_eq!(mismatch([1, 0, 0]), Some(2), "no group has the slots");
        assert_eq!(mismatch([0, 1, 0]), Some(2), "two groups have them");
        assert_eq!(mismatch([1, 3, 1]), Some(2), "they have left and returned");
        assert_eq!(mismatch([1, 1, 3]), Some(3), "a group knows of a later move");
    }

    #[test]
    fn all_groups_must_be_present_once_and_of_one_store() {
        let [one, two, three] = [1, 2, 3].map(|own| map(own, &[]));
        let foreign = Map { store: 8, ..three.clone() };
        let [one, two, three] = [(1, Some(&one)), (2, Some(&two)), (3, Some(&three))];
        assert_eq!(first_mismatch(&[two, three]), Some(1));
        assert_eq!(first_mismatch(&[one, three]), Some(2));
        assert_eq!(first_mismatch(&[one, two, two, three]), Some(2));
        for wrong in [None, two.1, Some(&foreign)] {
            assert_eq!(first_mismatch(&[one, two, (3, wrong)]), Some(3));
        }
    }

    #[test]
    fn a_table_is_checked_against_its_checksum_and_the_file() {
        let table = encode_table(&[(1, 8192), (4, 4096)]);
        let sections = decode_table(&table, 0, 16_384).unwrap();
        assert_eq!(sections[1], Section { group: Some(4), extent: 12_288..16_384 });
        assert!(decode_table(&table, 0, 12_288).is_err());
        let longer = io::Cursor::new([&table[..], &[0; 12_289]].concat());
        let error = super::sections(&SingleFile::of_stream("-".into(), 16_385, longer), "");
        assert!(error.unwrap_err().to_string().contains("unexpected data follows"));
        for at in (4..40).chain([4095]) {
            let mut damaged = table.clone();
            damaged[at] ^= 0x10;
            assert!(decode_table(&damaged, 0, 16_384).is_err(), "{at}");
            assert!(decode_table(&table[..at], 0, 16_384).is_err(), "{at}");
        }
    }
}
