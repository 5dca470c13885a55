//! Helpers that build requests from arguments and check them against the limits.

use kvorum_protocol::command::{Command, KeyList, Op, PairList, check_key};
use kvorum_protocol::error::DecodeError;
use kvorum_protocol::limits::Limits;
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Arguments, Shape};

use crate::command_error::CommandError;
use crate::effects::Action;

#[inline]
pub(crate) fn read<'a>(read: Read<'a>, shape: Shape) -> Result<Action<'a>, CommandError<'a>> {
    Ok(Action::Request { request: Request::Read(read), shape })
}

#[inline]
pub(crate) fn write<'a>(op: Op<'a>, shape: Shape) -> Result<Action<'a>, CommandError<'a>> {
    Ok(Action::Request { request: Request::Write(Command::new(op)), shape })
}

/// The first argument.
#[inline]
pub(crate) fn key<'a>(args: Arguments<'a>, limits: &Limits) -> Result<&'a [u8], CommandError<'a>> {
    let key = args.get(1);
    check_key(key, limits).map_err(CommandError::OverLimit)?;
    Ok(key)
}

/// The keys of a read.
pub(crate) fn keys<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<KeyList<'a>, CommandError<'a>> {
    KeyList::encode_for_read(args.from(1), limits, scratch).map_err(CommandError::OverLimit)
}

/// The keys of a write, which are one entry of the log.
pub(crate) fn logged_keys<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<KeyList<'a>, CommandError<'a>> {
    let list = KeyList::encode(args.from(1), limits, scratch).map_err(CommandError::OverLimit)?;
    check_request(list.as_bytes(), limits)?;
    Ok(list)
}

/// Keys and values in turn, which are one entry of the log.
pub(crate) fn logged_pairs<'a>(
    args: Arguments<'a>,
    limits: &Limits,
    scratch: &'a mut Vec<u8>,
) -> Result<PairList<'a>, CommandError<'a>> {
    let list =
        PairList::encode(args.pairs_from(1), limits, scratch).map_err(CommandError::OverLimit)?;
    check_request(list.as_bytes(), limits)?;
    Ok(list)
}

/// Checks the encoded size, which for many small pairs can exceed the request limit even though the
/// RESP command was within its own.
fn check_request(list: &[u8], limits: &Limits) -> Result<(), CommandError<'static>> {
    let limit = limits.request_bytes_max();
    if list.len() <= limit {
        return Ok(());
    }
    Err(CommandError::OverLimit(DecodeError::TooLarge { what: "request", limit }))
}
