//! The limits that the members of a group exchange.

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
}
