//! Groups lose their majority in the middle of a move, and are rebuilt from members that may lag by
//! several moves. The lost members return afterwards, and cannot reach the remaining ones.

use std::collections::BTreeMap;

use kvorum_core::rebuild::{Order, VERSION_MARGIN, generation};
use kvorum_core::shards::{REBUILT, Rejoin};
use kvorum_protocol::shards::SlotSet;
use kvorum_storage::snapshot;

use super::disasters::ALL_TAGS;
use super::operator::STORE;
use super::store::World;
use crate::memory_disk::Loss;
use crate::world::snapshots::CLUSTER;
use crate::world::time::{MILLISECOND, SECOND};
use crate::world::{Checked, Place, ensure};

/// The remaining members of each group that has lost its majority.
type Survivors = BTreeMap<u32, Vec<Place>>;

impl World {
    pub fn lose_majorities(&mut self, steps: u64) -> Checked {
        self.write_markers()?;
        self.run_for(100 * MILLISECOND)?;
        let (mask, lags) = (self.chance.between(1, 7), self.chance.happens(0.6));
        let groups = self.groups().filter(|group| mask >> (group - 1) & 1 != 0);
        let minority = |group| self.places(group).take(self.places(group).len() / 2).collect();
        let survivors: Survivors = groups.map(|group| (group, minority(group))).collect();
        let remaining = Vec::from_iter(survivors.values().flatten().copied());
        let all = survivors.keys().flat_map(|group| self.places(*group));
        let lost = Vec::from_iter(all.filter(|place| !remaining.contains(place)));
        if !lags || self.chance.happens(0.8) {
            self.begin_disaster()?;
        }
        if lags {
            self.set_running(&remaining, false)?;
            let lag = self.chance.magnitude(1, 400) * MILLISECOND;
            if self.chance.happens(0.7) { self.run_for(lag)? } else { _ = self.begin_disaster()? }
        }
        self.set_running(&lost, false)?;
        self.set_running(&remaining, true)?;
        self.run_for(2 * SECOND)?;

        let mut emptied = Vec::new();
        self.rebuild(&survivors, steps, &mut emptied)?;
        (0..self.machines.len()).for_each(|place| self.crash(place, MILLISECOND));
        self.run_for(SECOND)?;
        self.rebuild(&survivors, u64::MAX, &mut emptied)?;
        let emptied = SlotSet::from_iter(emptied);
        ensure(lags || emptied.is_empty(), "a current member loses no slot", || {
            emptied.to_string()
        })?;
        self.settle()?;
        self.check_markers(&emptied)?;
        self.plan(&ALL_TAGS, |owner| owner % 3 + 1)?;
        self.settle()?;
        self.check_failures(0)?;
        self.check_markers(&emptied)?;

        for (&one, &other) in lost.iter().flat_map(|it| remaining.iter().map(move |to| (it, to))) {
            self.network.cut(one, other);
        }
        self.set_running(&lost, true)?;
        self.watch_lost(&lost)
    }

    fn set_running(&mut self, places: &[Place], runs: bool) -> Checked {
        places.iter().try_for_each(|&place| {
            self.machines[place].is_out = !runs;
            if !runs {
                self.crash(place, 0);
            }
            self.start(place)
        })
    }

    /// Does what `kvorum shard rebuild` does, until it has taken `steps` steps.
    fn rebuild(
        &mut self,
        survivors: &Survivors,
        mut steps: u64,
        emptied: &mut Vec<u16>,
    ) -> Checked {
        let mut goes_on = || steps.checked_sub(1).inspect(|left| steps = *left).is_some();
        for (group, places) in survivors {
            let completes = goes_on();
            self.rebuild_group(*group, places, completes)?;
            if !completes {
                return Ok(());
            }
        }
        let all = [1, 2, 3];
        let first = self.survey(&all)?;
        let is_rebuilt =
            |it: &u32| self.ready_leader(*it).and_then(|it| it.suspension()) == Some(REBUILT);
        let rebuilt = Vec::from_iter(all.into_iter().filter(is_rebuilt));
        let rejoin =
            Rejoin::new(&first, &rebuilt, self.root().expect("it runs").schedule.last_move);
        for phase in (0..3).filter(|_| !rebuilt.is_empty()) {
            let groups = self.survey(&all)?;
            let (assignments, lost) = rejoin.assign(&groups);
            emptied.extend(lost.values().flat_map(SlotSet::iter).filter(|_| phase == 1));
            let steps = [rejoin.end_moves(&groups), assignments, rejoin.resume(&groups)];
            for (group, step) in steps.into_iter().nth(phase).expect("there are three") {
                if !goes_on() {
                    return Ok(());
                }
                self.extra_step((STORE, group), step)?;
                self.check_servers()?;
            }
        }
        Ok(())
    }

    /// Restarts the latest member with its order. Unless it `completes`, its power fails meanwhile.
    fn rebuild_group(&mut self, group: u32, places: &[Place], completes: bool) -> Checked {
        let end = |place: &Place| *self.node(*place).expect("it runs").raft().log().end();
        let place =
            *places.iter().max_by_key(|it| (end(it).term, end(it).index)).expect("one remains");
        let last = end(&place);
        if generation(last.term.0) > 0 {
            return ensure(last.index.0 > VERSION_MARGIN, "no version is repeated", String::new);
        }
        let lost =
            self.places(group).filter(|it| !places.contains(it)).map(|it| self.machines[it].id);
        let order = Order { cluster: CLUSTER, last: last.index, lost: lost.collect() };
        let checked = order.check(CLUSTER, self.node(place).expect("it runs"));
        ensure(checked.is_ok(), "a minority accepts its order", || format!("{checked:?}"))?;
        self.set_running(&[place], false)?;
        let recovery = self.recover(place)?.expect("the disk never fails").recovery;
        let mut remains =
            order.execute(self.machines[place].id, recovery).expect("the log is durable");
        let disk = &mut self.machines[place].disk;
        if !completes {
            disk.crash_at(disk.operations() + self.chance.between(0, 10));
        }
        let written =
            snapshot::write(disk.handle(), CLUSTER, &remains.head, &mut remains.state, |_| {});
        assert!(written.is_ok() || !completes, "{written:?}");
        *disk = disk.after_power_cut(self.chance.one_of(&Loss::EACH), self.chance.seed());
        self.set_running(&[place], true)
    }

    fn watch_lost(&mut self, lost: &[Place]) -> Checked {
        let mut has_led = false;
        for _ in 0..3000 {
            self.run_for(MILLISECOND)?;
            for node in lost.iter().filter_map(|it| self.node(*it)).filter(|it| it.is_ready()) {
                has_led = true;
                self.require(node.is_superseded(), "the lost members never serve again")?;
            }
        }
        self.require(has_led, "the lost members are a majority of their own list")
    }
}
