//! The thread that runs the [`Archiver`]. The reactor exchanges orders and progress with it through
//! one mutex, which the thread never holds during I/O, so a hung disk blocks only this thread.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvorum_bucket::Address;
use kvorum_core::conditions::Condition;
use kvorum_protocol::LogIndex;
use kvorum_storage::archive::{
    ArchiveConfig, ArchiveError, Archiver, BucketConfig, Feed, Located, Order, Progress,
    directory_name,
};
use kvorum_storage::disk::{Disk, FileDisk};

use super::archive_location::Location;
use crate::threads;

/// The place of a node's archive, and its settings.
pub struct ArchiveSettings {
    /// A directory, or the address of a bucket.
    pub path: PathBuf,
    /// The settings of both kinds.
    pub config: ArchiveConfig,
    /// The least time between uploads to a bucket.
    pub interval: Duration,
}

/// The state of the archive, for monitoring.
#[derive(Clone, Debug, Default)]
pub struct ArchiveStatus {
    /// The last entry that can be restored.
    pub index: LogIndex,
    /// The age of the oldest committed entry that cannot be restored yet.
    pub lag: Duration,
    /// Whether the lag is far above normal.
    pub is_lagging: bool,
    /// The archiver's last report.
    pub progress: Progress,
}

impl ArchiveStatus {
    /// Returns the error that keeps the archive from growing, or else from shrinking.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.cause_of(Condition::ArchiveFailing).or(self.cause_of(Condition::ArchiveGrowing))
    }

    /// Returns the error behind a condition of the archive.
    #[must_use]
    pub fn cause_of(&self, condition: Condition) -> Option<&str> {
        match condition {
            Condition::ArchiveFailing => self.progress.failure.as_deref(),
            Condition::ArchiveGrowing => self.progress.retention_failure.as_deref(),
            _ => None,
        }
    }

    /// Returns the value of the `archive` field of STATUS.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match (self.progress.failure.is_some(), self.is_lagging) {
            (true, _) => "failing",
            (false, true) => "lagging",
            (false, false) => "ok",
        }
    }
}

/// The reactor's handle of the thread. Dropping it ends the thread without joining it, because the
/// disk may be stuck.
pub struct ArchiveThread(Arc<Shared>);

#[derive(Default)]
struct Shared {
    mailbox: Mutex<Mailbox>,
    /// Signals each change of the mailbox.
    changed: Condvar,
}

#[derive(Default)]
struct Mailbox {
    /// The newest order, until the thread takes it.
    order: Option<Order>,
    /// The device of the data directory, and the space that the archive may still take on it.
    budget: Option<(u64, u64)>,
    progress: Progress,
    /// Whether the thread has done all that it can for its last order.
    is_idle: bool,
    is_closed: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Mailbox> {
        self.mailbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update(&self, change: impl FnOnce(&mut Mailbox)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    /// Waits for an order. Returns `None` once the reactor has ended.
    fn next_order(&self) -> Option<Order> {
        self.update(|mailbox| mailbox.is_idle = mailbox.order.is_none());
        let is_empty = |mailbox: &mut Mailbox| mailbox.order.is_none() && !mailbox.is_closed;
        let waited = self.changed.wait_while(self.lock(), is_empty);
        waited.unwrap_or_else(PoisonError::into_inner).order.take()
    }
}

impl ArchiveThread {
    /// Starts the thread that archives the data directory `local`.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        ArchiveSettings { path, config, interval }: ArchiveSettings,
        local: Arc<dyn Disk>,
    ) -> io::Result<ArchiveThread> {
        let address = Address::parse(&path)
            .map_err(|it| io::Error::other(format!("--archive-dir: expected {it}")))?;
        let mut location =
            Location::new(&path, directory_name(&config.identity), Arc::clone(&local));
        let (directory, earlier_gaps) = (location.directory(), location.gaps());
        if earlier_gaps > 0 {
            log::warn!(
                "gaps in this node's archive so far: {earlier_gaps}; `kvorum wal ranges` shows \
                 what can be restored"
            );
        }
        let open = move || Ok(Arc::new(FileDisk::open(&directory, false)?) as Arc<dyn Disk>);
        let mut archiver = match address {
            Some(address) => {
                let bucket = BucketConfig {
                    address,
                    interval,
                    timeline: location.timeline(),
                    is_copy: location.is_copy(),
                    new_id: rand::random,
                };
                Archiver::to_bucket(config, local, bucket)
            }
            None => Archiver::new(config, local, Box::new(open)),
        };
        archiver.remember(location.marks());
        let shared = Arc::new(Shared::default());
        shared.lock().progress.gaps = earlier_gaps;
        let handle = ArchiveThread(Arc::clone(&shared));
        let run = move || {
            super::snapshots::lower_priority();
            while let Some(order) = shared.next_order() {
                let mut link =
                    Link { shared: &shared, order, location: &mut location, earlier_gaps };
                while archiver.step(&mut link) {}
            }
        };
        threads::spawn("kvorum-archive", run)?;
        Ok(handle)
    }

    /// Limits the growth of the archive, if it is on this device.
    pub fn set_budget(&self, device: u64, bytes: u64) {
        self.0.lock().budget = Some((device, bytes));
    }

    /// Replaces the thread's order, and returns its progress.
    pub fn submit(&self, order: Order) -> Progress {
        self.0.update(|mailbox| {
            mailbox.order = Some(order);
            mailbox.is_idle = false;
        });
        self.0.lock().progress.clone()
    }

    /// Waits until the thread is idle, at most for `timeout`. Returns its progress.
    pub fn wait(&self, timeout: Duration) -> Progress {
        let is_busy = |mailbox: &mut Mailbox| !mailbox.is_idle;
        let waited = self.0.changed.wait_timeout_while(self.0.lock(), timeout, is_busy);
        waited.unwrap_or_else(PoisonError::into_inner).0.progress.clone()
    }
}

impl Drop for ArchiveThread {
    fn drop(&mut self) {
        self.0.update(|mailbox| {
            mailbox.order = None;
            mailbox.is_closed = true;
        });
    }
}

/// The thread's side of the mailbox.
struct Link<'a> {
    shared: &'a Shared,
    order: Order,
    location: &'a mut Location,
    /// The gaps before the process started.
    earlier_gaps: u64,
}

impl Feed for Link<'_> {
    fn order(&mut self) -> Order {
        if let Some(newer) = self.shared.lock().order.take() {
            self.order = newer;
        }
        self.order.clone()
    }

    fn locate(&mut self) -> Result<Located, ArchiveError> {
        self.location.locate()
    }

    fn claim_space(&mut self, bytes: u64) -> Result<(), ArchiveError> {
        let own = self.location.directory().metadata().map(|it| it.dev()).ok();
        if let Some((_, left)) = self.shared.lock().budget.as_mut().filter(|it| Some(it.0) == own) {
            // The log uses that space too, and shrinks only after the next measurement.
            *left =
                left.checked_sub(bytes).ok_or(ArchiveError::SharedDisk)?.saturating_sub(2 * bytes);
        }
        Ok(())
    }

    fn report(&mut self, progress: &Progress) {
        let gaps = self.earlier_gaps.saturating_add(progress.gaps);
        self.location.record(gaps, progress.timeline, &progress.marks);
        self.shared.update(|mailbox| mailbox.progress = Progress { gaps, ..progress.clone() });
    }
}
