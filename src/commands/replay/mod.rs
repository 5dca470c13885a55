//! The behaviour of earlier cluster versions, which stored logs need.
//!
//! An entry holds a client's arguments, so it must run under the rules of its cluster version, in
//! a data directory and in an archive. A rule of one line stays in its handler. The modules here
//! add methods to the types of this crate, so that no handler imports them.
//!
//! Up to cluster version 11, a script can store the reply to `COMMAND DOCS` or `HELP`. After a
//! change to the summary or the arguments of a command of that version, restore the old ones here.

mod arguments;
mod key_specs;
pub(crate) mod pipeline;
mod search;
mod summaries;
