//! Opens the value files.

use std::fs::hard_link;
use std::io;
use std::path::Path;
use std::sync::Arc;

use kvorum_state::store::tier::Tiering;
use kvorum_storage::disk::Disk;
use kvorum_storage::snapshot;
use kvorum_values::{Directory, Host, Sizes, ValueFiles, Volume as _, link_name};
use rustix::fs::{Access, access};

use crate::disks::VALUES_DIRECTORY;
use crate::memory_pool::claim_resident_share;
use crate::startup::error::ServeError;
use crate::workers::values::VERIFY_NAME;
use kvorum_config::Config;

/// The settings of `--spill-everything`, with which few values stay in unwritten blocks.
const TEST_SIZES: Sizes = Sizes { block_bytes: 4 << 10, segment_bytes_min: 1 << 20 };
const TEST_RESIDENT_MAX: usize = 1 << 30;

/// Recreates the deleted links of a snapshot from the files of the last run, which may be the only
/// copies. The start then checks all values, because the numbers of files can repeat.
pub fn restore_links(disk: &dyn Disk) -> Result<(), ServeError> {
    for number in snapshot::missing_links(disk).map_err(ServeError::Snapshot)? {
        let file = Directory::path_of(&disk.path(VALUES_DIRECTORY), number);
        let link = disk.path(&link_name(number));
        let restore = || {
            file.metadata()?;
            disk.write_file(VERIFY_NAME, b"")?;
            disk.sync_dir()?;
            hard_link(&file, &link)?;
            disk.sync_dir()
        };
        match restore() {
            Ok(()) => log::warn!("restored the missing {} from {}", link.display(), file.display()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(ServeError::File { path: link, source }),
        }
    }
    Ok(())
}

/// Deletes the files of the last run, and starts new ones if the settings ask for them. The data
/// directory must be locked.
pub fn open(config: &Config, host: Arc<dyn Host>) -> Result<Option<Tiering>, ServeError> {
    let path = config.data.join(VALUES_DIRECTORY);
    let directory = clear(&path).map_err(|source| ServeError::File { path: path.clone(), source });
    let spills_everything = config.spills_everything;
    let resident_max = match (config.resident_max, &config.supervised) {
        (Some(total), Some(member)) => claim_resident_share(member, total)
            .map_err(ServeError::system("open the machine's memory table"))?,
        (Some(total), None) => total,
        (None, _) if spills_everything => TEST_RESIDENT_MAX,
        (None, _) => {
            if let Err(error) = directory {
                log::warn!("obsolete value files may remain: {error}");
            }
            return Ok(None);
        }
    };
    let sizes = if spills_everything { TEST_SIZES } else { Sizes::default() };
    let mut directory = directory?;
    if config.incremental_snapshots != Some(false) {
        directory.try_links();
    }
    if config.incremental_snapshots == Some(true) && !directory.can_link() {
        let source = io::Error::other(
            "its files cannot have hard links in the data directory, which incremental snapshots \
             need; keep it on the same mount, or set --incremental-snapshots false",
        );
        return Err(ServeError::File { path, source });
    }
    let files = Arc::new(ValueFiles::new(Box::new(directory), host, sizes));
    files.start().map_err(ServeError::system("start the threads of the value files"))?;
    Ok(Some(Tiering { files, resident_max, spills_everything }))
}

/// Also fails for a read-only directory or a dangling link, which would otherwise go unnoticed
/// until the memory is full.
fn clear(path: &Path) -> io::Result<Directory> {
    let directory = Directory::clear(path)?;
    if path.symlink_metadata().is_ok() {
        access(path, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
            match path.read_link() {
                Ok(target) => io::Error::other(format!(
                    "cannot write to its target {}: {error}; create or mount that directory",
                    target.display()
                )),
                Err(_) => error.into(),
            }
        })?;
    }
    Ok(directory)
}
