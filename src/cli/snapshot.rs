//! `kvorum snapshot`.

use std::path::PathBuf;

use serde_json::json;

use crate::Error;
use crate::backup::take_snapshot;
use crate::output::{JsonFlag, warn};
use crate::servers::ClientFlags;
use crate::snapshot_file::{print_summary, verify_source};

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct SnapshotFlags {
    #[command(flatten)]
    json: JsonFlag,
    #[command(flatten)]
    client: ClientFlags,
    #[command(subcommand)]
    command: Option<SnapshotCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum SnapshotCommand {
    /// Verify the checksums of a snapshot or backup, and print a summary
    ///
    /// If the file is damaged, truncated or not a snapshot, reports the offset and exits with code
    /// 1.
    Verify {
        #[command(flatten)]
        json: JsonFlag,
        /// The snapshot or backup: a file, s3://BUCKET/KEY, or - for standard input
        file: PathBuf,
    },
}

pub(super) fn run(flags: &SnapshotFlags) -> Result<(), Error> {
    match &flags.command {
        Some(SnapshotCommand::Verify { json, file }) => print_summary(&verify_source(file)?, json),
        None => take(&flags.client, &flags.json),
    }
}

/// Takes a snapshot on each server.
fn take(flags: &ClientFlags, json: &JsonFlag) -> Result<(), Error> {
    flags.check()?;
    let mut has_failed = false;
    for server in &flags.servers() {
        let taken = flags.open(server).and_then(|mut connection| take_snapshot(&mut connection));
        match taken {
            Ok(index) => json.print(
                format!("{server} index={index}"),
                &json!({ "server": server, "index": index.0 }),
            )?,
            Err(error) => {
                has_failed = true;
                warn(error.at(server));
            }
        }
    }
    if has_failed { Err(Error::Unreachable) } else { Ok(()) }
}
