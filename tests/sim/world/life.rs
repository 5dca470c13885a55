//! Starts and exits of processes.

use std::error::Error;

use kvorum_core::{LogEnd, Node, NodeConfig, Recovery};
use kvorum_protocol::LogIndex;
use kvorum_replica::Replica;
use kvorum_replica::snapshots::{IncrementalConfig, Snapshots, SnapshotsConfig};
use kvorum_storage::Fsync;
use kvorum_storage::snapshot::{self, SnapshotInfo};
use kvorum_storage::wal::{self, Fetcher, Identity, WalConfig};
use kvorum_storage::{LogQueue, dirty_flag};

use super::image::{LogImage, Observed};
use super::log::LogThread;
use super::snapshots::{CLUSTER, SnapshotThread};
use super::time::{MICROSECOND, MILLISECOND, SECOND, Time};
use super::values::ValueThreads;
use super::{Checked, Event, Observation, Place, Process, ProcessEvent, Test, World};
use crate::memory_disk::Loss;

/// The number of entries between two recorded state hashes. Simulated logs are short.
const CHECKPOINT_ENTRIES: u64 = 16;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// It is killed or exits. Its writes survive, and its machine refuses connections.
    Process,
    /// The power fails. Unsynced writes may be lost, and the peers get no signal.
    Power(Loss),
}

/// The contents of a disk.
pub struct Recovered {
    pub recovery: Recovery,
    writer: wal::Writer,
    image: LogImage,
    snapshot: Option<LogEnd>,
    kept: Vec<SnapshotInfo>,
    values: Option<ValueThreads>,
}

impl<T: Test> World<T> {
    pub fn start_after(&mut self, place: Place, delay: Time) {
        self.queue.push(self.now + delay, Event::Start(place));
    }

    /// Starts a process from the contents of its disk.
    pub fn start(&mut self, place: Place) -> Checked {
        if self.machines[place].is_up() || self.machines[place].is_out {
            return Ok(());
        }
        if let Some(bytes) = self.machines[place].disk_bytes {
            self.machines[place].disk.set_space(bytes.try_into().ok());
        }
        let Recovered { recovery, writer, image, snapshot, kept, values } =
            match self.recover(place)? {
                Ok(recovered) => recovered,
                Err(error) => return self.fail_to_start(place, &*error),
            };
        self.note_node(place, || format!("starts: term={} last={}", image.term, image.end()));
        let log_bytes = image.bytes_after(snapshot.unwrap_or_default().index);
        T::observe(self, place, Observation::Recovered(&image, snapshot))?;

        let (disk, now) = (self.machines[place].disk.handle(), self.clock(place));
        let mut log = LogThread::new(writer, self.fsync(place), self.epoch);
        if self.machines[place].disk_bytes.is_some() {
            log.set_budget(Default::default());
        }
        let mut node = Node::new(self.config(place), recovery, log.status().room_bytes);
        self.bug.into_iter().for_each(|bug| node.seed_bug(bug));
        T::on_start(self, place, &mut node);
        let (trigger, sizes) = (self.setup.snapshots.trigger, self.setup.snapshots.sizes);
        let incremental =
            IncrementalConfig { is_enabled: Some(true), log_bytes_min: trigger.log_bytes_min };
        let config = SnapshotsConfig { trigger, sizes, incremental, kept, log_bytes };
        let snapshots = Snapshots::new(config, &now);
        let queue = LogQueue::new(&node, self.setup.disk.group_bytes_max);
        let mut replica = Replica::new(node, queue, snapshots);
        self.bug.into_iter().for_each(|bug| replica.seed_bug(bug));
        self.machines[place].process = Some(Box::new(Process {
            replica,
            log,
            fetcher: Fetcher::new(disk.clone()),
            snapshots: SnapshotThread::new(disk, &self.setup),
            values,
            inbox: Vec::new(),
            members_version: 0,
            busy_turns: 0,
        }));
        self.machines[place].turn_at = Time::MAX;
        self.wake(place);
        self.schedule_snapshot(place);
        self.peers(place).for_each(|peer| self.connect_soon(place, peer));
        self.maintain_log(place)
    }

    fn fsync(&self, place: Place) -> Fsync {
        self.machines[place].fsync.unwrap_or(Fsync::Always)
    }

    fn config(&mut self, place: Place) -> NodeConfig {
        let machine = &self.machines[place];
        let members = self.first_members(machine.group).clone();
        let base = NodeConfig {
            joins: members.get(machine.id).is_none(),
            held_version: machine.held_version,
            fsync: self.fsync(place).setting(),
            checkpoint_entries: CHECKPOINT_ENTRIES,
            seed: self.chance.seed(),
            ..NodeConfig::new(machine.id, members)
        };
        let config = T::configure(self, place, base);
        match self.setup.network.has_slow_links {
            true => config,
            // This network loses messages without closing a connection.
            false => NodeConfig { resend_timeout: config.election_timeout, ..config },
        }
    }

    /// Reads a disk. The inner error is that of a disk that cannot be read.
    pub fn recover(&mut self, place: Place) -> Checked<Result<Recovered, Box<dyn Error>>> {
        let (node, disk) = (self.machines[place].id, self.machines[place].disk.handle());
        let values = self.draw_value_threads(place);
        let tiering = values.as_ref().map(|threads| &threads.tiering);
        let (kept, loaded) = match self.load_newest_snapshot(place, tiering) {
            Ok(found) => found,
            Err(error) => return Ok(Err(error.into())),
        };
        let snapshot = loaded.as_ref().map(|(head, _)| head.end);
        let mut recovery = match loaded {
            Some((head, state)) => {
                T::observe(self, place, Observation::Snapshot(&head, &state))?;
                Recovery::from_snapshot(head, state)
            }
            None => Recovery::with_session_bounds(self.chance.seed(), self.setup.sessions)
                .with_tiering(tiering.cloned()),
        }
        .of(node);
        recovery.bug = self.bug;
        match self.machines[place].fsync.map(|_| dirty_flag::take(&*disk)).transpose() {
            Ok(flag) => recovery.flag = flag.unwrap_or_default(),
            Err(error) => return Ok(Err(error.into())),
        }
        let config = WalConfig {
            segment_bytes_min: self.setup.disk.segment_bytes / 2,
            segment_bytes_max: self.setup.disk.segment_bytes,
            batch_bytes_max: self.setup.disk.batch_bytes_max,
            reserve_bytes: 4 << 10,
            prepare_in_background: false,
            snapshot_index: snapshot.unwrap_or_default().index,
            ..WalConfig::new(Identity { cluster: CLUSTER, node, incarnation: place as u64 })
        };
        let mut observed = Observed { recovery, image: LogImage::default() };
        let opened = wal::open(disk, config, &mut observed).map_err(Box::from);
        let Observed { recovery, image } = observed;
        Ok(opened.map(|(writer, _)| Recovered { recovery, writer, image, snapshot, kept, values }))
    }

    /// Handles a failed start, which only a failing, full or damaged disk may cause.
    fn fail_to_start(&mut self, place: Place, error: &dyn Error) -> Checked {
        self.note_node(place, || format!("does not start: {error}"));
        let machine = &self.machines[place];
        if machine.is_doomed {
            self.kill(place, Death::Process, 10 * MILLISECOND);
        } else if machine.is_full {
            self.start_after(place, 100 * MILLISECOND);
        } else {
            machine.ensure(machine.is_damaged, "an intact log opens", error)?;
            self.repair(place)?;
        }
        Ok(())
    }

    /// Truncates a damaged log as `kvorum repair` does, or retires the machine if that fails.
    fn repair(&mut self, place: Place) -> Checked {
        let disk = self.machines[place].disk.handle();
        let newest = snapshot::list(&*disk).ok().and_then(|listed| listed.first().cloned());
        let covered = newest.map_or(LogIndex(0), |newest| newest.index);
        let damage = wal::diagnose(&*disk, covered, LogIndex(0));
        match damage.and_then(|found| found.map(|found| found.order(&*disk)).transpose()) {
            Ok(found) => {
                let rule = "a log that does not open has a diagnosis";
                self.machines[place].ensure(found.is_some(), rule, "no damage is found")?;
                self.note_node(place, || "is repaired".to_owned());
                self.tally.repairs += 1;
                self.machines[place].is_damaged = false;
                self.start_after(place, MILLISECOND);
                T::observe(self, place, Observation::Repaired)
            }
            Err(error) => {
                self.note_node(place, || format!("cannot be repaired: {error}"));
                self.machines[place].is_out = true;
                Ok(())
            }
        }
    }

    /// Closes the log of a running process, and ends it.
    pub fn stop_cleanly(&mut self, place: Place, down: Time) -> Checked {
        let closed = self.machines[place].process.take().map(|process| process.log.close());
        let machine = &self.machines[place];
        let is_right = machine.is_doomed || closed.as_ref().is_some_and(Result::is_ok);
        machine.ensure(is_right, "a log closes", format_args!("{closed:?}"))?;
        self.kill(place, Death::Process, down);
        Ok(())
    }

    /// Ends a process, and restarts it after `down`.
    pub fn kill(&mut self, place: Place, death: Death, down: Time) {
        self.note_node(place, || format!("dies: {death:?}"));
        self.tally.crashes += 1;
        let machine = &mut self.machines[place];
        // To the process, a scheduled power failure looks like a disk error.
        let has_lost_power = std::mem::take(&mut machine.is_doomed) && machine.disk.has_crashed();
        let loss = match death {
            Death::Power(loss) => Some(loss),
            Death::Process => has_lost_power.then_some(Loss::Torn),
        };
        (machine.life, machine.paused_until, machine.turn_at) = (machine.life + 1, 0, Time::MAX);
        // The destructors of the process must not reach the disk.
        machine.disk.stop();
        machine.process = None;
        match loss {
            Some(loss) => machine.disk = machine.disk.after_power_cut(loss, self.chance.seed()),
            None => machine.disk.heal(),
        }
        let unanswered = machine.requests.take_all();
        T::on_exit(self, place, unanswered);
        self.peers(place).for_each(|peer| self.network.disconnect(place, peer));
        if loss.is_none() {
            self.refuse_peers(place);
        }
        self.start_after(place, down.max(MILLISECOND));
    }

    /// Refuses the peers that reconnect to a stopped process.
    pub fn refuse_peers(&mut self, place: Place) {
        for peer in self.peers(place) {
            if self.network.can_connect(place, peer) && self.machines[peer].is_up() {
                let delay = self.chance.between(100, 2000) * MICROSECOND;
                self.schedule_for(peer, delay, ProcessEvent::Refused(place));
            }
        }
    }

    /// Whether a node has committed the removal of a peer.
    pub(super) fn has_removed(&self, place: Place, peer: Place) -> bool {
        let id = self.machines[peer].id;
        self.node(place).is_some_and(|node| node.raft().membership().committed().1.is_retired(id))
    }

    /// Stops a node that was removed, or closes its connections to removed peers.
    pub(super) fn follow_removals(&mut self, place: Place) {
        let Process { replica: Replica { node, .. }, members_version, .. } = self.process(place);
        let (version, leader) = (node.raft().membership().version(), node.leader());
        if version == *members_version {
            return;
        }
        if node.raft().membership().is_removed() && !node.leads() {
            return self.retire(place);
        }
        for peer in self.peers(place) {
            if !self.has_removed(place, peer) {
                continue;
            }
            if leader == Some(self.machines[peer].id) {
                // The peer must transfer its leadership first.
                return;
            }
            if self.network.connection(place, peer).is_some() {
                self.reconnect(place, peer);
            }
        }
        self.process(place).members_version = version;
    }

    /// Stops a removed node permanently.
    pub(super) fn retire(&mut self, place: Place) {
        self.note_node(place, || "was removed".to_owned());
        self.machines[place].is_out = true;
        self.kill(place, Death::Process, SECOND);
    }
}
