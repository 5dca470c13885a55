//! Fits a node into the memory limit and the CPU quota of its container.
//!
//! `--memory-max` limits the data. The rest of the container's limit, the *headroom*, has to hold
//! the buffers, the program, and what the allocator wastes.

use super::{CgroupLimits, Config, RawConfig};

const MIB: u64 = 1 << 20;

/// The program, its stacks, the buffers of the log and of a snapshot that is being written.
const BASE_BYTES: u64 = 20 * MIB;

/// The allocator wastes about this fraction of the data, on size classes and partly used pages.
const WASTE_PART: u64 = 10;

/// Huge pages and the allocator's reserves take some 50 MiB, and more after a burst. With less
/// headroom than this, the allocator does without them.
const ROOMY_BYTES: u64 = 512 * MIB;

impl Config {
    /// Lowers the defaults that do not fit into these limits. Settings that `raw` gives are kept.
    #[must_use]
    pub fn within(mut self, raw: &RawConfig, limits: CgroupLimits) -> Config {
        self.container_bytes = limits.memory_bytes;
        if limits.has_cpu_quota {
            // Polling would use up the quota, and the kernel would then pause the whole node.
            self.busy_poll_us.get_or_insert(0);
        }
        let Some(headroom) = self.headroom() else { return self };
        let fit = |bytes: &mut usize, part: u64, min: u64| {
            *bytes =
                usize::try_from((headroom / part).max(min)).map_or(*bytes, |it| it.min(*bytes));
        };
        if raw.get("history_bytes").is_none() {
            fit(&mut self.history_bytes, 16, MIB);
        }
        fit(&mut self.log_cache_bytes, 16, MIB);
        // The largest value still has to pass in both directions.
        let transfer_min = 2 * self.limits.value_bytes_max as u64 + MIB;
        if raw.get("client_output_max").is_none() {
            fit(&mut self.client_output_bytes_max, 4, transfer_min / 2);
        }
        fit(&mut self.client_input_bytes_max, 2, transfer_min);
        self
    }

    /// Without `--memory-max`, the data is assumed to take half of the container.
    fn headroom(&self) -> Option<u64> {
        let limit = self.container_bytes?;
        Some(limit.saturating_sub(self.memory_bytes_max.unwrap_or(limit / 2)))
    }

    /// Returns whether the allocator has to save memory rather than time.
    #[must_use]
    pub fn is_memory_tight(&self) -> bool {
        self.headroom().is_some_and(|headroom| headroom < ROOMY_BYTES)
    }

    /// Returns a log line about the memory that the node needs, if it runs under a limit. The line
    /// is a warning if the node does not fit.
    #[must_use]
    pub fn memory_plan(&self) -> Option<(log::Level, String)> {
        let limit = self.container_bytes?;
        // The history and the log cache share their batches.
        let fixed = BASE_BYTES.saturating_add(self.history_bytes.max(self.log_cache_bytes) as u64);
        let fits = (limit / 5 * 4).min(limit.saturating_sub(fixed) / (WASTE_PART + 1) * WASTE_PART);
        let fits = (fits / MIB).max(1);
        let start = format!("the container's memory limit (cgroup) is {} MiB", limit / MIB);
        let Some(data) = self.memory_bytes_max else {
            let line = format!(
                "{start} and --memory-max is not set, so the kernel kills the node when its data \
                 outgrows the limit; set --memory-max to at most {fits}mb"
            );
            return Some((log::Level::Info, line));
        };
        let needed = data.saturating_add(data / WASTE_PART).saturating_add(fixed);
        let clients = self.client_output_bytes_max.saturating_add(self.client_input_bytes_max);
        let line = format!(
            "{start}; with --memory-max full ({} MiB) the node needs about {} MiB, and up to {} \
             MiB more for slow clients",
            data / MIB,
            needed.div_ceil(MIB),
            clients as u64 / MIB
        );
        Some(match needed <= limit {
            true => (log::Level::Info, line),
            false => {
                let remedy = format!("lower --memory-max to {fits}mb, or raise the limit");
                (log::Level::Warn, format!("{line}; the kernel may kill it: {remedy}"))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ServeFlags;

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
}
