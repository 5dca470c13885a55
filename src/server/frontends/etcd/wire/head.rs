//! Interprets the head of a request, for both versions of HTTP.

use std::time::Duration;

use http::StatusCode;

use super::Encoding;
use crate::frontends::etcd::methods::{Method, unimplemented};
use crate::frontends::etcd::status::Status;

/// The prefixes of the gateway's paths. Old clients use those of etcd 3.2 and 3.3.
const API_VERSIONS: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// The gateway's services, whose unsupported methods are UNIMPLEMENTED instead of not found.
const SERVICES: [&str; 3] = ["auth/", "cluster/", "maintenance/"];

/// The target of a request.
#[derive(Debug)]
pub enum Route {
    Call(Method),
    Unimplemented(Status),
    /// `/version`.
    Version,
    /// `/metrics`.
    Metrics,
    /// `/health`, `/livez` or `/readyz`.
    Probe(Probe),
    /// An HTTP error, with its text.
    Refused(StatusCode, &'static str),
}

/// The checks of a health probe.
#[derive(Clone, Copy, Debug, Default)]
pub struct Probe {
    /// Whether the response is that of `/health`.
    pub is_json: bool,
    /// Whether a linearizable read must succeed.
    pub reads: bool,
    /// Whether the NOSPACE alarm fails it.
    pub needs_space: bool,
    /// Whether the response lists the checks that have passed.
    pub is_verbose: bool,
}

impl Probe {
    fn of(path: &str, query: &str) -> Option<Probe> {
        let pairs = || query.split('&');
        let lacks = |pair| !pairs().any(|it| it == pair);
        let is_verbose = pairs().any(|pair| pair.split('=').next() == Some("verbose"));
        let reads = match path {
            "/health" => {
                let (reads, needs_space) = (lacks("serializable=true"), lacks("exclude=NOSPACE"));
                return Some(Probe { is_json: true, reads, needs_space, is_verbose });
            }
            "/readyz" => lacks("exclude=linearizable_read"),
            "/readyz/linearizable_read" => true,
            "/livez" | "/livez/serializable_read" | "/readyz/serializable_read" => false,
            _ => return None,
        };
        Some(Probe { reads, is_verbose, ..Probe::default() })
    }
}

/// The parts of a request head that the port uses.
#[derive(Debug)]
pub struct Head {
    pub route: Route,
    pub encoding: Encoding,
    /// The token of Authenticate.
    pub token: Option<Box<[u8]>>,
    /// The metadata `hasleader`.
    pub requires_leader: bool,
    /// The header `grpc-timeout`.
    pub timeout: Option<Duration>,
}

impl Head {
    /// Interprets a request. The names of `headers` must be in lower case. Only a request that
    /// `may_be_grpc` is decoded as gRPC.
    pub(super) fn new<'a>(
        verb: &str,
        path: &str,
        query: &str,
        headers: impl Iterator<Item = (&'a str, &'a [u8])>,
        may_be_grpc: bool,
    ) -> Head {
        let (mut token, mut requires_leader, mut timeout) = (None, false, None);
        let (mut encoding, mut is_from_browser) = (Encoding::Json, false);
        for (name, value) in headers {
            match name.strip_prefix("grpc-metadata-").unwrap_or(name) {
                "content-type" if may_be_grpc && is_grpc(value) => encoding = Encoding::Grpc,
                "token" | "authorization" if !value.is_empty() => {
                    token = Some(value.strip_prefix(b"Bearer ").unwrap_or(value).into());
                }
                "hasleader" => requires_leader = value == b"true",
                "grpc-timeout" => timeout = parse_timeout(value),
                "origin" | "sec-fetch-site" => is_from_browser = true,
                _ => {}
            }
        }
        let route = match encoding {
            // A browser adds `Origin` to every POST, also to one that DNS rebinding has made
            // same-origin. So no web page can act with its visitor's address or certificate.
            _ if is_from_browser && verb != "GET" => {
                Route::Refused(StatusCode::FORBIDDEN, "this port refuses requests of web pages\n")
            }
            Encoding::Grpc if verb != "POST" => NOT_ALLOWED,
            Encoding::Grpc => Method::of_grpc(path)
                .map_or_else(|| Route::Unimplemented(unimplemented(path)), Route::Call),
            Encoding::Json => gateway_route(verb, path, query),
        };
        Head { route, encoding, token, requires_leader, timeout }
    }
}

const NOT_ALLOWED: Route = Route::Refused(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");

fn is_grpc(content_type: &[u8]) -> bool {
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

fn gateway_route(verb: &str, path: &str, query: &str) -> Route {
    let call = API_VERSIONS.iter().find_map(|version| path.strip_prefix(version));
    let (route, expected) = match (path, call.and_then(Method::of_json)) {
        (_, Some(method)) => (Route::Call(method), "POST"),
        ("/version", _) => (Route::Version, "GET"),
        ("/metrics", _) => (Route::Metrics, "GET"),
        _ if call.is_some_and(|call| SERVICES.iter().any(|it| call.starts_with(it))) => {
            return Route::Unimplemented(unimplemented(path));
        }
        _ => match Probe::of(path, query) {
            Some(probe) => (Route::Probe(probe), "GET"),
            None => return Route::Refused(StatusCode::NOT_FOUND, "Not Found\n"),
        },
    };
    if verb == expected { route } else { NOT_ALLOWED }
}

/// Parses a `grpc-timeout`: at most eight digits, and a unit.
fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last().filter(|(_, digits)| digits.len() <= 8)?;
    let count: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    let timeout = match unit {
        b'H' => Duration::from_hours(count),
        b'M' => Duration::from_mins(count),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    };
    // The monotonic clock cannot represent the longest timeouts, which mean "never".
    Some(timeout).filter(|timeout| *timeout < Duration::from_hours(365 * 24))
}
