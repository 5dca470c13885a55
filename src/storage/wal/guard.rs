//! The guard file, which keeps older releases out of a data directory that they cannot read.
//!
//! Up to 0.1.2, a release takes an unknown cluster version for damage, which `--repair-from-peers`
//! and `kvorum restore` then cut off. All releases refuse a directory with a malformed segment
//! name, so the guard has such a name. Their error advises moving the file away, so the name also
//! warns against that.

use kvorum_protocol::cluster_version::{RELEASES, Rules, first_release};

use super::error::WalError;
use super::reader::io_error;
use crate::disk::Disk;

/// The name of a guard, up to the release that the directory needs.
const PREFIX: &str = "segment-DO-NOT-REMOVE-needs-kvorum-";

/// Creates the guard for data of this cluster version, unless it exists or none is needed.
///
/// # Errors
/// An I/O operation failed.
pub fn guard(disk: &dyn Disk, cluster_version: u16) -> Result<(), WalError> {
    let is_needed = Rules::of(cluster_version).guards_data_directory;
    let Some(release) = first_release(cluster_version).filter(|_| is_needed) else {
        return Ok(());
    };
    let name = format!("{PREFIX}{release}");
    let create = || {
        if disk.list()?.contains(&name) {
            return Ok(());
        }
        disk.write_file(&name, b"Older releases of kvorum would damage this directory.\n")?;
        disk.sync_dir()
    };
    create().map_err(|source| io_error(disk, "create", &name, source))
}

/// Returns whether this release may use a directory with this guard; `None` for other files.
pub(super) fn admits(name: &str) -> Option<bool> {
    let needed = name.strip_prefix(PREFIX)?;
    Some(RELEASES.iter().any(|(release, _)| *release == needed))
}
