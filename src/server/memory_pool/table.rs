//! The in-memory file through which a machine and its members exchange their memory figures.
//!
//! It is an array of records: the limit, the settings, and the sizes and the residency of each
//! group. A record has three numbers and their XOR, because a read is not atomic with respect to a
//! write.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;

use kvorum_core::Evict;
use kvorum_protocol::shards::{GROUPS_MAX, ROOT};
use rustix::fs::{MemfdFlags, fcntl_get_seals, memfd_create};

use super::division::{Figures, Residency, Sizes, Usage};
use super::settings::{self, Values};

const LIMIT: usize = 0;
const FIRST_SETTING: usize = 1;
const FIRST_GROUP: usize = FIRST_SETTING + settings::COUNT;
const GROUP_RECORDS: usize = 2;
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

    pub(super) fn inherit() -> io::Result<MemoryTable> {
        // This fails for a terminal, a pipe and a file on disk.
        fcntl_get_seals(io::stdin())?;
        Ok(MemoryTable(io::stdin().as_fd().try_clone_to_owned()?.into()))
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
    }

    pub(super) fn publish(&self, group: u32, sizes: Sizes) {
        self.write(first_record(group), sizes);
    }

    pub(super) fn publish_residency(&self, group: u32, residency: Residency) {
        let Residency { demand, floor, counted_floor } = residency;
        self.write(first_record(group) + 1, [demand, floor, counted_floor]);
    }

    fn write(&self, record: usize, [first, second, third]: [u64; 3]) {
        let words = [first, second, third, first ^ second ^ third].map(u64::to_ne_bytes);
        let offset = (record * RECORD_BYTES) as u64;
        if let Err(error) = self.0.write_all_at(words.as_flattened(), offset) {
            log::warn!("cannot update the machine's memory table: {error}");
        }
    }

    /// Returns `None` if the read has failed or has overlapped a write.
    pub(super) fn read(&self, policy: Evict) -> Option<Contents> {
        let mut buffer = [0; (FIRST_GROUP + GROUPS_MAX * GROUP_RECORDS) * RECORD_BYTES];
        let length = self.0.read_at(&mut buffer, 0).ok()?;
        let (words, _) = buffer[..length].as_chunks::<8>();
        let mut records = words.as_chunks::<4>().0.iter().map(|record| {
            let [first, second, third, check] = record.map(u64::from_ne_bytes);
            (first ^ second ^ third == check).then_some([first, second, third])
        });
        let limit = Some(records.next()??[0]).filter(|limit| *limit > 0);
        let (mut settings, mut members) = (Values::default(), Vec::new());
        for (setting, record) in settings.iter_mut().zip(&mut records) {
            let [is_set, value, _] = record?;
            *setting = (is_set > 0).then_some(value);
        }
        let mut residencies = Vec::new();
        for group in (ROOT..).take(records.len().div_ceil(GROUP_RECORDS)) {
            let sizes = records.next()??;
            let [demand, floor, counted_floor] = records.next().unwrap_or(Some([0; 3]))?;
            residencies.extend(
                (demand > 0).then_some((group, Residency { demand, floor, counted_floor })),
            );
            members.extend((sizes[0] > 0).then(|| (group, Usage::new(sizes, policy))));
        }
        Some(Contents { figures: Figures { limit, members }, settings, residencies })
    }
}

fn first_record(group: u32) -> usize {
    FIRST_GROUP + (group - ROOT) as usize * GROUP_RECORDS
}
