//! Anonymous network namespaces. The kernel removes each with its last process, thread or file
//! descriptor, even if the test crashes.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::support::process::Process;

/// A network namespace.
pub struct Namespace {
    file: File,
}

impl Namespace {
    /// A new one, with nothing in it but a loopback interface that is down.
    ///
    /// # Errors
    /// What the kernel says when it gives none.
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

    /// Does this in the namespace: on a thread of its own, whose children stay there.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let thread = || {
            move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))
                .expect("whoever has made it may enter it");
            work()
        };
        let result = std::thread::scope(|scope| scope.spawn(thread).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Where other processes find it while this one lives.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd())
    }
}
