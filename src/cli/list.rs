//! `list`: keys in order.

use std::ffi::OsString;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::ffi::OsStrExt as _;

use kvorum_protocol::text::Escaped;

use super::Error;
use super::servers::{ClientError, ClientFlags};
use crate::snapshot::Line;

#[derive(Debug, clap::Args)]
pub(super) struct ListFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Print so many at most
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Print keys and values as JSON lines, like export but without expiry times
    #[arg(long)]
    values: bool,
    /// What the keys begin with; without it all keys are printed
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
}

pub(super) fn run(flags: &ListFlags) -> Result<(), Error> {
    let (connected, prefix) = (flags.client.connect()?, flags.prefix.as_bytes());
    let limit = flags.limit.unwrap_or(usize::MAX);
    let mut out = BufWriter::new(io::stdout().lock());
    if flags.values {
        for found in connected.calls().list(prefix).take(limit) {
            let (key, found) = found.map_err(ClientError::Call)?;
            Line { key: &key, value: &found.value, ..Line::default() }.write(&mut out)?;
        }
    } else {
        for key in connected.calls().list_keys(prefix).take(limit) {
            writeln!(out, "{}", Escaped(&key.map_err(ClientError::Call)?))?;
        }
    }
    Ok(out.flush()?)
}
