//! Divides a machine's memory limit among its members.

use kvorum_core::Evict;

/// A member's counted bytes. They do not depend on the policy, because an idle member applies a new
/// one later than the others.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sizes {
    /// Zero only for a member that does not exist.
    pub total: u64,
    /// The bytes of the databases to which `--evict` applies, and of their keys with a TTL.
    pub keys: u64,
    pub volatile: u64,
    /// The bytes that the other databases can evict by their own policies.
    pub caches: u64,
}

/// The bytes of a member that count against the limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    /// The part that eviction cannot free.
    pub fixed: u64,
    pub evictable: u64,
}

impl Usage {
    pub fn new(Sizes { total, keys, volatile, caches }: Sizes, policy: Evict) -> Usage {
        let evictable = caches
            + match policy {
                Evict::None => 0,
                _ if policy.is_volatile() => volatile,
                _ => keys,
            };
        Usage { fixed: total.saturating_sub(evictable), evictable }
    }

    pub fn total(self) -> u64 {
        self.fixed + self.evictable
    }
}

/// A member's figures for `--resident-max`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Residency {
    /// The memory that it would use without a limit.
    pub demand: u64,
    /// The part that it cannot spill.
    pub floor: u64,
    /// The floor without the second copy of moving keys.
    pub counted_floor: u64,
}

/// The memory figures in a [`MemoryTable`](super::MemoryTable).
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Figures {
    pub limit: Option<u64>,
    /// The members, by group.
    pub members: Vec<(u32, Usage)>,
}

/// The result of the division for one member.
pub(super) struct Allowance {
    /// The usage at which it evicts keys or refuses writes.
    pub limit: u64,
    /// The part of the free memory that it reports. The ratio of used to available memory is then
    /// that of the machine, or lower for a member of less than the average size.
    pub free: u64,
    /// Whether it has more than an even share, so that the growth of others may make it evict.
    pub has_surplus: bool,
}

impl Figures {
    /// Returns the allowance of a group's member, or `None` without a limit.
    ///
    /// The memory that is not fixed is divided by max-min fairness: a member may grow at the
    /// expense of those that have more evictable data.
    pub fn allowance(&self, group: u32, own: Usage) -> Option<Allowance> {
        let limit = self.limit?;
        let others = self.members.iter().filter(|it| it.0 != group).map(|it| it.1);
        let mut others = Vec::from_iter(others);
        others.sort_unstable_by_key(|it| it.evictable);
        let available = limit.saturating_sub(others.iter().map(|it| it.fixed).sum());
        let (fixed, count) = (own.fixed.min(available), others.len() as u64 + 1);
        let (mut rest, mut sharers) = (available - fixed, count);
        let has_surplus = own.evictable > rest / count || own.total() > limit / count;
        for other in &others {
            rest -= other.evictable.min(rest / sharers);
            sharers -= 1;
        }
        let used = own.total() + others.iter().map(|it| it.total()).sum::<u64>();
        let free = limit.saturating_sub(used);
        let free = scale(free, own.total(), used).max(free / count);
        Some(Allowance { limit: fixed + rest, free, has_surplus })
    }
}

/// Returns the fraction `part / whole` of `bytes`, and at most `bytes`.
pub(super) fn scale(bytes: u64, part: u64, whole: u64) -> u64 {
    let scaled = u128::from(bytes) * u128::from(part.min(whole)) / u128::from(whole.max(1));
    scaled.try_into().expect("the fraction is at most 1")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limits of members with these fixed and evictable bytes, out of 120.
    fn limits<const N: usize>(usage: [(u64, u64); N]) -> Vec<u64> {
        let members = (1..).zip(usage.map(|(fixed, evictable)| Usage { fixed, evictable }));
        let figures = Figures { limit: Some(120), members: members.collect() };
        figures.members.iter().map(|it| figures.allowance(it.0, it.1).unwrap().limit).collect()
    }

    #[test]
    fn a_member_gets_the_memory_that_the_others_leave() {
        assert_eq!(limits([(100, 0), (5, 0), (1, 0)]), [114, 19, 15]);
        assert_eq!(limits([(200, 0), (5, 0)]), [115, 0]);
    }

    #[test]
    fn the_members_with_the_most_evictable_data_evict() {
        assert_eq!(limits([(0, 100), (0, 30), (0, 0)]), [90, 60, 45]);
        assert_eq!(limits([(0, 500), (0, 300), (0, 200)]), [40, 40, 40]);
        assert_eq!(limits([(100, 0), (0, 30)]), [110, 20]);
    }
}
