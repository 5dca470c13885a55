//! Parses the responses of other servers.

use std::io;

use crate::Framing;

const HEADERS_MAX: usize = 256;

/// The status line and the headers of a received response.
#[derive(Debug)]
pub struct ResponseHead<'a> {
    /// The status code.
    pub status: u16,
    /// The text after the status code.
    pub reason: &'a str,
    headers: Vec<httparse::Header<'a>>,
}

impl<'a> ResponseHead<'a> {
    /// Returns the head at the start of `input` and the bytes after it, or `None` if it is
    /// incomplete.
    ///
    /// # Errors
    /// The input is not an HTTP response.
    pub fn parse(input: &'a [u8]) -> io::Result<Option<(ResponseHead<'a>, &'a [u8])>> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let httparse::Status::Complete(length) = head.parse(input).map_err(io::Error::other)?
        else {
            return Ok(None);
        };
        let (status, reason) = head.code.zip(head.reason).unwrap_or_default();
        let head = ResponseHead { status, reason, headers: head.headers.to_vec() };
        Ok(Some((head, &input[length..])))
    }

    /// Returns the first value of a header, if it is text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&'a str> {
        let header = self.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name))?;
        str::from_utf8(header.value).ok()
    }

    /// Returns how the body ends, in the response to a request with this method.
    #[must_use]
    pub fn framing(&self, method: &str) -> Framing {
        match self.header("content-length").map(str::parse) {
            _ if method == "HEAD" || matches!(self.status, 101 | 204 | 304) => Framing::Length(0),
            _ if self.header("transfer-encoding").is_some() => Framing::Chunks,
            Some(Ok(length)) => Framing::Length(length),
            _ => Framing::Close,
        }
    }
}
