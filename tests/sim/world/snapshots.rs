//! Snapshots of simulated processes. The server's own code ([`kvorum_storage`]) schedules, writes
//! and retains them, on a disk that takes virtual time and can fail. Each snapshot is loaded back
//! at once and must match the model of the committed commands.

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_core::state::State;
use kvorum_core::state::store::tier::Tiering;
use kvorum_core::{Answer, Reply, SnapshotFetch, SnapshotHead};
use kvorum_protocol::ClusterId;
use kvorum_replica::snapshots::{SnapshotSizes, Trigger};
use kvorum_storage::disk::Disk;
use kvorum_storage::snapshot::{self, LoadOptions, PartReader, SnapshotError, SnapshotInfo};
use kvorum_storage::{SnapshotDone, SnapshotJob, SnapshotWork};

use super::requests::OPERATOR;
use super::time::{MILLISECOND, Time};
use super::{Checked, Input, Observation, Place, ProcessEvent, Setup, Test, World};

/// The cluster of all simulated nodes.
pub const CLUSTER: ClusterId = ClusterId(0xc1);

/// A size that no simulated log reaches.
pub const NEVER_BYTES: u64 = 1 << 40;

/// How nodes take and use snapshots.
#[derive(Clone, Debug)]
pub struct SnapshotOptions {
    pub trigger: Trigger,
    pub sizes: SnapshotSizes,
    /// The time between two slices on an idle node.
    pub pause: Time,
    /// The size of the part in one message.
    pub part_bytes: usize,
    /// The mean time between two requests of an operator.
    pub every: Option<Time>,
}

type Loaded = (SnapshotHead, State);

/// The thread of a process that writes snapshots, and the one that reads them for others.
pub struct SnapshotThread {
    work: SnapshotWork,
    pub jobs: VecDeque<SnapshotJob>,
    /// The head of the snapshot that is being written.
    head: Option<Box<SnapshotHead>>,
    reader: PartReader,
}

impl SnapshotThread {
    pub fn new(disk: Arc<dyn Disk>, setup: &Setup) -> SnapshotThread {
        let reader = PartReader::new(Arc::clone(&disk), setup.snapshots.part_bytes);
        let work = SnapshotWork::new(disk, CLUSTER, setup.sessions);
        SnapshotThread { work, jobs: VecDeque::new(), head: None, reader }
    }
}

impl<T: Test> World<T> {
    /// Lists the snapshots of a disk, and loads the newest one that is not damaged.
    pub(super) fn load_newest_snapshot(
        &mut self,
        place: Place,
        tiering: Option<&Tiering>,
    ) -> Result<(Vec<SnapshotInfo>, Option<Loaded>), SnapshotError> {
        let disk = self.machines[place].disk.handle();
        snapshot::remove_temporary_files(&*disk)?;
        let continues_from =
            |index| kvorum_storage::history_id::replaces_older_files(&*disk, index, &|| ());
        snapshot::remove_replaced(&*disk, CLUSTER, &continues_from)?;
        tiering.into_iter().try_for_each(|it| snapshot::skip_linked_numbers(&*disk, &it.files))?;
        let mut kept = snapshot::list(&*disk)?;
        while let Some(newest) = kept.first() {
            match self.load_snapshot(place, newest, tiering.cloned()) {
                Ok(loaded) => return Ok((kept, Some(loaded))),
                Err(error) if self.machines[place].is_damaged => {
                    self.note_node(place, || format!("skips a snapshot: {error}"));
                    kept.remove(0);
                }
                Err(error) => return Err(error),
            }
        }
        Ok((kept, None))
    }

    fn load_snapshot(
        &mut self,
        place: Place,
        info: &SnapshotInfo,
        tiering: Option<Tiering>,
    ) -> Result<Loaded, SnapshotError> {
        let (disk, secret) = (&self.machines[place].disk, self.chance.seed());
        let options = LoadOptions { tiering, ..LoadOptions::default() };
        snapshot::load_with(disk, info, Some(CLUSTER), 1, secret, self.setup.sessions, options)
    }

    pub(super) fn schedule_snapshot(&mut self, place: Place) {
        if let Some(mean) = self.setup.snapshots.every {
            let delay = self.chance.wait(mean);
            self.schedule_for(place, delay, ProcessEvent::SnapshotRequest);
        }
    }

    /// Requests a snapshot as the operator. The tag is the index that it must cover.
    pub(super) fn request_snapshot(&mut self, place: Place) {
        let replica = &mut self.process(place).replica;
        let applied = u32::try_from(replica.node.applied().0).expect("logs are short");
        replica.snapshots.demand(OPERATOR.reply_to(applied));
        self.wake(place);
        self.schedule_snapshot(place);
    }

    pub(super) fn check_operator_reply(&self, place: Place, reply: &Reply) -> Checked {
        let is_stale = matches!(reply.answer, Answer::Number(index) if index < reply.to.tag.into());
        let rule = "a snapshot covers the entries that were applied at its request";
        self.machines[place].ensure(!is_stale, rule, format_args!("{reply:?}"))
    }

    pub(super) fn schedule_snapshot_work(&mut self, place: Place, mean: Time) {
        let delay = self.chance.wait(mean);
        self.schedule_for(place, delay, ProcessEvent::SnapshotWork);
    }

    /// Executes the next job of the snapshot thread.
    pub(super) fn work_on_snapshots(&mut self, place: Place) -> Checked {
        let thread = &mut self.process(place).snapshots;
        let job = thread.jobs.pop_front().expect("the thread is woken for a job");
        if let SnapshotJob::Begin { head, .. } = &job {
            thread.head = Some(head.clone());
        }
        let (mut results, mut duration) = (Vec::new(), MILLISECOND);
        let has_jobs = !thread.jobs.is_empty();
        let fault = self.draw_read_fault(4.0).filter(|_| matches!(job, SnapshotJob::ColdItems(_)));
        self.with_value_fault(place, fault, |world| {
            world.process(place).snapshots.work.handle(job, &mut |done| results.push(done));
        });
        for done in results {
            self.check_snapshot(place, &done)?;
            if matches!(done, SnapshotDone::Arrived(..) | SnapshotDone::Loaded(..)) {
                // Take as long as a large snapshot would. The thread may continue before the node
                // gets the result.
                duration = self.chance.one_of(&[5, 50, 1000]) * MILLISECOND;
                let mean = self.chance.one_of(&[5, 300, 1000]) * MILLISECOND;
                let (delay, input) = (self.chance.wait(mean), Box::new(Input::Snapshot(done)));
                self.schedule_for(place, delay, ProcessEvent::Input(input));
            } else {
                self.give(place, Input::Snapshot(done));
            }
        }
        if has_jobs {
            self.schedule_snapshot_work(place, duration);
        }
        Ok(())
    }

    /// Checks that a finished snapshot can be loaded, and shows its state to the test.
    fn check_snapshot(&mut self, place: Place, done: &SnapshotDone) -> Checked {
        let (is_doomed, is_full) = (self.machines[place].is_doomed, self.machines[place].is_full);
        // The test of the budget checks for itself which disks may fill up.
        let has_budget = self.machines[place].disk_bytes.is_some();
        match done {
            SnapshotDone::Took { .. } | SnapshotDone::Kept { .. } | SnapshotDone::Arrived(..) => {
                Ok(())
            }
            SnapshotDone::Failed { error, .. }
            | SnapshotDone::Lost { error, .. }
            | SnapshotDone::NoSpace { error, .. }
            | SnapshotDone::Loaded(_, Err(error)) => {
                self.note_node(place, || format!("no snapshot: {error}"));
                let rule = "a snapshot fails only with its disk";
                let has_failed =
                    is_doomed || is_full || has_budget || self.has_damaged_value(place);
                self.machines[place].ensure(has_failed, rule, error)
            }
            SnapshotDone::Loaded(_, Ok(loaded)) => {
                T::observe(self, place, Observation::Snapshot(&loaded.0, &loaded.1))
            }
            SnapshotDone::Written(info) => match self.load_snapshot(place, info, None) {
                Ok((head, state)) => {
                    self.note_node(place, || format!("has written snapshot {}", info.index));
                    assert_eq!(Some(&head), self.process(place).snapshots.head.as_deref());
                    T::observe(self, place, Observation::Snapshot(&head, &state))
                }
                Err(error) => self.machines[place].ensure(is_doomed, "a snapshot loads", error),
            },
        }
    }

    /// Reads a part of a snapshot for a member. This fails if a newer snapshot has replaced it.
    pub(super) fn read_snapshot(&mut self, place: Place, fetch: &SnapshotFetch) {
        let read = self.process(place).snapshots.reader.read(fetch.index, fetch.offset);
        let bytes = read.as_ref().map(|part| part.bytes.len());
        self.note_node(place, || format!("reads {fetch:?}: {bytes:?}"));
        self.give(place, Input::SnapshotFetched(fetch.member, read.ok()));
    }
}
