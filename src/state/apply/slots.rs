//! Checks that the group of a sharded store owns the keys of an entry. The leader has checked that
//! too, but a move may have been committed between then and the entry.

use kvorum_crash::inject_bug;
use kvorum_protocol::Request;

use super::{Entry, Parts};
use crate::outcome::Applied;
use crate::shards::{Route, route};

/// Returns the outcome of an entry that this group must not execute.
#[inline(always)]
pub(super) fn refusal(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Option<Applied> {
    if parts.store.slots.is_sharded() { check(parts, entry) } else { None }
}

#[inline(never)]
fn check(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Option<Applied> {
    inject_bug!(parts.store, OwnershipOnlyAtAdmission, return None);
    if parts.slice.is_midway() {
        return None;
    }
    let request = Request::Write(entry.command);
    let applied = match route(parts.store, &request, (parts.metadata.version, parts.args), |_| {}) {
        Route::Serve => return None,
        Route::Fenced => Applied::Fenced,
        Route::Awaited(slot) | Route::Moved(slot) => Applied::Moved(slot),
        Route::Refuse(cause) => {
            *parts.reply = format!("-ERR {cause}\r\n").into();
            Applied::Replied
        }
    };
    parts.history.note_nothing(entry.index);
    Some(applied)
}
