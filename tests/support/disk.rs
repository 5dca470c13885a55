//! A file system of a few megabytes, for running out of space and for stalls.

use std::env::temp_dir;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use super::process::{Process, Run as _};
use super::{tool, try_tool, until};

/// No journal and no reserved blocks: nearly all of it is for files.
const EXT4: [&str; 6] = ["mkfs.ext4", "-q", "-m", "0", "-O", "^has_journal"];

/// A copy-on-write file system, where overwrites need free space.
const BTRFS: [&str; 2] = ["mkfs.btrfs", "-q"];

/// Whether file systems may be mounted here; see [`super::is_allowed`].
pub fn is_allowed() -> bool {
    super::is_allowed(SmallDisk::try_new(4).map(drop))
}

/// A mounted file system of its own; unmounted when it is dropped.
pub struct SmallDisk {
    directory: tempfile::TempDir,
}

impl SmallDisk {
    pub fn new(mebibytes: u64) -> SmallDisk {
        SmallDisk::try_new(mebibytes).unwrap_or_else(|reason| panic!("{reason}"))
    }

    /// Creates a btrfs file system.
    pub fn btrfs(mebibytes: u64) -> SmallDisk {
        SmallDisk::try_make(&BTRFS, mebibytes, &temp_dir())
            .unwrap_or_else(|reason| panic!("{reason}"))
    }

    /// Creates a file system with few inodes.
    pub fn with_inodes(mebibytes: u64, inodes: u32) -> SmallDisk {
        let make = [&EXT4[..], &["-N", &inodes.to_string()]].concat().join(" ");
        SmallDisk::try_make(&Vec::from_iter(make.split(' ')), mebibytes, &temp_dir())
            .unwrap_or_else(|reason| panic!("{reason}"))
    }

    /// Creates files until no inode is left. They are deleted with the returned directory.
    pub fn use_up_inodes(&self) -> tempfile::TempDir {
        let directory = tempfile::tempdir_in(self.path()).unwrap();
        let create = |name: &u32| fs::write(directory.path().join(name.to_string()), "").is_ok();
        (0..u32::MAX).take_while(create).for_each(drop);
        directory
    }

    /// Creates an XFS file system, or skips the test if the kernel has none.
    pub fn try_xfs(mebibytes: u64) -> Option<SmallDisk> {
        let disk = SmallDisk::try_make(&["mkfs.xfs", "-q"], mebibytes, &temp_dir());
        disk.inspect_err(|reason| super::skipped("XFS", reason)).ok()
    }

    /// Creates a file system, unless this machine forbids it.
    ///
    /// # Errors
    /// The error message of mount(8).
    pub fn try_new(mebibytes: u64) -> Result<SmallDisk, String> {
        SmallDisk::try_make(&EXT4, mebibytes, &temp_dir())
    }

    fn try_make(make: &[&str], mebibytes: u64, parent: &Path) -> Result<SmallDisk, String> {
        let directory = tempfile::tempdir_in(parent).expect("a temporary directory can be made");
        let disk = SmallDisk { directory };
        let image = disk.directory.path().join("image");
        let file = fs::File::create(&image).expect("an image can be made");
        file.set_len(mebibytes << 20).expect("an image can be made");
        let image = image.to_str().expect("UTF-8");
        fs::create_dir(disk.path()).expect("a mount point can be made");
        tool(make[0], &[&make[1..], &[image]].concat());
        try_tool("mount", &["-o", "loop", image, disk.path().to_str().expect("UTF-8")])?;
        Ok(disk)
    }

    /// Returns the mount point.
    pub fn path(&self) -> std::path::PathBuf {
        self.directory.path().join("mount")
    }

    /// Blocks all writes until the result is dropped.
    pub fn freeze(&self) -> Frozen {
        let path = self.path();
        tool("fsfreeze", &["-f", path.to_str().expect("UTF-8")]);
        Frozen { path }
    }

    /// Fills the disk to within a megabyte until the result is dropped. Other processes may
    /// allocate space concurrently.
    pub fn fill(&self) -> Ballast {
        self.fill_in_pieces(&[1 << 20])
    }

    /// Fills the disk to the last block.
    pub fn fill_completely(&self) -> Ballast {
        self.fill_in_pieces(&[1 << 20, 4096])
    }

    fn fill_in_pieces(&self, sizes: &[u64]) -> Ballast {
        use rustix::fs::{FallocateFlags, fallocate};
        let path = self.path().join("ballast");
        let file = fs::File::create(&path).expect("a file can be made");
        let mut end = 0;
        for bytes in sizes {
            loop {
                match fallocate(&file, FallocateFlags::empty(), end, *bytes) {
                    Ok(()) => end += bytes,
                    Err(rustix::io::Errno::NOSPC) => break,
                    Err(error) => panic!("{}: {error}", path.display()),
                }
            }
        }
        Ballast { path }
    }
}

/// A disk that can stall reads too, also those of io_uring, which strace cannot delay.
pub struct StallingDisk {
    pub disk: SmallDisk,
    /// Holds the image of `disk`.
    backing: SmallDisk,
}

impl StallingDisk {
    pub fn new(mebibytes: u64) -> StallingDisk {
        StallingDisk::make(&EXT4, mebibytes)
    }

    /// Creates a file system that survives [`cut_power`](Self::cut_power).
    pub fn with_journal(mebibytes: u64) -> StallingDisk {
        StallingDisk::make(&["mkfs.ext4", "-q"], mebibytes)
    }

    fn make(make: &[&str], mebibytes: u64) -> StallingDisk {
        let backing = SmallDisk::new(2 * mebibytes);
        let disk = SmallDisk::try_make(make, mebibytes, &backing.path()).unwrap();
        StallingDisk { disk, backing }
    }

    /// Mounts the disk again, without the writes that have not reached the device by now. `kill`
    /// must end all processes that use it.
    pub fn cut_power(&self, kill: impl FnOnce()) {
        let scratch = tempfile::tempdir().expect("a temporary directory can be made");
        let paths = [
            self.disk.directory.path().join("image"),
            scratch.path().join("copy"),
            self.disk.path(),
        ];
        let [image, copy, mount] = paths.each_ref().map(|path| path.to_str().expect("UTF-8"));
        let frozen = self.backing.freeze();
        tool("cp", &["--sparse=always", image, copy]);
        drop(frozen);
        kill();
        until("the disk is unmounted", || try_tool("umount", &[mount]).ok());
        tool("cp", &["--sparse=always", "--remove-destination", copy, image]);
        tool("mount", &["-o", "loop", image, mount]);
    }

    /// Stalls all requests until the result is dropped. A loop device executes them in order, so
    /// one blocked write suffices.
    pub fn stall(&self) -> (Frozen, Process) {
        let (frozen, mut write) = (self.backing.freeze(), Command::new("dd"));
        write.args(["if=/dev/zero", "of=stall", "bs=4096", "count=1", "oflag=direct"]);
        let stall = (frozen, Process::start(write.current_dir(self.disk.path())));
        until("a write is blocked", || (self.in_flight().1 > 0).then_some(()));
        stall
    }

    /// Returns the numbers of the reads and the writes that the device has not completed.
    pub fn in_flight(&self) -> (usize, usize) {
        let device = self.disk.path().metadata().unwrap().dev();
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let text = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/inflight")).unwrap();
        let mut counts = text.split_whitespace().map(|it| it.parse().unwrap());
        (counts.next().unwrap(), counts.next().unwrap())
    }
}

/// A frozen file system, which is thawed on drop.
pub struct Frozen {
    path: std::path::PathBuf,
}

impl Drop for Frozen {
    fn drop(&mut self) {
        Command::new("fsfreeze").arg("-u").arg(&self.path).run();
    }
}

/// A file that takes space.
pub struct Ballast {
    path: std::path::PathBuf,
}

impl Drop for Ballast {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(&self.path());
    }
}

fn unmount(path: &Path) {
    // Lazily: a test that has failed may still have files open there.
    Command::new("umount").arg("-l").arg(path).run();
}
