//! Only a correction sets log time back, and with three or more voters no single clock can move it.

use kvorum_protocol::{Batch, BatchHeader, Member, Op, Term};

use crate::world::image::LogImage;
use crate::world::time::{MILLISECOND, Time, right_ms};
use crate::world::{Checked, Place, ensure, place_of};

/// The allowance for rounding, and for the age of the clock readings that a leader receives.
const SLACK_MS: i64 = 10;

/// How far log time may lag correct clocks, because of heartbeats and network delays.
const LAG_MAX_MS: i64 = 1000;

/// A leader follows a larger jump only after a wait, which a slow monotonic clock stretches.
const JUMP_MS: i64 = 55_000;
const JUMP_WAIT: Time = 14_000 * MILLISECOND;

/// The clock readings of all nodes.
pub struct Clocks {
    /// The largest lead that each clock has had. Log time carries it forward.
    ahead_ms: Vec<i64>,
    /// The largest lag that each clock has had.
    behind_ms: Vec<i64>,
    /// The resulting limit for the lead of log time. It stays when the clocks are set back.
    allowed_ms: i64,
    /// The drift of monotonic clocks in thousandths, which adds to the carried lead.
    drift: u64,
    now: Time,
    /// Since when all clocks are correct and all nodes are connected.
    right_since: Option<Time>,
}

impl Clocks {
    pub fn new(nodes: usize, drift: u64) -> Clocks {
        let ahead_ms = vec![i64::MIN; nodes];
        Clocks {
            ahead_ms,
            behind_ms: vec![i64::MAX; nodes],
            allowed_ms: i64::MIN,
            drift,
            now: 0,
            right_since: None,
        }
    }

    /// Records a clock reading with this error.
    pub fn is_read(&mut self, place: Place, now: Time, offset_ms: i64) {
        self.now = now;
        self.ahead_ms[place] = self.ahead_ms[place].max(offset_ms);
        self.behind_ms[place] = self.behind_ms[place].min(offset_ms);
    }

    /// Records that all clocks are correct and the network has healed.
    pub fn are_right(&mut self) {
        self.right_since = Some(self.now);
    }

    /// A leader gives a batch its log time; the voters are those of its log.
    pub fn gives(&mut self, leader: Place, header: &BatchHeader, log: &LogImage) -> Checked {
        let Some((_, list)) = log.list().filter(|_| header.term > Term(0)) else { return Ok(()) };
        let mut ahead: Vec<i64> =
            list.voters().map(|voter| self.ahead_ms[place_of(voter.id)]).collect();
        ahead.sort_unstable_by(|one, other| other.cmp(one));
        // One or two cannot outvote the leader's clock.
        let by_clocks =
            if ahead.len() > 2 { ahead[ahead.len() / 2] } else { self.ahead_ms[leader] };
        self.allowed_ms = self.allowed_ms.max(by_clocks);
        let whole = |ms: u64| i64::try_from(ms).expect("no clock is that far off");
        let ahead_ms = whole(header.log_time.0) - whole(right_ms(self.now));
        let drift_ms = whole(self.now / MILLISECOND * self.drift / 1000);
        let most = self.allowed_ms.saturating_add(drift_ms + SLACK_MS);
        ensure(ahead_ms <= most, "log time is not ahead of most clocks", || {
            let (n, allowed) = (leader + 1, self.allowed_ms);
            format!("n{n} gives {header:?}, {ahead_ms} ms ahead; the clocks allow {allowed}")
        })?;
        let lagging =
            |voter: &&Member| self.behind_ms[place_of(voter.id)] <= ahead_ms + drift_ms + JUMP_MS;
        let before = log.last_batch().map_or(log.base.time, |batch| batch.header().log_time);
        let is_agreed =
            header.log_time >= before || 2 * list.voters().filter(lagging).count() > ahead.len();
        ensure(is_agreed, "log time goes back only with most clocks", || {
            format!("n{} gives {header:?} after {before:?}", leader + 1)
        })?;
        let has_jumped = self.behind_ms.iter().any(|it| *it < -JUMP_MS);
        let awaits_jump = |since: Time| has_jumped && self.now < since + JUMP_WAIT;
        let is_up_to_date = self.right_since.is_none_or(awaits_jump) || ahead_ms >= -LAG_MAX_MS;
        ensure(is_up_to_date, "log time follows right clocks", || {
            format!("n{} gives {header:?}, {} ms behind", leader + 1, -ahead_ms)
        })
    }
}

/// A batch is not older than the one before it, unless it only sets the time back.
pub fn never_goes_back(place: Place, batch: &Batch, log: &LogImage) -> Checked {
    let before = log.last_batch().map_or(log.base.time, |batch| batch.header().log_time);
    let header = batch.header();
    let rewinds = batch.entries().all(|(_, command)| match command.op {
        Op::Remove(removal) => removal.iter().any(|it| it.rewinds_to() == Some(header.log_time)),
        _ => false,
    });
    ensure(
        before <= header.log_time || rewinds && !batch.is_gap(),
        "log time never goes back",
        || format!("n{} appends {header:?} after {before:?}", place + 1),
    )
}
