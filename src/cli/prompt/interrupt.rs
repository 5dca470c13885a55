//! Ctrl-C during a blocking command at the interactive prompt.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::SIGINT;
use signal_hook::flag;

/// Records SIGINT while a command waits. At any other time the signal ends the process.
#[derive(Clone, Default)]
pub(super) struct Interrupt {
    is_fatal: Arc<AtomicBool>,
    has_occurred: Arc<AtomicBool>,
}

impl Interrupt {
    /// Installs the signal handler.
    pub(super) fn install(&self) -> io::Result<()> {
        self.set_waiting(false);
        flag::register_conditional_default(SIGINT, Arc::clone(&self.is_fatal))?;
        flag::register(SIGINT, Arc::clone(&self.has_occurred)).map(drop)
    }

    /// Records that a wait begins or ends.
    pub(super) fn set_waiting(&self, is_waiting: bool) {
        self.has_occurred.store(false, Ordering::SeqCst);
        self.is_fatal.store(!is_waiting, Ordering::SeqCst);
    }

    /// Whether the signal has arrived during the current wait.
    pub(super) fn has_occurred(&self) -> bool {
        self.has_occurred.load(Ordering::SeqCst)
    }
}
