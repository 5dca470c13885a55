//! Provides the figures of the file systems for the [budget](kvorum_replica::budget).
//!
//! A failed disk may never respond, so the reactor measures nothing itself. A node has a thread for
//! that. A machine measures for all its members, and they exchange their needs through its table.

mod sharing;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use kvorum_config::Config;
use kvorum_core::Node;
use kvorum_core::limits::{FileUse, HostLimits};
use kvorum_replica::budget::{Budget, Volume, Volumes, rounded};
use sha2::{Digest as _, Sha256};

use crate::memory_pool::MemoryTable;
use crate::{clock, threads};
use sharing::Sharing;

pub use crate::disk_meter::{DiskMeter, FileSystem, Measurement, VALUES_DIRECTORY};

/// A member's view of its file systems.
#[derive(Debug)]
pub(crate) struct Disks {
    source: Source,
    measurement: Option<Measurement>,
    volumes: Option<Volumes>,
    resident_max: Option<u64>,
    /// The kernel's boot ID, which is the same in all containers of a host.
    boot_id: Option<String>,
    sharing: [Sharing; 2],
}

#[derive(Debug)]
enum Source {
    Thread(Arc<Mutex<Option<Measurement>>>),
    Machine { table: MemoryTable, group: u32, published: [u64; 2] },
}

impl Disks {
    /// Starts to follow the file systems of the data directory.
    pub fn open(config: &Config) -> io::Result<Disks> {
        let source = match &config.supervised {
            Some(member) => {
                let table = MemoryTable::inherit()?;
                Source::Machine { table, group: member.group, published: [u64::MAX; 2] }
            }
            None => Source::Thread(start_thread(&config.data)?),
        };
        let resident_max = config.resident_max.map(|bytes| bytes as u64);
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
        let sharing = Default::default();
        Ok(Disks { source, measurement: None, volumes: None, resident_max, boot_id, sharing })
    }

    /// Publishes the needs of the last budget, and returns the figures for the next one.
    pub fn refresh(&mut self, node: &Node, budget: Option<Budget>) -> Option<Volumes> {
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
            let parts = [0, 1].map(|at| self.part_of(node, at, measurement[at]));
            self.volumes = Some(volumes(parts, &others));
        }
        self.volumes
    }

    /// Returns this machine's part of the file system at a position of the [`Measurement`].
    fn part_of(&mut self, node: &Node, at: usize, system: FileSystem) -> FileSystem {
        let own = self.file_use(system).file_system;
        let members = node.members().members().iter().filter(|it| it.id != node.config().id);
        let others = members.filter_map(|member| {
            let HostLimits { data_files, value_files, .. } =
                node.replicated().report_of(member.id).capacity.host;
            [data_files, value_files].into_iter().find(|it| own != 0 && it.file_system == own)
        });
        self.sharing[at].divide(clock::monotonic(), system, &Vec::from_iter(others))
    }

    fn file_use(&self, system: FileSystem) -> FileUse {
        let Some(boot_id) = self.boot_id.as_ref().filter(|_| system.size > 0) else {
            return FileUse::default();
        };
        let digest = Sha256::digest(format!("{boot_id} {} {}", system.device, system.size));
        let file_system = u64::from_le_bytes(*digest.first_chunk().expect("it has 32 bytes"));
        FileUse { file_system, bytes: rounded(system.files) }
    }

    /// Returns the file system of the data directory, if it reports its size.
    pub fn data(&self) -> Option<FileSystem> {
        self.measurement.map(|[data, _]| data).filter(|data| data.size > 0)
    }

    /// Returns the limits of the whole machine.
    pub fn host_limits(&self, budget: Option<Budget>, secret_hash: Option<u32>) -> HostLimits {
        let systems = self.measurement.iter().flatten().filter(|it| it.size > 0);
        let [data_files, value_files] =
            self.measurement.unwrap_or_default().map(|it| self.file_use(it));
        HostLimits {
            data_files,
            value_files,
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
        let FileSystem { capacity, unfreed, held, lacks_inodes, .. } = own;
        Volume { capacity, unfreed, held, lacks_inodes, members, others_need: needs.sum() }
    };
    Volumes { data: volume(data), values: (values.device != data.device).then(|| volume(values)) }
}

/// Takes the first measurement, and starts a thread that updates it until the result is dropped.
fn start_thread(directory: &Path) -> io::Result<Arc<Mutex<Option<Measurement>>>> {
    let (mut meter, directories) = (DiskMeter::default(), [directory.to_owned()]);
    let shared = Arc::new(Mutex::new(meter.measure(&directories, &[std::process::id()])[0]));
    let weak = Arc::downgrade(&shared);
    threads::spawn("kvorum-files", move || {
        while let Some(shared) = weak.upgrade() {
            std::thread::park_timeout(meter.interval());
            let measurement = meter.measure(&directories, &[std::process::id()])[0];
            *shared.lock().unwrap_or_else(PoisonError::into_inner) = measurement;
        }
    })?;
    Ok(shared)
}
