//! Gives each slot one owner after a restore, or after the loss of a group.

use std::collections::BTreeMap;

use kvorum_core::shards::{ExtraStep, Holdings, Reconciliation, Scope, reconcile};
use kvorum_protocol::shards::{SlotSet, Status};

use super::store::{Remote, Report};
use crate::Error;

/// The groups that have survived, with their reports.
pub struct Survey<'a> {
    groups: BTreeMap<u32, (&'a Remote, Report)>,
}

impl<'a> Survey<'a> {
    /// Asks the leaders of some groups.
    pub fn take(
        remotes: impl IntoIterator<Item = (u32, &'a Remote)>,
        store: u64,
    ) -> Result<Survey<'a>, Error> {
        let ask = |(number, remote): (u32, &'a Remote)| {
            let report = remote.report()?;
            remote.check_identity(&report.status, store, number)?;
            remote.check_current(&report)?;
            Ok((number, (remote, report)))
        };
        Ok(Survey { groups: remotes.into_iter().map(ask).collect::<Result<_, Error>>()? })
    }

    /// Returns each group's number and report.
    pub fn reports(&self) -> impl Iterator<Item = (u32, &Report)> {
        self.groups.iter().map(|(number, (_, report))| (*number, report))
    }

    /// Returns each group's number and status.
    pub fn statuses(&self) -> impl Iterator<Item = (u32, &Status)> {
        self.groups.iter().map(|(number, (_, report))| (*number, &report.status))
    }

    /// Returns the highest log index.
    pub fn index(&self) -> u64 {
        self.groups.values().map(|(_, report)| report.extension.index).max().unwrap_or(0)
    }

    /// Returns each group's map, and its copies of moving slots.
    pub fn holdings(&self) -> Vec<Holdings> {
        let holdings = |(_, Report { status, extension, .. }): &(_, Report)| {
            Some(Holdings { map: status.map.clone()?, copies: extension.copies.clone() })
        };
        self.groups.values().filter_map(holdings).collect()
    }

    /// See [`reconcile`].
    pub fn reconcile(&self, scope: Scope<'_>) -> Reconciliation {
        reconcile(&self.holdings(), scope)
    }

    /// Makes the restored groups agree. A slot whose keys no group has stays with its last owner.
    pub fn settle(&self, store: u64, outcome: &Reconciliation) -> Result<(), Error> {
        let schedules = self.statuses().map(|(_, status)| status.schedule.last_move);
        let epoch = schedules.fold(outcome.epoch, u64::max) + 1;
        let changes = Reconciliation::claims(outcome.kept.iter().chain(&outcome.lost), epoch);
        for (number, (remote, _)) in self.groups.iter().filter(|_| !changes.claims.is_empty()) {
            // The versions of the keys must not fall below those that another group has given out.
            remote.extra_step(
                (store, *number),
                self.index(),
                ExtraStep::Assign(changes.clone()),
            )?;
        }
        Ok(())
    }
}

/// Returns all slots of some groups.
pub fn union(slots: &BTreeMap<u32, SlotSet>) -> SlotSet {
    slots.values().flat_map(SlotSet::iter).collect()
}
