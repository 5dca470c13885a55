//! Memcached's text, meta and binary protocols, without I/O.
//!
//! A [`Decoder`] turns input into a [`Request`]. A request for data is an [`Operation`], which is a
//! call of one of the commands in [`kvorum_commands::memcached`]. The request's [`Style`] encodes
//! the items and the [`RequestResult`] of that call. The replies are those of memcached 1.6.18.
//!
//! | module | contents |
//! |---|---|
//! | `request`, `outcome` | requests and their results, in any protocol |
//! | `statistics` | a node's counters, and its record of recent reads |
//! | `line` | the words and data blocks of the text and meta protocols |
//! | `text`, `meta`, `binary` | the decoder and the encoder of each protocol |
//! | `codec` | selects the protocol |

mod binary;
mod codec;
mod line;
mod meta;
mod outcome;
mod request;
mod statistics;
mod text;

pub use codec::{Decoder, Encoder};
pub use outcome::{Failure, RequestResult, VERSION};
pub use request::{Action, Context, Decoded, Keys, Operation, Request, Style, Verb};
pub use statistics::{Kind, Statistics};
