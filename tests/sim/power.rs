//! Power failures of any set of machines, at the levels of `--fsync` below `always`. An
//! acknowledged write may be lost only as the manual's table allows, and the nodes always agree.
//! A read misses an acknowledged write only if that write is lost for good.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use kvorum_core::{
    Answer, FollowerRead, Node, NodeConfig, Now, Output, RaftRole, ReadContext, ReadOutcome,
    ReadPath, ReadScope, Reply, ReplyTo, SessionBounds,
};
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::command::Call;
use kvorum_protocol::{
    Change, Command, LogIndex, MemberList, Op, Quorum, Read, Response, Role, Term,
};
use kvorum_replica::snapshots::{SnapshotSizes, Trigger};
use kvorum_replica::{Origin, Replica};
use kvorum_storage::Fsync;

use crate::memory_disk::{Failure, Loss};
use crate::world::chance::Chance;
use crate::world::network::NetworkOptions;
use crate::world::requests::OpNumber;
use crate::world::snapshots::{NEVER_BYTES, SnapshotOptions};
use crate::world::time::{MICROSECOND, MILLISECOND, SECOND, Time};
use crate::world::{
    Checked, Death, DiskOptions, Input, Observation, Place, Setup, Test, ensure, id_of, member,
    place_of,
};

pub const SEEDS: Range<u64> = 2_550_000_000..2_600_000_000;

/// The seeds with three voters, a learner and no locks, which run schedules that chance rarely
/// finds.
pub const SCRIPTED_SEEDS: Range<u64> = 2_590_000_000..SEEDS.end;

const GROUP: u32 = 1;
const FAULTS: usize = 30;
const OPERATOR: Origin = Origin::Client(2);
const READER: Origin = Origin::Client(3);

type World = crate::world::World<Power>;

#[derive(Debug)]
pub struct Options {
    /// Each start of a process draws one of these.
    settings: Vec<Fsync>,
    unsynced_entries_max: u32,
    has_lease: bool,
    changes_members: bool,
    is_scripted: bool,
    /// The one voter whose log gets damaged.
    damaged: Option<Place>,
}

/// A write of its own key.
#[derive(Debug, Default)]
struct Write {
    /// Whether it takes a lock, which is never lost.
    is_lock: bool,
    /// The places that have lost their page cache since it was sent, one bit each.
    failures: u32,
    /// Its version, once it is acknowledged or synced.
    version: Option<LogIndex>,
    /// Whether a voter with a sound disk has applied and synced it.
    is_synced: bool,
    is_lost: bool,
    /// Whether a read that began after the acknowledgement has not found it.
    is_missed: bool,
}

#[derive(Default)]
pub struct Power {
    writes: Vec<Write>,
    /// The writes that a node submits in its next turn.
    next: Vec<(Place, OpNumber)>,
    /// The acknowledged writes whose keys a node reads in its next turn.
    reads: Vec<(Place, OpNumber, Quorum)>,
    change: Option<Change>,
    /// The write that has got each version.
    versions: BTreeMap<LogIndex, OpNumber>,
    /// The last term whose leader was checked.
    checked: Term,
}

impl Test for Power {
    type Options = Options;
    type Event = ();

    fn create(seed: u64, bug: Option<Bug>) -> World {
        let mut chance = Chance::new(seed);
        let is_scripted = SCRIPTED_SEEDS.contains(&seed);
        let voters = if is_scripted { 3 } else { chance.one_of(&[1, 2, 3, 3, 3, 3, 5]) };
        let role = |place| if place < voters { Role::Voter } else { Role::Learner };
        let count = voters + if is_scripted { 1 } else { chance.below(2) };
        let members = (0..count).map(|place| member(GROUP, id_of(place), role(place)));
        let (replicated, interval) = (Fsync::REPLICATED, Fsync::EveryMs(chance.between(20, 1000)));
        let settings = match chance.below(6) {
            0..3 => vec![replicated],
            3 => vec![interval],
            4 => vec![Fsync::Never],
            _ => vec![Fsync::Always, replicated, replicated, interval, interval, Fsync::Never],
        };
        let is_lossy = chance.happens(0.3);
        let share = if is_lossy { 0.02 } else { 0.0 };
        let setup = Setup {
            groups: vec![MemberList::new(members.collect()).unwrap()],
            spares: 0,
            network: NetworkOptions {
                delay: chance.one_of(&[100, 1000]) * MICROSECOND,
                reorders: is_lossy,
                loss: share,
                duplication: share,
                strays: share / 10.0,
                lingers: chance.happens(0.5),
                ..NetworkOptions::default()
            },
            disk: DiskOptions {
                sync: chance.one_of(&[2, 10, 30]) * MILLISECOND,
                slow_share: 0.05,
                slow_sync: 200 * MILLISECOND,
                segment_bytes: chance.one_of(&[64 << 10, 256 << 10]),
                batch_bytes_max: 4 << 10,
                group_bytes_max: 8 << 10,
            },
            snapshots: SnapshotOptions {
                trigger: Trigger {
                    log_percent: 0,
                    log_bytes_min: chance.one_of(&[200 << 10, 1 << 20, NEVER_BYTES]),
                },
                sizes: SnapshotSizes::default(),
                pause: MILLISECOND,
                part_bytes: 256 << 10,
                every: None,
            },
            sessions: SessionBounds::default(),
            retry_interval: 5 * MILLISECOND,
            events_max: 3_000_000,
        };
        let changes_members = chance.happens(0.3);
        let has_damage = voters >= 3 && !changes_members && !is_scripted && chance.happens(0.4);
        let options = Options {
            settings,
            unsynced_entries_max: chance.one_of(&[4, 32, 256]),
            has_lease: chance.happens(0.2),
            changes_members,
            is_scripted,
            damaged: has_damage.then_some(0),
        };
        World::new(Power::default(), options, setup, chance, bug)
    }

    fn run(world: &mut World) -> Checked {
        for place in world.places(GROUP) {
            world.draw_setting(place);
            world.start(place)?;
        }
        world.write_until_acknowledged()?;
        if world.options.is_scripted {
            world.lose_the_first_entry_of_a_term()?;
            world.lose_a_promotion()?;
        }
        for _ in 0..if world.options.is_scripted { 0 } else { FAULTS } {
            let duration = world.chance.magnitude(MILLISECOND, 2 * SECOND);
            world.write_for(duration)?;
            world.cause_fault()?;
        }
        world.network.heal();
        world.write_until_acknowledged()?;
        world.converge()
    }

    fn handle(_: &mut World, (): ()) -> Checked {
        Ok(())
    }

    fn observe(_: &mut World, _: Place, _: Observation<'_>) -> Checked {
        Ok(())
    }

    fn describe(world: &World) -> String {
        let words =
            |it: &Node| format!("\n  {:?} {}", it.status(), it.raft().sync_state().is_uncertain());
        world.nodes().map(words).collect()
    }

    fn configure(world: &mut World, _: Place, base: NodeConfig) -> NodeConfig {
        let Options { unsynced_entries_max, has_lease, .. } = world.options;
        let read_lease = has_lease.then_some(Duration::from_millis(200));
        NodeConfig { unsynced_entries_max, read_lease, ..base }
    }

    fn on_exit(world: &mut World, place: Place, _: Vec<OpNumber>) {
        world.draw_setting(place);
    }

    fn serve(world: &mut World, place: Place, replica: &mut Replica, now: &Now) -> Checked {
        let node = &mut replica.node;
        for (_, number) in world.test.next.extract_if(.., |it| it.0 == place) {
            let (key, mut call) = (number.to_le_bytes(), Vec::new());
            Call::encode(0, [&b"LOCK"[..], &key, b"3600000", b"v"].into_iter(), &mut call);
            let op = match world.test.writes[number as usize].is_lock {
                true => Op::Call(Call::written(&call)),
                false => Op::Set { key: &key, value: b"v" },
            };
            let to = ReplyTo { forwards: true, ..Origin::Client(1).reply_to(number) };
            node.write_as(now, to, &Command::new(op), &Default::default(), None);
            crate::world::requests::note_delays(node);
        }
        for (_, number, quorum) in world.test.reads.extract_if(.., |it| it.0 == place) {
            let (key, mut scratch) = (number.to_le_bytes(), Vec::new());
            let scope = ReadScope::Of(&Read::Get(&key));
            let read = FollowerRead { scope, after: LogIndex(0), is_first: true };
            let is_local = node.uses_grant_for(Some(quorum))
                && node.shortcuts().path_of(now, &read) == ReadPath::Local;
            let quorum = if is_local { Quorum::Count(1) } else { quorum };
            let options = kvorum_core::Options { quorum: Some(quorum), timeout: None };
            let context = ReadContext {
                to: READER.reply_to(number),
                after: LogIndex(0),
                hash: None,
                options,
            };
            let outcome = node.read(now, &context, &Read::Get(&key), &mut scratch);
            world.test.writes[number as usize].is_missed |=
                matches!(outcome, Ok(ReadOutcome::Ready(Response::NotFound, _)));
        }
        if let Some(change) = world.test.change.take_if(|_| node.leads()) {
            _ = node.change_members(now, OPERATOR.reply_to(0), &change, None, None);
        }
        Ok(())
    }

    fn on_output(world: &mut World, place: Place, node: &Node, _: &mut Output) -> Checked {
        let (raft, test) = (node.raft(), &mut world.test);
        let version_of = |number: usize| Some(node.state().get(&key_of(number))?.0);
        let is_voter = raft.election().is_voter()
            && raft.membership().is_settled()
            && world.options.damaged != Some(place);
        for (number, write) in test.writes.iter_mut().enumerate().rev().take(40) {
            if let Some(version) =
                version_of(number).filter(|it| is_voter && *it <= raft.log().synced())
            {
                (write.version, write.is_synced) = (Some(version), true);
            }
        }
        let RaftRole::Leader { first_index } = raft.election().role() else { return Ok(()) };
        if node.applied() < first_index || raft.term() <= test.checked {
            return Ok(());
        }
        test.checked = raft.term();
        world.check_writes(place, node)
    }

    fn reply(world: &mut World, _: Place, _: &mut Replica, reply: &Reply) -> Checked {
        if Origin::of(reply.to) == READER {
            let write = &mut world.test.writes[reply.to.tag as usize];
            write.is_missed |= matches!(reply.answer, Answer::NotFound);
            return Ok(());
        }
        let (Answer::Written { version } | Answer::Reply { version, .. }) = reply.answer else {
            return Ok(());
        };
        if Origin::of(reply.to) == OPERATOR {
            return Ok(());
        }
        let number = reply.to.tag;
        world.test.writes[number as usize].version = Some(version);
        let other = world.test.versions.insert(version, number);
        ensure(other.is_none(), "no version is issued twice", || format!("{version}: {other:?}"))
    }
}

fn key_of(number: usize) -> [u8; 4] {
    OpNumber::try_from(number).expect("runs are short").to_le_bytes()
}

impl World {
    fn draw_setting(&mut self, place: Place) {
        self.machines[place].fsync = Some(self.chance.one_of(&self.options.settings));
    }

    /// Checks that a node has the acknowledged writes, unless enough voters have lost them.
    fn check_writes(&mut self, place: Place, node: &Node) -> Checked {
        let voters = node.raft().voters();
        let is_replicated = self.options.settings == [Fsync::REPLICATED];
        let needed = match voters.len() {
            1 if is_replicated => usize::MAX,
            all if is_replicated => all,
            all => all / 2 + 1,
        };
        for (number, write) in self.test.writes.iter_mut().enumerate() {
            let Some(version) = write.version.filter(|it| *it <= node.applied()) else { continue };
            let is_present = node.state().get(&key_of(number)).is_some_and(|it| it.0 == version);
            let failed = voters.iter().filter(|id| write.failures >> place_of(**id) & 1 == 1);
            let may_be_lost = failed.count() >= needed && !write.is_synced && !write.is_lock;
            let is_right = match is_present {
                true => !write.is_lost && !write.is_missed,
                false => write.is_lost || may_be_lost,
            };
            let rule = "a write is lost only as its level allows";
            self.machines[place].ensure(is_right, rule, format_args!("{number}: {write:?}"))?;
            write.is_lost = !is_present;
        }
        Ok(())
    }

    /// Sends a write, mostly to a node that regards itself as the leader.
    fn write(&mut self) -> Checked {
        let any = self.chance.below(self.machines.len());
        let leads = |place: &Place| self.node(*place).is_some_and(Node::leads);
        let leader = (any..self.machines.len()).chain(0..any).find(leads);
        let place = leader.filter(|_| self.chance.happens(0.7)).unwrap_or(any);
        if self.node(place).is_some_and(|node| node.leader().is_some()) {
            let (is_lock, number) =
                (!self.options.is_scripted && self.chance.happens(0.02), self.test.writes.len());
            self.test.writes.push(Write { is_lock, ..Write::default() });
            self.test.next.push((place, OpNumber::from_le_bytes(key_of(number))));
            self.wake(place);
        }
        self.read(any);
        let pause = self.chance.magnitude(200 * MICROSECOND, 30 * MILLISECOND);
        self.run_for(pause)
    }

    /// Reads the key of the newest acknowledged write.
    fn read(&mut self, place: Place) {
        let Some((_, &number)) = self.test.versions.last_key_value() else { return };
        if self.node(place).is_some() && self.chance.happens(0.5) {
            let quorum = self.chance.one_of(&[Quorum::Majority, Quorum::Majority, Quorum::All]);
            self.test.reads.push((place, number, quorum));
            self.wake(place);
        }
    }

    fn write_for(&mut self, duration: Time) -> Checked {
        let end = self.now + duration;
        while self.now < end {
            self.write()?;
        }
        Ok(())
    }

    fn write_until_acknowledged(&mut self) -> Checked {
        let (first, deadline) = (self.test.writes.len(), self.now + 60 * SECOND);
        while self.test.writes[first..].iter().all(|write| write.version.is_none()) {
            self.require(self.now < deadline, "writes work once all machines are back")?;
            self.write()?;
        }
        Ok(())
    }

    fn note_failure(&mut self, place: Place) {
        self.test.writes.iter_mut().for_each(|write| write.failures |= 1 << place);
    }

    fn isolate(&mut self, place: Place) {
        for other in self.places(GROUP) {
            self.network.cut(place, other);
            self.network.cut(other, place);
        }
    }

    /// Runs without writes until a later term has a leader.
    fn await_leader_after(&mut self, term: Term) -> Checked<(Place, Term)> {
        let deadline = self.now + 60 * SECOND;
        loop {
            let leader = self.leader(GROUP).and_then(|it| Some((it, self.node(it)?.raft().term())));
            if let Some(leader) = leader.filter(|it| it.1 > term) {
                return Ok(leader);
            }
            self.require(self.now < deadline, "a majority elects a leader")?;
            self.run_for(20 * MICROSECOND)?;
        }
    }

    /// Holds back the background syncs during `steps`, and then cuts the power of all voters.
    fn lose_unsynced(&mut self, steps: impl FnOnce(&mut World) -> Checked) -> Checked {
        self.machines[..3].iter_mut().for_each(|machine| machine.lags_until = Time::MAX / 2);
        steps(self)?;
        for place in 0..3 {
            self.machines[place].lags_until = 0;
            self.note_failure(place);
            self.kill(place, Death::Power(Loss::All), MILLISECOND);
        }
        self.network.mend();
        self.write_until_acknowledged()
    }

    /// A leader returns with writes that only it has synced, and another voter has synced the first
    /// entry of the term in between. That voter's log is the best one after the power failure.
    fn lose_the_first_entry_of_a_term(&mut self) -> Checked {
        let (first, term) = self.await_leader_after(Term(0))?;
        self.isolate(first);
        self.write_for(50 * MILLISECOND)?;
        let (second, term) = self.await_leader_after(term)?;
        self.network.mend();
        self.isolate(second);
        self.run_for(100 * MILLISECOND)?;
        self.lose_unsynced(|world| {
            world.await_leader_after(term)?;
            world.run_for(100 * MILLISECOND)?;
            world.network.mend();
            world.run_for(500 * MILLISECOND)
        })
    }

    /// The learner gets its promotion after commits that no voter has synced.
    fn lose_a_promotion(&mut self) -> Checked {
        self.write_for(SECOND)?;
        self.lose_unsynced(|world| {
            world.write_for(20 * MILLISECOND)?;
            world.test.change = Some(Change::Promote(id_of(3)));
            world.write_for(100 * MILLISECOND)
        })
    }

    fn cause_fault(&mut self) -> Checked {
        // The faults of a set strike at once, or within a few messages.
        let share = self.chance.one_of(&[0.3, 0.6, 1.0]);
        let set = Vec::from_iter(self.places(GROUP).filter(|_| self.chance.happens(share)));
        let (kind, gap) = (self.chance.below(12), self.chance.one_of(&[0, 0, MILLISECOND]));
        let any = self.chance.below(self.machines.len());
        match kind {
            0 => self.isolate(any),
            1 => self.places(GROUP).for_each(|from| self.network.cut(from, any)),
            2 | 3 if self.options.changes_members => {
                let changes = [Change::Promote(id_of(any)), Change::Demote(id_of(any))];
                let is_voter = |node: &Node| node.raft().voters().contains(&id_of(any));
                let change = changes.into_iter().nth(self.nodes().any(is_voter).into());
                self.test.change = change;
            }
            2 => self.network.mend(),
            3 if let Some(place) = self.options.damaged => {
                self.note_failure(place);
                // A damaged segment header can rule out a repair, and then needs an operator.
                self.damage_log(place, 1);
            }
            3 => self.give(any, Input::Transfer(None)),
            _ => {
                for place in set {
                    self.strike(place, kind)?;
                    self.write_for(gap)?;
                }
                if self.chance.happens(0.5) {
                    self.network.mend();
                }
            }
        }
        Ok(())
    }

    fn strike(&mut self, place: Place, kind: usize) -> Checked {
        let down = self.chance.magnitude(MILLISECOND, 2 * SECOND);
        let machine = &mut self.machines[place];
        match kind {
            _ if !machine.is_up() => {}
            4 => machine.stalled_until = self.now + 2 * down,
            5 => self.kill(place, Death::Process, down),
            6 => self.stop_cleanly(place, down)?,
            7 if machine.is_doomed || self.chance.happens(0.5) => {
                machine.paused_until = self.now + down
            }
            7 => {
                machine.is_doomed = true;
                machine.disk.fail_at(self.chance.between(1, 20), Failure::Io);
            }
            _ => {
                let loss =
                    self.chance.one_of(&[Loss::All, Loss::All, Loss::Torn, Loss::Some, Loss::Tail]);
                self.note_failure(place);
                self.kill(place, Death::Power(loss), down);
            }
        }
        Ok(())
    }

    /// Waits until all members are certain, and have the same writes.
    fn converge(&mut self) -> Checked {
        let (last, deadline) = (self.test.versions.keys().max().copied(), self.now + 60 * SECOND);
        let is_done = |node: &Node| {
            Some(node.applied()) >= last
                && node.replicated().is_readable()
                && !node.raft().sync_state().is_uncertain()
        };
        while self.nodes().filter(|node| is_done(node)).count() < self.machines.len() {
            self.require(self.now < deadline, "all members recover")?;
            self.run_for(100 * MILLISECOND)?;
        }
        for place in self.places(GROUP) {
            let process = self.machines[place].process.take().expect("it runs");
            self.check_writes(place, &process.replica.node)?;
            self.machines[place].process = Some(process);
        }
        Ok(())
    }
}

mod long {
    use super::*;

    #[test]
    fn writes_are_lost_only_as_their_level_allows() {
        let count = if kvorum_test_support::is_exhaustive() { 1000 } else { 30 };
        crate::run(SEEDS.start..SEEDS.start + count, |_| {});
        crate::run(SCRIPTED_SEEDS.start..SCRIPTED_SEEDS.start + count / 2, |_| {});
        assert!(crate::world::requests::has_waited_for(kvorum_core::delays::Delay::LaggingVoter));
    }
}
