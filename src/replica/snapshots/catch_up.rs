//! Lets a member catch up under steady writes, although the leader's log has little space.
//!
//! A member that gets a snapshot then needs all entries after it. If the leader drops those
//! meanwhile, the member gets one snapshot after another. So a member whose link carries the writes
//! *claims* the log. The leader retains that part, and paces the writes so that the free space
//! lasts until the member has caught up.
//!
//! A member with a much slower link could only catch up by slowing all writers for good. It has no
//! claim, and neither has one that makes no progress. The log is compacted as soon as a claim ends,
//! which wastes the whole transfer, so no short dip of a figure may end one.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_core::{Instant, MemberProgress};
use kvorum_protocol::{LogIndex, NodeId};

/// Rates are measured over this time.
const WINDOW: Duration = Duration::from_secs(1);

/// A link is judged after this many windows with progress. The first may be almost empty.
const WINDOWS_MIN: u32 = 3;

/// A link counts as fast from this part of the rate of the writes. On a busy machine, a transfer is
/// slower than its link, and gets faster once the writes are paced.
const LINK_PART_MIN: f64 = 2.0 / 3.0;

/// Writers get at most this part of the link's rate.
const GAINING_PART: f64 = 0.8;

/// The rate at which a member is expected to verify and load a snapshot, in bytes a second. It
/// acknowledges nothing meanwhile, and may take three times as long, plus this time.
const LOAD_RATE: f64 = 50e6;
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Writers keep at least this part of their rate, even if the log then outgrows the claim.
const RATE_PART_MIN: f64 = 1.0 / 16.0;

/// The longest pause after a large write.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The figures of one update, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Figures {
    /// The entries that have been appended since the start.
    pub appended: u64,
    /// The present length of the log, and its limit.
    pub log: u64,
    pub allowance: u64,
    /// The full size of the newest snapshot.
    pub snapshot: u64,
    /// The last entry of the newest snapshot, and of the log.
    pub covered: LogIndex,
    pub last: LogIndex,
}

/// Measures the growth of a total in windows.
#[derive(Clone, Copy)]
struct Meter(Instant, u64);

impl Meter {
    /// Ends the window if it is complete, and returns its rate in bytes a second.
    fn rate(&mut self, now: Instant, total: u64) -> Option<f64> {
        let elapsed = Some(now.since(self.0)).filter(|it| *it >= WINDOW)?;
        let Meter(_, before) = std::mem::replace(self, Meter(now, total));
        Some(total.saturating_sub(before) as f64 / elapsed.as_secs_f64())
    }
}

/// The link of a member that lags.
struct Link {
    meter: Meter,
    /// The highest recent rate; `None` until the first window has ended.
    rate: Option<f64>,
    /// The number of windows with progress.
    windows: u32,
    /// The highest allowance since the member lags. The present one falls while value files are
    /// retired, which slows the writes, but ends no claim.
    allowance: u64,
    /// The end of the log when the window began. A member that has it has caught up.
    target: LogIndex,
}

/// The leader's state of the policy.
#[derive(Default)]
pub(super) struct CatchUp {
    links: BTreeMap<NodeId, Link>,
    writes: Option<Meter>,
    /// The rate of the writes while they are not paced.
    write_rate: f64,
    /// The claims start after this index.
    claimed: Option<LogIndex>,
    /// Whether a member with a claim is being sent a snapshot.
    is_sending: bool,
    /// While writes are paced: the bytes that may have been appended, and the time of that figure.
    pace: Option<(f64, Instant)>,
}

impl CatchUp {
    /// Returns the last entry that no member claims, if any member has a claim.
    #[inline]
    pub fn claimed(&self) -> Option<LogIndex> {
        self.claimed
    }

    /// Whether another snapshot would free nothing, because a transfer holds the older files.
    #[inline]
    pub fn holds_snapshot(&self) -> bool {
        self.is_sending
    }

    /// Whether writes must wait, after `appended` bytes since the start.
    #[inline]
    pub fn pauses_log(&self, appended: u64) -> bool {
        self.pace.is_some_and(|(max, _)| appended as f64 > max)
    }

    /// `members` are those whose next entries the log still has. A member lags from when it needs
    /// one that the newest snapshot covers, until it is within a window of the log's end.
    pub fn update(
        &mut self,
        now: Instant,
        figures: Figures,
        members: impl Iterator<Item = MemberProgress>,
    ) {
        let measured =
            self.writes.get_or_insert(Meter(now, figures.appended)).rate(now, figures.appended);
        if let Some(rate) = measured.filter(|_| self.pace.is_none()) {
            self.write_rate = (self.write_rate + rate) / 2.0;
        }
        let load_s = figures.snapshot as f64 / LOAD_RATE;
        let silence_max = SILENCE_MAX + Duration::from_secs_f64(3.0 * load_s);
        let is_recent = |at: Option<Instant>, max| at.is_some_and(|at| now.since(at) < max);
        let free = (figures.allowance - figures.allowance / 8).saturating_sub(figures.log) as f64;
        let (mut before, mut rate_max) = (std::mem::take(&mut self.links), None::<f64>);
        self.claimed = None;
        self.is_sending = false;
        for member in members
            .filter(|it| is_recent(it.heard_at, SILENCE_MAX) && is_recent(it.acked_at, silence_max))
        {
            let link = before.remove(&member.id);
            if member.durable >= link.as_ref().map_or(figures.covered, |it| it.target) {
                continue;
            }
            let meter = Meter(now, member.acked_bytes);
            let new = Link { meter, rate: None, windows: 0, allowance: 0, target: figures.last };
            let mut link = link.unwrap_or(new);
            link.allowance = link.allowance.max(figures.allowance);
            if let Some(rate) = link.meter.rate(now, member.acked_bytes).filter(|it| *it > 0.0) {
                link.target = figures.last;
                link.windows = link.windows.saturating_add(1);
                link.rate = Some(rate.max(link.rate.unwrap_or(0.0) * 15.0 / 16.0));
            }
            let fast_rate = link.rate.filter(|it| *it >= self.write_rate * LINK_PART_MIN);
            if figures.log <= link.allowance && (fast_rate.is_some() || link.windows < WINDOWS_MIN)
            {
                self.claimed = Some(self.claimed.map_or(member.spares, |it| it.min(member.spares)));
                self.is_sending |= member.snapshot_bytes_left.is_some();
                let bytes = (member.snapshot_bytes_left.unwrap_or(0) + figures.log) as f64;
                let load_s = member.snapshot_bytes_left.map_or(0.0, |_| load_s);
                // The free space must last, and the member must gain on the writers.
                let own = fast_rate.map(|it| (free / (bytes / it + load_s)).min(it * GAINING_PART));
                rate_max = [rate_max, own].into_iter().flatten().reduce(f64::min);
            }
            self.links.insert(member.id, link);
        }
        let rate = rate_max.map(|it| it.max(self.write_rate * RATE_PART_MIN));
        // The margin is for writes that speed up before the next window ends.
        let rate = rate.filter(|rate| *rate < 2.0 * self.write_rate);
        self.pace = rate.map(|rate| {
            let appended = figures.appended as f64;
            let (max, since) = self.pace.unwrap_or((appended, now));
            let [debt, burst] = [PAUSE_MAX, WINDOW / 4].map(|time| rate * time.as_secs_f64());
            let max = max + rate * now.since(since).as_secs_f64();
            (max.clamp(appended - debt, appended + burst), now)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// Sends a snapshot of 300 MB, lets the member load it for 6 s, and then sends the log, which
    /// has space for 100 MB. Rates are in MB a second. Returns the lowest rate of the writes in any
    /// second, unless the member loses its claim.
    fn simulate(link: u64, offered: u64) -> Option<u64> {
        simulate_with(|_| link, |_| 100, offered)
    }

    /// The link's rate and the log's space depend on the milliseconds since the transfer began.
    fn simulate_with(
        link: impl Fn(u64) -> u64,
        space: impl Fn(u64) -> u64,
        offered: u64,
    ) -> Option<u64> {
        let (mut policy, mut appended, mut acked, mut loaded_ms) = (CatchUp::default(), 0, 0, 0);
        let (mut begun_at, mut acked_at, mut seconds) = (0, Instant::default(), Vec::new());
        for ms in (0..).step_by(20) {
            let now = Instant(ms * 1_000_000);
            appended += if policy.pauses_log(appended) { 0 } else { offered * MB / 50 };
            seconds.extend((ms % 1000 == 0).then_some(appended));
            if ms < 5000 {
                begun_at = appended;
            } else if acked >= 300 * MB && loaded_ms < 6000 {
                loaded_ms += 20;
            } else {
                acked += link(ms - 5000) * MB / 50;
                acked_at = now;
            }
            let Some(log) = (appended - begun_at).checked_sub(acked.saturating_sub(301 * MB))
            else {
                break;
            };
            let member = MemberProgress {
                id: NodeId(2),
                matched: LogIndex(0),
                durable: LogIndex(if loaded_ms < 6000 { 0 } else { 7 }),
                synced: LogIndex(0),
                spares: LogIndex(7),
                heard_at: Some(now),
                acked_at: Some(acked_at),
                acked_bytes: acked,
                snapshot_bytes_left: (loaded_ms < 6000).then(|| (300 * MB).saturating_sub(acked)),
            };
            let allowance = space(ms.saturating_sub(5000)) * MB;
            let (snapshot, last) = (300 * MB, LogIndex(9));
            let figures =
                Figures { appended, log, allowance, snapshot, covered: LogIndex(7), last };
            policy.update(now, figures, (ms >= 5000).then_some(member).into_iter());
            if ms >= 5000 {
                assert_eq!(policy.claimed()?, LogIndex(7));
            }
        }
        seconds.windows(2).map(|pair| (pair[1] - pair[0]) / MB).min()
    }

    #[test]
    fn a_member_whose_link_carries_the_writes_keeps_its_claim() {
        assert_eq!(simulate(60, 2), Some(2), "the log lasts without pacing");
        for (link, offered) in [(60, 20), (25, 20), (12, 10)] {
            assert!(simulate(link, offered) > Some(0), "{link} {offered}");
        }
    }

    #[test]
    fn a_dip_of_a_figure_ends_no_claim() {
        let slow_start = |ms| if ms < 1500 { 2 } else { 60 };
        assert!(simulate_with(slow_start, |_| 100, 20) > Some(0));
        let retired_files = |ms| if (9000..11_000).contains(&ms) { 40 } else { 100 };
        assert!(simulate_with(|_| 60, retired_files, 20) > Some(0));
        assert!(simulate(17, 20) > Some(0), "a busy machine");
    }

    #[test]
    fn a_slower_link_slows_no_writer() {
        assert_eq!(simulate(10, 20), None);
    }
}
