//! Moves the controlling terminal between the owner's process group and the command's.

use std::fs::File;

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use rustix::process::Pid;
use rustix::termios::{tcgetpgrp, tcsetpgrp};

use super::processes::is_group_empty;

pub(super) struct Terminal {
    /// `None` without a controlling terminal, as under cron.
    file: Option<File>,
    owner_group: i32,
}

impl Terminal {
    pub(super) fn open(owner_group: i32) -> Terminal {
        Terminal { file: File::open("/dev/tty").ok(), owner_group }
    }

    /// Puts `group` in the foreground if the owner is there. Returns whether `group` is there now.
    pub(super) fn give_to(&self, group: i32) -> bool {
        if self.foreground() == Some(self.owner_group) {
            self.set_foreground(group);
        }
        self.foreground() == Some(group)
    }

    /// Puts the owner in the foreground if `group` or an empty group is there, and returns whether
    /// it did. Any other group may be the shell's.
    pub(super) fn take_from(&self, group: Option<i32>) -> bool {
        let is_taken = self.foreground().is_some_and(|it| Some(it) == group || is_group_empty(it));
        if is_taken {
            self.set_foreground(self.owner_group);
        }
        is_taken
    }

    fn foreground(&self) -> Option<i32> {
        tcgetpgrp(self.file.as_ref()?).ok().map(Pid::as_raw_pid)
    }

    fn set_foreground(&self, group: i32) {
        let (Some(file), Some(group)) = (&self.file, Pid::from_raw(group)) else { return };
        // This process is in the background, where tcsetpgrp(3) would stop it with SIGTTOU. The
        // mask is restored because the next command inherits it.
        if let Ok(mask) = SigSet::from(Signal::SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK) {
            // The terminal may have hung up, or the group may have exited.
            let _ = tcsetpgrp(file, group);
            let _ = mask.thread_set_mask();
        }
    }
}
