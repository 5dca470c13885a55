//! Extracts the channels and key prefixes that a command accesses.

use kvorum_protocol::resp::Arguments;

use crate::spec::CommandSpec;
use crate::spec::flag::Flag;

/// Calls `each` with a command's channels and whether they are patterns, until it fails.
pub(super) fn each_channel<'a, E>(
    row: &CommandSpec,
    args: Arguments<'a>,
    mut each: impl FnMut(usize, &'a [u8], bool) -> Result<(), E>,
) -> Result<(), E> {
    let are_patterns = row.has(Flag::ChannelPatterns);
    let last = match are_patterns || row.has(Flag::Channels) {
        true => args.len() - 1,
        false => usize::from(row.has(Flag::OneChannel) && args.len() > 1),
    };
    (1..=last).try_for_each(|at| each(at, args.get(at), are_patterns))
}

/// Returns the prefix of the keys that a command reads without naming them.
pub(super) fn prefix<'a>(row: &CommandSpec, args: Arguments<'a>) -> Option<&'a [u8]> {
    if row.has(Flag::AllKeys) || row.about.reads_unnamed_keys.is_some_and(|reads| reads(args)) {
        return Some(b"");
    }
    row.has(Flag::KeyPrefix).then(|| args.from(1).next().unwrap_or_default())
}
