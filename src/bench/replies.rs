//! Replies, read in place from the bytes of a connection.

use std::fmt;

use kvorum_protocol::binary::{self, CONNECTION_ID, FrameError};
use kvorum_protocol::resp::{Token, Tokenizer, parse_integer};
use kvorum_protocol::{ErrorCode, Response};
use memchr::memchr;

/// The longest RESP line, other than an error, that answers a request of the generator.
const LINE_BYTES_MAX: usize = 24;

/// Far more than any value has.
const VALUE_BYTES_MAX: usize = 999_999_999;

/// One reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reply<'a> {
    /// The id of its request; `None` where replies come in the order of the requests.
    pub(crate) id: Option<u32>,
    /// The result.
    pub(crate) outcome: ReplyKind<'a>,
}

/// The result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyKind<'a> {
    /// A write was done.
    Done,
    /// The value that was asked for.
    Value(&'a [u8]),
    /// There is no such key.
    Absent,
    /// RESP: how many keys were removed, or how many replicas hold what was written.
    Count(usize),
    /// The request failed.
    Failed(Failure<'a>),
}

/// The reason why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure<'a> {
    /// An error line of the text protocol or RESP.
    Line(&'a [u8]),
    /// An error of the binary protocol.
    Code(ErrorCode, &'a str),
    /// The server is not the leader. Holds the leader's address.
    NotLeader(&'a str),
    /// Fewer replicas hold a write than were waited for.
    TooFewReplicas(usize),
    /// The reply belongs to no request that the generator makes.
    Unexpected,
}

impl Failure<'_> {
    /// Returns whether a failed write may still have been applied. Always false for error lines,
    /// whose codes vary between servers.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self, Failure::Code(ErrorCode::QuorumTimeout | ErrorCode::LeaderChanged, _))
    }

    /// Returns whether another group of a sharded store owns the key.
    pub(crate) fn is_moved(&self) -> bool {
        let message = match self {
            Failure::Line(line) => line.strip_prefix(b"ERROR BAD_REQUEST ").unwrap_or(line),
            Failure::Code(_, message) => message.as_bytes(),
            _ => return false,
        };
        message.starts_with(b"MOVED ")
    }

    /// Returns whether this is a leadership error, which the next request would also get.
    pub(crate) fn is_of_the_server(&self) -> bool {
        let codes =
            matches!(self, Failure::Code(ErrorCode::NoLeader | ErrorCode::LeaderChanged, _));
        codes || matches!(self, Failure::NotLeader(_))
    }
}

impl fmt::Display for Failure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Line(line) => String::from_utf8_lossy(line).fmt(f),
            Failure::Code(code, message) => write!(f, "{} {message}", code.word()),
            Failure::NotLeader(leader) => write!(f, "NOT_LEADER leader={leader}"),
            Failure::TooFewReplicas(count) => write!(f, "WAIT returned only {count} replicas"),
            Failure::Unexpected => f.write_str("unexpected reply type"),
        }
    }
}

/// An error that prevents further decoding on a connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// A frame of the binary protocol is damaged.
    #[error("{0}")]
    Frame(FrameError),
    /// The server ends the connection with this error.
    #[error("the server closed the connection: {0}")]
    Closed(String),
    /// The input is not a reply of this protocol. Holds its first bytes.
    #[error("invalid reply '{0}'; check that the server supports the chosen --protocol")]
    NotAReply(String),
    /// A reply came for which there is no request.
    #[error("received a reply without a request")]
    Unasked,
}

/// How replies are read.
pub(crate) trait ReplyDecoder {
    /// Decodes the reply at the start of `input` and returns it with its length, or `None` if it is
    /// incomplete.
    fn decode(input: &[u8]) -> Result<Option<(Reply<'_>, usize)>, ReplyError>;
}

/// Frames with ids and checksums.
#[derive(Debug)]
pub(crate) struct BinaryReplies;

/// One line each, in the order of the requests.
#[derive(Debug)]
pub(crate) struct TextReplies;

/// The RESP2 replies of GET, SET, DEL and WAIT, in the order of the requests.
#[derive(Debug)]
pub(crate) struct RespReplies;

impl ReplyDecoder for BinaryReplies {
    #[inline]
    fn decode(input: &[u8]) -> Result<Option<(Reply<'_>, usize)>, ReplyError> {
        let Some((frame, length)) = binary::decode_response(input).map_err(ReplyError::Frame)?
        else {
            return Ok(None);
        };
        let outcome = match frame.response {
            Response::Value { value, .. } => ReplyKind::Value(value),
            Response::Written { .. } => ReplyKind::Done,
            Response::NotFound | Response::Deleted { count: 0, .. } => ReplyKind::Absent,
            Response::Deleted { .. } => ReplyKind::Done,
            Response::NotLeader { leader } => ReplyKind::Failed(Failure::NotLeader(leader)),
            Response::Error { code, message } => ReplyKind::Failed(Failure::Code(code, message)),
            Response::Ok
            | Response::Values(_)
            | Response::Number(_)
            | Response::Copies(_)
            | Response::Reply { .. }
            | Response::Leader(_)
            | Response::Status(_)
            | Response::Members(_)
            | Response::SnapshotPart { .. }
            | Response::Watching { .. }
            | Response::Changed(_)
            | Response::Progress { .. }
            | Response::Behind { .. } => ReplyKind::Failed(Failure::Unexpected),
        };
        if frame.id == CONNECTION_ID {
            return Err(ReplyError::Closed(match outcome {
                ReplyKind::Failed(failure) => failure.to_string(),
                _ => Failure::Unexpected.to_string(),
            }));
        }
        Ok(Some((Reply { id: Some(frame.id), outcome }, length)))
    }
}

impl ReplyDecoder for TextReplies {
    #[inline]
    fn decode(input: &[u8]) -> Result<Option<(Reply<'_>, usize)>, ReplyError> {
        let Some(end) = memchr(b'\n', input) else {
            return Ok(None);
        };
        let line = &input[..end];
        let outcome = if let Some(value) = line.strip_prefix(b"VALUE ") {
            ReplyKind::Value(value)
        } else {
            match line {
                b"OK" => ReplyKind::Done,
                b"NOT_FOUND" => ReplyKind::Absent,
                _ if line.starts_with(b"ERROR ")
                    || line.starts_with(b"NOT_LEADER ")
                    || line.starts_with(b"VALUE_ESCAPED ") =>
                {
                    ReplyKind::Failed(Failure::Line(line))
                }
                _ => return Err(not_a_reply(line)),
            }
        };
        Ok(Some((Reply { id: None, outcome }, end + 1)))
    }
}

impl ReplyDecoder for RespReplies {
    #[inline]
    fn decode(input: &[u8]) -> Result<Option<(Reply<'_>, usize)>, ReplyError> {
        let is_error = input.starts_with(b"-");
        let mut tokens = Tokenizer::new(input);
        let outcome = match tokens.token_within(if is_error { usize::MAX } else { LINE_BYTES_MAX })
        {
            Some(Token::Simple(_)) => ReplyKind::Done,
            Some(Token::Error(line)) => ReplyKind::Failed(Failure::Line(line)),
            Some(Token::NullBulk) => ReplyKind::Absent,
            Some(Token::Bulk(length @ ..=VALUE_BYTES_MAX)) => match tokens.string(length) {
                Some(value) => ReplyKind::Value(value),
                None => match tokens.rest().get(length..) {
                    None | Some([] | [b'\r']) => return Ok(None),
                    Some(rest) => return Err(not_a_reply(rest)),
                },
            },
            Some(Token::Integer(digits)) => match parse_integer(digits).map(usize::try_from) {
                Some(Ok(count)) => ReplyKind::Count(count),
                _ => return incomplete_or_invalid(input),
            },
            _ => return incomplete_or_invalid(input),
        };
        Ok(Some((Reply { id: None, outcome }, input.len() - tokens.rest().len())))
    }
}

/// Decodes the RESP2 replies to `commands` commands as one reply. It fails with the first error at
/// any depth, and is absent if the last command returned null.
pub(crate) fn decode_sequence(
    input: &[u8],
    commands: usize,
) -> Result<Option<(Reply<'_>, usize)>, ReplyError> {
    let (mut tokens, mut error, mut is_null) = (Tokenizer::new(input), None, false);
    for _ in 0..commands {
        is_null = matches!(tokens.rest(), [b'$' | b'*', b'-', ..]);
        let mut values = 1_usize;
        while values > 0 {
            values -= 1;
            let start = tokens.rest();
            match tokens.token() {
                Some(Token::Bulk(length @ ..=VALUE_BYTES_MAX)) => {
                    if tokens.rest().len() < length + 2 {
                        return Ok(None);
                    }
                    tokens.string(length).ok_or_else(|| not_a_reply(start))?;
                }
                Some(Token::Array(length)) => values = values.saturating_add(length),
                Some(Token::Error(line)) => error = error.or(Some(Failure::Line(line))),
                Some(Token::Simple(_) | Token::Integer(_) | Token::NullBulk | Token::NullArray) => {
                }
                None if !start.contains(&b'\n') => return Ok(None),
                _ => return Err(not_a_reply(start)),
            }
        }
    }
    let outcome =
        error.map_or(if is_null { ReplyKind::Absent } else { ReplyKind::Done }, ReplyKind::Failed);
    Ok(Some((Reply { id: None, outcome }, input.len() - tokens.rest().len())))
}

/// Handles RESP input that does not start with an expected line.
#[cold]
fn incomplete_or_invalid(input: &[u8]) -> Result<Option<(Reply<'_>, usize)>, ReplyError> {
    match (input, input.iter().take(LINE_BYTES_MAX).position(|&byte| byte == b'\n')) {
        (_, Some(end)) => Err(not_a_reply(&input[..end])),
        ([] | [b'-', ..], None) => Ok(None),
        ([b'$' | b'+' | b':', ..], None) if input.len() < LINE_BYTES_MAX => Ok(None),
        _ => Err(not_a_reply(input)),
    }
}

#[cold]
fn not_a_reply(bytes: &[u8]) -> ReplyError {
    let start = &bytes[..bytes.len().min(60)];
    ReplyError::NotAReply(start.escape_ascii().to_string())
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::LogIndex;

    use super::*;

    fn ordered(outcome: ReplyKind<'_>) -> Reply<'_> {
        Reply { id: None, outcome }
    }

    /// Checks that every prefix is incomplete, and that later bytes are not consumed.
    fn check<D: ReplyDecoder>(bytes: &[u8], expected: Reply<'_>) {
        for length in 0..bytes.len() {
            assert_eq!(D::decode(&bytes[..length]), Ok(None), "{length} of {}", bytes.len());
        }
        let followed = [bytes, bytes].concat();
        assert_eq!(D::decode(&followed), Ok(Some((expected, bytes.len()))));
    }

    #[test]
    fn text_replies() {
        check::<TextReplies>(b"OK\n", ordered(ReplyKind::Done));
        check::<TextReplies>(b"NOT_FOUND\n", ordered(ReplyKind::Absent));
        check::<TextReplies>(b"VALUE a b \n", ordered(ReplyKind::Value(b"a b ")));
        check::<TextReplies>(
            b"ERROR BUSY later\n",
            ordered(ReplyKind::Failed(Failure::Line(b"ERROR BUSY later"))),
        );
        std::assert_matches!(TextReplies::decode(b"+OK\r\n"), Err(ReplyError::NotAReply(_)));
    }

    #[test]
    fn resp_replies() {
        check::<RespReplies>(b"+OK\r\n", ordered(ReplyKind::Done));
        check::<RespReplies>(b"$-1\r\n", ordered(ReplyKind::Absent));
        check::<RespReplies>(b"$0\r\n\r\n", ordered(ReplyKind::Value(b"")));
        check::<RespReplies>(b"$5\r\na\r\nbc\r\n", ordered(ReplyKind::Value(b"a\r\nbc")));
        check::<RespReplies>(b":0\r\n", ordered(ReplyKind::Count(0)));
        check::<RespReplies>(b":1\r\n", ordered(ReplyKind::Count(1)));
        check::<RespReplies>(b"-ERR no\r\n", ordered(ReplyKind::Failed(Failure::Line(b"ERR no"))));
        check::<RespReplies>(
            b"-MISCONF some words that make the line long\r\n",
            ordered(ReplyKind::Failed(Failure::Line(
                b"MISCONF some words that make the line long",
            ))),
        );
        for garbage in [
            &b"OK\n"[..],
            b"!\r\n",
            b"$x\r\n",
            b":x\r\n",
            b"$12345678901\r\n",
            b"$1\r\nabcd",
            b"HTTP/1.1 400 Bad Request\r\n",
        ] {
            std::assert_matches!(RespReplies::decode(garbage), Err(ReplyError::NotAReply(_)));
        }
    }

    #[test]
    fn the_replies_to_several_commands_count_as_one() {
        struct Two;
        impl ReplyDecoder for Two {
            fn decode(input: &[u8]) -> Result<Option<(Reply<'_>, usize)>, ReplyError> {
                decode_sequence(input, 2)
            }
        }
        check::<Two>(b"$-1\r\n*3\r\n*1\r\n:-2\r\n$3\r\n\r\n-\r\n$-1\r\n", ordered(ReplyKind::Done));
        check::<Two>(b"+OK\r\n*-1\r\n", ordered(ReplyKind::Absent));
        let failed = ReplyKind::Failed(Failure::Line(b"ERR a"));
        check::<Two>(b"*2\r\n-ERR a\r\n-ERR b\r\n*0\r\n", ordered(failed));
        for garbage in [&b"OK\n"[..], b"*x\r\n", b"$1\r\nabcd"] {
            std::assert_matches!(Two::decode(garbage), Err(ReplyError::NotAReply(_)));
        }
    }

    fn frame(id: u32, response: Response<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        binary::encode_response(&mut bytes, id, &response);
        bytes
    }

    #[test]
    fn binary_replies() {
        let version = LogIndex(9);
        for (response, outcome) in [
            (Response::Value { version, value: b"v" }, ReplyKind::Value(b"v")),
            (Response::Written { version }, ReplyKind::Done),
            (Response::NotFound, ReplyKind::Absent),
            (Response::Deleted { version, count: 1 }, ReplyKind::Done),
            (Response::Deleted { version, count: 0 }, ReplyKind::Absent),
            (
                Response::Error { code: ErrorCode::Busy, message: "later" },
                ReplyKind::Failed(Failure::Code(ErrorCode::Busy, "later")),
            ),
        ] {
            check::<BinaryReplies>(&frame(7, response), Reply { id: Some(7), outcome });
        }
        let mut damaged = frame(7, Response::NotFound);
        damaged[9] ^= 1;
        assert_eq!(BinaryReplies::decode(&damaged), Err(ReplyError::Frame(FrameError::Checksum)));
        let leave = frame(
            CONNECTION_ID,
            Response::Error { code: ErrorCode::BadRequest, message: "no frame" },
        );
        assert_eq!(
            BinaryReplies::decode(&leave),
            Err(ReplyError::Closed("BAD_REQUEST no frame".into()))
        );
    }
}
