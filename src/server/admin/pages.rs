//! Routes HTTP requests by path.

use std::time::Duration;

use kvorum_core::Refusal;
use kvorum_http::{Request, Response};

use super::history::{History, Reading};
use super::query::{ReactorStatus, ServedRead, Topic};
use super::{files, health, metrics, status};

/// The node's current state, as the HTTP thread sees it.
pub struct View {
    /// The reactor has started.
    pub has_started: bool,
    /// How long the reactor has not responded, if it is overdue.
    pub silent_for: Option<Duration>,
    /// The loop is executing a long command that makes progress.
    pub is_busy: bool,
    /// The reactor's last status.
    pub reading: Option<Reading>,
    /// The result of the last linearizable read.
    pub read: Result<ServedRead, Refusal>,
    /// How long the log's current disk operation has been running.
    pub disk_busy_for: Duration,
    /// The disk's free and total bytes.
    pub disk_space: Option<(u64, u64)>,
    /// When this node's certificate expires, in seconds since 1970.
    pub certificate_expiry_s: Option<u64>,
    /// The uptime.
    pub uptime: Duration,
    /// The start time, in seconds since 1970.
    pub start_unix_s: u64,
}

impl View {
    /// Returns the reactor's status, unless it is stale.
    pub fn status(&self) -> Option<&ReactorStatus> {
        let is_now = self.has_started && self.silent_for.is_none();
        self.reading.as_ref().filter(|_| is_now).map(|reading| &*reading.status)
    }

    /// Whether the node was a voter in its last status.
    fn is_voter(&self) -> bool {
        let mut reports = self.reading.iter().map(|reading| &reading.status.report);
        reports.any(|report| report.members.iter().any(|it| it.id == report.id && it.is_voter))
    }
}

/// Returns the reactor queries that a path needs.
pub fn topics(path: &str) -> &'static [Topic] {
    match path {
        "/metrics" | "/livez" | "/status.json" => &[Topic::Report],
        "/readyz" => &[Topic::Report, Topic::Read],
        _ => &[],
    }
}

/// Answers a request.
pub fn answer(request: &Request, view: &View, history: &History) -> Response {
    let is_verbose = parameter(request, "verbose").is_some();
    match request.path.as_str() {
        "/status.json" => Response::json("200 OK", &status::status(view, history)),
        "/history.json" => Response::json("200 OK", &history.json()),
        "/metrics" => exposition(metrics::print(view, history)),
        "/livez" => health::answer("livez", &health::live(view), is_verbose),
        // A machine sends this for a member that it is adding.
        "/readyz" if parameter(request, "unless-learner").is_some() && !view.is_voter() => {
            Response::text("200 OK", "the member is not a voter yet\n")
        }
        "/readyz" => health::answer("readyz", &health::ready(view), is_verbose),
        path => file(path),
    }
}

/// Returns the value of a query parameter, which may be empty.
pub fn parameter<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    let mut pairs = request.query.split('&').map(|it| it.split_once('=').unwrap_or((it, "")));
    pairs.find(|pair| pair.0 == name).map(|pair| pair.1)
}

/// Returns the response with metrics in Prometheus's text format.
pub fn exposition(metrics: String) -> Response {
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    Response { content_type, ..Response::text("200 OK", metrics) }
}

/// Returns a file of the status page, or 404.
pub fn file(path: &str) -> Response {
    let page = (path == "/").then(|| files::page(include_str!("page/index.html")));
    page.or_else(|| files::find(&[], path)).unwrap_or_else(|| {
        let body = "not found; the paths are /, /metrics, /livez and /readyz\n";
        Response::text("404 Not Found", body)
    })
}
