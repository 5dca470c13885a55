//! Imports RDB and AOF files, and prints the progress and the result.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;

use kvorum_client::Cause;
use kvorum_formats::{Bytes, Files};
use kvorum_migrate::file_import::{self, Event, Options, Summary};
use kvorum_migrate::groups::Groups;
use kvorum_migrate::target::{Counts, Mode, Target, TargetError};

use super::{ImportFlags, omissions};
use crate::Error;
use crate::output::{Progress, Stdout, counted, warn};
use crate::servers::ClientError;

/// Reports how much of the input a pass has read, so that it also advances within a large key.
#[derive(Clone, Default)]
pub(super) struct Meter(Rc<Reading>);

#[derive(Default)]
struct Reading {
    bytes: Cell<u64>,
    /// The current pass, and the size of the input in MiB.
    pass: RefCell<Option<(Progress, Option<u64>)>>,
}

impl Meter {
    pub(super) fn counter(&self) -> Rc<dyn Fn(usize)> {
        let reading = Rc::clone(&self.0);
        Rc::new(move |len| {
            reading.bytes.update(|bytes| bytes + len as u64);
            if let Some((progress, total)) = &mut *reading.pass.borrow_mut() {
                progress.at(mebibytes(reading.bytes.get()), *total);
            }
        })
    }

    fn begin(&self, what: &'static str, total_bytes: Option<u64>) {
        self.end();
        self.0.pass.replace(Some((Progress::new(what, "MiB"), total_bytes.map(mebibytes))));
    }

    fn end(&self) {
        if let Some((progress, _)) = self.0.pass.take() {
            progress.end();
            self.0.bytes.set(0);
        }
    }
}

fn mebibytes(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

pub(super) fn import(
    flags: &ImportFlags,
    path: &Path,
    mut files: Files,
    meter: &Meter,
) -> Result<(), Error> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.contains(".incr.aof") || name.contains(".base.") {
        let what = format_args!(
            "{name} is only one file of an appendonlydir; name the directory to import all"
        );
        omissions::partial(flags.allow_partial, what)?;
    }
    let mut target = match flags.client.client() {
        // A file can be checked before there is a cluster.
        Err(ClientError::Call(error))
            if flags.dry_run && matches!(error.cause(), Cause::NoServer(_)) =>
        {
            warn(format_args!("checking only the input, not the target: {}", error.cause()));
            None
        }
        client => {
            let client = client?;
            let groups = match flags.dry_run {
                true => Groups::of(&client),
                false => Groups::hold(&client, &|line| warn(line)),
            };
            let target = groups.map_err(TargetError::Call).and_then(Target::connect);
            // A dry run of files never writes, and needs the mode to refuse an AOF.
            let mode = if flags.keep_existing { Mode::KeepExisting } else { Mode::Overwrite };
            Some(target.map_err(|it| Error::Command(it.into()))?.with_mode(mode))
        }
    };
    let options = Options {
        is_dry_run: flags.dry_run,
        replaces: flags.replace,
        skips_unsupported: flags.skip_unsupported,
        allows_truncated: flags.allow_truncated,
        ignores_memory_max: flags.ignore_memory_max,
    };
    let total = files.bytes();
    let imported =
        file_import::import(&mut files, target.as_mut(), options, &mut |event| match event {
            Event::Checking => meter.begin("import: checking", total),
            Event::Storing => meter.begin("import: storing", total),
            Event::Warning(warning) => warn(warning),
        });
    let mut summary = imported.map_err(|error| Error::Command(error.into()))?;
    meter.end();
    let counts = target.as_ref().map(Target::counts).unwrap_or_default();
    summary.keys = summary.keys.saturating_sub(counts.kept_keys);
    summary.libraries = summary.libraries.saturating_sub(counts.kept_libraries);
    writeln!(Stdout, "{}{}", describe(summary, flags.dry_run), kept(counts))?;
    omissions::pending_entries(flags.skip_unsupported, counts.lost_pending)
}

/// Returns the end of a result, such as `; kept 2 existing keys`.
pub(super) fn kept(counts: Counts) -> String {
    let kinds = [
        (counts.kept_keys, "existing key", "existing keys"),
        (counts.kept_libraries, "existing function library", "existing function libraries"),
    ];
    let kinds = kinds.into_iter().filter(|(count, ..)| *count > 0);
    kinds.map(|(count, one, many)| "; kept ".to_owned() + &counted(count, one, many)).collect()
}

/// Returns a line such as `imported 12 keys, 1 function library; 3 keys had expired`.
fn describe(summary: Summary, is_dry_run: bool) -> String {
    let Summary { keys, expired, libraries, commands, unsupported, memory_bytes, .. } = summary;
    let verb = if is_dry_run { "would import" } else { "imported" };
    let mut line = format!("{verb} {}", counted(keys, "key", "keys"));
    if is_dry_run {
        line += &format!(" (about {} of memory)", Bytes(memory_bytes));
    }
    for (count, before, one, many) in [
        (libraries, ", ", "function library", "function libraries"),
        (commands, ", ", "command", "commands"),
        (expired, "; ", "key had expired", "keys had expired"),
        (unsupported, "; skipped ", "unsupported record", "unsupported records"),
    ] {
        if count > 0 {
            line = line + before + &counted(count, one, many);
        }
    }
    line
}
