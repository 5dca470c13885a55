//! The order of keys for `SCAN` and `RANDOMKEY` in a log entry.
//!
//! Every node must return the same keys, so the order of its hash table cannot be used. Keys are
//! ordered by their *position*, which is a fixed hash, and then by name. A cursor is a position, so
//! it stays valid from one script to the next, and a key that exists throughout an iteration is
//! returned once.

use std::ops::ControlFlow;

use siphasher::sip::SipHasher13;

/// Positions have this many bits, so that a cursor is exact as a Lua number. Cursors of `SCAN`
/// outside scripts are larger, and restart the iteration here.
pub const POSITION_BITS: u32 = 40;

/// `RANDOMKEY` picks among this many neighbours, which evens out the gaps between positions.
const RANDOM_SAMPLE: usize = 16;

/// Receives keys with their positions, in order, until it breaks.
pub type Visit<'a> = &'a mut dyn FnMut(u64, &[u8]) -> ControlFlow<()>;

/// Returns the position of a key.
#[must_use]
pub fn position(key: &[u8]) -> u64 {
    SipHasher13::new().hash(key) >> (u64::BITS - POSITION_BITS)
}

/// Visits `count` keys from `cursor` on, and returns the next cursor; 0 at the end. Keys with equal
/// positions share a page. `walk` visits the keys from a position on.
pub fn scan(
    walk: impl FnOnce(u64, Visit<'_>) -> ControlFlow<()>,
    cursor: u64,
    count: usize,
    mut each: impl FnMut(&[u8]),
) -> u64 {
    let (mut last, mut visited) = (if cursor >> POSITION_BITS == 0 { cursor } else { 0 }, 0);
    let flow = walk(last, &mut |position, key| {
        if position > std::mem::replace(&mut last, position) && visited >= count {
            return ControlFlow::Break(());
        }
        each(key);
        visited += 1;
        ControlFlow::Continue(())
    });
    if flow.is_break() { last } else { 0 }
}

/// Returns the one of `keys` keys that a random number selects.
pub fn pick(
    walk: impl Fn(u64, Visit<'_>) -> ControlFlow<()>,
    keys: usize,
    random: u64,
) -> Option<Vec<u8>> {
    let mut skipped = 0..random.checked_rem(RANDOM_SAMPLE.min(keys) as u64)?;
    let mut picked = None;
    let mut visit = |_, key: &[u8]| {
        if skipped.next().is_some() {
            return ControlFlow::Continue(());
        }
        picked = Some(key.to_vec());
        ControlFlow::Break(())
    };
    if walk(random >> (u64::BITS - POSITION_BITS), &mut visit).is_continue() {
        let _ = walk(0, &mut visit);
    }
    picked
}
