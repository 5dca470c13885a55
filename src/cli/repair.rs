//! `kvorum repair`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_server::{Repaired, ServeError, repair};
use kvorum_storage::disk::{Disk, FileDisk};
use kvorum_storage::last_stop;
use kvorum_storage::wal::{self, IDENTITY_NAME};

use crate::Error;
use crate::machine::for_members;
use crate::output::Stdout;

#[derive(Debug, clap::Args)]
pub(super) struct RepairFlags {
    /// The data directory of a stopped member or machine
    #[arg(long, value_name = "DIR", default_value = "kvorum-data")]
    data: PathBuf,
}

pub(super) fn run(flags: &RepairFlags) -> Result<(), Error> {
    for_members(&flags.data, repair_member)
}

fn repair_member(directory: &Path) -> Result<(), Error> {
    // Opening would create and lock the directory, so first check that it belongs to a node.
    let read_only = FileDisk::open_read_only(directory);
    let names = read_only.list().unwrap_or_default();
    if !names.iter().any(|name| name == IDENTITY_NAME || name.starts_with("segment-0")) {
        return Err(ServeError::NoData { directory: directory.to_owned() }.into());
    }
    let disk = FileDisk::open(directory, true).map_err(ServeError::Disk)?;
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let Some(repaired) = repair(&disk, directory, None)? else {
        let identity = wal::read_identity(&*disk).ok().flatten();
        let last = identity.and_then(|it| wal::last_entry(&*disk, &it).ok());
        if let Some(last) = last {
            last_stop::check(&*disk, last.index).map_err(ServeError::Log)?;
        }
        writeln!(Stdout, "{}: nothing to repair", directory.display())?;
        return Ok(());
    };
    writeln!(Stdout, "{repaired}")?;
    let Repaired { former_end, .. } = repaired;
    writeln!(
        Stdout,
        "start it as before; until it has recovered index {}, the node cannot become the leader \
         and votes only for candidates that have this entry, unless all voters must vote after a \
         power failure",
        former_end.index
    )?;
    Ok(())
}
