//! `kvorum import` for JSON.

use std::io::BufRead;
use std::path::Path;

use kvorum_migrate::json::{Import, ImportError, Options};
use kvorum_migrate::target::Counts;

use super::ImportFlags;
use super::import_redis::kept;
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
    let options = Options { is_dry_run, keeps_existing: flags.keep_existing };
    let mut progress = Progress::new("import", "pairs");
    let (notify, mut advance) = (|line: &str| warn(line), |pairs| progress.at(pairs, None));
    let imported = Import::new(&client, path, options, &notify, &mut advance)
        .map_err(ClientError::Call)?
        .run(&mut input)?;
    progress.end();
    imported.report_evictions(&notify);
    if imported.stored + imported.kept == 0 {
        warn("the input contains no pairs");
    }
    if imported.expired > 0 {
        warn(format_args!(
            "warning: {}; expires_at_ms is a Unix time in milliseconds, and expires_at in seconds",
            counted(imported.expired, "pair had already expired", "pairs had already expired")
        ));
    }
    let verb = if is_dry_run { "would import" } else { "imported" };
    let kept = kept(Counts { kept_keys: imported.kept, ..Counts::default() });
    writeln!(Stdout, "{verb} {} pairs{kept}", imported.stored - imported.expired)?;
    Ok(())
}
