//! HTTP responses and their common headers.

use std::fmt;

use jiff::Timestamp;

use crate::body::Framing;
use crate::request::{Refused, Request};

/// Allows only a page's own files, forbids framing, and disables the DOM functions that parse HTML.
const PAGE_HEADERS: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; \
    style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'\r\nX-Frame-Options: DENY\r\n";

/// A response that is not yet encoded.
#[derive(Debug)]
pub struct Response {
    /// Such as `200 OK`.
    pub status: &'static str,
    /// The `Content-Type`.
    pub content_type: &'static str,
    /// Extra header lines, each ending in CRLF.
    pub extra_headers: String,
    /// The body.
    pub body: String,
}

impl Response {
    /// Creates a plain text response.
    pub fn text(status: &'static str, body: impl Into<String>) -> Response {
        let content_type = "text/plain; charset=utf-8";
        Response { status, content_type, extra_headers: String::new(), body: body.into() }
    }

    /// Creates a JSON response.
    pub fn json(status: &'static str, value: &serde_json::Value) -> Response {
        Response { content_type: "application/json", ..Response::text(status, value.to_string()) }
    }

    /// Creates the response with a file of a web page. The name's extension determines the type.
    pub fn file(name: &str, text: impl Into<String>) -> Response {
        let content_type = match name.rsplit('.').next() {
            Some("css") => "text/css; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/html; charset=utf-8",
        };
        let extra_headers = PAGE_HEADERS.to_owned();
        Response { status: "200 OK", content_type, extra_headers, body: text.into() }
    }

    /// Creates the response to a refused request.
    pub fn refusal(refused: Refused) -> Response {
        match refused {
            Refused::BadRequest(why) => Response::text("400 Bad Request", format!("{why}\n")),
            Refused::Method => {
                let body = "method not allowed; use GET or HEAD\n";
                let mut response = Response::text("405 Method Not Allowed", body);
                response.extra_headers.push_str("Allow: GET, HEAD\r\n");
                response
            }
            Refused::Body => Response::text(
                "413 Content Too Large",
                "the request body is too long for this path, or has no Content-Length\n",
            ),
            Refused::TooLarge => Response::text(
                "431 Request Header Fields Too Large",
                "the request headers exceed 16 KiB or 100 lines\n",
            ),
        }
    }

    /// Encodes the response to `request`. Without a request, it announces that the connection
    /// closes.
    ///
    /// The headers forbid caching, since the data is soon stale, and cross-origin use.
    pub fn print(&self, request: Option<&Request>, out: &mut Vec<u8>) {
        let keeps_alive = request.is_some_and(|request| request.keeps_alive);
        let headers = format!(
            "Date: {}\r\nCache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\
             Cross-Origin-Resource-Policy: same-origin\r\nReferrer-Policy: no-referrer\r\n\
             {}Connection: {}\r\n",
            date(Timestamp::now()),
            self.extra_headers,
            if keeps_alive { "keep-alive" } else { "close" }
        );
        Framing::Length(self.body.len()).put_head(self.status, self.content_type, headers, out);
        if request.is_none_or(|request| request.method != "HEAD") {
            out.extend_from_slice(self.body.as_bytes());
        }
    }
}

fn date(at: Timestamp) -> impl fmt::Display {
    at.strftime("%a, %d %b %Y %H:%M:%S GMT")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_have_the_http_format() {
        let date = |unix_s| date(Timestamp::from_second(unix_s).unwrap()).to_string();
        assert_eq!(date(0), "Thu, 01 Jan 1970 00:00:00 GMT");
        assert_eq!(date(784_111_777), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(date(951_782_399), "Mon, 28 Feb 2000 23:59:59 GMT");
        assert_eq!(date(951_782_400), "Tue, 29 Feb 2000 00:00:00 GMT");
        assert_eq!(date(1_735_689_599), "Tue, 31 Dec 2024 23:59:59 GMT");
    }

    #[test]
    fn a_head_response_has_the_length_of_the_body() {
        let (request, _) = Request::parse(b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap().unwrap();
        let mut out = Vec::new();
        Response::text("200 OK", "ok\n").print(Some(&request), &mut out);
        let text = String::from_utf8(out).unwrap();
        assert!(text.contains("\r\nContent-Length: 3\r\n"), "{text}");
        assert!(text.ends_with("\r\nConnection: keep-alive\r\n\r\n"), "{text}");
    }
}
