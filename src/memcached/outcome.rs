//! The result of a request, independent of its protocol.

use kvorum_commands::memcached::{EXISTS, Item, NOT_A_NUMBER, NOT_FOUND, NOT_STORED};
use kvorum_protocol::resp::{Token, Tokenizer};
use kvorum_protocol::{ErrorCode, Response};

/// The reply to `version`. Clients select features by it, and some accept only three numbers.
pub const VERSION: &str = "1.6.18";

/// The result of a request, which is encoded after its items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestResult<'a> {
    /// The request has succeeded. A stored item has this token.
    Done(u64),
    /// This number of items was found.
    Found(usize),
    /// The condition of `add`, `replace`, `append` or `prepend` does not hold.
    NotStored,
    /// The item has another token.
    Exists,
    /// The item does not exist.
    NotFound,
    /// The request has failed.
    Failed(Failure<'a>),
}

/// An error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure<'a> {
    /// The command does not exist, or has too few or too many words.
    UnknownCommand,
    /// The body of a packet is shorter than its extras and its key.
    ShortBody,
    /// The request is malformed, for this reason.
    Invalid(&'static str),
    /// The value is not a counter.
    NotANumber,
    /// The value is over its limit.
    TooLarge,
    /// The client must authenticate first.
    Unauthenticated,
    /// The user or the password is wrong.
    WrongPassword,
    /// The server has refused a valid request, or has no result for it.
    Refused(ErrorCode, &'a str),
}

impl<'a> RequestResult<'a> {
    /// Converts the response to a call, and passes its items to `each`.
    #[inline]
    pub fn of(response: &Response<'a>, mut each: impl FnMut(&Item<'_>)) -> RequestResult<'a> {
        let refused = |code, message| RequestResult::Failed(Failure::Refused(code, message));
        let mut tokens = match *response {
            Response::Reply { version, reply: b"+OK\r\n" } | Response::Written { version } => {
                return RequestResult::Done(version.0);
            }
            Response::Reply { reply, .. } => Tokenizer::new(reply),
            Response::Error { code, message } => return refused(code, message),
            Response::NotLeader { .. } => {
                return refused(ErrorCode::NoLeader, "this node cannot reach the leader; retry");
            }
            _ => return RequestResult::Done(0),
        };
        match tokens.token() {
            Some(Token::Array(count)) => {
                let items = (0..count).filter_map(|_| Item::take(&mut tokens));
                RequestResult::Found(items.inspect(|item| each(item)).count())
            }
            Some(Token::Simple(text) | Token::Error(text)) => match str::from_utf8(text) {
                Ok(NOT_STORED) => RequestResult::NotStored,
                Ok(EXISTS) => RequestResult::Exists,
                Ok(NOT_FOUND) => RequestResult::NotFound,
                Ok(NOT_A_NUMBER) => RequestResult::Failed(Failure::NotANumber),
                error => refused(ErrorCode::BadRequest, error.unwrap_or("the command has failed")),
            },
            _ => RequestResult::Done(0),
        }
    }

    /// Whether the server has refused the request, or has no result for it.
    #[inline]
    #[must_use]
    pub fn is_refused(&self) -> bool {
        matches!(self, RequestResult::Failed(Failure::Refused(..)))
    }
}
