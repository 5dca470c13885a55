//! Runs a program on a pseudo-terminal, and waits for its output and its exit.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Instant;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use super::deadline;
use super::process::Process;

pub struct Terminal {
    keyboard: File,
    screen: Receiver<Vec<u8>>,
    child: Process,
    /// The output that `expect` has not consumed yet.
    unread: String,
}

impl Terminal {
    /// Starts a program on an xterm.
    pub fn start(command: &mut Command) -> Terminal {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)
            .expect("a terminal");
        grantpt(&master).expect("it is ours");
        unlockpt(&master).expect("it opens");
        // Without a window size, programs would query the cursor position.
        let size = Winsize { ws_row: 24, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&master, size).expect("it has a size");
        let name = ptsname(&master, Vec::new()).expect("it has a name");
        let path = std::ffi::OsStr::from_bytes(name.as_bytes());
        let open = || File::options().read(true).write(true).open(path).expect("the other side");
        let child = Process::spawn(
            command.env("TERM", "xterm").stdin(open()).stdout(open()).stderr(open()),
        );
        // Otherwise `command` would keep the terminal open after the program exits.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let keyboard = File::from(master);
        let mut output = keyboard.try_clone().expect("a descriptor");
        let (printed, screen) = channel();
        thread::spawn(move || {
            let mut chunk = [0; 4096];
            // A read fails once the other side of the terminal is closed.
            while let Ok(read @ 1..) = output.read(&mut chunk) {
                if printed.send(chunk[..read].to_vec()).is_err() {
                    break;
                }
            }
        });
        Terminal { keyboard, screen, child, unread: String::new() }
    }

    /// Presses keys. Wait for the prompt first, because a program may discard earlier input.
    pub fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("the terminal takes it");
    }

    /// Reads past `words`, and returns the output before them.
    #[track_caller]
    pub fn expect(&mut self, words: &str) -> String {
        let deadline = deadline();
        loop {
            if let Some((before, after)) = self.unread.split_once(words) {
                let (before, after) = (before.to_owned(), after.to_owned());
                self.unread = after;
                return before;
            }
            assert!(self.read(deadline), "ended before {words:?}: {:?}", self.unread);
        }
    }

    /// Waits for the exit, and returns the exit code and the remaining output.
    #[track_caller]
    pub fn end(mut self) -> (Option<i32>, String) {
        let deadline = deadline();
        while self.read(deadline) {}
        let status = self.child.wait();
        (status.code(), std::mem::take(&mut self.unread))
    }

    /// Whether the program still has its terminal.
    #[track_caller]
    fn read(&mut self, deadline: Instant) -> bool {
        match self.screen.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(bytes) => {
                self.unread.push_str(&String::from_utf8_lossy(&bytes));
                true
            }
            Err(RecvTimeoutError::Disconnected) => false,
            Err(RecvTimeoutError::Timeout) => panic!("no output after {:?}", self.unread),
        }
    }
}
