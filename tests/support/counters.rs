//! Unmodified cluster clients that count with INCR while a test disturbs the store.
//! `tests/install --all` installs the libraries, and `tests/cluster/sharding/counter.py` describes
//! their reports.

use std::process::Command;

use crate::process::Process;

pub const LIBRARIES: [&str; 6] =
    ["redis-cli", "redis-py", "valkey-glide", "ioredis", "node-redis", "bullmq"];

/// Hash tags with one slot in each quarter of the slots.
pub const TAGS: [&str; 4] = ["{3}", "{2}", "{1}", "{0}"];

/// BullMQ has fewer keys, because each queue has its own connections to all groups.
pub const QUEUE_TAGS: [&str; 2] = [TAGS[2], TAGS[3]];

/// One process for each library. They are killed when this value is dropped.
pub struct Counters(Vec<Counter>);

struct Counter {
    library: &'static str,
    process: Process,
}

impl Counters {
    /// Starts the libraries with these cluster ports as their seeds, and waits until they count.
    pub fn start(libraries: &[&'static str], seeds: &str) -> Counters {
        let mut counters = Counters(libraries.iter().map(|it| Counter::start(it, seeds)).collect());
        counters.assert_undisturbed("the start");
        counters
    }

    /// Asserts that each increment since the last check succeeded, and was applied exactly once.
    #[track_caller]
    pub fn assert_undisturbed(&mut self, event: &str) {
        self.assert_reports(event, " errors=0 lost=0 repeated=0\n");
    }

    /// Asserts that all libraries count again, and that no acknowledged increment was lost.
    #[track_caller]
    pub fn assert_nothing_lost(&mut self, event: &str) {
        self.assert_reports(event, " lost=0 ");
    }

    #[track_caller]
    fn assert_reports(&mut self, event: &str, expected: &str) {
        self.0.iter_mut().for_each(|counter| counter.process.send("\n"));
        for Counter { library, process } in &mut self.0 {
            let report = process.stdout.next().expect(library) + "\n";
            assert!(report.contains(expected), "{library}, after {event}: {report:?}");
        }
    }
}

impl Counter {
    fn start(library: &'static str, seeds: &str) -> Counter {
        let (interpreter, script, tags) = match library {
            "ioredis" | "node-redis" => ("node", "counter.js", &TAGS[..]),
            "bullmq" => ("node", "counter.js", &QUEUE_TAGS[..]),
            _ => ("python3", "counter.py", &TAGS[..]),
        };
        let mut command = Command::new(interpreter);
        command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster/sharding"));
        command.args([script, library, seeds]).args(tags.iter().map(|it| library.to_owned() + it));
        Counter { library, process: Process::start(&mut command) }
    }
}
