//! Events that no group survives by itself, each in the middle of a move, and the operator's
//! remedies. Writes may be lost, so these runs have no clients. Instead, each tag has a marker key,
//! and the store is checked every millisecond for a slot that two clusters serve.

use kvorum_core::Node;
use kvorum_core::shards::{ExtraStep, Holdings, Reconciliation, Scope, Trust, reconcile};
use kvorum_protocol::shards::{
    Announcement, Envelope, Invitation, Map, Message as _, Move, MoveState, Phase, ROOT, SlotSet,
    Step, Verdict,
};
use kvorum_storage::snapshot;

use super::operator::{STORE, bulk};
use super::options::Disaster;
use super::store::World;
use super::workload::{TAGS, encode_call};
use crate::memory_disk::{Loss, MemoryDisk};
use crate::world::snapshots::CLUSTER;
use crate::world::time::{MICROSECOND, MILLISECOND, SECOND};
use crate::world::{Checked, ensure};

const ONE_SERVER: &str = "no slot is served by two groups";
const NO_FOREIGN_CLUSTER: &str = "no client is sent to another cluster";

pub const ALL_TAGS: [usize; 4] = [0, 1, 2, 3];

fn marker(tag: usize) -> String {
    format!("{}marker", TAGS[tag].prefix)
}

fn identity(node: &Node) -> Option<(u64, u32)> {
    node.store().slots.record().map(|record| (record.map.store, record.map.own))
}

impl World {
    /// Stops a group in the middle of a move, lets the other two move slots, and starts it again.
    pub fn outlast_a_group(&mut self) -> Checked {
        let down = self.begin_disaster()?;
        self.stop_group(down);
        let silence = self.chance.one_of(&[0, 12 * SECOND]);
        self.run_for(silence)?;
        self.extra_step((STORE, ROOT), ExtraStep::Stall(down))?;
        for _ in 0..2 {
            self.wait_for_active_moves()?;
            let root = self.root().expect("it was awaited");
            let is_free = |tag: &usize| {
                let is_stuck = |it: &Move| it.is_open() && it.slots.contains(TAGS[*tag].slot);
                root.map.owner(TAGS[*tag].slot) != down && !root.schedule.moves.iter().any(is_stuck)
            };
            let tags: Vec<usize> = ALL_TAGS.into_iter().filter(is_free).collect();
            let first = root.schedule.last_move;
            self.plan(&tags, |owner| 6 - down - owner)?;
            self.wait_for_active_moves()?;
            let mut moves = self.root().expect("it was awaited").schedule.moves.iter();
            let failed = moves.find(|it| it.number > first && it.state() != MoveState::Done);
            ensure(failed.is_none(), "a dead group blocks only itself", || format!("{failed:?}"))?;
        }
        self.extra_step((STORE, ROOT), ExtraStep::RequestRotation(()))?;
        self.start_group(down)
    }

    pub fn write_markers(&mut self) -> Checked {
        for (tag, filler) in ALL_TAGS.into_iter().flat_map(|tag| (0..4).map(move |it| (tag, it))) {
            let words = ["MSET", &marker(tag), "1", &(marker(tag) + &"f".repeat(filler + 1)), "2"];
            self.call(ROOT, &encode_call(0, &words))?;
        }
        Ok(())
    }

    pub fn suffer(&mut self, disaster: Disaster) -> Checked {
        self.write_markers()?;
        let group = self.begin_disaster()?;
        if disaster == Disaster::WholeStoreRestored {
            self.groups().for_each(|group| self.stop_group(group));
            self.groups().try_for_each(|group| self.restore_group(group))?;
            self.groups().try_for_each(|group| self.start_group(group))?;
            return self.rejoin().and_then(|()| self.check_markers(&SlotSet::default()));
        }
        let image = |place: usize| self.machines[place].disk.after_power_cut(Loss::EACH[0], 0);
        let images: Vec<MemoryDisk> = self.places(group).map(image).collect();
        if matches!(disaster, Disaster::OldCopy | Disaster::OldBackup) {
            self.plan(&ALL_TAGS, |owner| owner % 3 + 1)?;
            self.wait_for_active_moves()?;
        }
        self.stop_group(group);
        for (place, image) in self.places(group).zip(images) {
            match disaster {
                Disaster::EmptyVolume | Disaster::ReusedAddress => {
                    self.machines[place].disk = MemoryDisk::new();
                }
                Disaster::OldCopy | Disaster::OldBackup => self.machines[place].disk = image,
                Disaster::LostGroup | Disaster::WholeStoreRestored => {}
            }
        }
        if disaster == Disaster::OldBackup {
            self.restore_group(group)?;
        }
        if disaster != Disaster::LostGroup {
            self.start_group(group)?;
            if disaster == Disaster::ReusedAddress {
                let map = Map { own: group, ..Map::new(STORE + 1, self.description(ROOT)) };
                self.step(group, Step::Join(Invitation { map, secret: "other".repeat(8) }))?;
            }
            self.watch_servers(group)?;
            self.stop_group(group);
        }
        let lost = self.abandon(group)?;
        self.check_markers(&lost)?;
        self.start_group(group)?;
        self.watch_servers(group)
    }

    /// Spreads the tags, and runs their next moves up to a random phase. Returns a group to harm.
    pub fn begin_disaster(&mut self) -> Checked<u32> {
        for tag in ALL_TAGS {
            let target = self.chance.one_of(&[2, 3]);
            self.plan(&[tag], |_| target)?;
        }
        let distance = self.chance.one_of(&[0, 1]);
        self.plan(&ALL_TAGS, |owner| (owner + distance) % 3 + 1)?;
        let phase =
            self.chance.one_of(&[Phase::Copying, Phase::Fenced, Phase::Given, Phase::Given]);
        let group = self.chance.one_of(&[2, 3]);
        for _ in 0..4000 {
            let departures =
                self.nodes().filter_map(|it| it.store().slots.record()?.departure.as_ref());
            if departures.into_iter().any(|it| it.order.involves(group) && it.phase() == phase) {
                break;
            }
            self.run_for(250 * MICROSECOND)?;
        }
        let delay = self.chance.one_of(&[0, 0, 1, 3, 8]) * MILLISECOND;
        self.run_for(delay).map(|()| group)
    }

    pub fn stop_group(&mut self, group: u32) {
        for place in self.places(group) {
            self.machines[place].is_out = true;
            self.crash(place, 0);
        }
    }

    fn start_group(&mut self, group: u32) -> Checked {
        for place in self.places(group) {
            self.machines[place].is_out = false;
            self.start(place)?;
        }
        Ok(())
    }

    /// Replaces the disks of a stopped group as `kvorum restore` does, from its longest log.
    fn restore_group(&mut self, group: u32) -> Checked {
        let mut states = Vec::new();
        for place in self.places(group) {
            let recovery = self.recover(place)?.expect("the disk never fails").recovery;
            states.push(recovery.into_remains(self.first_members(group).clone()));
        }
        let best = states.into_iter().max_by_key(|it| (it.head.end.term, it.head.end.index));
        let mut best = best.expect("a group has a member");
        best.leave_store();
        for place in self.places(group) {
            self.machines[place].disk = MemoryDisk::new();
            let disk = self.machines[place].disk.handle();
            snapshot::write(disk, CLUSTER, &best.head, &mut best.state, |_| {}).expect("it works");
            drop((best.state.store.end_walk(), best.state.sessions.end_walk()));
        }
        Ok(())
    }

    /// Commits a step of cluster version 9, and returns its reply.
    pub fn extra_step(&mut self, (store, to): (u64, u32), step: ExtraStep) -> Checked<Vec<u8>> {
        let index = self.nodes().map(|node| node.applied().0).max().unwrap_or(0);
        let envelope = step.encode_in(&Envelope { store, to, index, ..Envelope::default() });
        let call = encode_call(0, &[b"SHARD".to_vec(), b"STEP".to_vec(), envelope]);
        let mut reply = self.call(to, &call)?;
        for _ in 0..100 {
            if reply.starts_with(b"-TRYAGAIN") {
                self.run_for(20 * MILLISECOND)?;
                reply = self.call(to, &call)?;
            }
        }
        let is_done = !reply.starts_with(b"-");
        ensure(is_done, "a remedy works", || reply.escape_ascii().to_string()).map(|()| reply)
    }

    pub fn ready_leader(&self, group: u32) -> Option<&Node> {
        self.node(self.leader(group)?).filter(|node| node.is_ready())
    }

    pub fn survey(&mut self, groups: &[u32]) -> Checked<Vec<Holdings>> {
        let have_leaders =
            |it: &World| groups.iter().all(|group| it.ready_leader(*group).is_some());
        self.run_until("each group has a leader", have_leaders)?;
        let holdings = groups.iter().filter_map(|group| {
            let node = self.ready_leader(*group)?;
            let copies = node.shard_status_extension().copies;
            Some(Holdings { map: node.shard_status().map?, copies })
        });
        Ok(holdings.collect())
    }

    /// Does what `kvorum shard abandon` does, and returns the slots that lose their keys.
    fn abandon(&mut self, group: u32) -> Checked<SlotSet> {
        let (others, removal) = ([ROOT, 5 - group], Map { removed: vec![group], ..Map::default() });
        self.extra_step((STORE, ROOT), ExtraStep::Stall(group))?;
        self.wait_for_active_moves()?;
        let reply = self.extra_step((STORE, ROOT), ExtraStep::Abandon(removal.clone()))?;
        let epoch = Verdict::decode(bulk(&reply)).expect("an epoch").number;
        for other in others {
            self.extra_step((STORE, other), ExtraStep::Assign(removal.clone()))?;
        }
        let outcome = reconcile(&self.survey(&others)?, Scope::Running);
        let lost: SlotSet = outcome.lost.values().flat_map(SlotSet::iter).collect();
        for (owner, slots) in outcome.kept.iter().chain([(&ROOT, &lost)]) {
            let claims = Reconciliation::claims([(owner, slots)], epoch);
            self.extra_step((STORE, *owner), ExtraStep::Assign(claims))?;
        }
        Ok(lost)
    }

    /// Does what `kvorum shard add` does for the groups of a restored store.
    fn rejoin(&mut self) -> Checked {
        let outcome = reconcile(&self.survey(&[1, 2, 3])?, Scope::Restored);
        ensure(outcome.lost.is_empty(), "a restore loses no slot", || format!("{outcome:?}"))?;
        let claims = Reconciliation::claims(&outcome.kept, outcome.epoch + 1);
        let (store, _) = self.ready_leader(ROOT).and_then(identity).expect("it was surveyed");
        for group in self.groups() {
            self.check_servers()?;
            self.extra_step((store, group), ExtraStep::Assign(claims.clone()))?;
        }
        for group in [2, 3] {
            let has_root = |map: &Map| map.group(ROOT).is_some_and(|it| !it.members.is_empty());
            self.run_until("the root describes itself", |it| {
                it.root().is_some_and(|it| has_root(&it.map))
            })?;
            let map = self.root().expect("it was awaited").map.clone();
            let step = Step::Announce(Announcement { map, ..Announcement::default() });
            self.call(group, &Envelope::new(store, group, step).encode_call(&[]))?;
        }
        Ok(())
    }

    /// Returns the groups of any sharded store that serve a tag.
    fn servers(&self, tag: usize) -> Vec<(u32, &Node)> {
        let leaders = self.groups().filter_map(|group| Some((group, self.ready_leader(group)?)));
        let serves = |node: &Node| {
            node.store().slots.is_sharded()
                && node.store().slots.shows(TAGS[tag].prefix.as_bytes())
                && node.suspension().is_none()
                && !node.is_asking()
        };
        leaders.filter(|(_, node)| serves(node)).collect()
    }

    pub fn check_servers(&self) -> Checked {
        ALL_TAGS.into_iter().try_for_each(|tag| {
            let groups: Vec<u32> = self.servers(tag).into_iter().map(|it| it.0).collect();
            ensure(groups.len() <= 1, ONE_SERVER, || format!("tag {tag} is served by {groups:?}"))
        })
    }

    /// Runs for a second while some cluster responds at the addresses of a group.
    fn watch_servers(&mut self, group: u32) -> Checked {
        for _ in 0..1000 {
            self.run_for(MILLISECOND)?;
            self.check_servers()?;
        }
        let root = self.ready_leader(ROOT).expect("the root has no fault");
        let members = root.store().slots.record().and_then(|it| it.map.group(group));
        for (place, member) in self.places(group).zip(members.iter().flat_map(|it| &it.members)) {
            let is_named = root.trust(group, &member.client) == Trust::Member;
            let found = self.node(place).and_then(identity);
            ensure(!is_named || found == Some((STORE, group)), NO_FOREIGN_CLUSTER, || {
                format!("{found:?}")
            })?;
        }
        Ok(())
    }

    /// Checks that each tag gets a server, which has its marker unless the slot is `lost`.
    pub fn check_markers(&mut self, lost: &SlotSet) -> Checked {
        let are_served = |it: &World| ALL_TAGS.into_iter().all(|tag| !it.servers(tag).is_empty());
        self.run_until("every slot gets an owner", are_served)?;
        self.check_servers()?;
        ALL_TAGS.into_iter().try_for_each(|tag| {
            let (group, node) = self.servers(tag)[0];
            let has_marker = node.state().get(marker(tag).as_bytes()).is_some();
            let is_right = has_marker != lost.contains(TAGS[tag].slot);
            ensure(is_right, "exactly the named slots lose their keys", || {
                format!("tag {tag} at group {group}; lost: {lost}")
            })
        })
    }
}
