//! Starts and exits of simulated processes, and the disk activity around them.

use std::fmt::Display;
use std::sync::Arc;

use kvorum::core::{Fetch, Node, NodeConfig, Record, Recovery};
use kvorum::snapshot;
use kvorum::storage::{LogQueue, Snapshots, SnapshotsConfig};
use kvorum::wal::{self, Fetcher, Identity, WalConfig, WalError};
use kvorum_protocol::{LogIndex, Op};

use crate::cluster::invariants::{Checked, Violation, ensure};
use crate::cluster::members::PROMOTION_LAG_MAX;
use crate::memory_disk::Loss;
use crate::world::image::{LogImage, Observed};
use crate::world::log::{LogThread, Next};
use crate::world::machine::{Input, Process, id_of};
use crate::world::network::Place;
use crate::world::queue::{MICROSECOND, MILLISECOND, Time};
use crate::world::snapshots::{CLUSTER, SnapshotThread};
use crate::world::turn::words_of_record;
use crate::world::{Event, World};

/// The state hash is noted so often: worlds are short.
const CHECKPOINT_ENTRIES: u64 = 16;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// It is killed, or stops itself: what it has written is still there, and its connections are
    /// reset.
    Process,
    /// The power goes: what was not synced is lost like this, and nobody hears of it.
    Power(Loss),
}

impl World {
    // Birth and death

    /// A process starts from what its disk holds.
    pub fn start(&mut self, place: Place) -> Checked {
        if self.machines[place].is_up() || self.machines[place].is_out {
            return Ok(());
        }
        let before = self.checks.sealed(place).clone();
        let disk = self.machines[place].disk.handle();
        let hash_seed = self.chance.seed();
        let (kept, loaded) = match self.load_snapshot(place, &*disk) {
            Ok(found) => found,
            Err(error) => return self.does_not_start(place, &error),
        };
        let snapshot = loaded.as_ref().map(|(head, _)| head.end);
        if let Some((head, state)) = &loaded {
            self.checks.is_state_at(place, head, state)?;
        }
        let mut recovery = match loaded {
            Some((head, state)) => Recovery::from_snapshot(head, state),
            None => Recovery::with_session_bounds(hash_seed, self.options.sessions.bounds),
        }
        .of(id_of(place));
        recovery.bug = self.bug;
        let mut observed = Observed { recovery, image: LogImage::default(), before: &before };
        let snapshot_index = snapshot.map_or(LogIndex(0), |end| end.index);
        let config = WalConfig { snapshot_index, ..self.wal_config(place) };
        let opened = wal::open(Arc::clone(&disk), config, &mut observed);
        let Observed { recovery, image, .. } = observed;
        let (writer, recovered) = match opened {
            Ok(opened) => opened,
            Err(error) => return self.does_not_start(place, &error),
        };
        self.note_node(place, || {
            let (end, term, cut) = (image.end(), image.term, recovered.cut.is_some());
            format!("starts: term={term} last={end} cut={cut}")
        });
        let log_thread = LogThread::new(writer, self.epoch);
        let log_bytes = image.bytes_behind(snapshot_index);
        self.checks.recovers(place, image, snapshot.as_ref())?;
        let config = NodeConfig {
            quorum_timeout: self.options.quorum_timeout,
            heartbeat: self.options.heartbeat,
            election_timeout: self.options.election_timeout,
            // This network loses messages of connections that stand.
            resend_timeout: self.options.election_timeout,
            joins: place >= usize::from(self.options.members()),
            held_version: self.options.held_version(place),
            promotion_lag_max: PROMOTION_LAG_MAX,
            checkpoint_entries: CHECKPOINT_ENTRIES,
            history_bytes: self.watchers.history_bytes,
            etcd_retention: self.etcd.retention,
            // One entry, a few, or all that there ever are.
            slice_steps: self.chance.one_of(&[1, 100, 250_000]),
            seed: self.chance.seed(),
            ..NodeConfig::new(id_of(place), self.members.clone())
        };
        let mut core = Node::new(config, recovery, log_thread.status().room_bytes);
        if let Some(bug) = self.bug {
            core.seed_bug(bug);
        }
        let fetcher = Fetcher::new(self.machines[place].disk.handle());
        let options = &self.options.snapshots;
        let (trigger, sizes) = (options.trigger, options.sizes);
        let now = self.machines[place].clock.now(self.now);
        let snapshots = SnapshotsConfig { trigger, sizes, kept, log_bytes };
        let snapshots = Snapshots::new(snapshots, &now);
        let sessions = self.options.sessions.bounds;
        let snapshot_thread = SnapshotThread::new(disk, sessions, options.part_bytes);
        let log = LogQueue::new(&core, self.options.group_bytes_max);
        let process = Process::new(core, log, log_thread, fetcher, snapshots, snapshot_thread);
        self.machines[place].process = Some(Box::new(process));
        self.machines[place].turn_at = Time::MAX;
        self.wake(place);
        let life = self.machines[place].life;
        self.maintain(place, life)?;
        for other in 0..self.machines.len() {
            if other != place {
                self.connect_soon(place, other);
            }
        }
        Ok(())
    }

    fn wal_config(&self, place: Place) -> WalConfig {
        let identity = Identity { cluster: CLUSTER, node: id_of(place), incarnation: place as u64 };
        WalConfig {
            segment_bytes_min: self.options.segment_bytes / 2,
            segment_bytes_max: self.options.segment_bytes,
            batch_bytes_max: 8 << 10,
            reserve_bytes: 4 << 10,
            prepare_in_background: false,
            ..WalConfig::new(identity)
        }
    }

    /// The log can not be opened. That is right when the disk is damaged, and else only while the
    /// disk fails or is full.
    fn does_not_start(&mut self, place: Place, error: &dyn Display) -> Checked {
        self.note_node(place, || format!("does not start: {error}"));
        let machine = &mut self.machines[place];
        if machine.is_doomed {
            return self.die(place, Death::Process, 10 * MILLISECOND);
        }
        if machine.is_full {
            self.queue.schedule(self.now + 100 * MILLISECOND, Event::Start(place));
            return Ok(());
        }
        if machine.is_damaged {
            return self.repair(place);
        }
        let what = format!("n{}: {error}", place + 1);
        Err(Violation { rule: "a sound log opens", what })
    }

    /// An operator has it give up what is bad, if what it has promised can be told.
    fn repair(&mut self, place: Place) -> Checked {
        let disk = self.machines[place].disk.handle();
        let newest = snapshot::list(&*disk).ok().and_then(|listed| listed.first().cloned());
        let covered = newest.map_or(LogIndex(0), |newest| newest.index);
        let repaired = wal::diagnose(&*disk, covered, LogIndex(0));
        let ordered = repaired.and_then(|found| found.map(|found| found.order(&*disk)).transpose());
        match ordered {
            Ok(Some(())) => {
                self.note_node(place, || "is repaired".to_owned());
                self.tally.repairs += 1;
                self.checks.gives_up(place);
                self.machines[place].is_damaged = false;
                self.queue.schedule(self.now + MILLISECOND, Event::Start(place));
            }
            Ok(None) => {
                let what = format!("n{}: the log has not opened", place + 1);
                return Err(Violation { rule: "what is refused has a reason", what });
            }
            Err(error) => {
                self.note_node(place, || format!("can not be repaired: {error}"));
                self.machines[place].is_out = true;
            }
        }
        Ok(())
    }

    /// A process ends, and comes back after a while.
    pub fn die(&mut self, place: Place, death: Death, down: Time) -> Checked {
        self.note_node(place, || format!("dies: {death:?}"));
        self.tally.crashes += 1;
        let seed = self.chance.seed();
        let machine = &mut self.machines[place];
        // A disk that was told to fail and an armed power cut look the same to the process.
        let power_is_gone = machine.is_doomed && machine.disk.has_crashed();
        let loss = match death {
            Death::Power(loss) => Some(loss),
            Death::Process => power_is_gone.then_some(Loss::Torn),
        };
        machine.life += 1;
        machine.paused_until = 0;
        machine.turn_at = Time::MAX;
        machine.is_doomed = false;
        // Who dies does not tidy up.
        machine.disk.stop();
        if let Some(process) = machine.process.take() {
            let lost = process.waiting.keys().chain(&process.requests);
            let lost: Vec<_> = lost.chain(process.backlog.iter().map(|(op, _)| op)).collect();
            for op in lost {
                let at = self.now + self.clients.delay(&mut self.chance);
                self.queue.schedule(at, Event::Broken(*op));
            }
        }
        match loss {
            Some(loss) => machine.disk = machine.disk.after_power_cut(loss, seed),
            None => machine.disk.heal(),
        }
        for other in 0..self.machines.len() {
            self.network.disconnect(place, other);
            // Whoever connects again is refused, if the machine is still there to do so.
            let hears = loss.is_none() && self.network.can_connect(place, other);
            if other != place && hears && self.machines[other].is_up() {
                let at = self.now + self.chance.between(100, 2000) * MICROSECOND;
                let life = self.machines[other].life;
                self.queue.schedule(at, Event::Refused { place: other, gone: place, life });
            }
        }
        self.queue.schedule(self.now + down.max(MILLISECOND), Event::Start(place));
        Ok(())
    }

    /// The log of a process has failed: it stops itself.
    fn log_failed(&mut self, place: Place, error: &WalError) -> Checked {
        self.note_node(place, || format!("stops: {error}"));
        if !self.machines[place].is_doomed {
            let what = format!("n{}: {error}", place + 1);
            return Err(Violation { rule: "a sound disk is enough", what });
        }
        let down = self.chance.wait(500 * MILLISECOND);
        self.die(place, Death::Process, down)
    }

    // The log

    /// Writes what the last turns have made, if nothing is on its way to the disk.
    pub fn submit(&mut self, place: Place) -> Checked {
        let Some(process) = &mut self.machines[place].process else { return Ok(()) };
        let committed = process.core.status().committed;
        let Some(group) = process.log.next_group(committed) else { return Ok(()) };
        if let Err(error) = process.log_thread.write(group) {
            return self.log_failed(place, &error);
        }
        self.begin_sync(place);
        Ok(())
    }

    fn begin_sync(&mut self, place: Place) {
        let disk = self.options.disk.clone();
        let mut takes = 20 * MICROSECOND + self.chance.wait(disk.sync);
        let fills_up = self.fill_at_roll(place);
        if fills_up || self.chance.happens(disk.slow_share) {
            takes += self.chance.between(0, disk.slow_sync);
        }
        let life = self.machines[place].life;
        self.queue.schedule(self.now + takes, Event::Synced(place, life));
    }

    /// On a full disk only that waits for room which has to be written whether there is any or not.
    /// Whatever else a node took would stand before its next vote.
    fn lacks_room(&self, place: Place) -> Checked {
        let process = self.machines[place].process.as_ref().expect("its log has just spoken");
        let is_optional = |record: &&Record| match record {
            Record::Batch(batch) => {
                // A leader begins its term with either of these.
                let is_first = |op| matches!(op, Op::Noop | Op::Raise { .. });
                batch.entries().any(|(_, command)| !is_first(command.op))
            }
            Record::TermVote { .. } | Record::Truncate { .. } | Record::Install { .. } => false,
        };
        let optional = process.log_thread.lacking().find(is_optional);
        ensure(optional.is_none(), "no vote waits for room", || {
            format!(
                "n{} waits with {}",
                place + 1,
                optional.map_or_else(String::new, words_of_record)
            )
        })
    }

    pub fn synced(&mut self, place: Place, life: u32) -> Checked {
        if self.machines[place].life != life {
            return Ok(());
        }
        let process = self.machines[place].process.as_mut().expect("this life goes on");
        match process.log_thread.synced() {
            Ok(records) => self.checks.syncs(place, &records),
            Err(error) => return self.log_failed(place, &error),
        }
        self.note_node(place, || "sync".to_owned());
        self.lacks_room(place)?;
        self.wake(place);
        self.maintain(place, life)
    }

    pub fn maintain(&mut self, place: Place, life: u32) -> Checked {
        if self.machines[place].life != life {
            return Ok(());
        }
        let process = self.machines[place].process.as_mut().expect("this life goes on");
        if process.tend_at.is_some_and(|at| at <= self.now) {
            process.tend_at = None;
        }
        let next = match process.log_thread.maintain(self.now) {
            Ok(next) => next,
            Err(error) => return self.log_failed(place, &error),
        };
        if process.told != Some(process.log_thread.status()) {
            self.wake(place);
        }
        match next {
            Next::Sync => self.begin_sync(place),
            Next::Rest(Some(at)) => self.tend_at(place, at.max(self.now + MILLISECOND)),
            Next::Rest(None) => {}
        }
        Ok(())
    }

    /// A part of the log is read back, beside the writer.
    pub fn read_back(&mut self, place: Place, life: u32, fetch: &Fetch) -> Checked {
        let machine = &mut self.machines[place];
        if machine.life != life {
            return Ok(());
        }
        let process = machine.process.as_mut().expect("this life goes on");
        let read = process.fetcher.fetch(fetch);
        // A snapshot may have taken its place meanwhile.
        let is_given_up = fetch.from <= process.core.log_floor();
        self.note_node(place, || {
            let count = read.as_ref().map(Vec::len);
            format!("reads {}..{} for n{}: {count:?}", fetch.from, fetch.end, fetch.member)
        });
        let batches = match read {
            Ok(batches) => {
                self.checks.reads_back(place, fetch, &batches)?;
                batches
            }
            Err(error) => {
                let machine = &self.machines[place];
                let may_fail = machine.is_doomed || machine.is_damaged || is_given_up;
                ensure(may_fail, "a sound log is read", || format!("n{}: {error}", place + 1))?;
                Vec::new()
            }
        };
        self.give(place, Input::Fetched(fetch.member, fetch.from, batches));
        Ok(())
    }

    /// The thread that writes the log is asked for something beside its groups.
    pub fn tend_soon(&mut self, place: Place) {
        self.queue.schedule(self.now, Event::Maintain(place, self.machines[place].life));
    }

    /// The thread that writes the log shall look what there is to do at this time, or before.
    fn tend_at(&mut self, place: Place, at: Time) {
        let machine = &mut self.machines[place];
        let Some(process) = &mut machine.process else { return };
        if process.tend_at.is_none_or(|known| at < known) {
            process.tend_at = Some(at);
            self.queue.schedule(at, Event::Maintain(place, machine.life));
        }
    }
}
