//! The load generator, `kvorum bench`.
//!
//! Internal crate, no stable API.
//!
//! One thread drives any number of connections with one `mio` poll. It supports the binary, text
//! and RESP protocols. RESP also works with Redis and compatible servers, so one tool can compare
//! both.
//!
//! *Closed loop* measures peak throughput: each connection sends a window of P requests in one
//! write, waits for all P replies, and sends the next window. As with `redis-benchmark -P`, a
//! request's latency is that of its window. With `--refill`, each reply immediately frees a slot
//! for the next request.
//!
//! *Open loop* measures the latency that users would see: requests are scheduled at a fixed rate,
//! and latency counts from the scheduled time, not from the actual send.
//!
//! A request is measured if it was sent (in open loop: scheduled) after the warm-up. The
//! measurement ends with its last reply, but not before the requested duration. Failed requests are
//! counted separately and excluded from the percentiles.
//!
//! Reading order:
//! - [`Args`]: the command line
//! - `workload`, `keys`, `sizes`: request generation
//! - `requests`, `commands`, `replies`: encoding and decoding
//! - `pacer`: scheduling
//! - `connection`, `in_flight`, `engine`: the event loop
//! - `side`, `servers`: setting up a run
//! - `recorder`, `cpu`, `report`: results
//! - `cluster`, `engine::follow`: leader tracking
//! - `groups`: routing in a sharded store
//! - `timeline`, `svg`: results over time
//! - `comparison`: `--beside`, which measures two sides alternately
//!
//! With `--follow`, or automatically if writes would otherwise be rejected, connections follow the
//! cluster's leader. Lost requests are then counted, and a timeline shows the cost of a failover.
//!
//! Limits: the generator uses one core. Server CPU time is available only for local processes on
//! Linux. Unless the leader is followed, a lost connection ends the run.

mod args;
mod cluster;
mod commands;
mod comparison;
mod connection;
mod cpu;
mod distance;
mod engine;
mod error;
mod groups;
mod in_flight;
mod keys;
mod pacer;
mod recorder;
mod replies;
mod report;
mod requests;
mod servers;
mod side;
mod sizes;
mod svg;
mod timeline;
mod workload;

use std::fmt;
use std::io::{self, Write};

use comparison::{Comparison, NAMES, SideResult};
use engine::Measurement;
use report::Report;
use side::Side;

pub use args::{Args, Distribution, Protocol};
pub use commands::CommandTemplate;
pub use comparison::median;
pub use cpu::{CpuTimes, CpuUse};
pub use error::BenchError;
pub use replies::ReplyError;
pub use sizes::ValueSizes;

/// Runs the benchmark, printing progress to standard error and the report to standard output.
/// Failed requests are reported rather than returned as an error, except in a comparison.
///
/// # Errors
/// The run cannot start or complete.
pub fn run(args: &Args) -> Result<(), BenchError> {
    run_with(args, &[])
}

/// Like [`run`], but each request consists of `commands`, unless there are none. The protocol is
/// always RESP, and [`Args::wait`] does not apply.
///
/// # Errors
/// The run cannot start or complete, or its first reply is an error.
pub fn run_commands(args: &Args, commands: &[CommandTemplate]) -> Result<(), BenchError> {
    let args = Args { protocol: Protocol::Resp, beside_protocol: None, wait: None, ..args.clone() };
    run_with(&args, commands).map_err(|mut error| {
        error.add_remedy(args.preload);
        error
    })
}

fn run_with(args: &Args, commands: &[CommandTemplate]) -> Result<(), BenchError> {
    if !args.beside.is_empty() {
        let comparison = compare(args, commands)?;
        return print(args, &comparison, || comparison.to_json());
    }
    let measurement = measure(args, commands)?;
    let report = Report::new(args, &measurement);
    if let Some((path, picture)) = args.svg.as_ref().zip(report.to_svg()) {
        std::fs::write(path, picture)
            .map_err(|source| BenchError::Picture { path: path.clone(), source })?;
    }
    print(args, &report, || report.to_json())
}

fn print(
    args: &Args,
    text: &impl fmt::Display,
    json: impl Fn() -> serde_json::Value,
) -> Result<(), BenchError> {
    let mut out = io::stdout().lock();
    let printed = if args.json { writeln!(out, "{}", json()) } else { write!(out, "{text}") };
    printed.and_then(|()| out.flush()).map_err(BenchError::Print)
}

/// Connects, fills the key space if that is asked for, and measures.
fn measure(args: &Args, commands: &[CommandTemplate]) -> Result<Measurement, BenchError> {
    check_protocols(args)?;
    let mut side = Side::open(args, commands)?;
    side.preload()?;
    side.measure("run", args.seed)
}

/// Checks that each protocol-specific option applies to at least one side.
fn check_protocols(args: &Args) -> Result<(), BenchError> {
    let spoken = args.protocols();
    if args.wait.is_some() && !spoken.contains(&Protocol::Resp) {
        return Err(BenchError::WaitNeedsResp);
    }
    if (args.ttl.is_some() || args.queue) && spoken != [Protocol::Resp; 2] {
        return Err(BenchError::CommandsNeedResp);
    }
    if (args.follow || args.read_quorum.is_some()) && !spoken.contains(&Protocol::Binary) {
        return Err(BenchError::NeedsBinary);
    }
    Ok(())
}

/// The flags that name the servers of A and of B.
const FLAGS: [&str; 2] = ["--servers", "--beside"];

/// Connects to both sides, preloads them if requested, and measures them alternately (A B B A and
/// so on), so that drift in the machine's speed affects both equally.
///
/// # Errors
/// Even a single failed request is an error, because the sides would then do different work.
fn compare(args: &Args, commands: &[CommandTemplate]) -> Result<Comparison, BenchError> {
    check_protocols(args)?;
    let alone = args.sides();
    let open = |at: usize| Side::open(&alone[at], commands).map_err(|error| error.on(FLAGS[at]));
    let mut sides = [open(0)?, open(1)?];
    for (side, flag) in sides.iter_mut().zip(FLAGS) {
        side.preload().map_err(|error| error.on(flag))?;
    }
    let mut rounds = Vec::new();
    for round in 0..args.rounds {
        let seed = args.seed.wrapping_add(round.into());
        let mut turn = |at: usize| {
            let name = format!("round {} {}", round + 1, NAMES[at]);
            let turn = take_turn(&alone[at], &mut sides[at], &name, seed);
            turn.map_err(|error| error.on(FLAGS[at]))
        };
        let first = usize::from(round % 2);
        let mut turns = [turn(first)?, turn(1 - first)?];
        if first == 1 {
            turns.reverse();
        }
        rounds.push(turns);
    }
    drop(sides);
    let distances = alone.each_ref().map(distance::Distance::of);
    Ok(Comparison::new(alone, rounds).with_distances(distances))
}

fn take_turn(
    args: &Args,
    side: &mut Side<'_>,
    name: &str,
    seed: u64,
) -> Result<SideResult, BenchError> {
    let measurement = side.measure(name, seed)?;
    if let Some(first) = measurement.recorder.first_error() {
        return Err(BenchError::Failed { first: first.to_owned() });
    }
    let report = Report::new(args, &measurement);
    let figures = report.figures().ok_or(BenchError::NothingMeasured)?;
    Ok(SideResult { figures, report: report.to_json() })
}

#[cfg(test)]
mod tests;
