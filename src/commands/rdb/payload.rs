//! The footer of a payload: the RDB version (`u16`), then the CRC-64 of everything before it. Both
//! are little-endian.

use crc::{CRC_64_REDIS, Crc, Table};

use super::{Error, Result};

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// An RDB version. A server rejects a payload whose version is newer than its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version(u16);

impl Version {
    pub(super) const REDIS_5: Self = Self(9);
    pub(super) const REDIS_7_0: Self = Self(10);
    pub(super) const REDIS_7_4: Self = Self(12);
    pub(super) const REDIS_8_8: Self = Self(14);
    /// Valkey shares the versions and the types of Redis up to Redis 7.2, and has its own since.
    pub(super) const VALKEY_9: Self = Self(80);
}

/// Verifies the footer, and returns the content before it and the version.
pub(super) fn open(payload: &[u8]) -> Result<(&[u8], Version)> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(Error::Footer)?;
    let (content, version) = checked.split_last_chunk().ok_or(Error::Footer)?;
    let version = Version(u16::from_le_bytes(*version));
    let is_known = version <= Version::REDIS_8_8 || version == Version::VALKEY_9;
    if !is_known || CHECKSUM.checksum(checked) != u64::from_le_bytes(*checksum) {
        return Err(Error::Footer);
    }
    Ok((content, version))
}

/// Appends the footer.
pub(super) fn seal(mut content: Vec<u8>, version: Version) -> Vec<u8> {
    content.extend(version.0.to_le_bytes());
    content.extend(CHECKSUM.checksum(&content).to_le_bytes());
    content
}
