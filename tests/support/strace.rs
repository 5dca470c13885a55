//! Faults in the system calls of a running process, by strace's syscall tampering (strace(1),
//! "Tampering").

use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use super::process::Process;

/// The calls that write to files. Sockets are written to with others.
pub const DISK_WRITES: &str = "pwrite64,pwritev,pwritev2";

/// The calls that wait for the disk. The log uses `pwritev2` only to write and sync at once.
pub const DISK_SYNCS: &str = "fdatasync,fsync,sync_file_range,pwritev2";

/// Whether processes may be traced here; see [`super::is_allowed`].
pub fn is_allowed() -> bool {
    let idle = Process::start(&mut Command::new("cat"));
    let attempt = Strace::try_attach(idle.id(), &["-o", "/dev/null"]).map(Strace::detach);
    super::is_allowed(attempt)
}

/// A strace that has attached itself to a process; detaches when it is dropped.
pub struct Strace {
    child: Process,
}

impl Strace {
    /// Tampers with calls as in `inject(server.pid(), "fdatasync", "error=EIO:when=3+")`. The
    /// counting begins now, and is by thread.
    pub fn inject(pid: u32, calls: &str, what: &str) -> Strace {
        let inject = format!("inject={calls}:{what}");
        Strace::attach(pid, &["-e", &format!("trace={calls}"), "-e", &inject, "-o", "/dev/null"])
    }

    /// Writes each of these calls as a line into a file, for [`count`].
    pub fn record(pid: u32, calls: &str, file: &Path) -> Strace {
        let file = file.to_str().expect("UTF-8");
        Strace::attach(pid, &["-e", &format!("trace={calls}"), "-o", file])
    }

    /// Stalls the reads and writes of one file, and records their starts for [`count`].
    pub fn stall_file(pid: u32, file: &Path, record: &Path) -> Strace {
        let [file, record] = [file, record].map(|path| path.to_str().expect("UTF-8"));
        let (trace, inject) = ("trace=pread64,pwrite64", "inject=all:delay_enter=600s");
        Strace::attach(pid, &["-P", file, "-e", trace, "-e", inject, "-o", record])
    }

    /// Delays each opening of one file.
    pub fn delay_open(pid: u32, file: &Path, delay: &str) -> Strace {
        let (file, inject) =
            (file.to_str().expect("UTF-8"), format!("inject=all:delay_enter={delay}"));
        Strace::attach(pid, &["-P", file, "-e", "trace=/^open", "-e", &inject, "-o", "/dev/null"])
    }

    fn attach(pid: u32, arguments: &[&str]) -> Strace {
        Strace::try_attach(pid, arguments).unwrap_or_else(|reason| panic!("{reason}"))
    }

    fn try_attach(pid: u32, arguments: &[&str]) -> Result<Strace, String> {
        let mut child = Process::start(
            Command::new("strace").args(["-f", "-p", &pid.to_string()]).args(arguments),
        );
        let line = child.stderr.next().unwrap_or_default();
        if !line.contains("attached") {
            return Err(format!("strace needs root or CAP_SYS_PTRACE: {}", line.trim()));
        }
        Ok(Strace { child })
    }

    /// Detaches from the process, which then executes any delayed call.
    pub fn detach(self) {
        drop(self);
    }

    /// Kills strace after its tracee was killed. Detaching from dying threads could block forever.
    pub fn kill(mut self) {
        self.child.kill();
    }
}

impl Drop for Strace {
    fn drop(&mut self) {
        if self.child.is_running() {
            self.child.signal(Signal::TERM);
            self.child.wait_timeout();
        }
    }
}

/// Returns the number of calls that strace has recorded in a file so far.
pub fn count(file: &Path) -> usize {
    let text = std::fs::read_to_string(file).expect("strace has written it");
    let is_call = |line: &&str| line.contains('(') && !line.contains("resumed>");
    text.lines().filter(is_call).count()
}
