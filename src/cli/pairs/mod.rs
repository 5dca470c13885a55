//! `kvorum export`, `import` and `recover`: keys and values, as JSON or in Redis's formats.

mod collections;
mod destination;
mod documents;
mod encoding;
mod export;
mod export_rdb;
mod forms;
mod import;
mod import_redis;
mod json;
mod recover;
mod upload;
pub(super) mod values;

pub(super) use destination::destination;
pub(super) use export::{ExportFlags, export};
pub(super) use import::{ImportFlags, import};
pub(super) use import_redis::counted;
pub(super) use json::ImportError;
pub(super) use recover::{RecoverFlags, recover};

/// Stands for standard input or output.
const STANDARD: &str = "-";

/// Prints a warning, unless standard error is closed.
pub(super) fn warn(warning: impl std::fmt::Display) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stderr(), "kvorum: {warning}");
}
