//! `kvorum snapshot`.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde_json::json;

use super::Error;
use super::backup::{print_summary, take_snapshot, verify_file};
use super::json::JsonFlag;
use super::servers::ClientFlags;
use kvorum_storage::disk::FileDisk;
use kvorum_storage::snapshot::SnapshotError;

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
        /// The snapshot or backup
        file: PathBuf,
    },
}

pub(super) fn run(flags: &SnapshotFlags) -> Result<(), Error> {
    match &flags.command {
        Some(SnapshotCommand::Verify { json, file }) => {
            Ok(print_summary(&verify_file(file)?, json)?)
        }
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
                writeln!(io::stderr(), "kvorum: {server}: {error}")?;
            }
        }
    }
    if has_failed { Err(Error::Unreachable) } else { Ok(()) }
}

/// A file's name and its directory, opened read-only.
pub(super) struct FileOfDisk {
    pub disk: FileDisk,
    pub name: String,
}

impl FileOfDisk {
    pub(super) fn find(file: &Path) -> Result<FileOfDisk, SnapshotError> {
        let fail = |source| SnapshotError::Io { action: "read", path: file.to_owned(), source };
        // The data directory's own files are no symbolic links, but this one may be.
        let real = file.canonicalize().map_err(fail)?;
        let name = real.file_name().and_then(|name| name.to_str());
        let (Some(directory), Some(name), true) = (real.parent(), name, real.is_file()) else {
            return Err(SnapshotError::NotSnapshot { path: file.to_owned() });
        };
        Ok(FileOfDisk { disk: FileDisk::open_read_only(directory), name: name.to_owned() })
    }
}
