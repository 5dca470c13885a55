//! What there is to see, by its path.

use std::time::Duration;

use serde_json::json;

use super::history::{History, Moment};
use super::inquiry::{Sight, Topic};
use super::request::Request;
use super::response::Response;
use super::{health, metrics, status};
use crate::core::Refusal;

/// The page, with a place for the word that its own script and style are known by.
const PAGE: &str = include_str!("page.html");
const NONCE: &str = "{nonce}";

/// A node as it is now.
pub struct View {
    /// The node has come so far that there is a loop to ask.
    pub has_begun: bool,
    /// The loop does not answer, for so long.
    pub silent_for: Option<Duration>,
    /// The loop is executing a long command that makes progress.
    pub is_busy: bool,
    /// What it has told last.
    pub moment: Option<Moment>,
    /// What became of the last linearizable read.
    pub read: Result<(), Refusal>,
    /// How long the disk has been busy with what the log gave it last.
    pub disk_busy_for: Duration,
    /// Free bytes of the disk, and all of them.
    pub room: Option<(u64, u64)>,
    /// When the certificate of this node ends, in seconds since 1970.
    pub certificate_ends_s: Option<u64>,
    /// Since when the process runs.
    pub runs_for: Duration,
    /// When that was, in seconds since 1970.
    pub start_unix_s: u64,
}

impl View {
    /// What the reactor has told, if that is what it would tell now.
    pub fn sight(&self) -> Option<&Sight> {
        let is_now = self.has_begun && self.silent_for.is_none();
        self.moment.as_ref().filter(|_| is_now).map(|moment| &*moment.sight)
    }
}

/// What an answer needs to know of the reactor.
pub fn topics(path: &str) -> &'static [Topic] {
    match path {
        "/metrics" | "/livez" | "/status.json" => &[Topic::Report],
        "/readyz" => &[Topic::Report, Topic::Read],
        _ => &[],
    }
}

/// Answers a request.
pub fn answer(request: &Request, view: &View, history: &History) -> Response {
    let is_verbose = request.query.split('&').any(|word| word.split('=').next() == Some("verbose"));
    match request.path.as_str() {
        "/" => page(),
        "/status.json" => json_response(&status::status(view, history)),
        "/history.json" => json_response(&history.json()),
        "/metrics" => {
            let mut response = Response::text("200 OK", metrics::print(view, history));
            response.content_type = "text/plain; version=0.0.4; charset=utf-8";
            response
        }
        "/livez" => health::answer("livez", &health::live(view), is_verbose),
        "/readyz" => health::answer("readyz", &health::ready(view), is_verbose),
        _ => Response::text("404 Not Found", "there are /, /metrics, /livez and /readyz\n"),
    }
}

fn json_response(value: &serde_json::Value) -> Response {
    let mut response = Response::text("200 OK", json!(value).to_string());
    response.content_type = "application/json";
    response
}

/// The page may do nothing but run its own script and ask this port, and stands in no other page.
fn page() -> Response {
    let nonce = format!("{:032x}", rand::random::<u128>());
    let mut response = Response::text("200 OK", PAGE.replace(NONCE, &nonce));
    response.content_type = "text/html; charset=utf-8";
    response.more = format!(
        "Content-Security-Policy: default-src 'none'; script-src 'nonce-{nonce}'; \
         style-src 'nonce-{nonce}'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'\r\n"
    );
    response
}
