//! Spreads the leaders of a store over its hosts, because a leader does most of a group's work.
//!
//! No node coordinates this. Every leader evaluates [`pick`] on its own map, and transfers
//! leadership if its group is the result. The transfer changes all maps, which then have to be
//! stable again before the next one. Each transfer lowers the sum of the squared leader counts, so
//! the process ends.

use std::collections::HashMap;
use std::time::Duration;

use kvorum_commands::host_and_port;
use kvorum_core::Instant;
use kvorum_protocol::NodeId;
use kvorum_protocol::shards::{Group, GroupMember, Map};

use crate::discovery::{Directory, Recorder, may_lead};

/// How long the record must be unchanged before a transfer.
const STABLE_MIN: Duration = Duration::from_secs(3);

/// The interval between two evaluations.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The candidates take turns of this length, by the wall clock, so that a group that does not
/// transfer holds up no other. The second half of a turn is left for the announcement.
const ROUND_MS: u64 = 1000;

/// The pause after a node's first transfer. It doubles with each further one, up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(10 * 60);

/// The timers of this node's transfers.
#[derive(Debug, Default)]
pub struct Spreading {
    next_check: Instant,
    backoff: Duration,
}

impl Spreading {
    /// Records that the map may have changed.
    pub(super) fn note_change(&mut self, now: Instant) {
        self.next_check = self.next_check.max(now.after(STABLE_MIN));
    }
}

/// Starts a leadership transfer if it is this group's turn.
pub(super) fn spread(spreading: &mut Spreading, recorder: &mut Recorder<'_>) {
    let now = recorder.now.monotonic;
    if now < spreading.next_check || !recorder.config.spread_leaders || !recorder.node.is_ready() {
        return;
    }
    spreading.next_check = now.after(CHECK_INTERVAL);
    let Some(to) = successor(recorder.directory(), recorder.now.wall_ms) else { return };
    spreading.backoff = (2 * spreading.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX);
    spreading.next_check = now.after(spreading.backoff);
    if recorder.node.cluster().transfer(recorder.now, Some(to)).is_ok() {
        log::info!("transferring leadership to node {to}, whose host has fewer leaders");
    }
}

fn successor(directory: Directory<'_>, wall_ms: u64) -> Option<NodeId> {
    let record = directory.node.store().slots.record()?;
    let is_moving = record.departure.is_some() || record.arrival.is_some();
    if is_moving || directory.node.raft().is_transferring() || wall_ms % ROUND_MS >= ROUND_MS / 2 {
        return None;
    }
    let (group, voters) = pick(&record.map, wall_ms / ROUND_MS)?;
    if group.number != record.map.own || group.leader != u32::from(directory.node.config().id.0) {
        return None;
    }
    let mut voters = voters.into_iter().filter_map(|id| id.try_into().ok().map(NodeId));
    voters.find(|id| may_lead(directory, *id))
}

/// Returns the group that may transfer leadership in a round, and its reachable voters whose hosts
/// have at least two leaders fewer than that of its leader, the best one first.
fn pick(map: &Map, round: u64) -> Option<(&Group, Vec<u32>)> {
    let mut leaders: HashMap<&str, usize> = HashMap::new();
    for leader in map.groups.iter().filter_map(Group::leader) {
        *leaders.entry(host(leader)).or_default() += 1;
    }
    let load = |member: &GroupMember| leaders.get(host(member)).copied().unwrap_or(0);
    let candidates = map.groups.iter().filter_map(|group| {
        let own = load(group.leader()?);
        let mut better: Vec<_> = group.members.iter().collect();
        better.retain(|it| it.is_voter && it.is_reachable && load(it) + 2 <= own);
        better.sort_by_key(|it| load(it));
        (!better.is_empty()).then(|| (group, better.iter().map(|it| it.id).collect()))
    });
    let candidates: Vec<_> = candidates.collect();
    let position = round.checked_rem(candidates.len() as u64)?;
    candidates.into_iter().nth(usize::try_from(position).ok()?)
}

fn host(member: &GroupMember) -> &str {
    host_and_port(&member.client).0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a map whose groups have node `n` on host `n`, and these leaders.
    fn map(leaders: &[u32]) -> Map {
        let groups = (1..).zip(leaders).map(|(number, &leader)| {
            let members = (1..=3).map(|id| GroupMember {
                id,
                client: format!("host{id}:{number}"),
                cluster: None,
                is_voter: true,
                is_reachable: true,
            });
            Group { number, leader, members: members.collect(), ..Group::default() }
        });
        Map { groups: groups.collect(), ..Map::default() }
    }

    fn picked(map: &Map, round: u64) -> Option<(u32, Vec<u32>)> {
        pick(map, round).map(|(group, voters)| (group.number, voters))
    }

    #[test]
    fn transfers_end_with_an_even_spread() {
        let mut map = map(&[1; 7]);
        let mut transfers = 0;
        while let Some((number, voters)) = picked(&map, transfers) {
            map.groups[number as usize - 1].leader = voters[0];
            transfers += 1;
        }
        let leaders = [1, 2, 3].map(|id| map.groups.iter().filter(|it| it.leader == id).count());
        assert_eq!((leaders, transfers), ([3, 2, 2], 4));
    }

    #[test]
    fn only_reachable_voters_take_over_and_the_groups_take_turns() {
        let mut map = map(&[1, 1]);
        assert_eq!([0, 1].map(|round| picked(&map, round).unwrap().0), [1, 2]);
        map.groups[0].members[1].is_voter = false;
        map.groups[0].members[2].is_reachable = false;
        map.groups[1].members[1].is_reachable = false;
        assert_eq!([0, 1].map(|round| picked(&map, round).unwrap()), [(2, vec![3]), (2, vec![3])]);
    }
}
