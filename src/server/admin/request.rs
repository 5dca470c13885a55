//! Parses HTTP request heads. Only GET and HEAD without a body are accepted.

use httparse::{EMPTY_HEADER, Status};

/// The longest head. A browser sends the cookies of all ports of a host.
pub const HEAD_BYTES_MAX: usize = 16 << 10;

const HEADERS_MAX: usize = 100;

/// A parsed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The target before the `?`.
    pub path: String,
    /// The target after the `?`.
    pub query: String,
    /// Whether the method is HEAD.
    pub is_head: bool,
    /// Another request may follow on the same connection.
    pub keeps_alive: bool,
}

/// Why a request is refused. The connection closes after the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// 400.
    BadRequest(&'static str),
    /// 405.
    Method,
    /// 413.
    Body,
    /// 431.
    TooLarge,
}

/// Parses the head at the front of `input`, and returns it with its length. `None` if it is
/// incomplete.
///
/// # Errors
/// The request is malformed or unsupported.
pub fn parse(input: &[u8]) -> Result<Option<(Request, usize)>, Refused> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut headers);
    let length = match head.parse(input) {
        Ok(Status::Complete(length)) if length <= HEAD_BYTES_MAX => length,
        Ok(Status::Partial) if input.len() <= HEAD_BYTES_MAX => return Ok(None),
        Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(Refused::TooLarge),
        Err(_) => return Err(Refused::BadRequest("malformed HTTP request")),
    };
    let is_head = match head.method {
        Some("GET") => false,
        Some("HEAD") => true,
        _ => return Err(Refused::Method),
    };
    let is_http_1_1 = head.version == Some(1);
    let (mut keeps_alive, mut hosts) = (is_http_1_1, 0);
    for header in head.headers.iter() {
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        if is("host") {
            hosts += 1;
        } else if is("transfer-encoding") || is("content-length") && header.value != b"0" {
            return Err(Refused::Body);
        } else if is("connection") {
            let words = header.value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
            for word in words {
                keeps_alive &= !word.eq_ignore_ascii_case(b"close");
                keeps_alive |= !is_http_1_1 && word.eq_ignore_ascii_case(b"keep-alive");
            }
        }
    }
    if hosts > 1 || is_http_1_1 && hosts == 0 {
        return Err(Refused::BadRequest("HTTP/1.1 requires exactly one Host header"));
    }
    let target = path_of(head.path.unwrap_or_default());
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (path, query) = (path.to_owned(), query.to_owned());
    Ok(Some((Request { path, query, is_head, keeps_alive }, length)))
}

/// Strips the scheme and host, which proxies may include.
fn path_of(target: &str) -> &str {
    match target.split_once("://") {
        Some(("http" | "https", rest)) => rest.find('/').map_or("/", |at| &rest[at..]),
        _ => target,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Option<(Request, usize)>, Refused> {
        parse(text.as_bytes())
    }

    #[test]
    fn a_head_is_parsed_once_it_is_complete() {
        let text = "GET /readyz?verbose HTTP/1.1\r\nHost: a:1\r\n\r\n";
        for end in 0..text.len() {
            assert_eq!(parsed(&text[..end]), Ok(None), "{end}");
        }
        let (request, length) = parsed(&format!("{text}GET /")).unwrap().unwrap();
        assert_eq!((request.path.as_str(), request.query.as_str()), ("/readyz", "verbose"));
        assert_eq!((request.keeps_alive, request.is_head, length), (true, false, text.len()));
    }

    #[test]
    fn keep_alive_depends_on_version_and_header() {
        let keeps = |text: &str| parsed(text).unwrap().unwrap().0.keeps_alive;
        assert!(!keeps("HEAD / HTTP/1.0\r\n\r\n"));
        assert!(keeps("GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n"));
        assert!(!keeps("GET / HTTP/1.1\r\nHost: a\r\nConnection: te, close\r\n\r\n"));
    }

    #[test]
    fn unsupported_requests_are_refused() {
        let refused = |text: &str| parsed(text).unwrap_err();
        assert_eq!(refused("POST / HTTP/1.1\r\nHost: a\r\n\r\n"), Refused::Method);
        let body = "GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n";
        assert_eq!(refused(body), Refused::Body);
        assert!(matches!(refused("GET / HTTP/1.1\r\n\r\n"), Refused::BadRequest(_)));
        assert!(matches!(refused("\x16\x03\x01\x02"), Refused::BadRequest(_)));
        let long = format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: {}", "a".repeat(HEAD_BYTES_MAX));
        assert_eq!(refused(&long), Refused::TooLarge);
        let many = "A: b\r\n".repeat(HEADERS_MAX + 1);
        assert_eq!(refused(&format!("GET / HTTP/1.0\r\n{many}\r\n")), Refused::TooLarge);
    }

    #[test]
    fn a_proxy_may_send_an_absolute_url() {
        assert_eq!(path_of("http://node:8080/metrics?a"), "/metrics?a");
        assert_eq!(path_of("http://node:8080"), "/");
        assert_eq!(path_of("/a://b"), "/a://b");
    }
}
