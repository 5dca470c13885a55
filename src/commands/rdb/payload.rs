//! The footer of a payload: the RDB version (`u16`), then the CRC-64 of everything before it. Both
//! are little-endian.

use crc::{CRC_64_REDIS, Crc, Digest, Table};
use kvorum_protocol::cluster_version::Rules;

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
    const REDIS_8_10: Self = Self(15);
    /// Valkey shares the versions and the types of Redis up to Redis 7.2, and has its own since.
    pub const VALKEY_9: Self = Self(80);
    const VALKEY_9_2: Self = Self(81);

    /// Returns the latest version up to this one that every cluster version accepts. Later versions
    /// add type bytes, and never change the meaning of one.
    #[must_use]
    pub fn portable(self) -> Version {
        if self >= Version::VALKEY_9 { Version::VALKEY_9 } else { self.min(Version::REDIS_8_8) }
    }

    /// Whether it may have types that the decoders do not know.
    #[must_use]
    pub fn is_future(self) -> bool {
        self > if self >= Version::VALKEY_9 { Version::VALKEY_9_2 } else { Version::REDIS_8_10 }
    }

    /// Whether it has the hash templates of Redis.
    #[must_use]
    pub fn has_templates(self) -> bool {
        (Version::REDIS_8_10..Version::VALKEY_9).contains(&self)
    }

    /// Whether it has the path hashes of Valkey.
    #[must_use]
    pub fn has_path_hashes(self) -> bool {
        self >= Version::VALKEY_9_2
    }
}

/// Returns the content before the footer, the version and the stored checksum.
fn split(payload: &[u8]) -> Result<(&[u8], Version, u64)> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(Error::Footer)?;
    let (content, version) = checked.split_last_chunk().ok_or(Error::Footer)?;
    Ok((content, Version(u16::from_le_bytes(*version)), u64::from_le_bytes(*checksum)))
}

fn checksum_of(payload: &[u8]) -> u64 {
    CHECKSUM.checksum(&payload[..payload.len() - size_of::<u64>()])
}

/// Verifies the checksum, and returns the content before the footer and the version. Redis writes
/// zeros for no checksum.
pub fn unseal(payload: &[u8]) -> Result<(&[u8], Version)> {
    let (content, version, checksum) = split(payload)?;
    let is_valid = checksum == 0 || checksum == checksum_of(payload);
    if is_valid { Ok((content, version)) } else { Err(Error::Footer) }
}

/// Whether a payload has a checksum, and a version that every cluster version accepts.
#[must_use]
pub fn is_portable(payload: &[u8]) -> bool {
    split(payload).is_ok_and(|(_, version, checksum)| {
        version == version.portable() && (checksum != 0 || checksum_of(payload) == 0)
    })
}

/// Like [`unseal`], but accepts only what a cluster version does.
pub(super) fn open(payload: &[u8], rules: Rules) -> Result<(&[u8], Version)> {
    if rules.restores_any_version || is_portable(payload) {
        unseal(payload)
    } else {
        Err(Error::Footer)
    }
}

/// Appends the footer.
#[must_use]
pub fn seal(mut content: Vec<u8>, version: Version) -> Vec<u8> {
    content.extend(version.0.to_le_bytes());
    content.extend(CHECKSUM.checksum(&content).to_le_bytes());
    content
}
