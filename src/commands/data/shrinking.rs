//! Recognizes the writes that replace values by shorter ones, which a full store accepts.

use kvorum_protocol::resp::Arguments;

use crate::keyspace::{Keyspace, peek};

/// Whether some pair of a name and a value shortens the present value, whose size `size_of`
/// returns, and no pair adds anything. A sum would let a transaction count one saving many times.
pub(crate) fn shortens<'a>(
    pairs: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    size_of: impl Fn(&[u8]) -> Option<usize>,
) -> bool {
    let mut savings =
        pairs.into_iter().map(|(name, value)| size_of(name)?.checked_sub(value.len()));
    savings.try_fold(false, |is_shorter, saving| Some(saving? > 0 || is_shorter)) == Some(true)
}

/// Like [`shortens`], for keys.
pub(crate) fn shortens_keys<'a>(
    keys: &dyn Keyspace,
    pairs: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
) -> bool {
    shortens(pairs, |key| Some(peek(keys, key)?.value.size()))
}

/// Like [`shortens_keys`], for a command that stores the argument at `VALUE` in its first key.
pub(crate) fn shortens_key<const VALUE: usize>(args: Arguments<'_>, keys: &dyn Keyspace) -> bool {
    shortens_keys(keys, [(args.get(1), args.get(VALUE))])
}

/// Returns the pairs of arguments from position `first` on.
pub(crate) fn pairs(args: Arguments<'_>, first: usize) -> impl Iterator<Item = (&[u8], &[u8])> {
    (first + 1..args.len()).step_by(2).map(move |at| (args.get(at - 1), args.get(at)))
}
