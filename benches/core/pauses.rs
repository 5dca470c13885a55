//! Measures the longest step of a workload, excluding stalls of the machine.
//!
//! The workload runs in several fresh processes. A slow step is slow in all of them, whereas
//! machine stalls occur at random points.

use std::process::Command;
use std::time::{Duration, Instant};

use kvorum_bench::median;

const RUNS: usize = 7;

/// Tells a process to do the work once.
const ONCE: &str = "--once";

const GOAL: Duration = Duration::from_millis(1);

/// The prefix of each number that a run prints.
const LONGEST: &str = "longest_us ";

/// The longest step of each stretch of the work.
pub struct Steps {
    stretch: usize,
    count: usize,
    longest: Vec<Duration>,
}

impl Steps {
    /// Records the duration of a step.
    pub fn add(&mut self, took: Duration) {
        let at = self.count / self.stretch;
        self.longest.resize(at + 1, Duration::ZERO);
        self.longest[at] = self.longest[at].max(took);
        self.count += 1;
    }
}

/// Runs `work` in each process, and shows the output of the last one. Steps are compared
/// in stretches, because the allocator varies slightly between runs.
pub fn compare(step: &str, stretch: usize, work: impl FnOnce(&mut Steps)) {
    if std::env::args().any(|argument| argument == ONCE) {
        let mut steps = Steps { stretch, count: 0, longest: Vec::with_capacity(1 << 12) };
        work(&mut steps);
        return steps.longest.iter().for_each(|took| println!("{LONGEST}{}", took.as_micros()));
    }
    let (mut runs, mut report) = (Vec::new(), String::new());
    for _ in 0..RUNS {
        let (began, mut command) = (Instant::now(), Command::new(std::env::current_exe().unwrap()));
        let output = command.args(std::env::args().skip(1)).arg(ONCE).output().unwrap();
        assert!(output.status.success(), "{}", output.stderr.escape_ascii());
        report = String::from_utf8(output.stdout).unwrap();
        let longest = report.lines().filter_map(|line| line.strip_prefix(LONGEST));
        let longest_us: Vec<f64> = longest.map(|us| us.parse().unwrap()).collect();
        let stalls = stalls(began.elapsed());
        println!(
            "longest {step}: {:>6} us; a loop that only reads the clock for as long stalls {} \
             times, for up to {} us",
            longest_us.iter().copied().fold(0.0, f64::max),
            stalls.len(),
            stalls.iter().max().map_or(0, Duration::as_micros)
        );
        runs.push(longest_us);
    }
    report.lines().filter(|line| !line.starts_with(LONGEST)).for_each(|line| println!("{line}"));
    let own = (0..runs[0].len()).map(|at| (at * stretch, median(runs.iter().map(|run| run[at]))));
    let (long, short): (Vec<_>, Vec<_>) = own.partition(|(_, us)| *us > GOAL.as_secs_f64() * 1e6);
    println!("medians of {RUNS} runs at each place; over 1 ms, as ({step}, us): {long:?}");
    println!("the longest other {step}: {} us", short.iter().map(|it| it.1).fold(0.0, f64::max));
}

/// The times over the goal for which the machine stops a thread that does nothing.
fn stalls(length: Duration) -> Vec<Duration> {
    let mut last = Instant::now();
    let end = last + length;
    let times = std::iter::repeat_with(Instant::now).take_while(|now| *now < end);
    times.map(|now| now - std::mem::replace(&mut last, now)).filter(|gap| *gap > GOAL).collect()
}
