//! `kvorum import` for JSON.

use std::io::BufRead;
use std::path::Path;

use kvorum_client::Client;
use kvorum_migrate::groups::Groups;
use kvorum_migrate::json::{Import, ImportError, Options, Rest};
use kvorum_migrate::redis::Indexes;
use kvorum_migrate::target::{Counts, Target, TargetError};

use super::import_redis::kept;
use super::recover::failed;
use super::{ImportFlags, omissions};
use crate::Error;
use crate::output::{Progress, Stdout, counted, warn};
use crate::servers::ClientError;

impl From<ImportError> for Error {
    fn from(error: ImportError) -> Error {
        Error::Command(error.to_string().into())
    }
}

pub(super) fn import(
    flags: &ImportFlags,
    path: &Path,
    mut input: impl BufRead,
) -> Result<(), Error> {
    let is_dry_run = flags.dry_run;
    let client = if is_dry_run { flags.client.client_of_any() } else { flags.client.client() }?;
    let options = Options {
        is_dry_run,
        keeps_existing: flags.keep_existing,
        allows_truncated: flags.allow_truncated,
        skips_unsupported: flags.skip_unsupported,
    };
    let mut progress = Progress::new("import", "pairs");
    let (notify, mut advance) = (|line: &str| warn(line), |pairs| progress.at(pairs, None));
    let imported = Import::new(&client, path, options, &notify, &mut advance)
        .map_err(ClientError::Call)?
        .run(&mut input)?;
    progress.end();
    let rest = &imported.rest;
    // Up to release 0.1.5, an empty store was exported as an empty file.
    let is_empty_file = path.metadata().is_ok_and(|it| it.is_file() && it.len() == 0);
    if rest.is_blank && !is_empty_file && !flags.allow_truncated {
        let what = "the input is empty, so the program that wrote it may have failed; run that \
                    again, or use --allow-truncated";
        return Err(Error::Command(what.into()));
    }
    if imported.stored + imported.kept + rest.expired == 0 {
        warn("the input contains no pairs");
    }
    let mut line = format!("{} {} pairs", flags.verb(), imported.stored);
    let kept_libraries = store_definitions(flags, &client, rest, &mut line)?;
    if rest.expired > 0 {
        line += &format!("; {}", counted(rest.expired, "pair had expired", "pairs had expired"));
    }
    let kept = kept(Counts { kept_keys: imported.kept, kept_libraries, ..Counts::default() });
    writeln!(Stdout, "{line}{kept}")?;
    imported.check_evictions(flags.ignore_memory_max, &notify).map_err(failed)?;
    omissions::pending_entries(flags.skip_unsupported, rest.lost_pending)
}

/// Stores the function libraries and the search indexes, and names them in the `line` of the
/// result. Returns the number of existing libraries that were kept.
fn store_definitions(
    flags: &ImportFlags,
    client: &Client,
    Rest { libraries, indexes, .. }: &Rest,
    line: &mut String,
) -> Result<u64, Error> {
    if libraries.is_empty() && indexes.is_empty() {
        return Ok(0);
    }
    let target = Groups::of(client).map_err(TargetError::Call).and_then(Target::connect);
    let mut target = target.map_err(failed)?.with_mode(flags.mode());
    libraries.iter().try_for_each(|code| target.function(0, code)).map_err(failed)?;
    target.flush().map_err(failed)?;
    target.take_warnings().iter().for_each(warn);
    let kept = target.counts().kept_libraries;
    if let count @ 1.. = libraries.len() as u64 - kept {
        *line += &format!(", {}", counted(count, "function library", "function libraries"));
    }
    let skips = |what: &dyn std::fmt::Display| {
        flags.skip_unsupported.then(|| warn(format_args!("skipped: {what}"))).is_some()
    };
    let indexes = Indexes::of_commands(indexes.iter().cloned());
    let indexes = indexes.supported(target.groups(), &skips).map_err(failed)?;
    indexes.store(client, flags.mode(), &|line| warn(line)).map_err(failed)?;
    if !indexes.is_empty() {
        *line += " and the search indexes";
    }
    Ok(kept)
}
