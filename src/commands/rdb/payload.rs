//! The footer of a payload: the RDB version (`u16`), then the CRC-64 of everything before it. Both
//! are little-endian.

use crc::{CRC_64_REDIS, Crc, Digest, Table};

use super::{Error, Result};

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The checksum of bytes that arrive in parts.
#[derive(Clone)]
pub struct Checksum(Digest<'static, u64, Table<16>>);

impl Default for Checksum {
    fn default() -> Self {
        Checksum(CHECKSUM.digest())
    }
}

impl Checksum {
    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the checksum so far, as it is stored.
    #[must_use]
    pub fn bytes(&self) -> [u8; 8] {
        self.0.clone().finalize().to_le_bytes()
    }
}

/// An RDB version. A server rejects a payload whose version is newer than its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u16);

impl Version {
    pub(super) const REDIS_5: Self = Self(9);
    pub(super) const REDIS_7_0: Self = Self(10);
    pub(super) const REDIS_7_4: Self = Self(12);
    pub(super) const REDIS_8_8: Self = Self(14);
    /// Valkey shares the versions and the types of Redis up to Redis 7.2, and has its own since.
    pub const VALKEY_9: Self = Self(80);

    /// Returns the latest version up to this one that the decoders know. Later versions add type
    /// bytes, and never change the meaning of one.
    #[must_use]
    pub fn known(self) -> Version {
        if self >= Version::VALKEY_9 { Version::VALKEY_9 } else { self.min(Version::REDIS_8_8) }
    }
}

/// Verifies the checksum, and returns the content before the footer and the version.
pub fn unseal(payload: &[u8]) -> Result<(&[u8], Version)> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(Error::Footer)?;
    let (content, version) = checked.split_last_chunk().ok_or(Error::Footer)?;
    if CHECKSUM.checksum(checked) != u64::from_le_bytes(*checksum) {
        return Err(Error::Footer);
    }
    Ok((content, Version(u16::from_le_bytes(*version))))
}

/// Like [`unseal`], but rejects an unknown version.
pub(super) fn open(payload: &[u8]) -> Result<(&[u8], Version)> {
    let (content, version) = unseal(payload)?;
    if version == version.known() { Ok((content, version)) } else { Err(Error::Footer) }
}

/// Appends the footer.
#[must_use]
pub fn seal(mut content: Vec<u8>, version: Version) -> Vec<u8> {
    content.extend(version.0.to_le_bytes());
    content.extend(CHECKSUM.checksum(&content).to_le_bytes());
    content
}
