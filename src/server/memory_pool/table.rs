//! The in-memory file through which a machine and its members exchange the use of memory and disks.
//!
//! It is an array of records: the limit, the settings, and for each group its sizes, its residency,
//! its needs of disk space and its file systems. A record has three numbers and their XOR, because
//! a read is not atomic with respect to a write. A sparse area for the *board* precedes the array.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;

use kvorum_core::Evict;
use kvorum_protocol::shards::ROOT;
use rustix::fs::{MemfdFlags, fcntl_get_seals, memfd_create};

use super::division::{Figures, Residency, Sizes, Usage};
use super::settings::{self, Values};
use crate::disk_meter::{FileSystem, Measurement};

/// The size of the board, on which one member shares its checks of the other machines.
pub const BOARD_BYTES: usize = 1 << 20;

const LIMIT: usize = 0;
const FIRST_SETTING: usize = 1;
const FIRST_GROUP: usize = FIRST_SETTING + settings::COUNT;
const GROUP_RECORDS: usize = 9;
const RECORD_BYTES: usize = 32;

pub(super) struct Contents {
    pub figures: Figures,
    pub settings: Values,
    /// The members with `--resident-max`, by group.
    pub residencies: Vec<(u32, Residency)>,
}

/// A machine's memory limit, and the memory that each of its members uses.
#[derive(Debug)]
pub struct MemoryTable(File);

impl MemoryTable {
    /// Creates the table of a machine.
    ///
    /// # Errors
    /// A system call fails.
    pub fn create(limit: Option<u64>) -> io::Result<MemoryTable> {
        let table = MemoryTable(memfd_create(c"kvorum-memory", MemfdFlags::CLOEXEC)?.into());
        table.set_limit(limit);
        Ok(table)
    }

    /// Returns the file that a member must get as its standard input.
    ///
    /// # Errors
    /// The process has no free file descriptor.
    pub fn for_member(&self) -> io::Result<File> {
        self.0.try_clone()
    }

    pub(crate) fn inherit() -> io::Result<MemoryTable> {
        // This fails for a terminal, a pipe and a file on disk.
        fcntl_get_seals(io::stdin())?;
        Ok(MemoryTable(io::stdin().as_fd().try_clone_to_owned()?.into()))
    }

    pub(crate) fn duplicate(&self) -> io::Result<MemoryTable> {
        self.0.try_clone().map(MemoryTable)
    }

    /// Reads a part of the board. Its checksum detects a failure.
    pub(crate) fn read_board(&self, offset: usize, bytes: &mut [u8]) {
        _ = self.0.read_exact_at(bytes, offset as u64);
    }

    pub(crate) fn write_board(&self, bytes: &[u8]) {
        assert!(bytes.len() <= BOARD_BYTES, "the number of rows is limited");
        self.write_at(0, bytes);
    }

    /// Returns the machine's limit, which `CONFIG SET` may have changed.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        self.read(Evict::None)?.figures.limit
    }

    pub(super) fn set_limit(&self, limit: Option<u64>) {
        self.write(LIMIT, [limit.unwrap_or(0), 0, 0]);
    }

    pub(super) fn set(&self, position: usize, value: u64) {
        self.write(FIRST_SETTING + position, [1, value, 0]);
    }

    /// Releases the memory of a removed member. A member that only restarts keeps its memory.
    pub fn release(&self, group: u32) {
        self.publish(group, Sizes::default());
        self.publish_residency(group, Residency::default());
        self.publish_disk_needs(group, [0; 2]);
        self.publish_disks(group, Measurement::default());
    }

    /// Passes the figures of its file systems to a member.
    pub fn publish_disks(&self, group: u32, [data, values]: Measurement) {
        // A reader ignores the measurement until the last of these records is written.
        for (at, it) in [(6, data), (7, values)] {
            self.write(first_record(group) + at, [it.files, it.held, it.lacks_inodes.into()]);
        }
        self.write(first_record(group) + 5, [data.size, values.size, data.unfreed]);
        self.write(first_record(group) + 4, [values.device, values.free, values.capacity]);
        self.write(first_record(group) + 3, [data.device, data.free, data.capacity]);
    }

    pub(crate) fn publish_disk_needs(&self, group: u32, [data, values]: [u64; 2]) {
        self.write(first_record(group) + 2, [data, values, 0]);
    }

    pub(super) fn publish(&self, group: u32, sizes: Sizes) {
        self.write(first_record(group) + 8, [sizes.caches, 0, 0]);
        self.write(first_record(group), [sizes.total, sizes.keys, sizes.volatile]);
    }

    pub(super) fn publish_residency(&self, group: u32, residency: Residency) {
        let Residency { demand, floor, counted_floor } = residency;
        self.write(first_record(group) + 1, [demand, floor, counted_floor]);
    }

    fn write(&self, record: usize, [first, second, third]: [u64; 3]) {
        let words = [first, second, third, first ^ second ^ third].map(u64::to_ne_bytes);
        self.write_at(offset_of(record), words.as_flattened());
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) {
        if let Err(error) = self.0.write_all_at(bytes, offset) {
            log::warn!("cannot update the machine's memory table: {error}");
        }
    }

    /// Returns `None` if the read has failed or has overlapped a write.
    fn records(&self) -> Option<Vec<[u64; 3]>> {
        let (mut records, mut buffer) = (Vec::new(), [0; 128 * RECORD_BYTES]);
        loop {
            let length = self.0.read_at(&mut buffer, offset_of(records.len())).ok()?;
            for record in buffer[..length].as_chunks::<8>().0.as_chunks::<4>().0 {
                let [first, second, third, check] = record.map(u64::from_ne_bytes);
                records.push((first ^ second ^ third == check).then_some([first, second, third])?);
            }
            if length < buffer.len() {
                let groups = records.len().saturating_sub(FIRST_GROUP).div_ceil(GROUP_RECORDS);
                records.resize(FIRST_GROUP + groups * GROUP_RECORDS, [0; 3]);
                return Some(records);
            }
        }
    }

    /// Returns the group, the file systems and the needs of each member.
    pub(crate) fn read_disks(&self) -> Option<Vec<(u32, Measurement, [u64; 2])>> {
        let system = |[device, free, capacity]: [u64; 3], size, unfreed, rest: [u64; 3]| {
            let [files, held, lacks_inodes] = rest;
            let lacks_inodes = lacks_inodes > 0;
            FileSystem { device, size, free, capacity, unfreed, files, held, lacks_inodes }
        };
        let records = self.records()?;
        let members = groups(&records).filter_map(|(group, records)| {
            let [_, _, needs, data, values, sizes, data_files, value_files, _] = records;
            let systems = [
                system(data, sizes[0], sizes[2], data_files),
                system(values, sizes[1], 0, value_files),
            ];
            (data != [0; 3]).then_some((group, systems, [needs[0], needs[1]]))
        });
        Some(members.collect())
    }

    pub(super) fn read(&self, policy: Evict) -> Option<Contents> {
        let records = self.records()?;
        let limit = Some(records[LIMIT][0]).filter(|limit| *limit > 0);
        let (mut settings, mut members) = (Values::default(), Vec::new());
        for (setting, [is_set, value, _]) in settings.iter_mut().zip(&records[FIRST_SETTING..]) {
            *setting = (*is_set > 0).then_some(*value);
        }
        let mut residencies = Vec::new();
        for (group, [[total, keys, volatile], residency, .., [caches, ..]]) in groups(&records) {
            let [demand, floor, counted_floor] = residency;
            residencies.extend(
                (demand > 0).then_some((group, Residency { demand, floor, counted_floor })),
            );
            let sizes = Sizes { total, keys, volatile, caches };
            members.extend((total > 0).then(|| (group, Usage::new(sizes, policy))));
        }
        Some(Contents { figures: Figures { limit, members }, settings, residencies })
    }
}

fn groups(records: &[[u64; 3]]) -> impl Iterator<Item = (u32, [[u64; 3]; GROUP_RECORDS])> {
    (ROOT..).zip(records[FIRST_GROUP..].as_chunks().0.iter().copied())
}

fn offset_of(record: usize) -> u64 {
    (BOARD_BYTES + record * RECORD_BYTES) as u64
}

fn first_record(group: u32) -> usize {
    FIRST_GROUP + (group - ROOT) as usize * GROUP_RECORDS
}
