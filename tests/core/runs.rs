//! Executes seeded pipelines with and without runs, and compares the verdicts, entries and replies.

use kvorum_core::{
    Evict, NextSegment, Node, NodeConfig, Now, Options, Output, ReadContext, ReadOutcome, ReplyTo,
    Run, WriteOutcome,
};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, LogIndex, Lsn, Op, Read, Request, Response};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::support::driver::{Driver, lone_config, start};

/// The limit that the pipelines reach.
#[derive(Clone, Copy, Debug)]
enum Limit {
    BatchSize,
    Memory(Evict),
    Log,
}

struct Server {
    node: Node,
    now: Now,
    out: Output,
    durable: Lsn,
    uses_runs: bool,
    last_write: LogIndex,
    /// The verdicts, the replies and the sizes of the records.
    trace: Vec<String>,
    /// The commands that have continued a run, and those that have not fit into one.
    continued: usize,
    declined: usize,
}

/// Describes a response. All values consist of one repeated byte.
fn summary(response: &Response<'_>) -> String {
    match response {
        Response::Value { version, value } => format!("{} bytes of entry {version}", value.len()),
        other => format!("{other:?}"),
    }
}

impl Driver for Server {
    fn parts(&mut self) -> (&mut Node, &Now, &mut Output) {
        (&mut self.node, &self.now, &mut self.out)
    }

    fn on_polled(&mut self) {
        for reply in &self.out.replies {
            let response = self.out.response(&reply.answer, self.node.members());
            self.trace.push(format!("{} {}", reply.to.tag, summary(&response)));
        }
    }

    fn on_sealed(&mut self) {
        self.trace.push(format!("{} records", self.out.records.len()));
    }

    fn on_durable(&mut self, lsn: Lsn) {
        self.durable = lsn;
    }
}

impl Server {
    /// Returns the verdict on a request, which continues `run` if it can.
    fn submit(&mut self, run: &mut Option<Run>, tag: u32, request: &Request<'_>) -> String {
        let (node, to, options) = (&mut self.node, ReplyTo::new(1, tag), Options::default());
        let continued = run.as_mut().and_then(|run| match request {
            Request::Write(command) => {
                self.last_write = node.shortcuts().write_in_run(run, (to, None), command)?;
                Some(format!("{:?}", WriteOutcome::Waiting(self.last_write)))
            }
            Request::Read(read) => {
                Some(node.shortcuts().read_in_run(run, (to, None), read, None)?.to_string())
            }
            _ => unreachable!(),
        });
        if let Some(verdict) = continued {
            self.continued += 1;
            return verdict;
        }
        self.declined += usize::from(run.take().is_some());
        match request {
            Request::Write(command) => {
                let outcome = node.write(&self.now, to, command, &options);
                if let WriteOutcome::Waiting(index) = outcome {
                    self.last_write = index;
                    *run = self
                        .uses_runs
                        .then(|| node.shortcuts().begin_run(&self.now, index, [None; 2]))
                        .flatten();
                }
                format!("{outcome:?}")
            }
            Request::Read(read) => {
                let context = ReadContext { to, after: self.last_write, hash: None, options };
                match node.read(&self.now, &context, read, &mut Vec::new()) {
                    Ok(ReadOutcome::Waiting { value_bytes }) => value_bytes.to_string(),
                    Ok(ReadOutcome::Ready(response, _)) => summary(&response),
                    outcome => format!("{outcome:?}"),
                }
            }
            _ => unreachable!(),
        }
    }
}

fn run(limit: Limit, seed: u64, uses_runs: bool) -> Server {
    let config = match limit {
        Limit::Memory(evict) => NodeConfig { memory_max: Some(1 << 20), evict, ..lone_config() },
        Limit::BatchSize | Limit::Log => lone_config(),
    };
    let mut server = Server {
        node: start(config, &[]),
        now: Now { wall_ms: 1_700_000_000_000, ..Now::default() },
        out: Output::default(),
        durable: Lsn(0),
        uses_runs,
        last_write: LogIndex(0),
        trace: Vec::new(),
        continued: 0,
        declined: 0,
    };
    let (mut rng, text) = (SmallRng::seed_from_u64(seed), vec![b'x'; 300_000]);
    let sizes: &[usize] = if let Limit::BatchSize = limit { &[9, 300_000] } else { &[9, 30_000] };
    for _ in 0..40 {
        server.now.wall_ms += 1;
        server.node.tick(&server.now);
        server.run_until_idle();
        if let Limit::Log = limit {
            let bytes = rng.random_range(20_000..200_000);
            server.node.storage().set_log_capacity(server.durable, bytes, NextSegment::Ready);
        }
        let mut run = None;
        for tag in 0..rng.random_range(1..60) {
            let (key, mut call) = (rng.random_range(0..150).to_string(), Vec::new());
            let (key, value) = (key.as_bytes(), &text[..*sizes.choose(&mut rng).unwrap()]);
            let words: [&[&[u8]]; 4] = [
                &[b"STRLEN", key],
                &[b"APPEND", key, value],
                &[b"SET", key, value, b"PX", b"3"],
                &[b"SETRANGE", key, b"60000", b"x"],
            ];
            let kind = rng.random_range(0..8);
            Call::encode(0, words[kind % 4].iter().copied(), &mut call);
            let request = match kind {
                0 => Request::Read(Read::Call(Call::written(&call))),
                1..=3 => Request::Write(Command::new(Op::Call(Call::written(&call)))),
                4 => Request::Read(Read::Get(key)),
                5 => Request::Write(Command::new(Op::Delete { key })),
                _ => Request::Write(Command::new(Op::Set { key, value })),
            };
            let verdict = server.submit(&mut run, tag, &request);
            server.trace.push(verdict);
        }
    }
    server.run_until_idle();
    server
}

#[test]
fn a_run_changes_no_verdict_and_no_reply() {
    for (limit, verdict) in [
        (Limit::BatchSize, "3 records"),
        (Limit::Memory(Evict::None), "Refused(MemoryLimit)"),
        (Limit::Memory(Evict::Lru), "Later(LogDisk)"),
        (Limit::Memory(Evict::Lru), "Later(Eviction)"),
        (Limit::Log, "Later(LogDisk)"),
    ] {
        for seed in 0..3 {
            let (expected, actual) = (run(limit, seed, false), run(limit, seed, true));
            for (at, (expected, actual)) in expected.trace.iter().zip(&actual.trace).enumerate() {
                assert_eq!(actual, expected, "{limit:?}, seed {seed}, step {at}");
            }
            assert_eq!(actual.trace.len(), expected.trace.len());
            assert_eq!(actual.node.state().hash(), expected.node.state().hash());
            assert!(actual.continued > 100 && actual.declined > 0, "{limit:?}");
            assert!(actual.trace.iter().any(|it| it == verdict), "{limit:?} is reached");
        }
    }
}
