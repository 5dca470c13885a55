//! Finds the database of a Consul port, and records the first one that is served.

use kvorum_commands::{ConsulDatabase, Record};
use kvorum_core::{Instant, Node, Options};
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{Command, Op};
use kvorum_state::settings::FOUNDING_ENTRY;

use super::Recorder;
use super::records::{RECORDS, RETRY_INTERVAL};

/// Returns the database, or `None` until the applied state determines it.
fn stored(node: &Node) -> Option<ConsulDatabase> {
    let is_older = node.replicated().versions().predates_consul_database();
    if is_older { Some(ConsulDatabase::SHARED) } else { node.store().consul_database }
}

/// Returns the database once the store has recorded one. Until then, asks to record the `flag` as
/// shared, or else to reserve the highest unused database, not before `next_request`.
pub fn find_database(
    recorder: &mut Recorder<'_>,
    flag: Option<u8>,
    next_request: &mut Instant,
) -> Option<u8> {
    let Recorder { now, node, discovery, .. } = recorder;
    if let Some(stored) = stored(node) {
        return Some(flag.unwrap_or(stored.number));
    }
    let is_unused = |number: &u8| {
        Some(*number) != discovery.own.memcached_database
            && node.config().database_limits.get(*number).is_none()
            && node.state().reported_count(*number).keys == 0
    };
    // The last database is the default of Memcached's items.
    if now.monotonic >= *next_request
        && node.applied() >= FOUNDING_ENTRY
        && let Some(number) = flag.or_else(|| (1..DATABASES - 1).rev().find(is_unused))
    {
        *next_request = now.monotonic.after(RETRY_INTERVAL);
        let mut scratch = Vec::new();
        let database = ConsulDatabase { number, is_shared: flag.is_some() };
        let call = Record::ConsulDatabase.call(database.encode(), &mut scratch);
        node.write_as(now, RECORDS, &Command::new(Op::Call(call)), &Options::default(), None);
    }
    None
}
