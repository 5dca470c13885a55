//! The properties of commands that the server needs to block and wake connections, and to
//! keep popped elements.

use kvorum_collections::Kind;
use kvorum_protocol::command::Call;
use kvorum_protocol::resp::{Args, Arguments, Reply};

use crate::command_error::CommandError;
use crate::connection::CommandNumber;
use crate::keyspace::KeyspaceMut;
use crate::spec::key_spec::KeyUse;
use crate::spec::traits::Blocking;
use crate::spec::{Handler, WriteFn};
use crate::table::{BLOCKS, resolve, resolve_in};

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

/// Returns what a command waits for, or `None` if it does not block. `args` has at least a name.
///
/// # Errors
/// The error reply, if the timeout or another argument of a blocking command is invalid.
#[must_use]
pub fn blocking_of(args: Arguments<'_>) -> Option<Result<Blocking<'_>, Vec<u8>>> {
    let blocking = resolve(args).ok()?.about.blocking?(args);
    if blocking.as_ref().is_ok_and(|blocking| blocking.keys.count == 0) {
        return None;
    }
    Some(blocking.map_err(|error| {
        let mut out = Vec::new();
        error.write(&mut Reply::neutral(&mut out, usize::MAX));
        out
    }))
}

/// A call that removes elements and returns them, so that they are lost if its reply is.
#[derive(Clone, Copy, Debug)]
pub struct Pop<'a> {
    call: Call<'a>,
    run: WriteFn,
}

impl<'a> Pop<'a> {
    /// Each of these builds its reply before it changes a key, and the reply is the same on all
    /// nodes. Sessions store these replies, so a change of the list needs a new cluster version.
    const NAMES: [&'static str; 19] = [
        "lpop",
        "rpop",
        "lmove",
        "rpoplpush",
        "lmpop",
        "spop",
        "zpopmin",
        "zpopmax",
        "zmpop",
        "blpop",
        "brpop",
        "blmove",
        "brpoplpush",
        "blmpop",
        "bzpopmin",
        "bzpopmax",
        "bzmpop",
        "lmovem",
        "blmovem",
    ];

    /// Returns `None` for a call of another command, or with a wrong number of arguments.
    #[must_use]
    pub fn of(call: Call<'a>, cluster_version: u16, args: &mut Args) -> Option<Pop<'a>> {
        let row = resolve_in(args.load(call), cluster_version).ok();
        let row = row.filter(|row| Pop::NAMES.contains(&row.name))?;
        let Handler::Write(run) = row.run else { return None };
        Some(Pop { call, run })
    }

    /// Executes the call, and stores its neutral reply in `out`. Returns false, and changes no key,
    /// if the elements take more than `capacity` bytes of the reply.
    pub fn run(
        self,
        keys: &mut dyn KeyspaceMut,
        capacity: usize,
        args: &mut Args,
        out: &mut Vec<u8>,
    ) -> bool {
        keys.select(self.call.database());
        out.clear();
        let mut reply = Reply::neutral(out, capacity);
        reply.cluster_version = keys.cluster_version();
        let Err(error) = (self.run)(args.load(self.call), keys, &mut reply) else { return true };
        out.clear();
        error.write(&mut Reply::neutral(out, capacity));
        !matches!(error, CommandError::ReplyTooLarge)
    }
}
