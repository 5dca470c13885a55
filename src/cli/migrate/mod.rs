//! `kvorum export`, `import` and `recover`: keys and values, as JSON or in Redis's formats.
//! `live` works with a running server of another kind, and `config` converts a `redis.conf`.

pub(super) mod config;
mod destination;
mod export;
mod export_json;
mod export_rdb;
mod import;
mod import_redis;
mod json;
pub(super) mod live;
pub(super) mod omissions;
mod recover;
pub(super) mod values;

use std::path::Path;

use crate::Error;
use crate::servers::invalid;

pub(super) use destination::destination;
pub(super) use export::{ExportFlags, export};
pub(super) use import::{ImportFlags, import};
pub(super) use recover::{RecoverFlags, recover};

/// Stands for standard input or output.
const STANDARD: &str = "-";

/// Rejects a server's URL in place of a file, and names the `flag` that takes one.
fn refuse_url(file: &Path, flag: &str) -> Result<(), Error> {
    match file.to_string_lossy().split_once("://") {
        Some((
            "redis" | "rediss" | "etcd" | "etcds" | "memcached" | "memcacheds" | "consul"
            | "consuls",
            _,
        )) => Err(Error::Usage(invalid("FILE", &format!("for a running server, use {flag} URL")))),
        _ => Ok(()),
    }
}
