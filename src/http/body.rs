//! Delimits the bodies of requests and responses.

use std::fmt::Display;
use std::io::Write as _;

use crate::request::{MALFORMED, Refused, Request};

/// The longest line of a chunk's size or of a trailer.
const LINE_BYTES_MAX: usize = 1 << 10;

const MEMORY: &str = "writing to a Vec cannot fail";

/// Decodes a body as it arrives.
#[derive(Debug)]
pub struct Body(Part);

/// The part of a body that the next input belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Data { left: usize, is_chunk: bool },
    ChunkSize,
    ChunkEnd,
    Trailers,
    Complete,
}

impl Body {
    /// Starts after the head of a request.
    #[must_use]
    pub fn of(head: &Request) -> Body {
        Body::new(if head.is_chunked { Framing::Chunks } else { Framing::Length(head.body_bytes) })
    }

    /// Starts after any head.
    #[must_use]
    pub fn new(framing: Framing) -> Body {
        Body(match framing {
            Framing::Length(left) => Part::Data { left, is_chunk: false },
            Framing::Chunks => Part::ChunkSize,
            Framing::Close => Part::Data { left: usize::MAX, is_chunk: false },
        })
    }

    /// Whether the whole body is consumed.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.0 == Part::Complete
    }

    /// Consumes the available part of the body, and passes its content to `take`.
    ///
    /// # Errors
    /// A chunk is malformed.
    pub fn decode(
        &mut self,
        input: &mut &[u8],
        mut take: impl FnMut(&[u8]),
    ) -> Result<(), Refused> {
        loop {
            self.0 = match self.0 {
                Part::Complete => return Ok(()),
                Part::Data { left: 0, is_chunk: true } => Part::ChunkEnd,
                Part::Data { left: 0, is_chunk: false } => Part::Complete,
                Part::Data { .. } if input.is_empty() => return Ok(()),
                Part::Data { left, is_chunk } => {
                    let data;
                    (data, *input) = input.split_at(left.min(input.len()));
                    take(data);
                    Part::Data { left: left - data.len(), is_chunk }
                }
                expected => match (expected, take_line(input)?) {
                    (_, None) => return Ok(()),
                    (Part::ChunkSize, Some(line)) => match parse_chunk_size(line) {
                        Some(0) => Part::Trailers,
                        size => Part::Data { left: size.ok_or(MALFORMED)?, is_chunk: true },
                    },
                    (Part::ChunkEnd, Some([])) => Part::ChunkSize,
                    (Part::Trailers, Some([])) => Part::Complete,
                    (Part::Trailers, Some(_)) => Part::Trailers,
                    _ => return Err(MALFORMED),
                },
            };
        }
    }
}

/// Consumes a line if it is complete, and returns it without its end.
fn take_line<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Refused> {
    let Some(end) = memchr::memchr(b'\n', &input[..input.len().min(LINE_BYTES_MAX)]) else {
        return if input.len() < LINE_BYTES_MAX { Ok(None) } else { Err(MALFORMED) };
    };
    let line = input[..end].strip_suffix(b"\r").ok_or(MALFORMED)?;
    *input = &input[end + 1..];
    Ok(Some(line))
}

fn parse_chunk_size(line: &[u8]) -> Option<usize> {
    let digits = line.split(|byte| *byte == b';').next()?.trim_ascii_end();
    let digits = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?;
    usize::from_str_radix(digits, 16).ok()
}

/// The way in which a client finds the end of a response.
#[derive(Clone, Copy, Debug)]
pub enum Framing {
    /// The body has this many bytes.
    Length(usize),
    /// The body consists of chunks, and ends with an empty one.
    Chunks,
    /// The body ends with the connection, for HTTP/1.0.
    Close,
}

impl Framing {
    /// Appends the head of a response. Each of the further `headers` ends with CRLF.
    pub fn put_head(
        self,
        status: impl Display,
        content_type: &str,
        headers: impl Display,
        out: &mut Vec<u8>,
    ) {
        write!(out, "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\n").expect(MEMORY);
        match self {
            Framing::Length(length) => write!(out, "Content-Length: {length}\r\n").expect(MEMORY),
            Framing::Chunks => out.extend_from_slice(b"Transfer-Encoding: chunked\r\n"),
            Framing::Close => {}
        }
        write!(out, "{headers}\r\n").expect(MEMORY);
    }

    /// Appends a part of the body.
    pub fn put_part(self, bytes: &[u8], out: &mut Vec<u8>) {
        let Framing::Chunks = self else { return out.extend_from_slice(bytes) };
        write!(out, "{:x}\r\n", bytes.len()).expect(MEMORY);
        out.extend_from_slice(bytes);
        out.extend_from_slice(b"\r\n");
    }
}
