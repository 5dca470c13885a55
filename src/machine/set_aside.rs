//! Keeps the data of the members that a rebuild has removed, until the operator discards it.
//!
//! Such a member may have the only copy of acknowledged writes. Its files get hard links in a
//! subdirectory of its own directory, which may be a mount point. The subdirectory gets its name
//! once it is complete, so a crash before that leaves the member as it was.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{self, Path, PathBuf};

use kvorum_core::rebuild::generation;
use kvorum_placement::SetAside;
use kvorum_protocol::shards::ROOT;
use kvorum_storage::RESERVE_NAME;
use kvorum_storage::disk::{Disk as _, FileDisk, PRESERVED_NAME, is_reserved_inode};
use kvorum_storage::wal::{self, IDENTITY_NAME, Identity};

use crate::Error;
use crate::directory::{self, failed};

const PREFIX: &str = "before-rebuild-";
const TMP_NAME: &str = "before-rebuild.tmp";

/// Whether a stopped member lacks the last rebuild of its group, whose leader has `term`.
pub(crate) fn predates_rebuild(data: &Path, group: u32, member: &Identity, term: u64) -> bool {
    let disk = FileDisk::open_read_only(&directory::of_group(data, group));
    let last_term = wal::last_entry(&disk, member).map_or(0, |entry| entry.term.0);
    generation(last_term) < generation(term)
}

/// Whether a stopped member may have more than the entry with which it has founded its group.
pub(crate) fn has_replicated(data: &Path, group: u32, member: &Identity) -> bool {
    let disk = FileDisk::open_read_only(&directory::of_group(data, group));
    !wal::last_entry(&disk, member).is_ok_and(|entry| entry.index.0 <= 1)
}

/// Sets a stopped member aside, unless that has happened. Returns the directory.
pub(crate) fn keep(data: &Path, group: u32, member: &Identity) -> Result<PathBuf, Error> {
    let own = directory::of_group(data, group);
    let kept = own.join(format!("{PREFIX}{:016x}", member.incarnation));
    let link_files = |tmp: &Path| {
        ignore_missing(fs::remove_dir_all(tmp))?;
        DirBuilder::new().mode(0o700).create(tmp)?;
        let mut names = FileDisk::open_read_only(&own).list()?;
        names.retain(|it| it == IDENTITY_NAME || directory::is_node_file(it));
        names.retain(|it| it != RESERVE_NAME && !is_reserved_inode(it));
        names.iter().try_for_each(|name| fs::hard_link(own.join(name), tmp.join(name)))?;
        File::open(tmp)?.sync_all()?;
        fs::rename(tmp, &kept)
    };
    let linked = if kept.exists() { Ok(()) } else { link_files(&own.join(TMP_NAME)) };
    linked
        .and_then(|()| {
            ignore_missing(fs::rename(own.join(PRESERVED_NAME), kept.join(PRESERVED_NAME)))
        })
        .and_then(|()| [&kept, &own].iter().try_for_each(|it| File::open(it)?.sync_all()))
        .map_err(failed("set aside the member in", &own))?;
    Ok(kept)
}

/// Deletes the directories that the placement has `recorded` as discarded, and returns the others.
pub(crate) fn update(data: &Path, recorded: &[SetAside]) -> Result<Vec<SetAside>, Error> {
    let mut kept = Vec::new();
    for (group, path) in list(data) {
        let absolute = path::absolute(&path).unwrap_or_else(|_| path.clone()).display().to_string();
        if recorded.iter().any(|it| it.is_discarded && it.path == absolute) {
            fs::remove_dir_all(&path).map_err(failed("delete", &path))?;
            log::info!("deleted {}, as `kvorum machine discard` has requested", path.display());
        } else {
            kept.push(SetAside { group, path: absolute, bytes: space(&path), is_discarded: false });
        }
    }
    Ok(kept)
}

/// Returns whether a directory is that of a member that is set aside.
#[must_use]
pub fn is_one(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

/// Returns the advice for a data directory that has members set aside.
#[must_use]
pub fn advice(data: &Path) -> Option<String> {
    let paths = Vec::from_iter(list(data).iter().map(|(_, path)| path.display().to_string()));
    (!paths.is_empty()).then(|| advice_for(&paths))
}

/// Returns the advice for these members.
#[must_use]
pub fn advice_for(paths: &[String]) -> String {
    format!(
        "these directories may have the only copy of writes that a rebuild has lost, and `kvorum \
         recover` can read them: {}",
        paths.join(" ")
    )
}

/// Returns each directory that is set aside, with its group.
pub(crate) fn list(data: &Path) -> Vec<(u32, PathBuf)> {
    let names = |path: &Path| FileDisk::open_read_only(path).list().unwrap_or_default();
    let groups = names(data).into_iter().filter_map(|name| directory::group_of(&name));
    let mut found = Vec::new();
    for group in groups.map(u32::from).filter(|group| *group > ROOT).chain([ROOT]) {
        let own = directory::of_group(data, group);
        let kept = names(&own).into_iter().filter(|name| name.starts_with(PREFIX));
        found.extend(kept.map(|name| (group, own.join(name))));
    }
    found.sort_unstable();
    found
}

fn space(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { space(&entry.path()) } else { metadata.blocks() * 512 })
    });
    sizes.sum()
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
