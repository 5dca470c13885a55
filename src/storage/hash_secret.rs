//! Persists the key table's hash secret in the file `hash-secret`, so that a `SCAN` cursor survives
//! a restart. Snapshots, which clients may read, omit the secret, and compaction may drop its log
//! entry.

use std::io;

use kvorum_core::state::store::HashSecret;

use crate::disk::Disk;

const NAME: &str = "hash-secret";

const TMP_NAME: &str = "hash-secret.tmp";

const SECRET_BYTES: usize = 16;

/// Reads the last used secret. `None` if the file is missing or damaged; a running `SCAN` must then
/// restart.
pub fn read(disk: &dyn Disk) -> Option<HashSecret> {
    let bytes = disk.read(NAME).ok()?;
    let (secret, crc) = bytes.split_first_chunk::<SECRET_BYTES>()?;
    let is_whole = crc == crc32fast::hash(secret).to_le_bytes();
    is_whole.then(|| HashSecret(u128::from_le_bytes(*secret)))
}

/// Makes the secret durable, unless it is already stored.
///
/// # Errors
/// An I/O operation fails.
pub fn keep(disk: &dyn Disk, secret: HashSecret) -> io::Result<()> {
    if read(disk) == Some(secret) {
        return Ok(());
    }
    let secret = secret.0.to_le_bytes();
    let bytes = [&secret[..], &crc32fast::hash(&secret).to_le_bytes()].concat();
    disk.replace_file(TMP_NAME, NAME, &bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::FileDisk;

    #[test]
    fn a_secret_round_trips_and_a_damaged_one_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(directory.path(), false).unwrap();
        assert_eq!(read(&disk), None, "nothing is kept");
        let secret = HashSecret(7);
        keep(&disk, secret).unwrap();
        keep(&disk, secret).unwrap();
        assert_eq!(read(&disk), Some(secret));
        disk.write_file(NAME, b"something else of another length").unwrap();
        assert_eq!(read(&disk), None);
    }
}
