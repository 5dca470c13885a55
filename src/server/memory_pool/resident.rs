//! Divides a machine's `--resident-max` among its members.
//!
//! Each member gets its *floor*, the memory that it cannot spill. The rest is divided like
//! evictable data. Writes are refused only when the sum of the floors exceeds the machine's limit.

use std::io;

use kvorum_core::Node;
use kvorum_state::store::tier::Tier;

use super::division::{Figures, Residency, Usage, scale};
use super::table::MemoryTable;
use kvorum_config::Supervised;

/// The demand of a member whose size is not known yet: as much as it can get.
const LOADING: Residency = Residency { demand: 1 << 50, floor: 0, counted_floor: 0 };

/// Claims an even share for a member that is about to load its data, and returns it.
pub fn claim_resident_share(member: &Supervised, total: usize) -> io::Result<usize> {
    MemoryTable::inherit()?.publish_residency(member.group, LOADING);
    Ok(total / member.members as usize)
}

/// Returns a node's figures. `uncounted` is the size of its second copy of moving keys.
pub(super) fn measure(node: &Node, uncounted: u64) -> Residency {
    let (store, bytes) = (node.store(), node.state().bytes() as u64);
    match Tier::of(store) {
        None => Residency::default(),
        Some(_) if node.replicated().is_loading() => LOADING,
        Some(tier) => {
            let floor = tier.floor_bytes() as u64;
            Residency {
                demand: store.bytes().max(tier.resident_bytes()) as u64,
                floor,
                counted_floor: floor - scale(floor, uncounted, bytes),
            }
        }
    }
}

/// Sets the limits of a group's member. Returns whether the growth of other members may make it
/// spill, or `None` if it has published nothing.
pub(super) fn apply(
    node: &mut Node,
    group: u32,
    total: u64,
    uncounted: u64,
    members: &[(u32, Residency)],
) -> Option<bool> {
    let usage =
        |it: Residency| Usage { fixed: it.floor, evictable: it.demand.saturating_sub(it.floor) };
    let own = members.iter().find(|it| it.0 == group)?.1;
    let usages = members.iter().map(|it| (it.0, usage(it.1))).collect();
    let allowance = Figures { limit: Some(total), members: usages }.allowance(group, usage(own))?;
    let others = members.iter().filter(|it| it.0 != group).map(|it| it.1.counted_floor).sum();
    let bytes = node.state().bytes().max(1) as u128;
    let counted = bytes.saturating_sub(uncounted.into()).max(1);
    // A small member of a cache grows at the expense of the large ones.
    let least = if node.config().evicts_any() { total / members.len() as u64 } else { 0 };
    let floor_max = u128::from(total.saturating_sub(others).max(least)) * bytes / counted;
    let resident_max = allowance.limit.try_into().unwrap_or(usize::MAX);
    node.settings().set_tier_limits(resident_max, floor_max.try_into().unwrap_or(usize::MAX));
    Some(allowance.has_surplus)
}
