//! The codec of RESP2 and RESP3, the Redis protocol. `protocol/RESP.md` lists the commands, which
//! the `kvorum-commands` crate implements.
//!
//! [`Decoder::decode`] finds the next command and stores its arguments in [`Args`]. A command
//! writes its reply with a [`Reply`], and [`encode()`] converts a [`Response`](crate::Response) to
//! the [`Shape`] that its command expects. Every reader of replies is built on [`Token`].

mod args;
mod decimal;
mod decode;
mod encode;
mod inline;
mod neutral;
mod slice;
mod tokenizer;

pub use args::{Args, Arguments};
pub use decimal::{encode_number, parse_integer};
pub use decode::{Decoded, Decoder, ProtocolError};
pub use encode::{
    BULK_END, IMPORTING, LongReply, OUT_OF_MEMORY, Reply, Shape, SharedLongReply, Version,
    WRONG_TYPE, encode, encode_bulk, encode_bulk_head,
};
pub use inline::split as split_inline;
pub use neutral::{convert_neutral, elements};
pub use slice::Slice;
pub use tokenizer::{Token, Tokenizer, pair_count};
