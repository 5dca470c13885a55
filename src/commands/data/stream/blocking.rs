//! What `XREAD` and `XREADGROUP` wait for. The server does the waiting.

use kvorum_collections::Kind;
use kvorum_collections::stream::{Stream, StreamId};
use kvorum_protocol::resp::Arguments;

use super::read::{Read, Start};
use crate::command_error::Checked;
use crate::spec::traits::{Blocking, Keys};
use crate::words::is;

/// Parses either command. It waits only with `BLOCK`, and not if it reads a consumer's history.
pub(super) fn wait_for_entries(args: Arguments<'_>) -> Checked<Blocking<'_>> {
    let read = Read::parse(args, is(args.get(0), "XREADGROUP"))?;
    let mut waits = read.block_ms.is_some();
    for (_, id) in read.sources() {
        match read.group {
            Some(_) => waits &= id == b">",
            None => _ = Start::parse(id)?,
        }
    }
    let keys = Keys { args: args.rest(read.keys_at), count: if waits { read.streams } else { 0 } };
    let timeout_ms = read.block_ms.filter(|ms| *ms > 0);
    Ok(Blocking { timeout_ms, kind: Kind::Stream, consumer: read.group, keys })
}

impl Blocking<'_> {
    /// Returns, for each key of `XREAD`, the id after which it reads the stream that `find`
    /// returns.
    ///
    /// # Panics
    /// For another command.
    pub fn positions<'s>(&self, find: impl Fn(&[u8]) -> Option<&'s Stream>) -> Vec<StreamId> {
        let starts = self.keys.args.from(self.keys.count).map(Start::parse);
        let resolve =
            |(key, start): (_, Checked<Start>)| start.expect("validated").resolve(find(key));
        self.keys().zip(starts).map(resolve).collect()
    }
}
