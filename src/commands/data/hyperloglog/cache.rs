//! Remembers recent estimates. Redis stores them in the values, which would make `PFCOUNT` a write.
//!
//! An estimate is reused only for identical bytes. The cache therefore needs no invalidation, and
//! cannot make the replies of two nodes differ.

use std::cell::RefCell;

use xxhash_rust::xxh3::xxh3_64;

use crate::command_error::Checked;

/// The copies of this many dense values take 1.5 MiB.
const SLOTS: u8 = 128;

/// A value and its estimate.
type Slot = Option<(Box<[u8]>, i64)>;

thread_local!(static CACHE: RefCell<Vec<Slot>> = RefCell::new(vec![None; SLOTS.into()]));

/// Returns the result of `compute`, which must depend only on `value`.
pub(super) fn estimate(
    key: &[u8],
    value: &[u8],
    compute: impl FnOnce() -> Checked<i64>,
) -> Checked<i64> {
    let index = usize::from(xxh3_64(key).to_le_bytes()[0] % SLOTS);
    CACHE.with_borrow_mut(|slots| match &mut slots[index] {
        Some((copy, estimate)) if **copy == *value => Ok(*estimate),
        slot => compute().inspect(|estimate| *slot = Some((value.into(), *estimate))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_error::CommandError;

    #[test]
    fn an_estimate_is_reused_only_for_the_same_value() {
        let ask = |value: &str, result| estimate(b"key", value.as_bytes(), || result).ok();
        assert_eq!(ask("a", Ok(1)), Some(1));
        assert_eq!(ask("a", Ok(2)), Some(1));
        assert_eq!(ask("b", Err(CommandError::Syntax)), None);
        assert_eq!(ask("b", Ok(3)), Some(3));
    }
}
