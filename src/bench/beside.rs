//! Compares two sides by running the same workload alternately (A B B A and so on), so that drift
//! in the machine's speed affects both equally.

use super::comparison::{Comparison, NAMES, Turn};
use super::report::Report;
use super::side::Side;
use super::{Args, BenchError, check_protocols};

/// The flags that name the servers of A and of B.
const FLAGS: [&str; 2] = ["--servers", "--beside"];

/// Connects to both sides, preloads them if requested, and measures them round by round.
///
/// # Errors
/// Even a single failed request is an error, because the sides would then do different work.
pub(crate) fn compare(args: &Args) -> Result<Comparison, BenchError> {
    check_protocols(args)?;
    let alone = args.sides();
    let open = |at: usize| Side::open(&alone[at]).map_err(|error| error.on(FLAGS[at]));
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
    Ok(Comparison::new(alone, rounds))
}

fn take_turn(args: &Args, side: &mut Side<'_>, name: &str, seed: u64) -> Result<Turn, BenchError> {
    let measurement = side.measure(name, seed)?;
    if let Some(first) = measurement.recorder.first_error() {
        return Err(BenchError::Failed { first: first.to_owned() });
    }
    let report = Report::new(args, &measurement);
    let figures = report.figures().ok_or(BenchError::NothingMeasured)?;
    Ok(Turn { figures, report: report.to_json() })
}
