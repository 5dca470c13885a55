//! Sends consistent reads to Consul's HTTP API, one at a time.

use std::fmt::Display;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use kvorum_http::ResponseHead;
use kvorum_tls::Stream;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::stream;
use crate::redis::{Endpoint, Error};

const SILENCE_MAX: Duration = Duration::from_secs(60);
const HEAD_BYTES_MAX: u64 = 64 << 10;

/// The part of an error's body that is read.
const CAUSE_BYTES_MAX: u64 = 1024;

/// The ids of the built-in policies `global-management` and `global-read-only`.
const GLOBAL_POLICIES: [&str; 2] =
    ["00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"];

const NEEDS_TOKEN: &str = "set CONSUL_HTTP_TOKEN or --remote-password-file to a token with only \
    the policy global-management or global-read-only, or import the file of `consul kv export`";

pub(super) struct Source<'a> {
    endpoint: &'a Endpoint,
    token: Option<&'a str>,
}

/// A response whose body is not read yet.
pub(super) struct Response {
    pub(super) status: u16,
    /// `X-Consul-Index`.
    pub(super) index: Option<Vec<u8>>,
    is_filtered: bool,
    body: BufReader<Stream<TcpStream>>,
}

pub(super) fn escaped(name: &str) -> impl Display {
    utf8_percent_encode(name, NON_ALPHANUMERIC)
}

impl<'a> Source<'a> {
    /// Checks that the token may read everything. Consul omits all else from its responses, and
    /// reports that only since release 1.11, and never to anonymous clients.
    pub(super) fn connect(endpoint: &'a Endpoint) -> Result<Source<'a>, Error> {
        let token = endpoint.login.as_ref().map(|it| it.password()).filter(|it| !it.is_empty());
        if token.is_some_and(|token| token.contains(char::is_control)) {
            return Err(Error::fatal("Consul's token has a control character; remove it"));
        }
        let source = Source { endpoint, token };
        let response = source.send("GET", "acl/token/self?", "")?;
        // Consul returns this status only if ACLs are disabled.
        if response.status != 401 {
            let token: Value = source.value(source.accept(response)?)?;
            let list = |name| token[name].as_array().map_or(&[][..], Vec::as_slice);
            let is_global = |it: &Value| GLOBAL_POLICIES.iter().any(|id| it["ID"] == *id);
            let policies = list("Policies");
            // Any other policy or role may have a rule that denies access.
            if policies.is_empty() || !policies.iter().all(is_global) || !list("Roles").is_empty() {
                return Err(source.error(format!("may hide data from this token; {NEEDS_TOKEN}")));
            }
        }
        Ok(source)
    }

    /// Sends a request to a path that ends with `?` or `&`.
    pub(super) fn send(&self, method: &str, path: &str, body: &str) -> Result<Response, Error> {
        let response = self.exchange(method, path, body).map_err(|error| {
            self.error(format!("did not respond: {error}; {}", self.address_remedy()))
        })?;
        match response.is_filtered {
            true => Err(self.error(format!("hides data from this token; {NEEDS_TOKEN}"))),
            false => Ok(response),
        }
    }

    fn exchange(&self, method: &str, path: &str, body: &str) -> io::Result<Response> {
        let (host, length) = (&self.endpoint.address, body.len());
        let mut stream = self.endpoint.open(host)?;
        stream.socket().set_read_timeout(Some(SILENCE_MAX))?;
        let token = self.token.map(|it| format!("X-Consul-Token: {it}\r\n")).unwrap_or_default();
        // A response to HTTP/1.0 has no chunks. Its JSON shows whether it is complete.
        let request = format!(
            "{method} /v1/{path}consistent HTTP/1.0\r\nHost: {host}\r\n{token}\
             Content-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes())?;
        stream.flush()?;
        let (mut input, mut head) = (BufReader::new(stream).take(HEAD_BYTES_MAX), Vec::new());
        while input.read_until(b'\n', &mut head)? > 0 {
            if let Some((head, _)) = ResponseHead::parse(&head)? {
                return Ok(Response {
                    status: head.status,
                    index: head.header("X-Consul-Index").map(Vec::from),
                    is_filtered: head.header("X-Consul-Results-Filtered-By-ACLs") == Some("true"),
                    body: input.into_inner(),
                });
            }
        }
        Err(io::Error::other("the connection closed"))
    }

    /// Fails unless the status is 200.
    pub(super) fn accept(&self, response: Response) -> Result<Response, Error> {
        let remedy = match response.status {
            200 => return Ok(response),
            403 => NEEDS_TOKEN,
            429 | 500.. => "try again when it is healthy",
            _ => self.address_remedy(),
        };
        let mut cause = Vec::new();
        // The status suffices if the body is cut off.
        _ = response.body.take(CAUSE_BYTES_MAX).read_to_end(&mut cause);
        let (status, cause) = (response.status, cause.trim_ascii().escape_ascii());
        Err(self.error(format!("returned status {status}: {cause}; {remedy}")))
    }

    /// Sends a GET that must succeed.
    pub(super) fn get(&self, path: &str) -> Result<Response, Error> {
        self.accept(self.send("GET", &format!("{path}?"), "")?)
    }

    pub(super) fn value<T: DeserializeOwned>(&self, response: Response) -> Result<T, Error> {
        stream::value(response.body).map_err(|error| self.invalid(error))
    }

    pub(super) fn elements<T: DeserializeOwned>(
        &self,
        response: Response,
    ) -> impl Iterator<Item = Result<T, Error>> {
        stream::elements(response.body).map(|it| it.map_err(|error| self.invalid(error)))
    }

    pub(super) fn invalid(&self, cause: impl Display) -> Error {
        self.error(format!("sent an unusable response: {cause}; nothing was imported, try again"))
    }

    fn address_remedy(&self) -> &'static str {
        match self.endpoint.tls {
            Some(_) => "check the address, and whether it needs consul://",
            None => "check the address, and whether it needs consuls://",
        }
    }

    /// Returns an error without the token, which a response may repeat.
    fn error(&self, cause: String) -> Error {
        let cause = self.token.map(|token| cause.replace(token, "(token)")).unwrap_or(cause);
        Error::fatal(format!("Consul at {} {cause}", self.endpoint.address))
    }
}
