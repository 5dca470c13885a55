//! Waits for moves to end, and `kvorum shard cancel`.

use std::time::{Duration, Instant};

use kvorum_machine::polling::{ask_all, pause_until};
use kvorum_machine::shard::store::Store;
use kvorum_protocol::shards::{Move, MoveState, Step};
use serde_json::json;

use super::Flags;
use super::format::scheduled_move;
use crate::Error;
use crate::output::note;

/// The interval between two progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The bounds of the polling interval, which grows with the time waited.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(250);

pub(super) fn cancel(flags: &Flags) -> Result<(), Error> {
    let mut store = Store::open(&flags.client.seeds()?)?;
    let schedule = &store.status.schedule;
    let open: Vec<Move> = schedule.moves.iter().filter(|it| it.is_open()).cloned().collect();
    if open.is_empty() {
        return flags.json.print("no move is in progress", &json!({ "cancelled": 0 }));
    }
    store.step(Step::Cancel(schedule.last_move))?;
    let count = open.len();
    let cancelled = follow(flags, &mut store, open)?.len();
    let text = format!("cancelled {cancelled} of {count} moves");
    flags.json.print(text, &json!({ "cancelled": cancelled }))
}

/// Prints the outcome of each move when it ends, and the progress on standard error. Returns the
/// moves that have failed.
pub(super) fn follow(
    flags: &Flags,
    store: &mut Store,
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
            report(store, &open)?;
            next_report = Instant::now() + REPORT_INTERVAL;
        }
    }
    Ok(failures)
}

/// Copies the state of a move from the root's report.
fn update(order: &mut Move, store: &Store) {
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
///
/// # Errors
/// Only cancelled moves are left, and their sources do not respond.
fn report(store: &Store, open: &[Move]) -> Result<(), Error> {
    let started = open.iter().filter(|order| order.state() != MoveState::Waiting);
    let replies = ask_all(started.collect(), |order| store.query(order.source).map(|it| it.1));
    let is_stuck = |(order, reply): &&(&Move, Result<_, _>)| {
        order.state() == MoveState::Cancelling && reply.is_err()
    };
    if let [Move { number, source, .. }, ..] = open
        && replies.iter().filter(is_stuck).count() == open.len()
    {
        return Err(Error::Shard(format!(
            "move {number} is cancelled, and ends when group {source} responds again; the other \
             groups can move slots meanwhile. If it is lost for good, run `kvorum shard abandon \
             {source}`"
        )));
    }
    let mut lines: Vec<String> = Vec::new();
    if replies.is_empty() && store.status.schedule.held_until_ms > store.status.time_ms {
        lines.push("the moves wait for a backup".to_owned());
    }
    lines.extend(replies.iter().map(|(order, reply)| match reply {
        Ok(source) => scheduled_move(order, Some(source)).0,
        Err(error) => format!("{}; waiting: {error}", scheduled_move(order, None).0),
    }));
    lines.iter().for_each(note);
    Ok(())
}
