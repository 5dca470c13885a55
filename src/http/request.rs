//! Parses HTTP request heads.

use std::mem::MaybeUninit;

use httparse::Status;

/// The longest head. A browser sends the cookies of all ports of a host.
pub const HEAD_BYTES_MAX: u16 = 16 << 10;

const HEADERS_MAX: usize = 100;

pub const MALFORMED: Refused = Refused::BadRequest("malformed HTTP request");

/// A parsed request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The method, such as `GET`.
    pub method: String,
    /// The target before the `?`.
    pub path: String,
    /// The target after the `?`.
    pub query: String,
    /// The headers, with lowercase names.
    pub headers: Vec<(String, String)>,
    /// Whether the client speaks HTTP/1.0, which has no chunks.
    pub is_http_1_0: bool,
    /// Another request may follow on the same connection.
    pub keeps_alive: bool,
    /// The `Content-Length`.
    pub body_bytes: usize,
    /// Whether the body consists of chunks instead.
    pub is_chunked: bool,
    /// The body, once it has arrived.
    pub body: Vec<u8>,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
}

impl Request {
    /// Parses the head at the front of `input`, and returns it with its length. `None` if it is
    /// incomplete.
    ///
    /// # Errors
    /// The request is malformed, or the length of its body is ambiguous.
    pub fn parse(input: &[u8]) -> Result<Option<(Request, usize)>, Refused> {
        let mut headers = [MaybeUninit::uninit(); HEADERS_MAX];
        let mut head = httparse::Request::new(&mut []);
        let length = match head.parse_with_uninit_headers(input, &mut headers) {
            Ok(Status::Complete(length)) if length <= usize::from(HEAD_BYTES_MAX) => length,
            Ok(Status::Partial) if input.len() < usize::from(HEAD_BYTES_MAX) => return Ok(None),
            Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(Refused::TooLarge),
            Err(_) => return Err(MALFORMED),
        };
        let target = path_of(head.path.unwrap_or_default());
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let headers = head.headers.iter().map(|header| {
            (header.name.to_ascii_lowercase(), String::from_utf8_lossy(header.value).into_owned())
        });
        let mut request = Request {
            method: head.method.unwrap_or_default().to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
            headers: headers.collect(),
            is_http_1_0: head.version == Some(0),
            ..Request::default()
        };
        request.keeps_alive = !request.lists("connection", "close")
            && (!request.is_http_1_0 || request.lists("connection", "keep-alive"));
        request.is_chunked = request.header("transfer-encoding").is_some();
        request.body_bytes = body_bytes(&request)?;
        Ok(Some((request, length)))
    }

    /// Checks the further requirements of the threaded server.
    pub(crate) fn check_host_and_length(&self) -> Result<(), Refused> {
        let hosts = self.all("host").count();
        if hosts > 1 || !self.is_http_1_0 && hosts == 0 {
            return Err(Refused::BadRequest("HTTP/1.1 requires exactly one Host header"));
        }
        if self.is_chunked { Err(Refused::Body) } else { Ok(()) }
    }

    /// Whether the comma-separated values of a header include `option`.
    pub fn lists(&self, name: &str, option: &str) -> bool {
        let mut options = self.all(name).flat_map(|value| value.split(','));
        options.any(|word| word.trim().eq_ignore_ascii_case(option))
    }

    /// Returns the first header with this lowercase name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.headers.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// Whether the method is GET or HEAD.
    pub fn is_read(&self) -> bool {
        matches!(self.method.as_str(), "GET" | "HEAD")
    }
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

/// Returns the length of the body. An ambiguous length would allow request smuggling.
fn body_bytes(request: &Request) -> Result<usize, Refused> {
    match request.all("transfer-encoding").collect::<Vec<_>>()[..] {
        [] => {}
        [only]
            if only.eq_ignore_ascii_case("chunked")
                && request.header("content-length").is_none() => {}
        _ => return Err(Refused::Body),
    }
    match request.all("content-length").collect::<Vec<_>>()[..] {
        [] => Ok(0),
        [digits] if digits.bytes().all(|digit| digit.is_ascii_digit()) => {
            digits.parse().map_err(|_| Refused::Body)
        }
        _ => Err(Refused::BadRequest("invalid Content-Length")),
    }
}

/// Strips the scheme and host, which proxies may include.
fn path_of(target: &str) -> &str {
    match target.strip_prefix("http://").or(target.strip_prefix("https://")) {
        Some(rest) => rest.find('/').map_or("/", |at| &rest[at..]),
        None => target,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Option<(Request, usize)>, Refused> {
        let parsed = Request::parse(text.as_bytes())?;
        parsed.iter().try_for_each(|(head, _)| head.check_host_and_length()).map(|()| parsed)
    }

    #[test]
    fn a_head_is_parsed_once_it_is_complete() {
        let text = "GET /readyz?verbose HTTP/1.1\r\nHost: a:1\r\n\r\n";
        for end in 0..text.len() {
            assert_eq!(parsed(&text[..end]), Ok(None), "{end}");
        }
        let (request, length) = parsed(&format!("{text}GET /")).unwrap().unwrap();
        assert_eq!((request.path.as_str(), request.query.as_str()), ("/readyz", "verbose"));
        assert_eq!(
            (request.keeps_alive, request.header("host"), length),
            (true, Some("a:1"), text.len())
        );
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
        let post = |headers: &str| refused(&format!("POST / HTTP/1.0\r\n{headers}\r\n\r\n"));
        assert_eq!(post("Transfer-Encoding: chunked"), Refused::Body);
        assert_eq!(post("Content-Length: 99999999999999999999"), Refused::Body);
        for ambiguous in ["Content-Length: +5", "Content-Length: 5\r\nContent-Length: 6"] {
            std::assert_matches!(post(ambiguous), Refused::BadRequest(_));
        }
        std::assert_matches!(refused("GET / HTTP/1.1\r\n\r\n"), Refused::BadRequest(_));
        std::assert_matches!(refused("\x16\x03\x01\x02"), Refused::BadRequest(_));
        let long =
            format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: {}", "a".repeat(HEAD_BYTES_MAX.into()));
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
