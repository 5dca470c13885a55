//! What a data directory relies on in each kind of file system.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_storage::disk::{AlignedBuffer, BLOCK_BYTES, Disk as _, FileDisk, is_reserved_inode};
use rustix::fs::{Mode, OFlags};

use crate::support::disk::{self, SmallDisk};
use crate::support::process::output_of;
use crate::support::{is_allowed, skipped, tool, try_tool, until};

/// A further mount, until it is dropped.
struct Mount(tempfile::TempDir);

impl Mount {
    fn new(arguments: &[&str]) -> Result<Mount, String> {
        let directory = tempfile::tempdir().unwrap();
        try_tool("mount", &[arguments, &[text(directory.path())]].concat())?;
        Ok(Mount(directory))
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        _ = try_tool("umount", &["-l", text(self.0.path())]);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn needs_no_sync(directory: &Path) -> bool {
    let mut block = AlignedBuffer::new();
    block.extend_zeros(BLOCK_BYTES);
    let file = FileDisk::open(directory, true).unwrap().create_zeroed("file", 0).unwrap();
    file.write_durably_at(0, block.as_slice()).unwrap()
}

#[test]
fn only_a_local_file_system_is_trusted_to_sync_within_a_write() {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(8)) else { return };
    assert!(needs_no_sync(&disk.path()));
    let options = ["lower", "upper", "work"].map(|name| {
        fs::create_dir(disk.path().join(name)).unwrap();
        format!("{name}dir={}", disk.path().join(name).display())
    });
    match Mount::new(&["-t", "overlay", "-o", &options.join(","), "overlay"]) {
        Ok(overlay) => assert!(!needs_no_sync(overlay.0.path())),
        Err(reason) => _ = is_allowed(Err(reason)),
    }
}

fn check_cache_id(disk: &SmallDisk) {
    let id = |path: PathBuf| FileDisk::open_read_only(&path).cache_id().unwrap();
    let (data, copy) = (disk.path().join("data"), disk.path().join("copy"));
    fs::create_dir(&data).unwrap();
    let first = id(data.clone());
    // A service or a container has new mounts at each start.
    let bound = Mount::new(&["--bind", text(&disk.path())]).unwrap();
    assert_eq!(id(bound.0.path().join("data")), first);
    drop(bound);
    tool("cp", &["-a", text(&data), text(&copy)]);
    assert_ne!(id(copy), first);
    // The same device comes back with an empty cache.
    let device = output_of(Command::new("findmnt").args(["-n", "-o", "SOURCE"]).arg(disk.path()));
    let _attached = fs::File::open(&device).unwrap();
    until("the disk is unmounted", || try_tool("umount", &[text(&disk.path())]).ok());
    tool("mount", &[&device, text(&disk.path())]);
    assert_ne!(id(data), first);
}

#[test]
fn the_cache_id_changes_with_a_remount_or_a_copy_but_not_with_a_further_mount() {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(8)) else { return };
    check_cache_id(&disk);
}

#[test]
fn neither_a_replaced_file_nor_a_cut_keeps_a_reserved_inode() {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::with_inodes(8, 64)) else { return };
    let data = FileDisk::open(&disk.path().join("data"), false).unwrap();
    data.write_file("file", b"old").unwrap();
    data.reserve_inodes();
    let _files = disk.use_up_inodes();
    // The old inode cannot be allocated again, as if another program had been faster.
    let _old = rustix::fs::open(data.path("file"), OFlags::PATH, Mode::empty()).unwrap();
    data.replace_file("file.tmp", "file", b"new").unwrap();
    assert_eq!(*data.read("file").unwrap(), *b"new");
    _ = data.write_file("cut-1", b"bytes");
    let mut names = data.list().unwrap();
    assert_eq!(names.extract_if(.., |it| is_reserved_inode(it)).count(), 16);
    assert_eq!(names.len(), 2, "{names:?}");
}

#[test]
fn the_packaged_service_can_read_the_boot_id() {
    let unit = include_str!("../../docs/packaging/kvorum.service");
    assert!(!unit.lines().any(|line| line.starts_with("ProcSubset")));
}

mod programs {
    use super::*;

    /// The mount outlives a power failure of the machine that has the files.
    #[test]
    fn fuse_has_no_cache_id() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(8)) else { return };
        match Mount::new(&["-t", "fuse.bindfs", text(&disk.path())]) {
            Ok(fuse) => assert_eq!(FileDisk::open_read_only(fuse.0.path()).cache_id(), None),
            Err(reason) => skipped("FUSE", &reason),
        }
    }

    #[test]
    fn xfs_and_btrfs_have_such_a_cache_id_too() {
        if disk::is_allowed() {
            check_cache_id(&SmallDisk::btrfs(128));
            SmallDisk::try_xfs(300).inspect(check_cache_id);
        }
    }
}
