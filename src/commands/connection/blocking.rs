//! The properties of commands that the server needs to block and wake connections.

use kvorum_collections::Kind;
use kvorum_protocol::resp::Arguments;

use crate::stats::observed::CommandNumber;
use crate::table::key_spec::KeyUse;
use crate::table::{BLOCKS, resolve};

impl CommandNumber {
    /// Whether the command can wait for an element.
    #[inline]
    #[must_use]
    pub fn blocks(self) -> bool {
        BLOCKS[usize::from(self.0)]
    }
}

/// Calls `each` with the type, the key and the number of elements that a command is likely to add
/// to a list, a sorted set or a stream. This is a hint: the command may add fewer, and other
/// commands add too.
pub fn each_push<'a>(args: Arguments<'a>, mut each: impl FnMut(Kind, &'a [u8], usize)) {
    let Some(row) = resolve(args).ok().filter(|row| row.grows_data()) else { return };
    let (kind, words_per_element) = match row.about.group {
        "list" => (Kind::List, 1),
        "sorted-set" => (Kind::SortedSet, 2),
        "stream" if row.name == "xadd" => return each(Kind::Stream, args.get(1), 1),
        _ => return,
    };
    for (at, usage) in row.keys(args) {
        if matches!(usage, KeyUse::Insert | KeyUse::Update | KeyUse::ReadUpdate) {
            let count = if row.arity < 0 { (args.len() - at - 1) / words_per_element } else { 1 };
            each(kind, args.get(at), count);
        }
    }
}
