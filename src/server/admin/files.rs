//! The free space on the disk of the data directory. A failed disk may never answer, so a separate
//! thread asks it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use crate::config::Config;

/// The cached disk usage of the data directory.
pub struct Files {
    known: Arc<Known>,
    look: SyncSender<()>,
}

/// The last measurement; 0 if unknown.
#[derive(Default)]
struct Known {
    free_bytes: AtomicU64,
    all_bytes: AtomicU64,
}

impl Files {
    /// Starts the thread, and requests the first measurement.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(config: &Config) -> io::Result<Files> {
        let known = Arc::new(Known::default());
        // Requests coalesce: one pending measurement serves them all.
        let (look, looks) = sync_channel(1);
        let theirs = Arc::clone(&known);
        let directory = config.data.clone();
        let look_at_all = move || looks.iter().for_each(|()| theirs.see(&directory));
        thread::Builder::new().name("kvorum-files".into()).spawn(look_at_all)?;
        let files = Files { known, look };
        files.look();
        Ok(files)
    }

    /// Requests a new measurement.
    pub fn look(&self) {
        // A full channel means that a request is already pending.
        let _ = self.look.try_send(());
    }

    /// Returns the disk's free and total bytes.
    pub fn room(&self) -> Option<(u64, u64)> {
        let all = self.known.all_bytes.load(Relaxed);
        (all > 0).then(|| (self.known.free_bytes.load(Relaxed), all))
    }
}

impl Known {
    fn see(&self, directory: &Path) {
        // The directory may not be made yet.
        if let Ok(found) = rustix::fs::statvfs(directory) {
            // `f_bavail` excludes the blocks reserved for root.
            self.free_bytes.store(found.f_bavail.saturating_mul(found.f_frsize), Relaxed);
            self.all_bytes.store(found.f_blocks.saturating_mul(found.f_frsize), Relaxed);
        }
    }
}
