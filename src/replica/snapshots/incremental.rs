//! Decides whether snapshots are incremental, and what that needs besides.
//!
//! An incremental snapshot has the only copy of a cold value on its node, so by default a node
//! needs peers that can repair it, or a disk that is too small for full snapshots. The snapshot
//! also keeps the segments that the store has dropped since, which are *retired*. Only another
//! snapshot frees them, even if the state is the same.

use std::time::Duration;

use kvorum_core::state::store::tier::{self, Scrub, Tier};
use kvorum_core::{Instant, Node};
use kvorum_storage::snapshot::SnapshotInfo;
use kvorum_values::Statistics;

/// By default, a group starts with incremental snapshots at this many voters.
const VOTERS_MIN: usize = 3;

/// A snapshot is due once the retired segments reach this fraction of the live values.
const RETIRED_PART: u64 = 8;

/// The time before the first scrub, between its steps, and between two of them.
const SCRUB_DELAY: Duration = Duration::from_secs(10 * 60);
const SCRUB_STEP: Duration = Duration::from_millis(900);
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The value files of release 0.1.4 have weaker checksums. They are rewritten at this rate, with at
/// least this pause before each.
const REWRITTEN_BYTES_PER_MS: u64 = 4 << 10;
const REWRITE_PAUSE: Duration = Duration::from_secs(2);

/// The time between two checks that the links exist.
const LINKS_INTERVAL: Duration = Duration::from_secs(5);

/// The settings of incremental snapshots.
#[derive(Clone, Copy, Debug, Default)]
pub struct IncrementalConfig {
    /// `--incremental-snapshots`, unless the number of voters decides.
    pub is_enabled: Option<bool>,
    /// Replaces [`Trigger::log_bytes_min`](super::Trigger::log_bytes_min).
    pub log_bytes_min: u64,
}

/// The state of the policy.
#[derive(Default)]
pub(super) struct Incremental {
    pub config: IncrementalConfig,
    /// See [`Budget::is_incremental`](crate::budget::Budget::is_incremental).
    pub is_budgeted: bool,
    /// The state at the start of the last own snapshot that has succeeded, and of the current one.
    last: Start,
    current: Start,
    /// The newest snapshot has come from the leader.
    is_replaced: bool,
    scrub: Scrub,
    scrub_at: Option<Instant>,
    links_checked_at: Instant,
    rewrite_at: Option<Instant>,
}

#[derive(Clone, Copy, Default)]
struct Start {
    is_incremental: bool,
    files: Statistics,
}

fn statistics(node: &Node) -> Statistics {
    Tier::of(node.store()).map(|tier| tier.files().statistics()).unwrap_or_default()
}

impl Incremental {
    pub fn new(config: IncrementalConfig, newest: Option<&SnapshotInfo>) -> Incremental {
        let is_incremental = newest.is_some_and(SnapshotInfo::is_incremental);
        let last = Start { is_incremental, files: Statistics::default() };
        Incremental { config, last, ..Incremental::default() }
    }

    /// Returns the tier, if the settings and the cluster version allow incremental snapshots. A
    /// member without data has no cluster version yet.
    #[inline]
    pub fn possible_tier<'a>(&self, node: &'a Node) -> Option<Tier<'a>> {
        let tier = Tier::of(node.store())?;
        let has_version = node.state().metadata.rules().has_incremental_snapshots;
        let is_allowed = self.config.is_enabled != Some(false) && tier.files().can_link();
        (is_allowed && (has_version || !node.raft().has_data())).then_some(tier)
    }

    /// Whether snapshots are incremental even if the disk has space for full ones.
    #[inline]
    pub fn is_preferred(&self, node: &Node) -> bool {
        self.config.is_enabled.unwrap_or_else(|| match node.raft().voters().len() {
            VOTERS_MIN.. => true,
            2 => self.last.is_incremental,
            _ => false,
        })
    }

    pub fn was_incremental(&self) -> bool {
        self.last.is_incremental
    }

    /// Returns the tier, if the next snapshot is incremental.
    #[inline]
    pub fn tier<'a>(&self, node: &'a Node) -> Option<Tier<'a>> {
        self.possible_tier(node).filter(|_| {
            node.state().metadata.rules().has_incremental_snapshots
                && (self.is_budgeted || self.is_preferred(node))
        })
    }

    /// Returns the size of the segments that only the newest snapshot keeps.
    pub fn retired_bytes(&self, node: &Node) -> u64 {
        match self.last.is_incremental && !self.is_replaced {
            true => statistics(node).retired_bytes - self.last.files.retired_bytes,
            false => 0,
        }
    }

    /// Whether the newest snapshot is not of the kind that the next one would be, or lacks a link.
    #[inline]
    pub fn has_changed(&self, node: &Node) -> bool {
        self.tier(node).is_some() != (self.last.is_incremental && !self.is_replaced)
            || self.last.is_incremental && statistics(node).lost_links > self.last.files.lost_links
    }

    /// Whether the retired segments are worth a snapshot.
    #[inline]
    pub fn has_much_retired(&self, node: &Node, is_log_full: bool) -> bool {
        self.tier(node).is_some_and(|tier| {
            let (files, retired) = (tier.files(), self.retired_bytes(node));
            let (live, quota) = (files.statistics().live_bytes as u64, files.quota() as u64);
            let ample = (live / RETIRED_PART).max(tier.resident_bytes() as u64);
            retired > if is_log_full || files.has_failed() { 0 } else { ample.min(quota / 16) }
        })
    }

    /// Returns whether the snapshot that begins is incremental.
    pub fn on_begin(&mut self, node: &Node) -> bool {
        self.current = Start { is_incremental: self.tier(node).is_some(), files: statistics(node) };
        let is_alone = node.raft().voters().len() == 1 && self.config.is_enabled.is_none();
        if is_alone && self.current.is_incremental && !self.last.is_incremental {
            log::warn!(
                "the disk is too small for full snapshots, so each cold value now has only one \
                 copy; keep an archive, enlarge the disk, or set --incremental-snapshots false"
            );
        }
        self.current.is_incremental
    }

    pub fn on_success(&mut self) {
        self.last = self.current;
        self.is_replaced = false;
    }

    pub fn on_arrival(&mut self) {
        self.is_replaced = true;
    }

    /// Restores deleted links, rewrites a legacy segment and takes a step of the scrub, as far as
    /// these are due.
    pub fn scrub(&mut self, now: Instant, node: &Node) {
        let Some(tier) = self.tier(node) else { return };
        let pause = |pause| if tier.settings().spills_everything { SCRUB_STEP } else { pause };
        if now.since(self.links_checked_at) >= pause(LINKS_INTERVAL) {
            self.links_checked_at = now;
            tier.files().restore_links();
        }
        if now >= *self.rewrite_at.get_or_insert_with(|| now.after(pause(REWRITE_PAUSE))) {
            let bytes = tier.files().rewrite_legacy_segment().unwrap_or(0) as u64;
            let duration = Duration::from_millis(bytes / REWRITTEN_BYTES_PER_MS);
            self.rewrite_at = Some(now.after(pause(duration.max(REWRITE_PAUSE))));
        }
        if now >= *self.scrub_at.get_or_insert_with(|| now.after(pause(SCRUB_DELAY))) {
            self.scrub_at = Some(now.after(SCRUB_STEP));
            if !tier::scrub(node.store(), &mut self.scrub) {
                self.scrub = Scrub::default();
                self.scrub_at = Some(now.after(pause(SCRUB_INTERVAL)));
            }
        }
    }
}
