//! Refuses `--database-limits` that would evict the keys of a store which release 0.1.4 has filled.

use std::io;

use kvorum_commands::DatabaseLimits;
use kvorum_core::Node;
use kvorum_state::store::Size;

/// The suggested limit exceeds its database by this fraction, because that may grow until most
/// voters have the limit.
const SPARE_PART: u64 = 8;

/// # Errors
/// The stored limits do not count memory yet, and a database takes more memory than its limit.
pub(super) fn check_stored_limits(node: &Node) -> io::Result<()> {
    let limits = &node.config().database_limits;
    if !node.state().outgrows_as_memory(limits) {
        return Ok(());
    }
    let fitting = limits.iter().map(|(number, mut limit)| {
        let used = node.state().database_size(number, Size::Memory);
        let needed = (used + used / SPARE_PART).next_multiple_of(1 << 20);
        limit.bytes_max = limit.bytes_max.map(|max| max.max(needed));
        (number, limit)
    });
    Err(io::Error::other(format!(
        "--database-limits now count memory, and a stored database takes more than its limit; set \
         --database-limits {} on all nodes, and lower it later to shrink the database",
        DatabaseLimits::from_iter(fitting)
    )))
}
