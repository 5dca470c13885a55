//! The limits that the members of a group exchange.

use crate::delays::Delay;

/// The limits that a member reports to the others, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Capacity {
    /// The size of the data for which its disks have space.
    #[prost(uint64, optional, tag = 1)]
    pub disk: Option<u64>,
    /// The limit of its floor.
    #[prost(uint64, optional, tag = 2)]
    pub floor: Option<u64>,
    /// The highest `disk` that a quorum of working voters has, according to the last leader.
    #[prost(uint64, optional, tag = 3)]
    pub quorum_disk: Option<u64>,
    /// The limits of its machine, for placement.
    #[prost(message, required, tag = 4)]
    pub host: HostLimits,
    /// The capacity of its log, while that cannot grow.
    #[prost(uint64, optional, tag = 5)]
    pub log: Option<u64>,
    /// The discriminant of the reason for which it delays writes, while it is the leader.
    #[prost(uint32, optional, tag = 6)]
    pub delay_number: Option<u32>,
    /// The size of the data that cannot be cold, in whole MiB, while it is the leader.
    #[prost(uint64, tag = 7)]
    pub floor_size: u64,
}

impl Capacity {
    /// Returns the reason for which the member delays writes, if this release knows it.
    pub(crate) fn delay(self) -> Option<Delay> {
        Delay::ALL.get(self.delay_number? as usize).copied()
    }
}

/// The limits that all members of a machine share, in bytes, and the print of its secret.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct HostLimits {
    /// The free space on its fullest disk.
    #[prost(uint64, optional, tag = 1)]
    pub disk_free: Option<u64>,
    /// The size of the data for which its disks have space.
    #[prost(uint64, optional, tag = 2)]
    pub disk: Option<u64>,
    /// Its `--resident-max`.
    #[prost(uint64, optional, tag = 3)]
    pub floor: Option<u64>,
    /// A few bits of a hash of its secret, by which machines with different secrets are found.
    #[prost(uint32, optional, tag = 4)]
    pub secret_hash: Option<u32>,
    /// Its use of the file system of the data directory.
    #[prost(message, required, tag = 5)]
    pub data_files: FileUse,
    /// Its use of the file system of the value files.
    #[prost(message, required, tag = 6)]
    pub value_files: FileUse,
}

/// A machine's use of a file system, which other members of its group may share.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct FileUse {
    /// A hash of the kernel's boot ID and the device, or 0 if it is unknown.
    #[prost(uint64, tag = 1)]
    pub file_system: u64,
    /// The space that its files take.
    #[prost(uint64, tag = 2)]
    pub bytes: u64,
}
