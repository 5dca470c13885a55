//! Parsing of a text protocol line into a request.

use super::calls::Call;
use super::{Line, LineError};
use crate::command::{Command, Op, check_key};
use crate::error::DecodeError;
use crate::limits::Limits;
use crate::membership::Change;
use crate::request::{Password, Read, Request};
use crate::types::{NodeId, Quorum};

pub(super) fn parse_line<'a>(line: &'a [u8], limits: &Limits) -> Result<Line<'a>, LineError<'a>> {
    let (verb, arguments) = match memchr::memchr(b' ', line) {
        Some(space) => (&line[..space], Some(&line[space + 1..])),
        None => (line, None),
    };
    let is = |name: &[u8]| verb.eq_ignore_ascii_case(name);
    if is(b"GET") {
        let key = one_key(arguments, "GET key", limits)?;
        Ok(Line::Request(Request::Read(Read::Get(key))))
    } else if is(b"SET") {
        parse_set(arguments, limits)
    } else if is(b"DELETE") {
        let key = one_key(arguments, "DELETE key", limits)?;
        Ok(Line::Request(Request::Write(Command::new(Op::Delete { key }))))
    } else if is(b"WHO_IS_LEADER") {
        alone(arguments, "WHO_IS_LEADER", Line::Request(Request::WhoIsLeader))
    } else if is(b"QUORUM") {
        parse_quorum(arguments)
    } else if is(b"TRANSFER") {
        parse_transfer(arguments)
    } else if is(b"MEMBER") {
        parse_change(arguments)
    } else if is(b"PING") {
        alone(arguments, "PING", Line::Request(Request::Ping))
    } else if is(b"STATUS") {
        alone(arguments, "STATUS", Line::Request(Request::Status))
    } else if is(b"MEMBERS") {
        alone(arguments, "MEMBERS", Line::Request(Request::Members))
    } else if is(b"AUTH") {
        parse_auth(arguments)
    } else if is(b"SNAPSHOT") {
        alone(arguments, "SNAPSHOT", Line::Request(Request::Snapshot))
    } else if is(b"HELP") {
        alone(arguments, "HELP", Line::Help)
    } else if is(b"QUIT") {
        alone(arguments, "QUIT", Line::Quit)
    } else if line.is_empty() {
        Err(LineError::Empty)
    } else {
        let call = Call::parse(verb, arguments, limits).ok_or(LineError::UnknownVerb(verb))?;
        Ok(Line::Call(call?))
    }
}

fn one_key<'a>(
    arguments: Option<&'a [u8]>,
    usage: &'static str,
    limits: &Limits,
) -> Result<&'a [u8], LineError<'a>> {
    match arguments {
        Some(key) if !key.is_empty() && memchr::memchr(b' ', key).is_none() => {
            check_key(key, limits).map_err(too_large)?;
            Ok(key)
        }
        _ => Err(LineError::Usage(usage)),
    }
}

fn parse_set<'a>(arguments: Option<&'a [u8]>, limits: &Limits) -> Result<Line<'a>, LineError<'a>> {
    const USAGE: LineError<'_> = LineError::Usage("SET key value");
    let arguments = arguments.ok_or(USAGE)?;
    let space = memchr::memchr(b' ', arguments).ok_or(USAGE)?;
    if space == 0 {
        return Err(USAGE);
    }
    let (key, value) = (&arguments[..space], &arguments[space + 1..]);
    let command = Command::new(Op::Set { key, value });
    command.check(limits).map_err(too_large)?;
    Ok(Line::Request(Request::Write(command)))
}

pub(super) fn too_large<'a>(error: DecodeError) -> LineError<'a> {
    match error {
        DecodeError::TooLarge { what, limit } => LineError::TooLarge { what, limit },
        other => unreachable!("only limits are checked here, not: {other}"),
    }
}

fn alone<'a>(
    arguments: Option<&[u8]>,
    usage: &'static str,
    line: Line<'a>,
) -> Result<Line<'a>, LineError<'a>> {
    match arguments {
        None => Ok(line),
        Some(_) => Err(LineError::Usage(usage)),
    }
}

fn parse_quorum<'a>(arguments: Option<&[u8]>) -> Result<Line<'a>, LineError<'a>> {
    const USAGE: LineError<'_> = LineError::Usage("QUORUM w=<n|majority|all> r=<n|majority>");
    let (mut write, mut read) = (None, None);
    for word in arguments.ok_or(USAGE)?.split(|byte| *byte == b' ') {
        let word = std::str::from_utf8(word).map_err(|_| USAGE)?;
        let (name, level) = word.split_once('=').ok_or(USAGE)?;
        let level: Quorum = level.parse().map_err(|_| USAGE)?;
        let slot = match name {
            "w" | "W" => &mut write,
            "r" | "R" if level != Quorum::All => &mut read,
            _ => return Err(USAGE),
        };
        if slot.replace(level).is_some() {
            return Err(USAGE);
        }
    }
    Ok(Line::Request(Request::Quorum { write, read }))
}

fn parse_transfer<'a>(arguments: Option<&[u8]>) -> Result<Line<'a>, LineError<'a>> {
    const USAGE: LineError<'_> = LineError::Usage("TRANSFER [id]");
    let id = |word: &[u8]| match std::str::from_utf8(word).ok()?.parse() {
        Ok(id @ 1..) => Some(NodeId(id)),
        _ => None,
    };
    let to = arguments.map(|word| id(word).ok_or(USAGE)).transpose()?;
    Ok(Line::Request(Request::Transfer { to }))
}

fn parse_auth<'a>(arguments: Option<&'a [u8]>) -> Result<Line<'a>, LineError<'a>> {
    const USAGE: LineError<'_> = LineError::Usage("AUTH user password");
    let arguments = arguments.ok_or(USAGE)?;
    let space = memchr::memchr(b' ', arguments).filter(|space| *space > 0).ok_or(USAGE)?;
    let (user, password) = (&arguments[..space], Password(&arguments[space + 1..]));
    Ok(Line::Request(Request::Auth { user, password }))
}

fn parse_change<'a>(arguments: Option<&'a [u8]>) -> Result<Line<'a>, LineError<'a>> {
    const USAGE: LineError<'_> =
        LineError::Usage("MEMBER add id=client/peer|remove id|promote id|demote id");
    let change = std::str::from_utf8(arguments.ok_or(USAGE)?).map_err(|_| USAGE)?;
    if Change::parse(change).is_err() {
        return Err(USAGE);
    }
    Ok(Line::Request(Request::ChangeMembers { change, base: None }))
}
