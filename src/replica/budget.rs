//! Divides the space of a file system among the files of its members.
//!
//! The data is limited so that all of these fit at once:
//!
//! | files | size |
//! |---|---|
//! | the newest snapshot, and the next one | twice the data |
//! | the log between them | half the data, and three segments |
//! | the value files and their compaction | twice the values that can be cold |
//!
//! With incremental snapshots, the first two rows apply only to the part that a key file holds. The
//! rest of the data needs space for one full snapshot from the leader, and a quarter for the log.
//! The limit is that of the best kind of snapshot that the settings allow, whichever is in use. So
//! a new, a repaired and a rebuilt member all have the same one.
//!
//! Each kind of file then keeps to its share, and delays writes if it has to. Below the limit, the
//! log may use the space that the snapshots do not need yet. An archive on the same file system
//! gets only a part of what is left, because no deletion would shrink it.

/// The space for the snapshots and the log, and for the value files, in percent of their data.
const DURABLE_PERCENT: u64 = 250;
const VALUES_PERCENT: u64 = 200;

/// Replaces [`DURABLE_PERCENT`] for the data to which a key file only refers.
const LINKED_PERCENT: u64 = 125;

/// A segment of the log takes at most this fraction of a member's even share.
const SEGMENT_PART: u64 = 32;
const SEGMENT_BYTES_MAX: u64 = 64 << 20;

/// This fraction of the capacity stays free for metadata and small files.
const METADATA_PART: u64 = 64;

/// A file system, as one member measures it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The free space plus the files of all its members.
    pub capacity: u64,
    /// The part of the capacity that deleted files may still occupy.
    pub unfreed: u64,
    /// The part of `unfreed` that is still open, as for a backup.
    pub held: u64,
    /// Whether no file can be created, although there is space.
    pub lacks_inodes: bool,
    /// The number of members that share it, at least 1.
    pub members: u64,
    /// The sum of the other members' [`Budget::needs`].
    pub others_need: u64,
}

/// The file systems of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volumes {
    /// That of the data directory.
    pub data: Volume,
    /// That of the value files, if it is another one.
    pub values: Option<Volume>,
}

/// The sizes from which a member's budget follows, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// The data.
    pub data: u64,
    /// With tiering, the part of the data that cannot be cold.
    pub floor: Option<u64>,
    /// If the settings allow incremental snapshots, the most that a key file takes.
    pub keys: Option<u64>,
    /// Whether the member takes those even if full ones fit.
    pub prefers_incremental: bool,
    /// Whether its last snapshot was incremental.
    pub was_incremental: bool,
    /// The sessions, which snapshots hold too.
    pub sessions: u64,
    /// The current and the next segment of the log.
    pub open_segments: u64,
    /// The amount by which the current one is longer than the next, as after a very large write.
    pub segment_surplus: u64,
    /// Whether the members evict keys, so that a small one may grow at the expense of large ones.
    pub evicts: bool,
}

/// A member's shares, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The limit of the data.
    pub data_max: u64,
    /// The limit of the data of all members together.
    pub shared_data_max: u64,
    /// The space for the existing snapshots and the log. That of the next snapshot is set aside.
    pub history: u64,
    /// The space for the value files.
    pub values: u64,
    /// The length of the log's segments, unless the largest batch needs more.
    pub segment: u64,
    /// The amount by which an archive on the data's file system may grow.
    pub archive: u64,
    /// The space that the present data needs on the two [`Volumes`].
    pub needs: [u64; 2],
    /// Whether the shares are those for incremental snapshots.
    pub is_incremental: bool,
    /// Whether the readers of replaced snapshots must end once writes wait for the space.
    pub evicts_readers: bool,
}

/// A member's part of a volume.
#[derive(Clone, Copy)]
struct Share {
    /// The space that its files may take now. The sum over all members fits.
    files: u64,
    /// The space up to which its data may grow, unless another member grows first.
    growth: u64,
    /// The space of all members.
    total: u64,
}

impl Volume {
    /// Returns a volume that has only one member.
    #[must_use]
    pub fn exclusive(capacity: u64) -> Volume {
        Volume { capacity, unfreed: 0, held: 0, lacks_inodes: false, members: 1, others_need: 0 }
    }

    /// Returns the space beside files of a fixed size.
    fn usable(self, fixed_bytes: u64) -> u64 {
        let rest = self.capacity.saturating_sub(fixed_bytes);
        rest - rest / METADATA_PART
    }

    /// Divides `total` bytes. Free space goes to all members equally, and a deficit by their size.
    fn share(self, total: u64, need: u64, evicts: bool) -> Share {
        let all = need + self.others_need;
        let (files, growth) = match total.checked_sub(all) {
            Some(free) => (need + free / self.members, need + free),
            None => (scale(total, need, all), scale(total, need, all)),
        };
        Share { files, growth: growth.max(if evicts { total / self.members } else { 0 }), total }
    }
}

impl Volumes {
    /// Whether one of them has no inodes left.
    #[must_use]
    pub fn lack_inodes(self) -> bool {
        self.data.lacks_inodes || self.values.is_some_and(|it| it.lacks_inodes)
    }
}

impl Budget {
    /// Computes the budget of a member.
    #[must_use]
    pub fn of(volumes: Volumes, usage: Usage) -> Budget {
        let full = Budget::divide(volumes, Usage { keys: None, ..usage });
        let best = Budget::divide(volumes, usage);
        // The two thresholds differ, so that the kind does not alternate.
        let needs_incremental = match usage.was_incremental {
            true => usage.data > scale(full.data_max, 3, 4),
            false => usage.data > scale(full.data_max, 15, 16) && best.data_max > full.data_max,
        };
        let shares = if usage.prefers_incremental || needs_incremental { best } else { full };
        // The reserved inodes are for deletions, and for the snapshots that free their space.
        let lacks_inodes = volumes.lack_inodes();
        let data_max = if lacks_inodes { 0 } else { best.data_max };
        Budget { data_max, shared_data_max: best.shared_data_max, ..shares }
    }

    /// Computes the shares for full snapshots, or with [`Usage::keys`] for incremental ones.
    fn divide(Volumes { data: volume, values }: Volumes, usage: Usage) -> Budget {
        // A power of two does not follow each change of the free space.
        let segment = (volume.capacity / SEGMENT_PART / volume.members).clamp(1, SEGMENT_BYTES_MAX);
        let segment = 1 << segment.ilog2();
        let open = usage.open_segments.max(2 * segment) * volume.members;
        let rest = volume.usable(open + 2 * usage.sessions);
        // Two segments suffice on a tiny disk, with a snapshot for each one.
        let ordinary = usage.open_segments.saturating_sub(usage.segment_surplus).max(2 * segment);
        let total = rest - rest.min(ordinary * volume.members) / 2;

        let floor = usage.floor.unwrap_or(usage.data);
        // The need for snapshots and the log is the lower of two linear functions of the data.
        let keys = scale(usage.keys.unwrap_or(u64::MAX), DURABLE_PERCENT - LINKED_PERCENT, 100);
        let rates = [(DURABLE_PERCENT, 0), (LINKED_PERCENT, keys)];
        let durable_for = |data| {
            let [full, linked] =
                rates.map(|(percent, fixed)| scale(data, percent, 100).saturating_add(fixed));
            full.min(linked)
        };
        let durable_need = durable_for(usage.data);
        let values_need = scale(usage.data - floor, VALUES_PERCENT, 100);
        let needs = match values {
            Some(_) => [durable_need, values_need],
            None => [durable_need + values_need, 0],
        };
        let main = volume.share(total, needs[0], usage.evicts);
        let separate = values.map(|it| it.share(it.usable(0), needs[1], usage.evicts));
        // All further data is assumed to be cold.
        let data_at = |part: fn(Share) -> u64, (percent, fixed): (u64, u64)| {
            let main = part(main).saturating_sub(fixed);
            let with_values = match separate {
                _ if usage.floor.is_none() => u64::MAX,
                Some(share) => floor + scale(part(share), 100, VALUES_PERCENT),
                None => {
                    scale(main + scale(floor, VALUES_PERCENT, 100), 100, percent + VALUES_PERCENT)
                }
            };
            with_values.min(scale(main, 100, percent))
        };
        let data_in = |part| data_at(part, rates[0]).max(data_at(part, rates[1]));
        let planned = data_in(|it| it.files);
        let durable = separate.map_or(durable_for(planned), |_| main.files);
        let all_need = needs[0] + volume.others_need;
        let unneeded = total.saturating_sub(all_need + all_need / 4 + open + volume.unfreed);
        Budget {
            data_max: data_in(|it| it.growth),
            shared_data_max: data_in(|it| it.total),
            history: durable
                .saturating_sub(planned.max(usage.data + volume.unfreed / volume.members)),
            values: separate.map_or(main.files - durable, |it| it.files),
            segment,
            archive: unneeded / volume.members,
            needs,
            is_incremental: usage.keys.is_some(),
            // They may take half of the log's space.
            evicts_readers: volume.held > total.saturating_sub(all_need) + usage.data / 4,
        }
    }
}

/// Rounds a size down to ten bits, so that the members do not report each small change.
#[must_use]
pub fn rounded(bytes: u64) -> u64 {
    bytes - bytes % (1 << (bytes >> 9).checked_ilog2().unwrap_or(0))
}

/// Returns `bytes * numerator / denominator`.
pub(crate) fn scale(bytes: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(bytes) * u128::from(numerator) / u128::from(denominator.max(1));
    scaled.try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn usage(data: u64, floor: Option<u64>) -> Usage {
        Usage { data, floor, open_segments: 20 * MIB, ..Usage::default() }
    }

    fn alone(capacity: u64, usage: Usage) -> Budget {
        Budget::of(Volumes { data: Volume::exclusive(capacity), values: None }, usage)
    }

    #[test]
    fn a_segment_that_a_large_write_has_enlarged_counts_once() {
        let enlarged =
            Usage { open_segments: 45 * MIB, segment_surplus: 25 * MIB, ..usage(MIB, None) };
        let ordinary = alone(55 * MIB, usage(MIB, None));
        assert_eq!(alone(80 * MIB, enlarged).data_max, ordinary.data_max);
    }

    #[test]
    fn all_files_fit_when_the_data_is_at_its_limit() {
        for (capacity, floor) in (5..30).flat_map(|it| [(MIB << it, None), (MIB << it, Some(99))]) {
            let data = alone(capacity, usage(99, floor)).data_max;
            let full = alone(capacity, usage(data, floor));
            assert_eq!(full.data_max, data);
            let segments = 2 * full.segment.max(10 * MIB);
            assert!(full.history + data + full.values + segments < capacity, "{full:?}");
            assert!(full.history >= data + data / 2 && full.archive == 0, "{full:?}");
            assert!(floor.is_none_or(|floor| full.values >= 2 * (data - floor)), "{full:?}");
        }
    }

    #[test]
    fn incremental_snapshots_leave_the_data_almost_a_third_of_the_disk() {
        let (capacity, keys) = (100_000 * MIB, 1000 * MIB);
        let budget = |data| alone(capacity, Usage { keys: Some(keys), ..usage(data, Some(MIB)) });
        assert!(!budget(MIB).is_incremental, "full snapshots fit");
        let (data, full) = (budget(MIB).data_max, budget(budget(MIB).data_max));
        assert_eq!((full.data_max, data * 100 / capacity), (data, 29));
        assert!(full.history + data + full.values < capacity, "{full:?}");
        assert!(full.history >= keys + data / 4 && full.values >= 2 * (data - MIB), "{full:?}");
    }

    #[test]
    fn the_limit_depends_neither_on_the_kind_of_snapshot_nor_on_readers() {
        let limit = alone(1200 * MIB, Usage { keys: Some(16 * MIB), ..usage(MIB, Some(MIB)) });
        for (case, data) in (0..8).flat_map(|case| [MIB, limit.data_max].map(|it| (case, it))) {
            let held = if case & 4 > 0 { data } else { 0 };
            let volume = Volume { held, unfreed: held, ..Volume::exclusive(1200 * MIB) };
            let usage = Usage {
                keys: Some(16 * MIB),
                prefers_incremental: case & 1 > 0,
                was_incremental: case & 2 > 0,
                ..usage(data, Some(MIB))
            };
            let budget = Budget::of(Volumes { data: volume, values: None }, usage);
            assert_eq!(budget.data_max, limit.data_max);
            assert_eq!(budget.is_incremental, data > MIB || usage.prefers_incremental);
            assert_eq!(budget.evicts_readers, held > MIB);
        }
    }

    #[test]
    fn a_disk_that_holds_only_the_log_takes_no_data() {
        assert_eq!([0, 20 * MIB].map(|it| alone(it, usage(MIB, None)).data_max), [0, 0]);
    }

    #[test]
    fn a_separate_disk_limits_only_the_values() {
        let [data, values] = [1 << 40, 128 * MIB].map(Volume::exclusive);
        let budget = Budget::of(Volumes { data, values: Some(values) }, usage(9 * MIB, Some(MIB)));
        assert_eq!((budget.data_max, budget.values), (64 * MIB, 126 * MIB));
    }

    #[test]
    fn members_share_one_budget() {
        let limits = |sizes: [u64; 2], evicts| {
            [0, 1].map(|at| {
                let others_need = sizes[1 - at] * MIB * DURABLE_PERCENT / 100;
                let data = Volume { members: 2, others_need, ..Volume::exclusive(1113 * MIB) };
                let usage = Usage { evicts, ..usage(sizes[at] * MIB, None) };
                Budget::of(Volumes { data, values: None }, usage).data_max / MIB
            })
        };
        assert_eq!(limits([300, 10], false), [390, 100]);
        assert_eq!(limits([600, 200], false), [300, 100]);
        assert_eq!(limits([400, 0], false), [400, 0]);
        assert_eq!(limits([400, 0], true), [400, 200]);
    }
}
