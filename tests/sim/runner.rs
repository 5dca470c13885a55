//! Runs simulations in parallel and reports the first failure.

use std::cell::RefCell;
use std::fmt;
use std::ops::{AddAssign, Range};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use kvorum_crash::injected_bugs::Bug;

use crate::cluster::Cluster;
use crate::formation::{self, Formation};
use crate::limits::{self, Limits};
use crate::links::{self, Links};
use crate::power::{self, Power};
use crate::search::{self, Searches};
use crate::shards::{self, Store};
use crate::world::time::SECOND;
use crate::world::trace::Trace;
use crate::world::{COLD_SEEDS, Tally, Test, Violation};

/// A seed that violates an invariant.
#[derive(Debug)]
pub struct Failed {
    pub seed: u64,
    pub violation: Violation,
}

thread_local! {
    /// The message of this thread's last panic.
    static PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Records the panics of simulations, to report them with their seed. Other panics are printed.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let show = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let is_world = thread::current().name().is_some_and(|name| name.starts_with(WORLDS));
            if is_world {
                PANIC.with_borrow_mut(|message| *message = info.to_string());
            } else {
                show(info);
            }
        }));
    });
}

/// Names the threads that run worlds.
const WORLDS: &str = "worlds";

fn simulate(seed: u64, bug: Option<Bug>, trace: Trace) -> Report {
    let run = match seed & !COLD_SEEDS {
        seed if shards::has_seed(seed) => run_test::<Store>,
        seed if formation::SEEDS.contains(&seed) => run_test::<Formation>,
        seed if limits::SEEDS.contains(&seed) => run_test::<Limits>,
        seed if links::SEEDS.contains(&seed) => run_test::<Links>,
        seed if power::SEEDS.contains(&seed) => run_test::<Power>,
        seed if search::SEEDS.contains(&seed) => run_test::<Searches>,
        _ => run_test::<Cluster>,
    };
    run(seed, bug, trace)
}

/// Runs one seed. A panic of the code under test counts as a violation.
fn run_test<T: Test>(seed: u64, bug: Option<Bug>, trace: Trace) -> Report {
    let mut world = T::create(seed & !COLD_SEEDS, bug);
    world.has_cold_values = seed & COLD_SEEDS != 0;
    world.trace = trace;
    let result = panic::catch_unwind(AssertUnwindSafe(|| T::run(&mut world)))
        .unwrap_or_else(|_| Err(Violation { rule: "no assertion fails", what: PANIC.take() }))
        .map(|()| Tally { time: world.now, ..world.tally });
    let options = format!("{:#?}", world.options);
    Report { seed, result, options, trace: world.trace.text(), hash: world.trace.hash() }
}

/// Runs the closure on a thread whose panics are findings.
fn on_world_thread<T: Send>(run: impl FnOnce() -> T + Send) -> T {
    catch_panics();
    thread::scope(|scope| {
        let thread = thread::Builder::new().name(WORLDS.to_owned()).spawn_scoped(scope, run);
        thread.expect("a thread more").join().expect("worlds catch their panics")
    })
}

/// Runs one seed, and keeps the last lines of its trace.
pub fn replay(seed: u64, bug: Option<Bug>, lines_max: usize) -> Report {
    on_world_thread(|| simulate(seed, bug, Trace::of_lines(lines_max)))
}

/// The result, options and trace of one run.
#[derive(Debug)]
pub struct Report {
    pub seed: u64,
    pub result: Result<Tally, Violation>,
    options: String,
    trace: String,
    /// Two runs with the same hash went through the same events.
    pub hash: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seed = self.seed;
        write!(f, "{}\n\n{}\nseed {seed}: ", self.options, self.trace)?;
        match &self.result {
            Ok(tally) => write!(f, "all rules hold; {tally:?}")?,
            Err(Violation { rule, what }) => write!(f, "BROKEN: {rule}\n{what}")?,
        }
        write!(f, "\ntrace hash {:016x}", self.hash)?;
        write!(f, "\nagain: KVORUM_SIM_SEED={seed} cargo test --test sim -- --nocapture replay")
    }
}

/// Runs seeds on all processors. Stops at a failure and returns the lowest failing seed: all lower
/// ones have begun by then, and run to their end.
pub fn run(
    seeds: Range<u64>,
    bug: Option<Bug>,
    mut progress: impl FnMut(&Total) + Send,
) -> Result<Total, Failed> {
    catch_panics();
    let next = AtomicU64::new(seeds.start);
    let stop = AtomicBool::new(false);
    let total = std::sync::Mutex::new((Total::default(), None::<Failed>, &mut progress));
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            let work = || {
                while !stop.load(Relaxed) {
                    let seed = next.fetch_add(1, Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let result = simulate(seed, bug, Trace::default()).result;
                    let mut total = total.lock().expect("no thread panics with the lock");
                    let (sum, failed, progress) = &mut *total;
                    match result {
                        Ok(tally) => {
                            *sum += tally;
                            progress(sum);
                        }
                        Err(violation) => {
                            stop.store(true, Relaxed);
                            if failed.as_ref().is_none_or(|failed| seed < failed.seed) {
                                *failed = Some(Failed { seed, violation });
                            }
                        }
                    }
                }
            };
            let thread = thread::Builder::new().name(WORLDS.to_owned()).spawn_scoped(scope, work);
            thread.expect("a thread more");
        }
    });
    let (total, failed, _) = total.into_inner().expect("no thread panics with the lock");
    failed.map_or(Ok(total), Err)
}

/// The statistics of many runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Total {
    pub seeds: u64,
    tally: Tally,
}

impl AddAssign<Tally> for Total {
    fn add_assign(&mut self, more: Tally) {
        self.seeds += 1;
        let sum = &mut self.tally;
        sum.events += more.events;
        sum.crashes += more.crashes;
        sum.repairs += more.repairs;
        sum.faults += more.faults;
        sum.answers += more.answers;
        sum.watch_events += more.watch_events;
        sum.elections += more.elections;
        sum.handovers += more.handovers;
        sum.undecided += more.undecided;
        sum.time += more.time;
    }
}

impl Total {
    /// Returns the total virtual time.
    #[must_use]
    pub fn hours(&self) -> f64 {
        (self.tally.time / SECOND) as f64 / 3600.0
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tally { events, crashes, repairs, faults, answers, watch_events, .. } = self.tally;
        let Tally { elections, undecided, handovers, .. } = self.tally;
        write!(
            f,
            "{} seeds, {:.1} virtual hours, {answers} replies and {watch_events} watch events \
             checked, {elections} elections, {crashes} crashes, {repairs} repairs, \
             {faults} faults, {events} events, {undecided} histories undecided, \
             {handovers} handovers of slots",
            self.seeds,
            self.hours(),
        )
    }
}
