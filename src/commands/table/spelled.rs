//! Maps binary and text requests to their RESP commands, so that permissions, statistics and
//! monitoring handle only one form.

use kvorum_protocol::command::{Command, Op, Transaction};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::{Args, Arguments};

use crate::connection::CommandNumber;

/// A command that other protocols have a request of their own for.
#[derive(Clone, Copy)]
struct Named {
    name: &'static str,
    number: CommandNumber,
}

const GET: Named = Named::new("GET");
const SET: Named = Named::new("SET");
const DEL: Named = Named::new("DEL");
const MGET: Named = Named::new("MGET");
const MSET: Named = Named::new("MSET");
const EXISTS: Named = Named::new("EXISTS");
const STRLEN: Named = Named::new("STRLEN");
const EXEC: Named = Named::new("EXEC");
const AUTH: Named = Named::new("AUTH");
const PING: Named = Named::new("PING");

impl Named {
    const fn new(name: &'static str) -> Named {
        Named { name, number: CommandNumber::of(name) }
    }

    /// Returns the equivalent command of a request that carries no command name.
    #[inline]
    fn of(request: &Request<'_>) -> Option<Named> {
        match request {
            Request::Read(read) => match read {
                Read::Get(_) => Some(GET),
                Read::GetMany(_) => Some(MGET),
                Read::Exists(_) => Some(EXISTS),
                Read::Length(_) => Some(STRLEN),
                Read::Transaction(_) => Some(EXEC),
                Read::Call(_) => None,
            },
            Request::Write(command) => match &command.op {
                Op::Set { .. } => Some(SET),
                Op::Delete { .. } | Op::DeleteMany(_) => Some(DEL),
                Op::SetMany(_) => Some(MSET),
                Op::Transaction(_) => Some(EXEC),
                _ => None,
            },
            Request::Ping => Some(PING),
            Request::Auth { .. } => Some(AUTH),
            _ => None,
        }
    }
}

/// Returns the command that a request counts as.
#[inline]
#[must_use]
pub fn command_of(request: &Request<'_>) -> CommandNumber {
    match request {
        Request::Read(Read::Call(call)) | Request::Write(Command { op: Op::Call(call), .. }) => {
            CommandNumber::of_call(*call)
        }
        _ => Named::of(request).map_or_else(CommandNumber::default, |named| named.number),
    }
}

/// The RESP equivalent of a request.
#[derive(Clone, Copy, Debug)]
pub enum Spelled<'a> {
    /// A command, and the number of its database.
    Command(Arguments<'a>, u8),
    /// The commands of a transaction.
    Transaction(Transaction<'a>),
    /// RESP has no command for it.
    Nothing,
}

impl<'a> Spelled<'a> {
    /// Converts a request, storing its arguments in `args`.
    #[must_use]
    pub fn of(request: &Request<'a>, args: &'a mut Args) -> Spelled<'a> {
        match request {
            Request::Read(Read::Call(call))
            | Request::Write(Command { op: Op::Call(call), .. }) => {
                return Spelled::Command(args.load(*call), call.database());
            }
            Request::Read(Read::Transaction(transaction))
            | Request::Write(Command { op: Op::Transaction(transaction), .. }) => {
                return Spelled::Transaction(*transaction);
            }
            _ => {}
        }
        let Some(Named { name, .. }) = Named::of(request) else { return Spelled::Nothing };
        args.clear();
        args.add(name.as_bytes());
        match request {
            Request::Read(Read::Get(key) | Read::Length(key))
            | Request::Write(Command { op: Op::Delete { key }, .. }) => args.add(key),
            Request::Read(Read::GetMany(keys) | Read::Exists(keys))
            | Request::Write(Command { op: Op::DeleteMany(keys), .. }) => {
                keys.iter().for_each(|key| args.add(key));
            }
            Request::Write(Command { op: Op::Set { key, value }, .. }) => {
                args.add(key);
                args.add(value);
            }
            Request::Write(Command { op: Op::SetMany(pairs), .. }) => {
                pairs.iter().flat_map(|(key, value)| [key, value]).for_each(|word| args.add(word));
            }
            Request::Auth { user, .. } => {
                args.add(user);
                // Omit the password.
                args.add(b"");
            }
            _ => {}
        }
        Spelled::Command(args.of(&[]), 0)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::command::KeyList;
    use kvorum_protocol::limits::Limits;

    use super::*;

    #[test]
    fn a_request_counts_as_the_command_that_it_is_spelled_as() {
        let mut keys = Vec::new();
        let keys = KeyList::encode([&b"a"[..], b"b"].into_iter(), &Limits::default(), &mut keys);
        let keys = keys.unwrap();
        let write = |op| Request::Write(Command::new(op));
        for (request, expected) in [
            (Request::Read(Read::Get(b"a")), "GET a"),
            (Request::Read(Read::Length(b"a")), "STRLEN a"),
            (Request::Read(Read::GetMany(keys)), "MGET a b"),
            (Request::Read(Read::Exists(keys)), "EXISTS a b"),
            (write(Op::Set { key: b"a", value: b"1" }), "SET a 1"),
            (write(Op::Delete { key: b"a" }), "DEL a"),
            (write(Op::DeleteMany(keys)), "DEL a b"),
            (Request::Ping, "PING"),
        ] {
            let mut args = Args::new();
            let Spelled::Command(words, 0) = Spelled::of(&request, &mut args) else {
                panic!("{expected} is a command")
            };
            let words: Vec<&[u8]> = words.from(0).collect();
            assert_eq!(words.join(&b' ').escape_ascii().to_string(), expected);
            let name = expected.split(' ').next().unwrap();
            assert_eq!(command_of(&request), CommandNumber::of(&name.to_lowercase()));
        }
        std::assert_matches!(Spelled::of(&write(Op::Noop), &mut Args::new()), Spelled::Nothing);
        assert_eq!(command_of(&write(Op::Noop)), CommandNumber::default());
    }
}
