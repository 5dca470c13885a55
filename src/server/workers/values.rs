//! Connects the value files to the reactor, and restarts the process if one is damaged.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvorum_values::{Damage, Host};
use mio::Waker;

use crate::logging::AuditFile;
use crate::stats::histogram::SharedHistogram;
use kvorum_config::Settings;

/// The empty file that makes the next start check the values of its snapshot.
pub const VERIFY_NAME: &str = "verify-values";

/// The server's side of the value files.
#[derive(Debug, Default)]
pub struct ValueHost {
    /// Set once the reactor exists.
    pub waker: OnceLock<Arc<Waker>>,
    /// The audit log, which is flushed before a restart.
    pub audit: OnceLock<AuditFile>,
    /// The latencies of cold reads, including their wait for a reader thread.
    pub read_times: SharedHistogram,
    /// Whether a machine restarts this process when it exits.
    is_supervised: bool,
    /// Half of this process's share of the physical memory.
    emergency_bytes: usize,
    data_directory: PathBuf,
}

impl ValueHost {
    pub fn new(settings: &Settings) -> Arc<ValueHost> {
        Arc::new(ValueHost {
            is_supervised: settings.supervised.is_some(),
            emergency_bytes: (settings.physical_share() / 2).try_into().unwrap_or(usize::MAX),
            data_directory: settings.base.data.clone(),
            ..ValueHost::default()
        })
    }
}

impl Host for ValueHost {
    fn wake(&self) {
        if let Some(Err(error)) = self.waker.get().map(|waker| waker.wake()) {
            log::error!("cannot wake the reactor: {error}");
        }
    }

    fn process_bytes(&self, purges: bool) -> usize {
        crate::allocator::anonymous_bytes(purges)
    }

    fn emergency_bytes(&self) -> usize {
        self.emergency_bytes
    }

    fn on_read(&self, took: Duration) {
        self.read_times.add(took);
    }

    /// Starts the program again in this process, unless the next start would fail in the same way.
    fn abort(&self, damage: &Damage) -> ! {
        let marker = self.data_directory.join(VERIFY_NAME);
        let is_marked = std::fs::File::create_new(marker).is_ok();
        let restarts = is_marked && !self.is_supervised;
        log::error!(
            "{damage}; the next start checks the snapshot, and recovers the value if it can; check \
             the disk if this repeats; {}",
            if restarts { "restarting" } else { "exiting" }
        );
        self.audit.get().into_iter().for_each(AuditFile::finish);
        if restarts {
            crate::restart::restart(None);
        }
        crate::logging::finish();
        std::process::exit(1)
    }
}
