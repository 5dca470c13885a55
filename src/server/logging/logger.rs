//! The backend of the `log` crate, and its level filter.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::{self, PanicHookInfo};
use std::sync::{Arc, PoisonError, RwLock};
use std::{io, thread};

use env_filter::{Builder, Filter};
use jiff::Timestamp;
use kvorum_core::ClusterEvent;
use log::{Level, LevelFilter, Log, Metadata, Record};
use serde_json::json;

use super::events::{STYLE, Style, event, style};
use super::standard_error::{self, finish, say};

/// The log target of cluster events.
const CLUSTER: &str = "kvorum::cluster";

/// The filter; `None` before logging starts. Each event clones it, so that formatting holds no
/// lock.
static FILTER: RwLock<Option<Arc<Filter>>> = RwLock::new(None);

struct Logger;

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = public_target(metadata.target());
        let renamed = Metadata::builder().level(metadata.level()).target(&target).build();
        filter().is_some_and(|filter| filter.enabled(&renamed))
    }

    fn log(&self, record: &Record<'_>) {
        // The HTTP client logs signed URLs, which contain a session token.
        if record.target().starts_with("ureq") {
            return;
        }
        let (level, target) = (record.level(), public_target(record.target()));
        let renamed = Record::builder().level(level).target(&target).args(*record.args()).build();
        if filter().is_some_and(|filter| filter.matches(&renamed)) {
            say(&event(style(), Timestamp::now(), level, &target, record.args(), &[]));
        }
    }

    fn flush(&self) {}
}

/// Returns the name of a module in log lines and in `RUST_LOG`, which does not depend on its crate.
fn public_target(module: &str) -> String {
    const PREFIXES: [(&str, &str); 6] = [
        ("kvorum_server::allocator", "kvorum::allocator"),
        ("kvorum_config", "kvorum::config"),
        ("kvorum_console", "kvorum::server::console"),
        ("kvorum_server", "kvorum::server"),
        ("kvorum_machine", "kvorum::cli::machine"),
        ("kvorum_cli::", "kvorum::cli::"),
    ];
    let rename = |(own, public): (&str, &str)| Some([public, module.strip_prefix(own)?].concat());
    PREFIXES.into_iter().find_map(rename).unwrap_or_else(|| module.to_owned())
}

fn filter() -> Option<Arc<Filter>> {
    FILTER.read().unwrap_or_else(PoisonError::into_inner).clone()
}

fn set_filter(builder: &mut Builder) {
    let filter = builder.build();
    log::set_max_level(filter.filter());
    *FILTER.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(filter));
}

/// Starts non-blocking logging. `directives` are those of `RUST_LOG`; `level` applies where they
/// specify nothing.
///
/// # Errors
/// A system call fails.
pub fn start(style: Style, level: Option<LevelFilter>, directives: Option<&str>) -> io::Result<()> {
    standard_error::start()?;
    // These fail only if `start` is called twice.
    let _ = STYLE.set(style);
    let _ = log::set_logger(&Logger);
    let mut builder = Builder::new();
    match (level, directives) {
        (Some(level), _) => _ = builder.filter_level(level),
        (None, Some(_)) => {}
        (None, None) => _ = builder.filter_level(LevelFilter::Info),
    }
    directives.inspect(|directives| _ = builder.parse(directives));
    set_filter(&mut builder);
    panic::set_hook(Box::new(|info| {
        log_panic(info);
        finish();
    }));
    Ok(())
}

/// Returns the most verbose enabled level.
pub fn level() -> LevelFilter {
    log::max_level()
}

/// Sets the level for all targets, replacing any earlier filter.
pub fn set_level(level: LevelFilter) {
    set_filter(Builder::new().filter_level(level));
}

/// Logs a cluster event. In JSON, its name, term and reason are also fields of their own.
#[cold]
pub fn log_cluster_event(cluster_event: &ClusterEvent) {
    let level = if cluster_event.is_warning() { Level::Warn } else { Level::Info };
    if log::log_enabled!(target: CLUSTER, level) {
        let fields = [
            ("event", json!(cluster_event.kind.name())),
            ("term", json!(cluster_event.term.0)),
            ("reason", json!(cluster_event.reason.to_string())),
        ];
        say(&event(style(), Timestamp::now(), level, CLUSTER, cluster_event, &fields));
    }
}

/// Logs a panic as an ordinary event. In the text styles, a backtrace (with `RUST_BACKTRACE`)
/// follows on separate lines.
fn log_panic(info: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("?");
    let location = info.location().map_or_else(String::new, |location| format!(" at {location}"));
    let payload = info.payload_as_str().unwrap_or("no message");
    let mut message = format!("thread '{name}' panicked{location}: {payload}");
    let trace = Backtrace::capture();
    let trace = (trace.status() == BacktraceStatus::Captured).then(|| trace.to_string());
    let style = style();
    if let (Style::Json, Some(trace)) = (style, &trace) {
        message.push('\n');
        message.push_str(trace);
    }
    let mut lines = event(style, Timestamp::now(), Level::Error, "panic", &message, &[]);
    if let (Style::Plain | Style::Colored, Some(trace)) = (style, &trace) {
        lines.extend_from_slice(trace.as_bytes());
    }
    say(&lines);
}
