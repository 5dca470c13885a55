//! The free space on the disk of the data directory. A failed disk may never respond, so a separate
//! thread queries it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use crate::config::Config;

/// The cached disk usage of the data directory.
pub struct DiskMonitor {
    usage: Arc<Usage>,
    requests: SyncSender<()>,
}

/// The last measurement; 0 if unknown.
#[derive(Default)]
struct Usage {
    free_bytes: AtomicU64,
    total_bytes: AtomicU64,
}

impl DiskMonitor {
    /// Starts the thread, and requests the first measurement.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(config: &Config) -> io::Result<DiskMonitor> {
        let usage = Arc::new(Usage::default());
        // Requests coalesce: one pending measurement serves them all.
        let (requests, receiver) = sync_channel(1);
        let shared = Arc::clone(&usage);
        let directory = config.data.clone();
        let run = move || receiver.iter().for_each(|()| shared.measure(&directory));
        thread::Builder::new().name("kvorum-files".into()).spawn(run)?;
        let monitor = DiskMonitor { usage, requests };
        monitor.refresh();
        Ok(monitor)
    }

    /// Requests a new measurement.
    pub fn refresh(&self) {
        // A full channel means that a request is already pending.
        let _ = self.requests.try_send(());
    }

    /// Returns the disk's free and total bytes.
    pub fn disk_space(&self) -> Option<(u64, u64)> {
        let total = self.usage.total_bytes.load(Relaxed);
        (total > 0).then(|| (self.usage.free_bytes.load(Relaxed), total))
    }
}

impl Usage {
    fn measure(&self, directory: &Path) {
        // The directory may not exist yet.
        if let Ok(found) = rustix::fs::statvfs(directory) {
            // `f_bavail` excludes the blocks reserved for root.
            self.free_bytes.store(found.f_bavail.saturating_mul(found.f_frsize), Relaxed);
            self.total_bytes.store(found.f_blocks.saturating_mul(found.f_frsize), Relaxed);
        }
    }
}
