//! Finds the limit that each machine reaches first: its memory, its floor or its disk.
//!
//! The three limits count the data differently. Groups hold similar data, so each limit is
//! converted to [`Report::bytes`] by the ratio of the whole store.

use kvorum_core::limits::{Gauge, HostLimits, Resource};

use crate::record::{Machine, Placement};
use crate::survey::{Report, Survey};

/// A machine is full from this use of a limit on. Moves do not fill its disk or floor any further,
/// because their conversion is an estimate.
pub(crate) const FULL_PERCENT: u64 = 90;

/// The limits of a store's machines.
pub struct Limits<'a> {
    placement: &'a Placement,
    survey: &'a Survey,
    /// The size of all groups, by resource.
    totals: [u64; Resource::ALL.len()],
}

impl Report {
    fn size(&self, resource: Resource) -> u64 {
        match resource {
            Resource::Memory => self.bytes,
            Resource::Floor => self.space.floor_bytes.min(1 << 48),
            Resource::Disk => self.space.data_bytes.min(1 << 48),
        }
    }
}

impl<'a> Limits<'a> {
    /// Sums up a survey.
    #[must_use]
    pub fn new(placement: &'a Placement, survey: &'a Survey) -> Limits<'a> {
        let total = |resource| survey.reports.values().map(|it| it.size(resource)).sum();
        Limits { placement, survey, totals: Resource::ALL.map(total) }
    }

    fn root(&self) -> Option<&Report> {
        self.survey.reports.get(&self.placement.root().number)
    }

    /// Returns the limits that a machine's member of the root has reported.
    #[must_use]
    pub fn of_host(&self, machine: &Machine) -> HostLimits {
        let member = self.placement.root().on(machine.id);
        let host = self.root().zip(member).and_then(|(root, it)| root.space.hosts.get(&it.node));
        host.copied().unwrap_or_default()
    }

    /// Whether the store evicts keys, so that no limit stops it.
    pub(crate) fn evicts(&self) -> bool {
        self.root().is_some_and(|root| root.space.evicts)
    }

    fn max(&self, machine: &Machine, resource: Resource) -> Option<u64> {
        match resource {
            Resource::Memory => machine.capacity.or(machine.memory_max.filter(|_| self.evicts())),
            Resource::Floor => self.of_host(machine).floor,
            Resource::Disk => self.of_host(machine).disk,
        }
    }

    /// Returns the limit to which a machine is nearest.
    #[must_use]
    pub fn nearest(&self, machine: &Machine) -> Option<Gauge> {
        let groups = || self.placement.members_on(machine.id).map(|(group, _)| group.number);
        Gauge::nearest(Resource::ALL.into_iter().filter_map(|resource| {
            let reports = groups().filter_map(|number| self.survey.reports.get(&number));
            let max = self.max(machine, resource)?;
            Some(Gauge { resource, used: reports.map(|it| it.size(resource)).sum(), max })
        }))
    }

    /// Returns the [`Report::bytes`] up to which a machine may get members.
    pub(crate) fn capacity(&self, machine: &Machine) -> u64 {
        let converted = [Resource::Floor, Resource::Disk].into_iter().filter_map(|resource| {
            let max = self.max(machine, resource).filter(|_| !self.evicts())? / 100 * FULL_PERCENT;
            let scaled = u128::from(max) * u128::from(self.totals[Resource::Memory as usize]);
            scaled.checked_div(self.totals[resource as usize].into())?.try_into().ok()
        });
        converted.chain(machine.capacity).min().unwrap_or(u64::MAX)
    }

    /// Returns the size of the members that the new machine `id` will get.
    #[must_use]
    pub fn share_of(&self, id: u32, resource: Resource) -> Option<u64> {
        let Limits { placement, totals, .. } = self;
        let staying = placement.machines.iter().filter(|it| !it.is_vacating() && !it.is_learner);
        let is_learner = placement.machine(id).is_some_and(|it| it.is_learner);
        let staying = if is_learner { 1 } else { staying.count().max(1) };
        let root = self.root()?.size(resource);
        let copies = (totals[resource as usize] - root) * placement.voters().min(staying) as u64;
        Some(root + copies / staying as u64)
    }

    /// Checks the limit `max` of the new machine `id`. Returns the limit that it needs, if that is
    /// higher: enough for its share of the data, or nearly as much as the smallest other machine.
    #[must_use]
    pub fn shortfall(&self, id: u32, resource: Resource, max: u64) -> Option<u64> {
        let placement = self.placement;
        let is_learner = placement.machine(id).is_some_and(|it| it.is_learner);
        let share = self.share_of(id, resource)? / FULL_PERCENT * 100;
        let others = placement.machines.iter().filter(|it| it.id != id && !is_learner);
        let smallest = others.filter_map(|it| self.max(it, resource)).min().unwrap_or(u64::MAX);
        Some(share.min(smallest / 100 * FULL_PERCENT)).filter(|needed| *needed > max)
    }
}
