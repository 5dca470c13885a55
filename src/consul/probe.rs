//! The request of a check, the meaning of its response, and the outputs in Consul's words.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::Uri;
use kvorum_http::{Body, HEAD_BYTES_MAX, ResponseHead};
use kvorum_protocol::limits::CONSUL_OUTPUT_BYTES_MAX;
use kvorum_state::consul::{Probe, Status};
use percent_encoding::percent_decode_str;

use crate::grpc;
use crate::target::Target;

/// The rest of a longer response is not read.
pub const RESPONSE_BYTES_MAX: usize = HEAD_BYTES_MAX as usize + CONSUL_OUTPUT_BYTES_MAX;

const REDIRECTS_MAX: u8 = 10;

/// The headers that a definition cannot replace.
const FRAMING_HEADERS: [&str; 3] = ["Connection", "Content-Length", "Transfer-Encoding"];

/// The result of an attempt.
#[derive(Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The status.
    pub status: Status,
    /// Its details, without the credentials of the URL.
    pub output: String,
}

/// The consequence of the bytes received so far.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// The response is incomplete.
    Pending,
    /// The attempt continues with a connection to its new target.
    Redirected,
    /// The attempt has ended.
    Done(Verdict),
}

/// The protocol state of one attempt, across its redirects.
pub struct Dialogue {
    /// The definition.
    pub probe: Arc<Probe>,
    /// The current destination.
    pub target: Target,
    authorization: Option<String>,
    redirects: u8,
    /// Whether a redirect has turned the request into a GET without a body.
    is_rewritten: bool,
}

/// Returns the credentials of a URL, and its host with the port.
fn split_authority(url: &Uri) -> (&str, &str) {
    let authority = url.authority().map_or("", |it| it.as_str());
    authority.rsplit_once('@').unwrap_or(("", authority))
}

fn origin(url: &Uri) -> String {
    format!("{}://{}", url.scheme_str().unwrap_or_default(), split_authority(url).1)
}

fn resource(url: &Uri) -> String {
    url.query().map_or_else(|| url.path().into(), |query| format!("{}?{query}", url.path()))
}

/// Resolves a `Location` against the URL of its request. Dot segments are left to the server.
fn join(base: &Uri, location: &str) -> String {
    let (origin, path) = (origin(base), base.path());
    match location.as_bytes() {
        [b'/', b'/', ..] => format!("{}:{location}", base.scheme_str().unwrap_or_default()),
        [b'/', ..] => origin + location,
        [b'?', ..] => origin + path + location,
        _ if location.matches([':', '/', '?']).next() == Some(":") => location.into(),
        _ => origin + path.trim_end_matches(|it| it != '/') + location,
    }
}

fn has_name(line: &str, name: &str) -> bool {
    line.split_once(':').is_some_and(|(own, _)| own.eq_ignore_ascii_case(name))
}

impl Dialogue {
    /// Returns `None` if the target is malformed.
    #[must_use]
    pub fn new(probe: Arc<Probe>) -> Option<Dialogue> {
        let target = Target::of(&probe)?;
        let credentials = target.url.as_ref().map(|url| split_authority(url).0);
        let authorization = credentials.filter(|it| !it.is_empty()).map(|text| {
            let pair = percent_decode_str(text).chain((!text.contains(':')).then_some(b':'));
            format!("Basic {}", BASE64_STANDARD.encode(Vec::from_iter(pair)))
        });
        Some(Dialogue { probe, target, authorization, redirects: 0, is_rewritten: false })
    }

    /// Returns the name that the certificate must have, if the target uses TLS.
    #[must_use]
    pub fn server_name(&self) -> Option<&str> {
        let name = Some(&self.probe.server_name).filter(|it| !it.is_empty());
        let is_secure = self
            .target
            .url
            .as_ref()
            .map_or(self.probe.uses_tls, |it| it.scheme_str() == Some("https"));
        is_secure.then_some(name.unwrap_or(&self.target.host))
    }

    fn method(&self) -> &str {
        if self.is_rewritten { "GET" } else { &self.probe.method }
    }

    /// Returns the request for the current target. That of a TCP check is empty.
    #[must_use]
    pub fn request(&self) -> Vec<u8> {
        if self.probe.is_grpc {
            return grpc::request(&self.probe.target, self.probe.uses_tls);
        }
        let Some(url) = &self.target.url else { return Vec::new() };
        let body = if self.is_rewritten { "" } else { &self.probe.body };
        let has_length = !body.is_empty() || !matches!(self.method(), "GET" | "HEAD");
        let length = has_length.then(|| body.len().to_string());
        let mut lines = self.probe.headers.clone();
        lines.retain(|line| !FRAMING_HEADERS.iter().any(|name| has_name(line, name)));
        for (name, default) in [
            ("Host", Some(split_authority(url).1)),
            ("User-Agent", Some("Consul Health Check")),
            ("Accept", Some("text/plain, text/*, */*")),
            ("Authorization", self.authorization.as_deref()),
            ("Content-Length", length.as_deref()),
            ("Connection", Some("close")),
        ] {
            if !lines.iter().any(|line| has_name(line, name)) {
                lines.extend(default.map(|value| format!("{name}: {value}")));
            }
        }
        let (method, resource, headers) = (self.method(), resource(url), lines.join("\r\n"));
        format!("{method} {resource} HTTP/1.1\r\n{headers}\r\n\r\n{body}").into()
    }

    /// Judges all `input` of an established connection. `end` is the reason why no more follows. As
    /// in Consul, a complete head decides the status even if the body is cut off.
    pub fn receive(&mut self, mut input: &[u8], end: Option<&str>) -> Progress {
        if self.probe.is_grpc {
            let (status, result) = match grpc::judge(input).or(end.map(Err)) {
                None => return Progress::Pending,
                Some(Ok(())) => (Status::Passing, "success"),
                Some(Err(cause)) => (Status::Critical, cause),
            };
            let output = format!("gRPC check {}: {result}", self.probe.target);
            return Progress::Done(Verdict { status, output });
        }
        let Some(url) = self.target.url.clone() else {
            let output = format!("TCP connect {}: Success", self.probe.target);
            return Progress::Done(Verdict { status: Status::Passing, output });
        };
        loop {
            let head;
            (head, input) = match (ResponseHead::parse(input), end) {
                (Ok(Some(parsed)), _) => parsed,
                (Ok(None), None) => return Progress::Pending,
                (Ok(None), Some(cause)) => return Progress::Done(self.failure(cause)),
                (Err(_), _) => return Progress::Done(self.failure("malformed HTTP response")),
            };
            match (head.status, head.header("location")) {
                (100 | 102..200, _) => {}
                (code @ (301..=303 | 307 | 308), Some(location))
                    if !self.probe.ignores_redirects =>
                {
                    return self.redirect(code, &join(&url, location));
                }
                _ => return self.judge(&url, &head, input, end.is_some()),
            }
        }
    }

    fn redirect(&mut self, code: u16, url: &str) -> Progress {
        let is_same_host = |it: &Target| it.host.eq_ignore_ascii_case(&self.target.host);
        let Some(target) = Target::of_url(url).filter(is_same_host) else {
            let cause = "a redirect to another host is not followed; register the final URL";
            return Progress::Done(self.failure(cause));
        };
        self.redirects += 1;
        if self.redirects >= REDIRECTS_MAX {
            let cause = format!("stopped after {REDIRECTS_MAX} redirects");
            return Progress::Done(self.failure(&cause));
        }
        self.is_rewritten |= code <= 303 && self.method() != "HEAD";
        self.target = target;
        Progress::Redirected
    }

    fn judge(
        &self,
        url: &Uri,
        head: &ResponseHead<'_>,
        mut input: &[u8],
        is_all: bool,
    ) -> Progress {
        let (code, reason) = (head.status, head.reason);
        let mut body = Body::new(head.framing(self.method()));
        let mut text = Vec::new();
        let is_valid = body.decode(&mut input, |part| text.extend_from_slice(part)).is_ok();
        if is_valid && !is_all && !body.is_complete() && text.len() < CONSUL_OUTPUT_BYTES_MAX {
            return Progress::Pending;
        }
        text.truncate(CONSUL_OUTPUT_BYTES_MAX);
        let status = match code {
            200..300 => Status::Passing,
            429 => Status::Warning,
            _ => Status::Critical,
        };
        let (url, text) = (origin(url) + &resource(url), String::from_utf8_lossy(&text));
        let output = format!("HTTP {} {url}: {code} {reason} Output: {text}", self.method());
        Progress::Done(Verdict { status, output })
    }

    /// Returns the result of an attempt without a usable response.
    #[must_use]
    pub fn failure(&self, cause: &str) -> Verdict {
        let (first, rest) = self.method().split_at_checked(1).unwrap_or_default();
        let output = match self.target.url.as_ref().map(|url| origin(url) + &resource(url)) {
            Some(url) => format!("{first}{} \"{url}\": {cause}", rest.to_lowercase()),
            None => cause.into(),
        };
        Verdict { status: Status::Critical, output }
    }
}
