//! The in-memory file through which a machine and its members exchange their memory figures.
//!
//! It is an array of records: the limit, the reserve, and the usage of each group. A record has two
//! numbers and their XOR, because a read is not atomic with respect to a write.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;

use kvorum_protocol::shards::{GROUPS_MAX, ROOT};
use rustix::fs::{MemfdFlags, fcntl_get_seals, memfd_create};

use super::division::{Figures, Usage};

const LIMIT: u32 = 0;
const RESERVE: u32 = 1;
const FIRST_GROUP: u32 = 2;
const RECORD_BYTES: usize = 24;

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
        table.set_reserve(false);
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
        self.read()?.limit
    }

    pub(super) fn set_limit(&self, limit: Option<u64>) {
        self.write(LIMIT, limit.unwrap_or(0), 0);
    }

    /// Sets whether the members leave space for one more, because another machine has more members.
    pub fn set_reserve(&self, has_reserve: bool) {
        self.write(RESERVE, has_reserve.into(), 0);
    }

    /// Releases the memory of a removed member. A member that only restarts keeps its memory.
    pub fn release(&self, group: u32) {
        self.publish(group, Usage::default());
    }

    pub(super) fn publish(&self, group: u32, usage: Usage) {
        self.write(FIRST_GROUP + group - ROOT, usage.fixed, usage.evictable);
    }

    fn write(&self, record: u32, first: u64, second: u64) {
        let words = [first, second, first ^ second].map(u64::to_ne_bytes);
        let offset = u64::from(record) * RECORD_BYTES as u64;
        if let Err(error) = self.0.write_all_at(words.as_flattened(), offset) {
            log::warn!("cannot update the machine's memory table: {error}");
        }
    }

    /// Returns `None` if the read has failed or has overlapped a write.
    pub(super) fn read(&self) -> Option<Figures> {
        let mut buffer = [0; (FIRST_GROUP as usize + GROUPS_MAX) * RECORD_BYTES];
        let length = self.0.read_at(&mut buffer, 0).ok()?;
        let (words, _) = buffer[..length].as_chunks::<8>();
        let mut records = words.as_chunks::<3>().0.iter().map(|record| {
            let [first, second, check] = record.map(u64::from_ne_bytes);
            (first ^ second == check).then_some((first, second))
        });
        let limit = Some(records.next()??.0).filter(|limit| *limit > 0);
        let (has_reserve, mut members) = (records.next()??.0 > 0, Vec::new());
        for (group, record) in (ROOT..).zip(records) {
            let (fixed, evictable) = record?;
            members.extend((fixed > 0).then_some((group, Usage { fixed, evictable })));
        }
        Some(Figures { limit, has_reserve, members })
    }
}
