//! Waits for moves to end, and `kvorum shard cancel`.

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use kvorum_protocol::shards::{Move, MoveState, Step};
use serde_json::json;

use super::Flags;
use super::format::scheduled_move;
use super::store::Store;
use crate::cli::Error;
use crate::cli::servers::{ask_all, pause_until};

/// The interval between two progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The bounds of the polling interval, which grows with the time waited.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(250);

pub(super) fn cancel(flags: &Flags) -> Result<(), Error> {
    let mut store = Store::open(&flags.client)?;
    let schedule = &store.status.schedule;
    let open: Vec<Move> = schedule.moves.iter().filter(|it| it.is_open()).cloned().collect();
    if open.is_empty() {
        return Ok(flags.json.print("no move is in progress", &json!({ "cancelled": 0 }))?);
    }
    store.step(Step::Cancel(schedule.last_move))?;
    let count = open.len();
    let cancelled = follow(flags, &mut store, open)?.len();
    let text = format!("cancelled {cancelled} of {count} moves");
    Ok(flags.json.print(text, &json!({ "cancelled": cancelled }))?)
}

/// Prints the outcome of each move when it ends, and the progress on standard error. Returns the
/// moves that have failed.
pub(super) fn follow(
    flags: &Flags,
    store: &mut Store<'_>,
    mut open: Vec<Move>,
) -> Result<Vec<Move>, Error> {
    let (start, mut failures) = (Instant::now(), Vec::new());
    let mut next_report = start + REPORT_INTERVAL;
    while !open.is_empty() {
        pause_until(Instant::now() + (start.elapsed() / 10).clamp(POLL_MIN, POLL_MAX));
        store.refresh().map_err(|error| {
            Error::Shard(format!("{error}; the moves continue, see `kvorum shard list`"))
        })?;
        open.iter_mut().for_each(|order| update(order, store));
        for ended in open.extract_if(.., |order| !order.is_open()) {
            let (text, json) = scheduled_move(&ended, None);
            flags.json.print(text, &json)?;
            failures.extend((ended.state() == MoveState::Failed).then_some(ended));
        }
        if Instant::now() >= next_report {
            // Ignore a closed standard error.
            let _ = report(store, &open);
            next_report = Instant::now() + REPORT_INTERVAL;
        }
    }
    Ok(failures)
}

/// Copies the state of a move from the root's report.
fn update(order: &mut Move, store: &Store<'_>) {
    let schedule = &store.status.schedule;
    if let Ok(at) = schedule.moves.binary_search_by_key(&order.number, |it| it.number) {
        order.clone_from(&schedule.moves[at]);
    } else if schedule.last_move > order.number {
        // The move has ended, and the next plan has replaced its record.
        let is_done = order.slots.iter().all(|slot| store.map.owner(slot) == order.target);
        order.set_state(if is_done { MoveState::Done } else { MoveState::Failed });
        order.failure = "a later plan has replaced it".to_owned();
    }
}

/// Prints the progress of the moves that have started.
fn report(store: &Store<'_>, open: &[Move]) -> io::Result<()> {
    let started = open.iter().filter(|order| order.state() != MoveState::Waiting);
    let lines = ask_all(started.collect(), |order| match store.query(order.source) {
        Ok((_, source)) => scheduled_move(order, Some(&source)).0,
        Err(error) => format!("{}; waiting: {error}", scheduled_move(order, None).0),
    });
    let mut out = io::stderr().lock();
    if lines.is_empty() && store.status.schedule.held_until_ms > store.status.time_ms {
        writeln!(out, "the moves wait for a backup")?;
    }
    lines.iter().try_for_each(|(_, line)| writeln!(out, "{line}"))
}
