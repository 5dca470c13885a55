//! Reads backups and archives from buckets and from standard input.

use std::env;
use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_bucket::{Address, Bucket, Download, ErrorKind, Retries};
use kvorum_storage::archive::{ArchiveError, Buckets, is_archive};
use kvorum_storage::disk::SingleFile;

use crate::Error;
use crate::output::{Progress, warn};

/// The name of standard input or output.
pub(crate) const STANDARD: &str = "-";

/// A restore outlasts an outage of the bucket that is this long.
const PATIENCE: Duration = Duration::from_secs(5 * 60);

const BUFFER_BYTES: usize = 1 << 20;

/// Parses an argument that may be the address of a bucket.
pub(crate) fn address_of(path: &Path) -> Result<Option<Address>, Error> {
    Address::parse(path).map_err(|form| Error::Refused(format!("invalid address: expected {form}")))
}

pub(crate) fn open_bucket(address: &Address) -> Result<Bucket, ArchiveError> {
    let report = |error: &_| warn(format_args!("retrying: {error}"));
    Ok(Bucket::open(address, Retries { patience: PATIENCE, report })?)
}

/// Whether the form of an argument excludes an object.
pub(crate) fn is_prefix(path: &Path, address: &Address) -> bool {
    address.name().is_empty() || path.as_os_str().as_encoded_bytes().ends_with(b"/")
}

/// Whether an argument names an archive, and not a backup or a data directory.
pub(crate) fn names_archive(path: &Path) -> Result<bool, Error> {
    let Some(address) = address_of(path)? else { return Ok(is_archive(path)) };
    if is_prefix(path, &address) {
        return Ok(true);
    }
    let bucket = open_bucket(&address)?;
    let is_object = match bucket.size(&address) {
        Ok(size) => size.is_some(),
        // A policy may allow listings only below the address, or none.
        Err(error) if error.kind == ErrorKind::Denied => bucket.download(&address).is_ok(),
        Err(error) => return Err(ArchiveError::from(error).into()),
    };
    if is_object && bucket.directories(&address, "").is_ok_and(|names| !names.is_empty()) {
        return Err(Error::Refused(format!(
            "{address} is both an object and a prefix; add / for the archive, or rename the object"
        )));
    }
    Ok(!is_object)
}

/// The directory for downloads. Their files have no names, so that none is left behind.
#[derive(Clone)]
pub(crate) struct Downloads(pub PathBuf);

impl Downloads {
    /// Uses `$TMPDIR`, or else `/var/tmp`, because `/tmp` is often in memory.
    pub fn temporary() -> Downloads {
        Downloads(
            env::var_os("TMPDIR").filter(|it| !it.is_empty()).unwrap_or("/var/tmp".into()).into(),
        )
    }

    /// Copies a stream to a temporary file, and shows the progress.
    pub fn copy(
        &self,
        label: &Path,
        mut input: impl Read,
        total: Option<u64>,
    ) -> Result<SingleFile, ArchiveError> {
        let path = self.0.join(format!(".kvorum-{:016x}.download", rand::random::<u64>()));
        let path = &path;
        let failed = |action| move |source| ArchiveError::Io { action, path: path.clone(), source };
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(path);
        let mut file =
            file.and_then(|it| fs::remove_file(path).map(|()| it)).map_err(failed("create"))?;
        let free = rustix::fs::fstatvfs(&file)
            .map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize));
        if let Some(total) = total.filter(|total| *total > free) {
            let message = format!(
                "it has {} MiB, but {} has only {} MiB free",
                total.div_ceil(1 << 20),
                self.0.display(),
                free >> 20
            );
            let source = io::Error::new(io::ErrorKind::StorageFull, message);
            return Err(ArchiveError::Io { action: "download", path: label.to_owned(), source });
        }
        let (mut progress, mut buffer, mut bytes) =
            (Progress::new("reading", "MiB"), vec![0; BUFFER_BYTES], 0);
        loop {
            let count = match input.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    let other = |source| ArchiveError::Io {
                        action: "read",
                        path: label.to_owned(),
                        source,
                    };
                    return Err(error.downcast().map_or_else(other, ArchiveError::Bucket));
                }
            };
            file.write_all(&buffer[..count]).map_err(failed("write"))?;
            bytes += count as u64;
            progress.at(bytes >> 20, total.map(|total| total >> 20));
        }
        progress.end();
        Ok(SingleFile::of_unlinked(label.to_owned(), bytes, file))
    }
}

impl Buckets for Downloads {
    fn open(&self, address: &Address) -> Result<Bucket, ArchiveError> {
        open_bucket(address)
    }

    fn save(&self, address: &Address, download: Download) -> Result<SingleFile, ArchiveError> {
        let total = Some(download.size());
        self.copy(Path::new(&address.to_string()), download, total)
    }
}
