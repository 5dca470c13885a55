//! Fits a node into the memory limit and the CPU quota of its container.
//!
//! The lower of `--memory-max` and `--resident-max` limits the data in memory. The rest of the
//! container's limit, the *headroom*, has to hold the buffers, the program, and what the allocator
//! wastes. The members of a machine get equal parts of it.

use std::fs;
use std::path::{Path, PathBuf};

use kvorum_protocol::limits::{VALUE_BYTES_MAX, VALUE_BYTES_ORDINARY};
use kvorum_state::store::tier::STEP_BYTES;

use super::{Config, RESIDENT_BYTES_MIN, RawConfig};

const MIB: u64 = 1 << 20;

/// The program, its stacks, the buffers of the log and of a snapshot that is being written.
const BASE_BYTES: u64 = 20 * MIB;

/// The values that wait for the disk, for a command or for a snapshot, with `--resident-max`.
const TIERING_BYTES: u64 = 8 * STEP_BYTES as u64;

/// The allocator wastes about this fraction of the data, on size classes and partly used pages.
const WASTE_PART: u64 = 10;

/// A stream of writes holds up to this many copies of a value: in the input, the batches of the
/// log, its write buffer and the watch history, and in memory that is freed but not yet returned.
const VALUE_COPIES: u64 = 8;

/// Huge pages and the allocator's reserves take some 50 MiB, and more after a burst. With less
/// headroom than this, the allocator does without them.
const ROOMY_BYTES: u64 = 512 * MIB;

fn host_bytes() -> u64 {
    let system = rustix::system::sysinfo();
    (u128::from(system.totalram) * u128::from(system.mem_unit)).try_into().unwrap_or(u64::MAX)
}

impl Config {
    /// Returns the memory of the container or the host, whichever is less.
    pub fn physical_bytes(&self) -> u64 {
        host_bytes().min(self.container_bytes.unwrap_or(u64::MAX))
    }

    /// Returns this process's share of that memory.
    pub fn physical_share(&self) -> u64 {
        self.physical_bytes() / u64::from(self.processes)
    }

    /// Lowers the defaults that do not fit into these limits. Settings that `raw` gives are kept.
    /// A machine's members also divide `--history-bytes` and `--client-output-max`.
    #[must_use]
    pub fn within(mut self, raw: &RawConfig, limits: CgroupLimits) -> Config {
        self.container_bytes = limits.memory_bytes;
        if limits.has_cpu_quota {
            // Polling would use up the quota, and the kernel would then pause the whole node.
            self.busy_poll_us.get_or_insert(0);
        }
        let lower = |bytes: &mut usize, max: u64| {
            *bytes = usize::try_from(max).map_or(*bytes, |max| max.min(*bytes));
        };
        let headroom = self.headroom();
        if let Some(headroom) = headroom.filter(|_| raw.get("value_bytes_max").is_none()) {
            let fitting = headroom / self.value_copies() / MIB * MIB;
            lower(&mut self.limits.value_bytes_max, fitting.max(VALUE_BYTES_ORDINARY as u64));
        }
        // The largest value still has to pass in both directions.
        let transfer_min = 2 * self.limits.value_bytes_max as u64 + MIB;
        for (bytes, min) in
            [(&mut self.history_bytes, MIB), (&mut self.client_output_bytes_max, transfer_min / 2)]
        {
            let part = *bytes as u64 / u64::from(self.processes);
            lower(bytes, part.max(min));
        }
        let Some(headroom) = headroom else { return self };
        let fit = |bytes: &mut usize, part: u64, min: u64| lower(bytes, (headroom / part).max(min));
        if raw.get("history_bytes").is_none() {
            fit(&mut self.history_bytes, 16, MIB);
        }
        fit(&mut self.log_cache_bytes, 16, MIB);
        if raw.get("client_output_max").is_none() {
            fit(&mut self.client_output_bytes_max, 4, transfer_min / 2);
        }
        fit(&mut self.client_input_bytes_max, 2, transfer_min);
        self
    }

    /// Returns the most data in memory, the flag that sets it, and its overhead in each member.
    fn data_limit(&self) -> Option<(u64, &'static str, u64)> {
        let resident = self.resident_max.map(|it| (it as u64, "--resident-max", TIERING_BYTES));
        let all = self.memory_bytes_max.map(|it| (it, "--memory-max", 0));
        all.into_iter().chain(resident).min_by_key(|it| it.0)
    }

    /// Data without a limit is assumed to take half of the container.
    fn headroom(&self) -> Option<u64> {
        let limit = self.container_bytes?;
        let (data, overhead) = self.data_limit().map_or((limit / 2, 0), |it| (it.0, it.2));
        Some((limit.saturating_sub(data) / u64::from(self.processes)).saturating_sub(overhead))
    }

    /// Returns whether the allocator has to save memory rather than time.
    #[must_use]
    pub fn is_memory_tight(&self) -> bool {
        self.headroom().is_some_and(|headroom| headroom < ROOMY_BYTES)
    }

    /// Logs the plan, and warns if the two limits of the data seem to be confused.
    pub fn log_memory_plan(&self) {
        if let Some((resident, all)) = self.resident_max.zip(self.memory_bytes_max)
            && resident as u64 >= all
        {
            log::warn!(
                "--resident-max has no effect unless it is below --memory-max, which also counts \
                 the values on the disk; raise or remove --memory-max"
            );
        }
        let host_bytes = host_bytes();
        if self.resident_max.is_some_and(|it| it as u64 > host_bytes) {
            log::warn!(
                "--resident-max exceeds this host's memory of {} MiB, so the kernel may kill the \
                 node before any value is cold; lower it",
                host_bytes >> 20
            );
        }
        self.memory_plan().inspect(|(level, plan)| log::log!(*level, "{plan}"));
        let value_bytes = self.limits.value_bytes_max as u64;
        let copies = self.value_copies();
        if self.headroom().is_some_and(|it| it < copies * VALUE_BYTES_MAX as u64) {
            log::info!(
                "--value-bytes-max is {value_bytes} bytes; a write needs up to {copies} \
                 times its size beyond --memory-max, which limits the default in this container"
            );
        }
    }

    /// A follower also holds a write that it forwards, and receives it again as an entry.
    fn value_copies(&self) -> u64 {
        let has_peers =
            self.members.is_some() || self.peer_listen.is_some() || !self.join.is_empty();
        VALUE_COPIES << u8::from(has_peers)
    }

    /// Returns a log line about the memory that the node needs, if it runs under a limit. The line
    /// is a warning if the node does not fit.
    fn memory_plan(&self) -> Option<(log::Level, String)> {
        let (limit, members) = (self.container_bytes?, self.processes);
        let data = self.data_limit();
        let base = BASE_BYTES + data.map_or(0, |(.., overhead)| overhead);
        // The history and the log cache share their batches.
        let fixed = base.saturating_add(self.history_bytes.max(self.log_cache_bytes) as u64);
        let fixed = fixed.saturating_mul(members.into());
        let subject = match members {
            1 => "the node".to_owned(),
            _ => format!("the machine with {members} members"),
        };
        let fits = (limit / 5 * 4).min(limit.saturating_sub(fixed) / (WASTE_PART + 1) * WASTE_PART);
        let fits = (fits / MIB).max(1);
        let start = format!("the container's memory limit (cgroup) is {} MiB", limit / MIB);
        let Some((data, flag, _)) = data else {
            let line = format!(
                "{start} and --memory-max is not set, so the kernel kills the node when its data \
                 outgrows the limit; set --memory-max to at most {fits}mb"
            );
            return Some((log::Level::Info, line));
        };
        let needed = data.saturating_add(data / WASTE_PART).saturating_add(fixed);
        let clients = self.client_output_bytes_max.saturating_add(self.client_input_bytes_max);
        let line = format!(
            "{start}; with {flag} full ({} MiB) {subject} needs about {} MiB, and up to {} \
             MiB more for slow clients",
            data / MIB,
            needed.div_ceil(MIB),
            (clients as u64).saturating_mul(members.into()) / MIB
        );
        Some(match needed <= limit {
            true => (log::Level::Info, line),
            false => {
                let remedy =
                    if self.resident_max.is_some() && fits * MIB < RESIDENT_BYTES_MIN as u64 {
                        "raise the limit".to_owned()
                    } else {
                        format!("lower {flag} to {fits}mb, or raise the limit")
                    };
                (log::Level::Warn, format!("{line}; the kernel may kill it: {remedy}"))
            }
        })
    }
}

/// Version 1 reports "no limit" as a number near 2^63.
const UNLIMITED_BYTES_MIN: u64 = 1 << 60;

/// The limits of a control group and of its ancestors.
///
/// Docker, Kubernetes and systemd all set their limits there. See cgroups(7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CgroupLimits {
    /// The memory beyond which the kernel kills the process.
    pub memory_bytes: Option<u64>,
    /// Whether the kernel throttles the process after a quota of CPU time.
    pub has_cpu_quota: bool,
}

impl CgroupLimits {
    /// Reads those of this process. A file that cannot be read sets no limit.
    #[must_use]
    pub fn read() -> CgroupLimits {
        let [groups, mounts] =
            ["cgroup", "mountinfo"].map(|name| text("/proc/self".as_ref(), name));
        CgroupLimits::of(&groups, &mounts)
    }

    fn of(groups: &str, mounts: &str) -> CgroupLimits {
        let memory = directories(groups, mounts, "memory").into_iter().flat_map(|directory| {
            // This one includes ancestors that a container cannot see.
            let stat = text(&directory, "memory.stat");
            let inherited =
                stat.lines().find_map(|it| it.strip_prefix("hierarchical_memory_limit "));
            let own = ["memory.max", "memory.limit_in_bytes"].map(|name| text(&directory, name));
            [number(&own[0]), number(&own[1]), inherited.and_then(number)]
        });
        let has_cpu_quota = directories(groups, mounts, "cpu").iter().any(|directory| {
            ["cpu.max", "cpu.cfs_quota_us"]
                .iter()
                .any(|name| number(&text(directory, name)).is_some())
        });
        let memory_bytes = memory.flatten().filter(|bytes| *bytes < UNLIMITED_BYTES_MIN).min();
        CgroupLimits { memory_bytes, has_cpu_quota }
    }
}

fn text(directory: &Path, name: &str) -> String {
    String::from_utf8_lossy(&fs::read(directory.join(name)).unwrap_or_default()).into_owned()
}

/// Parses the first word; `None` for `max` and `-1`, which mean no limit.
fn number(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}

/// Returns the directories of the process's group and of its visible ancestors, in the hierarchy of
/// version 2 and in the version 1 hierarchy of `controller`. The arguments are the contents of
/// `/proc/self/cgroup` and `/proc/self/mountinfo`.
fn directories(groups: &str, mounts: &str, controller: &str) -> Vec<PathBuf> {
    let lists = |names: &str| names.split(',').any(|name| name == controller);
    let of_mount = |mount: &str| {
        let (place, source) = mount.split_once(" - ")?;
        let is_version_2 = match source.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => true,
            ["cgroup", _, options] if lists(options) => false,
            _ => return None,
        };
        let group = groups.lines().find_map(|line| {
            let (names, path) = line.split_once(':')?.1.split_once(':')?;
            (if is_version_2 { names.is_empty() } else { lists(names) }).then_some(Path::new(path))
        })?;
        let mut fields = place.split(' ').skip(3).map(unescape);
        let (root, mount_point) = (fields.next()?, fields.next()?);
        // Without a cgroup namespace, a container has only its own part of the hierarchy mounted.
        let below = group.strip_prefix(root).ok()?;
        Some(below.ancestors().map(|path| mount_point.join(path)).collect::<Vec<_>>())
    };
    mounts.lines().filter_map(of_mount).flatten().collect()
}

/// Decodes a path of `mountinfo`. systemd's unit names often contain backslashes.
fn unescape(path: &str) -> PathBuf {
    path.replace("\\040", " ").replace("\\134", "\\").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ServeFlags;

    fn within(limit_mib: Option<u64>, flags: &ServeFlags) -> Config {
        let raw = RawConfig::gather(flags, []).unwrap();
        let memory_bytes = limit_mib.map(|mib| mib * MIB);
        let limits = CgroupLimits { memory_bytes, has_cpu_quota: limit_mib.is_some() };
        Config::new(&raw).unwrap().within(&raw, limits)
    }

    fn with_data(size: &str) -> ServeFlags {
        ServeFlags { memory_max: Some(size.into()), ..ServeFlags::default() }
    }

    fn buffers_mib(it: &Config) -> [usize; 4] {
        [
            it.history_bytes,
            it.log_cache_bytes,
            it.client_output_bytes_max,
            it.client_input_bytes_max,
        ]
        .map(|bytes| bytes >> 20)
    }

    #[test]
    fn defaults_shrink_with_the_headroom() {
        for (limit_mib, data, buffers, is_tight) in [
            (None, "204mb", [32, 32, 1024, 2048], false),
            (Some(65_536), "50gb", [32, 32, 1024, 2048], false),
            (Some(4096), "3gb", [32, 32, 256, 512], false),
            (Some(256), "204mb", [3, 3, 13, 26], true),
            (Some(256), "1gb", [1, 1, 8, 17], true),
        ] {
            let config = within(limit_mib, &with_data(data));
            assert_eq!((buffers_mib(&config), config.is_memory_tight()), (buffers, is_tight));
            assert_eq!(config.busy_poll_us, limit_mib.map(|_| 0));
        }
    }

    #[test]
    fn the_largest_value_fits_the_headroom_unless_it_is_given() {
        for (limit_mib, data, value_mib) in [
            (None, "1gb", 64),
            (Some(1024), "512mb", 64),
            (Some(1024), "800mb", 28),
            (Some(64), "1gb", 8),
        ] {
            assert_eq!(within(limit_mib, &with_data(data)).limits.value_bytes_max, value_mib << 20);
        }
        let member = vec!["1=127.0.0.1:1/127.0.0.1:2".into(), "2=127.0.0.1:3/127.0.0.1:4".into()];
        let flags = ServeFlags { id: Some("1".into()), member, ..with_data("512mb") };
        assert_eq!(within(Some(1024), &flags).limits.value_bytes_max, 32 << 20);
        let flags = ServeFlags { value_bytes_max: Some("64mb".into()), ..ServeFlags::default() };
        assert_eq!(within(Some(256), &flags).limits.value_bytes_max, 64 << 20);
    }

    #[test]
    fn given_settings_are_kept() {
        let flags = ServeFlags {
            history_bytes: Some("32mb".into()),
            client_output_max: Some("1gb".into()),
            busy_poll_us: Some("100".into()),
            ..ServeFlags::default()
        };
        let config = within(Some(256), &flags);
        assert_eq!((buffers_mib(&config), config.busy_poll_us), ([32, 8, 1024, 64], Some(100)));
    }

    #[test]
    fn the_plan_warns_when_the_node_does_not_fit_and_suggests_a_size_that_does() {
        let plan = |flags: &ServeFlags| within(Some(256), flags).memory_plan().unwrap();
        assert_eq!(within(None, &with_data("204mb")).memory_plan(), None);
        let (level, line) = plan(&with_data("204mb"));
        assert!(level == log::Level::Info && line.contains("needs about 248 MiB"), "{line}");
        let (level, line) = plan(&with_data("256mb"));
        assert_eq!(level, log::Level::Warn);
        for line in [line, plan(&ServeFlags::default()).1] {
            let size = line.split([' ', ',']).find(|word| word.ends_with("mb")).unwrap();
            assert_eq!(plan(&with_data(size)).0, log::Level::Info, "{line}");
        }
    }

    #[test]
    fn the_members_of_a_machine_divide_the_headroom() {
        let raw = RawConfig::gather(&with_data("3gb"), []).unwrap();
        let limits = CgroupLimits { memory_bytes: Some(4096 * MIB), has_cpu_quota: false };
        let config = Config { processes: 8, ..Config::new(&raw).unwrap() }.within(&raw, limits);
        assert_eq!((buffers_mib(&config), config.is_memory_tight()), ([4, 8, 32, 64], true));
        let (_, line) = config.memory_plan().unwrap();
        assert!(line.contains("8 members needs about 3604 MiB, and up to 768 MiB"), "{line}");
    }

    #[test]
    fn cold_values_need_no_space_in_the_container() {
        let raw = RawConfig::gather(&with_data("100gb"), []).unwrap();
        let limits = CgroupLimits { memory_bytes: Some(1024 * MIB), has_cpu_quota: false };
        let plan = |mib: usize| {
            let node = Config { resident_max: Some(mib << 20), ..Config::new(&raw).unwrap() };
            node.within(&raw, limits).memory_plan().unwrap()
        };
        let (level, line) = plan(2048);
        assert!(level == log::Level::Warn && line.contains("--resident-max to 819mb"), "{line}");
        assert_eq!(plan(819).0, log::Level::Info);
    }

    /// Reads the limits from a tree of these files, for which `@` stands in `mounts`.
    fn limits(groups: &str, mounts: &str, files: &[(&str, &str)]) -> (Option<u64>, bool) {
        let root = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{content}\n")).unwrap();
        }
        let limits = CgroupLimits::of(groups, &mounts.replace('@', root.path().to_str().unwrap()));
        (limits.memory_bytes, limits.has_cpu_quota)
    }

    #[test]
    fn version_2_takes_the_lowest_limit_of_the_group_and_its_ancestors() {
        let mounts =
            "20 1 8:1 / / rw - ext4 /dev/sda rw\n30 20 0:26 / @ rw shared:4 - cgroup2 none rw";
        let unlimited = [("memory.max", "max"), ("cpu.max", "max 100000")];
        assert_eq!(limits("0::/", mounts, &unlimited), (None, false));
        let container = [("memory.max", "4096"), ("cpu.max", "400000 100000")];
        assert_eq!(limits("0::/", mounts, &container), (Some(4096), true));
        let pod = [
            ("pod/memory.max", "4096"),
            ("pod/cpu.max", "50000 100000"),
            ("pod/node/memory.max", "8192"),
            ("other/memory.max", "1024"),
        ];
        assert_eq!(limits("0::/pod/node", mounts, &pod), (Some(4096), true));
    }

    #[test]
    fn version_1_has_a_hierarchy_per_controller() {
        let groups = "5:cpuset:/x\n4:memory:/docker/a\\x2db\n3:cpu,cpuacct:/docker/a\\x2db\n0::/";
        let mounts = "31 30 0:27 /docker/a\\134x2db @/memory ro - cgroup cgroup rw,memory\n\
                      32 30 0:28 / @/cpu ro - cgroup cgroup rw,cpu,cpuacct";
        let (memory, cpu) = ("memory/memory.limit_in_bytes", "cpu/docker/a\\x2db/cpu.cfs_quota_us");
        let unlimited = [(memory, "9223372036854771712"), (cpu, "-1")];
        assert_eq!(limits(groups, mounts, &unlimited), (None, false));
        assert_eq!(limits(groups, mounts, &[(memory, "4096"), (cpu, "50000")]), (Some(4096), true));
        let inherited = ("memory/memory.stat", "cache 1\nhierarchical_memory_limit 2048");
        assert_eq!(limits(groups, mounts, &[(memory, "4096"), inherited]), (Some(2048), false));
    }

    #[test]
    fn a_system_without_control_groups_has_no_limits() {
        assert_eq!(CgroupLimits::of("", ""), CgroupLimits::default());
    }
}
