//! `kvorum export` and `kvorum import`: all keys and values as JSON.

mod collections;
mod documents;
mod encoding;
mod export;
mod forms;
mod import;
mod upload;

pub(super) use export::{ExportFlags, export};
pub(super) use import::{ImportError, ImportFlags, import};

/// Stands for standard input or output.
const STANDARD: &str = "-";
