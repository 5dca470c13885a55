//! Which channels and key prefixes a command names.

use crate::resp::args::Arguments;
use crate::resp::commands::row::Row;

/// Gives `each` the channels of a command until it fails, and whether they are patterns.
pub(super) fn each_channel<'a, E>(
    row: &Row,
    args: Arguments<'a>,
    mut each: impl FnMut(usize, &'a [u8], bool) -> Result<(), E>,
) -> Result<(), E> {
    let (last, are_patterns) = match row.name {
        "publish" | "spublish" => (1.min(args.len() - 1), false),
        "subscribe" | "ssubscribe" => (args.len() - 1, false),
        "psubscribe" => (args.len() - 1, true),
        _ => return Ok(()),
    };
    (1..=last).try_for_each(|at| each(at, args.get(at), are_patterns))
}

/// What all keys begin with that a command reads, if it takes them by that.
pub(super) fn prefix<'a>(row: &Row, args: Arguments<'a>) -> Option<&'a [u8]> {
    match row.name {
        "list" => Some(args.from(1).next().unwrap_or_default()),
        "export" | "backup" => Some(b""),
        _ => None,
    }
}
