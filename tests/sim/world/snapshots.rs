//! Snapshots of simulated processes. The server's own code ([`kvorum::storage`]) schedules, writes
//! and retains them, on a disk that takes virtual time and can fail. Each snapshot is loaded back
//! at once and must match the model of the committed commands.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kvorum::core::SnapshotHead;
use kvorum::core::state::State;
use kvorum::core::{Answer, Now, Reply, ReplyTo, SessionBounds, SnapshotFetch};
use kvorum::disk::Disk;
use kvorum::snapshot::{self, PartReader, SnapshotError, SnapshotInfo};
use kvorum::storage::{SnapshotDone, SnapshotJob, SnapshotSizes, SnapshotWork, Trigger};
use kvorum_protocol::ClusterId;

use crate::cluster::invariants::{Checked, Violation, ensure};
use crate::cluster::members::OPERATOR;
use crate::world::chance::Chance;
use crate::world::machine::{Input, Process};
use crate::world::network::Place;
use crate::world::queue::{MICROSECOND, MILLISECOND, Time};
use crate::world::{Event, World};

/// The cluster of all simulated nodes.
pub const CLUSTER: ClusterId = ClusterId(0xc1);

/// More than any log here ever has.
const NEVER_BYTES: u64 = 1 << 40;

/// How nodes take and use snapshots.
#[derive(Clone, Debug)]
pub struct SnapshotOptions {
    pub trigger: Trigger,
    pub sizes: SnapshotSizes,
    /// Between two slices, while nobody asks anything.
    pub pause: Time,
    /// How much of one a message carries.
    pub part_bytes: usize,
    /// How often, in a turn, an operator asks for one.
    pub demands: f64,
}

impl SnapshotOptions {
    pub fn draw(chance: &mut Chance) -> SnapshotOptions {
        // Some slices are so small that much changes before the walk is over.
        let (slice_buckets, slice_sessions, pause) = chance.one_of(&[
            (4, 1, 50 * MICROSECOND),
            (30, 1, MILLISECOND),
            (4096, 1, 5 * MILLISECOND),
            (4096, 256, 50 * MICROSECOND),
        ]);
        let log_bytes_min = chance.one_of(&[20 << 10, 60 << 10, 200 << 10, 600 << 10]);
        let takes_some = chance.happens(0.8);
        SnapshotOptions {
            trigger: Trigger {
                log_percent: 0,
                log_bytes_min: if takes_some { log_bytes_min } else { NEVER_BYTES },
            },
            sizes: SnapshotSizes {
                slice_buckets,
                slice_sessions,
                slice_bytes: 64 << 10,
                chunk_bytes: chance.one_of(&[1, 1 << 10, 256 << 10]),
                // One is kept, or two; and the log is given up although members need it, or not.
                older_bytes_max: chance.one_of(&[0, 200 << 10, 1 << 30]),
            },
            pause,
            part_bytes: chance.one_of(&[4 << 10, 16 << 10, 256 << 10]),
            demands: if takes_some { chance.one_of(&[0.0, 0.001]) } else { 0.0 },
        }
    }
}

/// What a snapshot holds.
type Loaded = (SnapshotHead, State);

/// The thread of a process that writes snapshots, and the one that reads them for others.
pub struct SnapshotThread {
    pub work: SnapshotWork,
    pub jobs: VecDeque<SnapshotJob>,
    /// What the node's own snapshot begins with.
    head: Option<Box<SnapshotHead>>,
    pub reader: PartReader,
}

impl SnapshotThread {
    pub fn new(disk: Arc<dyn Disk>, sessions: SessionBounds, part_bytes: usize) -> SnapshotThread {
        let reader = PartReader::new(Arc::clone(&disk), part_bytes);
        let work = SnapshotWork::new(disk, CLUSTER, sessions);
        SnapshotThread { work, jobs: VecDeque::new(), head: None, reader }
    }
}

impl World {
    /// Loads the newest snapshot of a disk.
    pub fn load_snapshot(
        &mut self,
        place: Place,
        disk: &dyn Disk,
    ) -> Result<(Vec<SnapshotInfo>, Option<Loaded>), SnapshotError> {
        snapshot::remove_temporary_files(disk)?;
        let mut kept = snapshot::list(disk)?;
        while let Some(newest) = kept.first() {
            match self.load(disk, newest) {
                Ok(loaded) => return Ok((kept, Some(loaded))),
                Err(error) if self.machines[place].is_damaged => {
                    self.note_node(place, || format!("passes a snapshot over: {error}"));
                    kept.remove(0);
                }
                Err(error) => return Err(error),
            }
        }
        Ok((kept, None))
    }

    fn load(&self, disk: &dyn Disk, info: &SnapshotInfo) -> Result<Loaded, SnapshotError> {
        let bounds: SessionBounds = self.options.sessions.bounds;
        snapshot::load(disk, info, Some(CLUSTER), 1, 7, bounds)
    }

    /// A turn's share of snapshots. `is_idle`: nobody has asked anything in this turn.
    pub fn step_snapshots(
        &mut self,
        place: Place,
        process: &mut Process,
        now: &Now,
        is_idle: bool,
    ) -> Checked {
        if self.chance.happens(self.options.snapshots.demands) {
            let applied = u32::try_from(process.core.applied().0).expect("logs are short");
            process.snapshots.demand(ReplyTo::new(OPERATOR, applied));
        }
        let slice = Duration::from_nanos(self.chance.between(MICROSECOND, MILLISECOND));
        let clock = Cell::new(now.monotonic);
        let read = || clock.replace(clock.get().after(slice));
        let replies = &mut process.out.replies;
        let upto = process.snapshots.step(now, read, is_idle, &mut process.core, replies);
        covers_what_was_there(place, replies)?;
        if let Some(upto) = upto {
            self.note_node(place, || format!("gives the log up to {upto} up"));
            process.log_thread.release(upto);
            self.tend_soon(place);
        }
        if process.snapshots.has_work() {
            self.turn_by(place, self.now + self.options.snapshots.pause);
        }
        let thread = &mut process.snapshot_thread;
        let is_at_work = !thread.jobs.is_empty();
        thread.jobs.extend(process.snapshots.take_jobs());
        if !is_at_work && !thread.jobs.is_empty() {
            self.work_soon(place, 100 * MICROSECOND);
        }
        Ok(())
    }

    fn work_soon(&mut self, place: Place, mean: Time) {
        let at = self.now + self.chance.wait(mean);
        self.queue.schedule(at, Event::SnapshotWork(place, self.machines[place].life));
    }

    /// The thread that writes snapshots does the next of its jobs.
    pub fn work_on_snapshots(&mut self, place: Place, life: u32) -> Checked {
        if self.machines[place].life != life {
            return Ok(());
        }
        let process = self.machines[place].process.as_mut().expect("this life goes on");
        let thread = &mut process.snapshot_thread;
        let job = thread.jobs.pop_front().expect("it is woken for a job");
        if let SnapshotJob::Begin { head, .. } = &job {
            thread.head = Some(head.clone());
        }
        let mut results = Vec::new();
        thread.work.handle(job, &mut |done| results.push(done));
        let mut takes = MILLISECOND;
        for done in results {
            self.is_sound_snapshot(place, &done)?;
            if matches!(done, SnapshotDone::Arrived(..) | SnapshotDone::Loaded(..)) {
                // It is large, as it were: much happens while it is checked and loaded. The thread
                // may go on before the node hears of it.
                takes = self.chance.one_of(&[5, 50, 1000]) * MILLISECOND;
                let delay = self.chance.one_of(&[5, 300, 1000]) * MILLISECOND;
                let at = self.now + self.chance.wait(delay);
                self.queue.schedule(at, Event::Loaded { place, life, done: Box::new(done) });
            } else {
                self.give(place, Input::Snapshot(done));
            }
        }
        let process = self.machines[place].process.as_ref().expect("this life goes on");
        if !process.snapshot_thread.jobs.is_empty() {
            self.work_soon(place, takes);
        }
        Ok(())
    }

    /// What is on the disk can be loaded, and is the state at its index.
    fn is_sound_snapshot(&mut self, place: Place, done: &SnapshotDone) -> Checked {
        match done {
            SnapshotDone::Took | SnapshotDone::Kept { .. } | SnapshotDone::Arrived(..) => Ok(()),
            SnapshotDone::Failed { error, .. }
            | SnapshotDone::Lost { error, .. }
            | SnapshotDone::Loaded(_, Err(error)) => self.snapshot_fails(place, error),
            SnapshotDone::Loaded(_, Ok(loaded)) => {
                self.checks.is_state_at(place, &loaded.0, &loaded.1)
            }
            SnapshotDone::Written(info) => {
                self.note_node(place, || format!("snapshot of index {} is durable", info.index));
                let machine = &self.machines[place];
                let process = machine.process.as_ref().expect("its thread has just spoken");
                let begun = process.snapshot_thread.head.clone();
                let loaded = match self.load(&machine.disk, info) {
                    Ok(loaded) => loaded,
                    Err(_) if machine.is_doomed => return Ok(()),
                    Err(error) => {
                        let what = format!("n{}: {error}", place + 1);
                        return Err(Violation { rule: "a snapshot can be loaded", what });
                    }
                };
                assert_eq!(Some(&loaded.0), begun.as_deref(), "the head is read as it was written");
                self.checks.is_state_at(place, &loaded.0, &loaded.1)
            }
        }
    }

    /// That is right only while the disk fails or is full.
    fn snapshot_fails(&mut self, place: Place, error: &SnapshotError) -> Checked {
        self.note_node(place, || format!("no snapshot: {error}"));
        let machine = &self.machines[place];
        if machine.is_doomed || machine.is_full {
            return Ok(());
        }
        let what = format!("n{}: {error}", place + 1);
        Err(Violation { rule: "a sound disk is enough", what })
    }

    /// The process hears what has become of a job.
    pub fn hear_of_snapshot(
        &mut self,
        place: Place,
        process: &mut Process,
        now: &Now,
        done: SnapshotDone,
    ) -> Checked {
        let installed = match &done {
            SnapshotDone::Arrived(_, head) => Some(head.end),
            _ => None,
        };
        let before = process.core.status().committed;
        let replies = &mut process.out.replies;
        process.snapshots.take_done(now, done, &mut process.core, replies);
        covers_what_was_there(place, replies)?;
        let Some(end) = installed else { return Ok(()) };
        let is_new = before < end.index && process.core.applied() == end.index;
        self.note_node(place, || match is_new {
            true => format!("goes on from snapshot {}", end.index),
            false => format!("does not need snapshot {}", end.index),
        });
        if is_new { self.checks.installs(place, &end) } else { Ok(()) }
    }

    /// A part is read for a member, beside everything else.
    pub fn read_snapshot(&mut self, place: Place, life: u32, fetch: SnapshotFetch) -> Checked {
        let machine = &mut self.machines[place];
        if machine.life != life {
            return Ok(());
        }
        let process = machine.process.as_mut().expect("this life goes on");
        let read = process.snapshot_thread.reader.read(fetch.index, fetch.offset);
        self.note_node(place, || match &read {
            Ok(part) => format!(
                "reads {} bytes of snapshot {} at {} of {} for n{}",
                part.bytes.len(),
                part.index,
                part.offset,
                part.total_bytes,
                fetch.member
            ),
            Err(error) => format!("reads no snapshot for n{}: {error}", fetch.member),
        });
        // It may have been removed in favour of a newer one.
        self.give(place, Input::SnapshotFetched(fetch.member, read.ok()));
        Ok(())
    }
}

/// An operator who has asked for a snapshot is told of one that covers what was applied then.
fn covers_what_was_there(place: Place, replies: &[Reply]) -> Checked {
    let of_operator = replies.iter().filter(|reply| reply.to.connection == OPERATOR);
    for Reply { to, answer } in of_operator {
        let is_late = matches!(answer, Answer::Number(index) if *index < u64::from(to.tag));
        ensure(!is_late, "a snapshot covers what was there when it was asked for", || {
            format!("n{}: {answer:?}, asked at {}", place + 1, to.tag)
        })?;
    }
    Ok(())
}
