//! `CLIENT TRACKING`: the options of client-side caching.

use std::collections::BTreeSet;

use kvorum_protocol::command::{Call, Op};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::Args;

use crate::table::flag::Flag;
use crate::table::resolve;

/// Selects the keys for which a client receives invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// All keys that the client reads.
    #[default]
    Read,
    /// Keys read directly after `CLIENT CACHING YES`.
    OptIn,
    /// All keys read, except directly after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with one of the given prefixes.
    Broadcast,
}

/// A connection's tracking options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    /// The keys to track.
    pub mode: TrackingMode,
    /// `NOLOOP`: skips invalidations for the connection's own writes.
    pub skips_own: bool,
    /// `REDIRECT`: the id of the connection that receives the invalidations instead.
    pub redirect: Option<u64>,
    /// For [`TrackingMode::Broadcast`]; the empty one stands for all keys.
    pub prefixes: BTreeSet<Box<[u8]>>,
}

/// The state of `CLIENT CACHING`, which applies to the next command or transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Caching {
    #[default]
    Unspecified,
    /// It applies to a later command.
    Next,
    /// It applies to the current command.
    Now,
}

impl Caching {
    pub(crate) fn end_command(self) -> Caching {
        if self == Caching::Next { Caching::Now } else { Caching::Unspecified }
    }
}

impl Tracking {
    /// Whether the keys of a command are to be remembered.
    pub(crate) fn remembers(&self, caching: Caching) -> bool {
        match self.mode {
            TrackingMode::Read => true,
            TrackingMode::OptIn => caching == Caching::Now,
            TrackingMode::OptOut => caching != Caching::Now,
            TrackingMode::Broadcast => false,
        }
    }
}

/// Calls `each` for the keys whose values a request's reply may depend on. The reads of a script
/// are not known in advance, and come from its [trace](crate::ScriptTrace).
pub fn each_read_key(request: &Request<'_>, each: &mut dyn FnMut(&[u8])) {
    match request {
        Request::Read(Read::Get(key) | Read::Length(key)) => each(key),
        Request::Read(Read::GetMany(keys) | Read::Exists(keys)) => keys.iter().for_each(each),
        Request::Read(Read::Call(call)) => keys_of_call(*call, each),
        Request::Read(Read::Transaction(transaction)) => {
            transaction.calls(true).for_each(|call| keys_of_call(call, each));
        }
        Request::Write(command) => match command.op {
            Op::Call(call) => keys_of_call(call, each),
            Op::Transaction(transaction) => {
                transaction.calls(true).for_each(|call| keys_of_call(call, each));
            }
            _ => {}
        },
        _ => {}
    }
}

fn keys_of_call(call: Call<'_>, each: &mut dyn FnMut(&[u8])) {
    let mut args = Args::new();
    let args = args.load(call);
    let Ok(row) = resolve(args) else { return };
    if row.reads() && !row.has(Flag::RunsScript) {
        row.keys(args).for_each(|(at, _)| each(args.get(at)));
    }
}
