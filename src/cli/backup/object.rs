//! Checks the name of a new object.
//!
//! A name must not be both an object and a prefix. MinIO would hide the objects below it, and
//! `restore` could not tell a backup from an archive.

use std::iter::successors;
use std::path::Path;

use kvorum_bucket::{Address, Bucket, ErrorKind};

use super::BackupError;
use crate::Error;
use crate::downloads::{is_prefix, open_bucket};

/// Without a listing, only these suffixes show that a name is not that of an archive.
const SUFFIXES: [&str; 5] = [".kv", ".backup", ".json", ".jsonl", ".rdb"];

/// Opens the bucket of the argument `path`, unless its object would have others below or above it.
pub(super) fn open_for_new(path: &Path, address: &Address) -> Result<Bucket, Error> {
    let prefix =
        || Error::Refused(format!("{address}/ is a prefix; add a name for the new object"));
    if is_prefix(path, address) {
        return Err(prefix());
    }
    let bucket = open_bucket(address)?;
    let has_suffix = |it: &Address| SUFFIXES.iter().any(|suffix| it.name().ends_with(suffix));
    match bucket.list(address, "", None, 1) {
        Ok(below) if below.is_empty() => {}
        Ok(_) => return Err(prefix()),
        Err(error) if error.kind != ErrorKind::Denied => Err(BackupError::Bucket(error))?,
        Err(_) if has_suffix(address) => {}
        Err(error) => {
            return Err(Error::Refused(format!(
                "{error}, or end the name in one of {}, so that it cannot hide an archive",
                SUFFIXES.join(" ")
            )));
        }
    }
    for parent in successors(address.parent(), Address::parent).filter(|it| !it.name().is_empty()) {
        let is_object = match bucket.size(&parent) {
            Err(error) if error.kind == ErrorKind::Denied => has_suffix(&parent),
            size => size.map_err(BackupError::Bucket)?.is_some(),
        };
        if is_object {
            return Err(Error::Refused(format!("{parent} names an object; choose another prefix")));
        }
    }
    Ok(bucket)
}
