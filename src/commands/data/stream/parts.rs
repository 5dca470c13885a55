//! Predicts the entries that commands read.

use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::resp::{Arguments, parse_integer};

use super::id;
use super::read::Read;
use crate::Part;
use crate::words::is;

/// `XADD` reads the first entries only in order to trim.
pub(super) fn of_xadd(args: Arguments<'_>, _: usize) -> Part<'_> {
    // The longest options before these are `NOMKSTREAM`, `ACKED`, and `IDMP` with three words.
    let trims = args.from(2).take(7).any(|word| is(word, "MAXLEN") || is(word, "MINID"));
    if trims { Part::Ends } else { Part::Head }
}

pub(super) fn of_range<const IS_REVERSED: bool>(args: Arguments<'_>, _: usize) -> Part<'_> {
    let (first, last) = if IS_REVERSED { (3, 2) } else { (2, 3) };
    let count = (args.len() > 5).then(|| parse_integer(args.get(5))).flatten();
    let count = count.map_or(usize::MAX, |count| count.try_into().unwrap_or(0));
    let ids = id::range(args.get(first), args.get(last));
    ids.map_or(Part::Head, |ids| Part::Entries { ids, count, is_reversed: IS_REVERSED })
}

/// Returns the entry whose id is the argument at `AT`.
pub(super) fn entry<const AT: usize>(args: Arguments<'_>, _: usize) -> Part<'_> {
    let id = id::exact(args.get(AT));
    id.map_or(Part::Head, |id| Part::Entries { ids: id..=id, count: 1, is_reversed: false })
}

pub(super) fn of_read<const HAS_GROUP: bool>(args: Arguments<'_>, at: usize) -> Part<'_> {
    let Ok(Read { streams, count, group, .. }) = Read::parse(args, HAS_GROUP, NEWEST) else {
        return Part::Head;
    };
    match (args.from(at).nth(streams), group) {
        (Some(b">"), Some((group, _))) => Part::Undelivered(group, count),
        (Some(start), None) => id::exact(start).map_or(Part::Head, |it| Part::Entries {
            ids: id::after(it),
            count,
            is_reversed: false,
        }),
        _ => Part::Head,
    }
}
