//! Frees the blocks of a removed file in steps. Freeing them at once can stall every sync on the
//! volume, for a millisecond per megabyte if it is mounted with `discard`.
//!
//! The file is unlinked first, so the kernel frees the rest when the descriptor is closed, the
//! process dies, or the file system recovers from a power failure.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::time::Instant;

use libc::c_int;

use super::Throttle;
use super::kinds::is_local;

/// The size of the first steps. It is added again every [`STEP_GROWTH_SECONDS`], so that a huge
/// file or a slow disk takes seconds and not hours.
const STEP_BYTES: u64 = 1 << 20;
const STEP_GROWTH_SECONDS: u64 = 2;

/// Truncates a durably unlinked file in synced steps, while `may_continue`. Leaves the file
/// unchanged if it has another link, or if any process has it open or mapped.
pub(super) fn shrink(
    file: &File,
    throttle: &Throttle,
    mut may_continue: impl FnMut() -> bool,
) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 || !is_local(file) || !take_lease(file) {
        return Ok(());
    }
    let (began, mut bytes) = (Instant::now(), metadata.len());
    while bytes > STEP_BYTES && may_continue() && has_lease(file) {
        let step_bytes = STEP_BYTES * (1 + began.elapsed().as_secs() / STEP_GROWTH_SECONDS);
        bytes = bytes.saturating_sub(step_bytes);
        // Without the sync, a journal would collect the steps into one commit.
        throttle.run(|| file.set_len(bytes).and_then(|()| file.sync_data()))?;
    }
    Ok(())
}

/// Takes a write lease, which the kernel grants only if the file is not otherwise open or mapped. A
/// later `open`, such as one through /proc, waits until `file` is closed.
pub(super) fn take_lease(file: &File) -> bool {
    // Such an `open` also sends a signal. SIGIO would end the process, but SIGURG is ignored.
    fcntl(file, Command::SetSignal, libc::SIGURG) == 0
        && fcntl(file, Command::SetLease, libc::F_WRLCK) == 0
}

/// Whether no `open` waits for the lease.
pub(super) fn has_lease(file: &File) -> bool {
    fcntl(file, Command::GetLease, 0) == libc::F_WRLCK
}

/// The commands of fcntl(2) that rustix lacks.
#[repr(i32)]
enum Command {
    /// `F_SETSIG`, which the libc crate does not define.
    SetSignal = 10,
    SetLease = libc::F_SETLEASE,
    GetLease = libc::F_GETLEASE,
}

#[allow(unsafe_code)]
fn fcntl(file: &File, command: Command, argument: c_int) -> c_int {
    // SAFETY: the descriptor is open, and these commands take an integer and access no memory.
    unsafe { libc::fcntl(file.as_raw_fd(), command as c_int, argument) }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::OpenOptionsExt as _;
    use std::path::Path;
    use std::process::{self, Stdio};

    use super::*;
    use crate::disk::Contents;

    const BYTES: u64 = 64 * STEP_BYTES;

    /// Returns an unlinked file, and the result of `share`, which ran while the file had a name.
    fn unlinked<T>(share: impl FnOnce(&Path) -> T) -> (File, T) {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        file.set_len(BYTES).unwrap();
        (file, share(&path))
    }

    fn bytes_after_shrink(file: &File, may_continue: impl FnMut() -> bool) -> u64 {
        shrink(file, &Throttle::default(), may_continue).unwrap();
        file.metadata().unwrap().len()
    }

    #[test]
    fn an_unused_file_shrinks_in_steps_until_it_is_stopped() {
        let (file, ()) = unlinked(|_| ());
        let mut steps = 0..2;
        let bytes = bytes_after_shrink(&file, || steps.next().is_some());
        if is_local(&file) {
            assert!(STEP_BYTES < bytes && bytes < BYTES, "{bytes}");
            assert!(bytes_after_shrink(&file, || true) <= STEP_BYTES);
        } else {
            assert_eq!(bytes, BYTES);
        }
    }

    #[test]
    fn a_file_that_is_open_mapped_or_linked_is_unchanged() {
        let open = |path: &Path| File::open(path).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let (opened, _reader) = unlinked(open);
        let (mapped, _map) = unlinked(|path| Contents::map(&open(path)).unwrap());
        let (linked, ()) =
            unlinked(|path| fs::hard_link(path, directory.path().join("l")).unwrap());
        // `cat` blocks on its full pipe.
        let (copied, mut cat) = unlinked(|path| {
            process::Command::new("cat").stdin(open(path)).stdout(Stdio::piped()).spawn().unwrap()
        });
        let bytes = [opened, mapped, linked, copied].map(|it| bytes_after_shrink(&it, || true));
        cat.kill().unwrap();
        cat.wait().unwrap();
        assert_eq!(bytes, [BYTES; 4]);
    }

    #[test]
    fn a_late_open_stops_the_truncation_and_not_the_process() {
        let (file, ()) = unlinked(|_| ());
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let open = || {
            let opened = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&path);
            assert_eq!(opened.unwrap_err().kind(), io::ErrorKind::WouldBlock);
            true
        };
        assert_eq!(bytes_after_shrink(&file, open), BYTES);
    }
}
