//! Reads the memory limit and the CPU quota of this process's control group, version 1 or 2.
//!
//! Docker, Kubernetes and systemd all set their limits there. See cgroups(7).

use std::fs;
use std::path::{Path, PathBuf};

/// Version 1 reports "no limit" as a number near 2^63.
const UNLIMITED_BYTES_MIN: u64 = 1 << 60;

/// The limits of a control group and of its ancestors.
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
