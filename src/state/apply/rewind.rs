//! Sets log time back, after a wrong clock.
//!
//! A key keeps its expiry time, which may have been given as a date. What is always a duration
//! keeps its remaining time instead: leases, Consul's lock delays, and the hold of an import.

use kvorum_commands::IMPORT_RECORD;
use kvorum_protocol::command::{Reason, Removed};
use kvorum_protocol::limits::{DATABASES, LEASES, SETTINGS};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::{Parts, remove};
use crate::import::is_holding;
use crate::leases::outages;
use crate::settings::end_pause;
use crate::store::leases::OUTAGES;
use crate::store::registry::Lock;
use crate::store::{Item, Store};

/// Applies the entry at `index`, which sets log time back to `time`.
#[cold]
pub(super) fn rewind(parts: &mut Parts<'_>, index: LogIndex, time: LogTimeMs) {
    // An import decides itself which keys have expired.
    if !is_holding(parts.store, parts.store.time()) {
        remove_expired(parts, index);
    }
    let by = parts.store.time().0.saturating_sub(time.0);
    shift_durations(parts.store, index, |it| LogTimeMs(it.0.saturating_sub(by).max(1)));
    // Its end is a time of the wrong clock.
    end_pause(parts.store);
    parts.store.clock.rewind(time);
}

/// Removes the keys that a client may have seen as expired, so that they do not return.
fn remove_expired(parts: &mut Parts<'_>, index: LogIndex) {
    let due = parts.store.expiry().due_items(parts.store.time());
    let due = due.filter(|item| item.database() < DATABASES);
    let mut due = Vec::from_iter(due.map(|it| (it.database(), it.key().to_vec(), it.version())));
    due.sort_unstable();
    for &(database, ref key, version) in &due {
        remove(parts, index, Reason::Ended, &Removed { database, version, key });
    }
}

fn shift_durations(store: &mut Store, index: LogIndex, earlier: impl Fn(LogTimeMs) -> LogTimeMs) {
    let import = store.item(SETTINGS, IMPORT_RECORD);
    let timed = store.expiry().due_leases(LogTimeMs(u64::MAX)).chain(import);
    let copy = |it: &Item| (it.database(), it.key().to_vec(), it.deadline(), it.value().to_vec());
    for (database, key, deadline, value) in Vec::from_iter(timed.map(copy)) {
        store.put(index, database, &key, deadline.map(&earlier), &value);
    }
    if store.item(LEASES, OUTAGES).is_some() {
        let mut outages = outages(store);
        outages.restarted_at = earlier(outages.restarted_at);
        outages.resumed_at = earlier(outages.resumed_at);
        store.put(index, LEASES, OUTAGES, None, &outages.encode());
    }
    let delayed = store.registry.all::<Lock>().filter(|it| it.delayed_until_ms > 0);
    for mut lock in Vec::from_iter(delayed.map(|it| it.record.clone())) {
        lock.delayed_until_ms = earlier(LogTimeMs(lock.delayed_until_ms)).0;
        store.register(index, lock.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::State;
    use crate::sessions::SessionBounds;

    #[test]
    fn a_lock_delay_and_the_hold_of_an_import_keep_their_remaining_time() {
        let store = &mut State::new(1, SessionBounds::default()).store;
        let lock = Lock { key: "lock".into(), delayed_until_ms: 9015, ..Lock::default() };
        store.register(LogIndex(1), lock.into());
        store.put(LogIndex(1), SETTINGS, IMPORT_RECORD, Some(LogTimeMs(9060)), b"");
        shift_durations(store, LogIndex(2), |time| LogTimeMs(time.0 - 8000));
        assert_eq!(store.registry.lock(0, "lock").map(|it| it.delayed_until_ms), Some(1015));
        assert!(is_holding(store, LogTimeMs(1059)) && !is_holding(store, LogTimeMs(1060)));
    }
}
