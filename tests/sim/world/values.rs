//! The value files of simulated processes. Their jobs run late and in any order, and fail on a disk
//! that is full or that has slow syncs.

use std::sync::Arc;

use kvorum_core::state::store::tier::Tiering;
use kvorum_test_support::memory_volume::{Fault, MemoryVolume};
use kvorum_values::ValueFiles;

use super::time::{MILLISECOND, SECOND};
use super::{Death, Place, ProcessEvent, Test, World};

/// This bit adds cold values to the run of any other seed.
pub const COLD_SEEDS: u64 = 1 << 35;

/// The threads of a process that read and write its value files.
pub struct ValueThreads {
    volume: MemoryVolume,
    pub tiering: Tiering,
    is_scheduled: bool,
}

impl<T: Test> World<T> {
    /// Decides whether a process that starts has cold values, and incremental snapshots.
    pub(super) fn draw_value_threads(&mut self, place: Place) -> Option<ValueThreads> {
        (self.has_cold_values && self.chance.happens(0.7)).then(|| {
            let volume = match self.chance.happens(0.8) {
                true => MemoryVolume::beside(self.machines[place].disk.handle()),
                false => MemoryVolume::default(),
            };
            let seed = (self.now ^ (place as u64) << 28) & u64::from(u32::MAX);
            let volume = volume.seeded(seed.try_into().expect("it is masked"));
            ValueThreads { tiering: volume.spilling_everything(), volume, is_scheduled: false }
        })
    }

    fn value_threads(&mut self, place: Place) -> Option<&mut ValueThreads> {
        self.machines[place].process.as_mut()?.values.as_mut()
    }

    fn value_files(&mut self, place: Place) -> Option<Arc<ValueFiles>> {
        self.value_threads(place).map(|threads| Arc::clone(&threads.tiering.files))
    }

    pub(super) fn has_damaged_value(&mut self, place: Place) -> bool {
        self.value_files(place).is_some_and(|files| files.damage().is_some())
    }

    /// Schedules the next job, which is slow with the probability `slow_share`.
    pub(super) fn schedule_value_work(&mut self, place: Place, slow_share: f64) {
        let Some(threads) = self.value_threads(place).filter(|it| !it.is_scheduled) else { return };
        threads.is_scheduled = true;
        let delay = match self.chance.happens(slow_share) {
            true => self.setup.disk.slow_sync,
            false => self.chance.wait(MILLISECOND),
        };
        self.schedule_for(place, delay, ProcessEvent::ValueWork);
    }

    /// Runs one job, and writes one block.
    pub(super) fn work_on_values(&mut self, place: Place) {
        let (files, choice) = (self.value_files(place).unwrap(), self.chance.below(64));
        self.value_threads(place).unwrap().is_scheduled = false;
        let fault = self.draw_read_fault(0.1);
        let has_read = self.with_value_fault(place, fault, |_| files.run_job(choice));
        let fault = self.machines[place].is_full.then_some(Fault::Full);
        if self.with_value_fault(place, fault, |_| files.write_block()) || has_read {
            self.schedule_value_work(place, self.setup.disk.slow_share / 10.0);
        }
    }

    /// Draws a fault, which is `factor` times as likely as a slow sync.
    pub(super) fn draw_read_fault(&mut self, factor: f64) -> Option<Fault> {
        (self.has_cold_values && self.chance.happens(factor * self.setup.disk.slow_share))
            .then(|| self.chance.one_of(&[Fault::Unreadable, Fault::FlippedBit]))
    }

    /// Runs the job of a helper thread. If it finds damage, the process continues for the time of
    /// a planned shutdown.
    pub(super) fn with_value_fault<R>(
        &mut self,
        place: Place,
        fault: Option<Fault>,
        job: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let Some(threads) = self.value_threads(place) else { return job(self) };
        let volume = threads.volume.clone();
        volume.set_fault(fault);
        let result = job(self);
        volume.set_fault(None);
        // The writer pauses after a failure.
        if volume.take_wake_up() && fault != Some(Fault::Full) {
            self.wake(place);
        }
        if fault.is_some() && self.has_damaged_value(place) {
            let delay = self.chance.between(0, SECOND);
            self.schedule_for(place, delay, ProcessEvent::DamagedValue);
        }
        result
    }

    pub(super) fn restart_after_damage(&mut self, place: Place) {
        self.note_node(place, || "has read a damaged value".to_owned());
        self.kill(place, Death::Process, MILLISECOND);
    }
}
