//! Provides the figures of the file systems for the [budget](kvorum_storage::budget).
//!
//! A failed disk may never respond, so the reactor measures nothing itself. A node has a thread for
//! that. A machine measures for all its members, and they exchange their needs through its table.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use kvorum_config::Settings;
use kvorum_core::limits::HostLimits;
use kvorum_storage::budget::{Budget, Volume, Volumes, rounded};

use crate::memory_pool::MemoryTable;
use crate::threads;

pub use crate::disk_meter::{DiskMeter, FileSystem, Measurement, VALUES_DIRECTORY};

/// A member's view of its file systems.
#[derive(Debug)]
pub(crate) struct Disks {
    source: Source,
    measurement: Option<Measurement>,
    volumes: Option<Volumes>,
    resident_max: Option<u64>,
}

#[derive(Debug)]
enum Source {
    Thread(Arc<Mutex<Option<Measurement>>>),
    Machine { table: MemoryTable, group: u32, published: [u64; 2] },
}

impl Disks {
    /// Starts to follow the file systems of the data directory.
    pub fn open(settings: &Settings) -> io::Result<Disks> {
        let source = match &settings.supervised {
            Some(member) => {
                let table = MemoryTable::inherit()?;
                Source::Machine { table, group: member.group, published: [u64::MAX; 2] }
            }
            None => Source::Thread(start_thread(&settings.base.data)?),
        };
        let resident_max = settings.resident_max.map(|bytes| bytes as u64);
        Ok(Disks { source, measurement: None, volumes: None, resident_max })
    }

    /// Publishes the needs of the last budget, and returns the figures for the next one.
    pub fn refresh(&mut self, budget: Option<Budget>) -> Option<Volumes> {
        let (own, mut others) = match &mut self.source {
            Source::Thread(shared) => {
                let measurement = *shared.lock().unwrap_or_else(PoisonError::into_inner);
                (0, Vec::from_iter(measurement.map(|it| (0, it, [0; 2]))))
            }
            Source::Machine { table, group, published } => {
                if let Some(Budget { needs, .. }) = budget.filter(|it| it.needs != *published) {
                    table.publish_disk_needs(*group, needs);
                    *published = needs;
                }
                (*group, table.read_disks().unwrap_or_default())
            }
        };
        if let Some(at) = others.iter().position(|it| it.0 == own) {
            let (_, measurement, _) = others.swap_remove(at);
            self.measurement = Some(measurement);
            self.volumes = Some(volumes(measurement, &others));
        }
        self.volumes
    }

    /// Returns the file system of the data directory, if it reports its size.
    pub fn data(&self) -> Option<FileSystem> {
        self.measurement.map(|[data, _]| data).filter(|data| data.size > 0)
    }

    /// Returns the limits of the whole machine.
    pub fn host_limits(&self, budget: Option<Budget>, secret_hash: Option<u32>) -> HostLimits {
        let systems = self.measurement.iter().flatten().filter(|it| it.size > 0);
        HostLimits {
            disk_free: systems.map(|it| rounded(it.free)).min(),
            disk: budget.map(|it| rounded(it.shared_data_max)),
            floor: self.resident_max,
            secret_hash,
        }
    }
}

/// Returns a member's volumes, given the group, the measurement and the needs of each other one.
#[must_use]
pub fn volumes([data, values]: Measurement, others: &[(u32, Measurement, [u64; 2])]) -> Volumes {
    let volume = |own: FileSystem| {
        let needs = others.iter().filter_map(|(_, systems, needs)| {
            Some(needs[systems.iter().position(|it| it.device == own.device)?])
        });
        let members = 1 + needs.clone().count() as u64;
        Volume { capacity: own.capacity, unfreed: own.unfreed, members, others_need: needs.sum() }
    };
    Volumes { data: volume(data), values: (values.device != data.device).then(|| volume(values)) }
}

/// Takes the first measurement, and starts a thread that updates it until the result is dropped.
fn start_thread(directory: &Path) -> io::Result<Arc<Mutex<Option<Measurement>>>> {
    let (mut meter, directories) = (DiskMeter::default(), [directory.to_owned()]);
    let shared = Arc::new(Mutex::new(meter.measure(&directories)[0]));
    let weak = Arc::downgrade(&shared);
    threads::spawn("kvorum-files", move || {
        while let Some(shared) = weak.upgrade() {
            std::thread::park_timeout(meter.interval());
            let measurement = meter.measure(&directories)[0];
            *shared.lock().unwrap_or_else(PoisonError::into_inner) = measurement;
        }
    })?;
    Ok(shared)
}
