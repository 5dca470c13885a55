//! The `--database-limits` in the log, and how far an entry may exceed them.

use kvorum_commands::{DatabaseLimit, DatabaseLimits, Record};

use crate::State;
use crate::metadata::StateMetadata;
use crate::settings::record;
use crate::store::{Size, Store};

impl State {
    /// Returns the size of the database with this number.
    #[inline]
    #[must_use]
    pub fn database_size(&self, number: u8, size: Size) -> u64 {
        self.store.databases[self.metadata.db_index(number)].size(size)
    }

    /// Whether the stored limits do not count memory yet, and a database exceeds `limits` that do.
    #[must_use]
    pub fn outgrows_as_memory(&self, limits: &DatabaseLimits) -> bool {
        let exceeds = |(number, limit): (u8, DatabaseLimit)| {
            limit.bytes_max.is_some_and(|max| self.database_size(number, Size::Memory) > max)
        };
        self.store.limited_size != Size::Memory && limits.iter().any(exceeds)
    }
}

/// The growth of a script that counts as small, such as that of a worker which takes a job.
const SMALL_GROWTH_BYTES: u64 = 4 << 10;

/// From cluster version 11 on, this part of the record means that the limits count memory.
const COUNTS_MEMORY: &str = "memory";

/// Returns the record of the `--database-limits` `target`, and of the limits that apply `for_now`,
/// which are a step towards those.
#[must_use]
pub fn database_limits_record(target: &DatabaseLimits, for_now: &DatabaseLimits) -> String {
    let step = if for_now == target { String::new() } else { for_now.to_string() };
    format!("{target};{COUNTS_MEMORY};{step}").trim_end_matches(';').to_owned()
}

/// Decodes the `--database-limits` of the last leader.
pub fn load_database_limits(store: &mut Store) {
    let text = record(store, Record::DatabaseLimits).and_then(|it| str::from_utf8(it.value()).ok());
    let mut parts = text.unwrap_or_default().split(';');
    let target: DatabaseLimits = parts.next().and_then(|it| it.parse().ok()).unwrap_or_default();
    let counts_memory = parts.next() == Some(COUNTS_MEMORY) || target.is_empty();
    let for_now = parts.next().and_then(|it| it.parse().ok()).unwrap_or_else(|| target.clone());
    store.limited_size = if counts_memory { Size::Memory } else { Size::Data };
    store.limits = for_now;
    store.target_limits = target;
}

/// Returns the size at which a database is full for an entry. With a policy, the leader normally
/// evicts keys long before that.
pub(crate) fn database_end(limit: DatabaseLimit) -> Option<u64> {
    let max = limit.bytes_max?;
    Some(if limit.evicts() { max.saturating_add((16 << 20) + max / 4) } else { max })
}

/// Returns by how much a script, or a command from another database, may grow a database.
///
/// Beyond its limit, a database has a reserve for the scripts that drain it. Only small writes get
/// the second half, so that one large job cannot stop the workers.
pub(crate) fn database_headroom(
    store: &Store,
    metadata: &StateMetadata,
    number: u8,
) -> Option<u64> {
    let limit = store.limits.get(number).filter(|_| store.limited_size == Size::Memory)?;
    let db_index = metadata.db_index(number);
    let has_victims =
        !limit.policy.is_volatile() || store.database(db_index).count_with_expired().1 > 0;
    let end = if has_victims { database_end(limit) } else { limit.bytes_max }?;
    let (used, reserve) = (store.databases[db_index].size(Size::Memory), (2 << 20) + end / 16);
    if used >= end.saturating_add(reserve) {
        return Some(0);
    }
    Some(end.saturating_add(reserve / 2).saturating_sub(used).max(SMALL_GROWTH_BYTES))
}
