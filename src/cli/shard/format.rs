//! Text and JSON for groups and moves.

use kvorum_machine::text::{printable, ranges, size};
use kvorum_protocol::shards::{Move, MoveState, Phase, SlotSet, Status, Totals};
use serde_json::{Value as Json, json};

use crate::output::align;

/// The part of the store that one group holds.
pub(super) struct Share {
    pub(super) group: u32,
    pub(super) leader: Option<String>,
    pub(super) slots: SlotSet,
    /// `None` if the group has not reported them.
    pub(super) totals: Option<Totals>,
}

impl Share {
    pub(super) fn json(&self) -> Json {
        json!({
            "group": self.group,
            "leader": self.leader,
            "slots": self.slots.len(),
            "ranges": self.slots.to_string(),
            "keys": self.totals.map(|totals| totals.keys),
            "bytes": self.totals.map(|totals| totals.bytes),
        })
    }
}

/// Formats one row for each group. Shares of the bytes are shown if all groups have reported.
pub(super) fn shares(shares: &[Share]) -> String {
    let total: Option<f64> = shares.iter().map(|it| Some(it.totals?.bytes as f64)).sum();
    let mut rows =
        vec![["group", "leader", "slots", "keys", "bytes", "share", "ranges"].map(str::to_owned)];
    for Share { group, leader, slots, totals } in shares {
        let percent = totals.zip(total.filter(|total| *total > 0.0));
        let cells = [
            Some(group.to_string()),
            leader.clone(),
            Some(slots.len().to_string()),
            totals.map(|totals| totals.keys.to_string()),
            totals.map(|totals| size(totals.bytes)),
            percent.map(|(own, total)| format!("{:.0}%", 100.0 * own.bytes as f64 / total)),
            Some(ranges(slots)),
        ];
        rows.push(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
    }
    align(&rows)
}

fn state(order: &Move) -> &'static str {
    match order.state() {
        MoveState::Waiting => "waiting",
        MoveState::Running => "running",
        MoveState::Cancelling => "cancelling",
        MoveState::Done => "done",
        MoveState::Failed => "failed",
    }
}

fn title(order: &Move) -> String {
    let Move { number, source, target, slots, .. } = order;
    format!("move {number} (slots {} from group {source} to {target})", ranges(slots))
}

/// Describes the move whose source has sent this report.
pub(crate) fn running_move(source: &Status) -> Option<String> {
    let departure = source.departure.as_ref()?;
    let seconds = source.time_ms.saturating_sub(departure.started_ms) / 1000;
    let phase = match departure.phase() {
        Phase::Copying => "copying",
        Phase::Fenced => "handing over",
        Phase::Given => "handed over, finishing",
        Phase::Aborted => "rolling back",
    };
    let mut line = format!("{}: {phase}, {seconds} s", title(&departure.order));
    if let Some(progress) = &source.progress {
        if departure.phase() == Phase::Copying {
            let (percent, backlog) = (progress.percent, progress.backlog);
            let sent = size(progress.sent_bytes);
            line += &format!(", {percent}%, {sent} sent, {backlog} changed keys to resend");
            line += if progress.is_throttling { ", writers throttled" } else { "" };
        }
        line.extend(progress.waits_for.iter().map(|it| format!("; waiting: {}", printable(it))));
    }
    Some(line)
}

/// Describes a move of the root's schedule, as text and as JSON. `source` is the report of its
/// source group.
pub(super) fn scheduled_move(order: &Move, source: Option<&Status>) -> (String, Json) {
    let is_this = |it: &&Status| it.departure.iter().any(|it| it.order.number == order.number);
    let source = source.filter(is_this);
    let mut json = json!({
        "move": order.number,
        "source": order.source,
        "target": order.target,
        "slots": order.slots.len(),
        "ranges": order.slots.to_string(),
        "state": state(order),
    });
    let mut text = format!("{}: {}", title(order), state(order));
    if order.state() == MoveState::Failed {
        json["failure"] = order.failure.as_str().into();
        text += &format!(": {}", printable(&order.failure));
    }
    if let Some(Status { departure: Some(departure), progress, time_ms, .. }) = source {
        json["phase"] = departure.phase().word().into();
        json["age_ms"] = time_ms.saturating_sub(departure.started_ms).into();
        if let Some(progress) = progress {
            json["percent"] = progress.percent.into();
            json["sent_bytes"] = progress.sent_bytes.into();
            json["backlog"] = progress.backlog.into();
            json["waits_for"] = progress.waits_for.clone().into();
        }
    }
    (source.and_then(running_move).unwrap_or(text), json)
}
