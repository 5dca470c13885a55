//! `CLIENT TRACKING`: which keys a client keeps a copy of, to be told when they change.

use std::collections::BTreeSet;

use super::args::Args;
use super::commands::flag::Flag;
use super::commands::resolve;
use crate::command::{Call, Op};
use crate::request::{Read, Request};

/// Which keys it is told of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// Those that it has read.
    #[default]
    Read,
    /// Those that it has read behind `CLIENT CACHING YES`.
    OptIn,
    /// Those that it has read, but not behind `CLIENT CACHING NO`.
    OptOut,
    /// Those that begin with a prefix.
    Broadcast,
}

/// What a connection wants to be told.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    /// Which keys it is about.
    pub mode: TrackingMode,
    /// Not when it has changed them itself.
    pub skips_own: bool,
    /// The number of another connection that is told instead.
    pub redirect: Option<u64>,
    /// For [`TrackingMode::Broadcast`]; the empty one stands for all keys.
    pub prefixes: BTreeSet<Box<[u8]>>,
}

/// How far `CLIENT CACHING` is in force. It is about the next command or transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Caching {
    #[default]
    Unsaid,
    /// The present command has said it, or comes between it and the one that is meant.
    Next,
    /// It is about the present command.
    Now,
}

impl Caching {
    pub(super) fn end_command(self) -> Caching {
        if self == Caching::Next { Caching::Now } else { Caching::Unsaid }
    }
}

impl Tracking {
    /// Whether the keys of a command are to be remembered.
    pub(super) fn remembers(&self, caching: Caching) -> bool {
        match self.mode {
            TrackingMode::Read => true,
            TrackingMode::OptIn => caching == Caching::Now,
            TrackingMode::OptOut => caching != Caching::Now,
            TrackingMode::Broadcast => false,
        }
    }
}

/// Gives `each` the keys whose values the answer to a request may tell of. Of scripts that is all
/// that they are given, as what they read is not known before.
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
    if row.reads() || row.has(Flag::RunsScript) {
        row.keys(args).for_each(|(at, _)| each(args.get(at)));
    }
}
