//! Anonymous network namespaces. The kernel removes each with its last process, thread or file
//! descriptor, even if the test crashes.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::process::Process;

pub struct Namespace {
    file: File,
}

impl Namespace {
    /// Creates a namespace that has only a loopback interface, which is down.
    ///
    /// # Errors
    /// The kernel does not allow a new namespace.
    pub fn new() -> Result<Namespace, String> {
        // Once `cat` echoes a line, it runs in the new namespace.
        let mut cat = Process::try_start(Command::new("unshare").args(["--net", "cat"]))
            .map_err(|error| format!("unshare: {error}"))?;
        // If `unshare` has failed, the read detects it.
        let _ = writeln!(cat.stdin());
        let file =
            cat.stdout.next().and_then(|_| File::open(format!("/proc/{}/ns/net", cat.id())).ok());
        file.map(|file| Namespace { file })
            .ok_or_else(|| String::from_utf8_lossy(&cat.output().stderr).trim().to_owned())
    }

    /// Runs `work` on a thread in the namespace. Its child processes inherit the namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let thread = || {
            move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))
                .expect("whoever has made it may enter it");
            work()
        };
        let result = std::thread::scope(|scope| scope.spawn(thread).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Returns a path to the namespace, which is valid while this process runs.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd())
    }
}
