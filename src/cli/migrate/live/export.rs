//! `kvorum export --to redis:// --follow`.

use std::time::Instant;

use kvorum_commands::changes::EXPORT_HOLD_MS;
use kvorum_migrate::redis::{self, ExportOptions, ExportStatus, Phase};

use super::failed;
use super::redis::{STATUS_INTERVAL, endpoint, stop_on_signal};
use crate::Error;
use crate::migrate::{ExportFlags, export_json};
use crate::output::{Stdout, counted, note, warn};

/// The flags of `kvorum export` that make a Redis follow.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Making a Redis follow")]
pub(crate) struct FollowFlags {
    /// With --to, also send all later changes, until SIGINT or SIGTERM
    ///
    /// Needs an empty Redis or --replace. Without --replace, it resumes an interrupted export.
    #[arg(long, requires = "to")]
    #[arg(conflicts_with_all = ["file", "from", "include_leased", "no_expiry", "overwrite"])]
    pub(crate) follow: bool,
    /// With --follow, overwrite Redis's keys, functions and indexes, and delete all others
    #[arg(long, requires = "follow", conflicts_with_all = ["file", "overwrite"])]
    replace: bool,
    /// End the followed export for good, so that it cannot be resumed
    #[arg(long, conflicts_with_all = ["file", "to", "from", "follow", "replace"])]
    pub(crate) finish: bool,
}

pub(crate) fn follow(flags: &ExportFlags, url: &str) -> Result<(), Error> {
    let endpoint = endpoint(&flags.remote, "--to", url)?;
    let options = ExportOptions {
        replaces: flags.following.replace,
        ignores_memory_max: flags.ignore_memory_max,
        skips_unsupported: flags.skip_unsupported,
    };
    let client = flags.client.client()?;
    if let Err(error) = export_json::check(flags) {
        // The position of an interrupted export may expire before a lock is released.
        if options.replaces || !redis::has_export(&client).map_err(failed)? {
            return Err(error);
        }
        warn(format_args!("warning: {error}"));
    }
    let stop = stop_on_signal()?;
    let mut printed: Option<(ExportStatus, Instant)> = None;
    let mut print = |status: &ExportStatus| {
        let is_known = |(last, at): (ExportStatus, Instant)| {
            last.phase == status.phase
                && (last.keys == status.keys || at.elapsed() < STATUS_INTERVAL)
        };
        if !printed.is_some_and(is_known) {
            printed = Some((*status, Instant::now()));
            // The export continues if standard error is closed.
            note(format_args!("export: {}", describe(status)));
        }
    };
    let status =
        redis::export_changes(&endpoint, &client, options, &stop, &|it| warn(it), &mut print);
    let status = status.map_err(failed)?;
    let resume =
        format!("run it again without --replace within {} minutes", EXPORT_HOLD_MS / 60_000);
    if status.phase < Phase::InSync {
        let reason = format!("stopped before Redis had all writes of kvorum; to resume, {resume}");
        return Err(Error::Command(reason.into()));
    }
    export_json::check(flags).map_err(|error| {
        Error::Command(
            format!("stopped, but Redis may lack data: {error}; to resume, {resume}").into(),
        )
    })?;
    writeln!(Stdout, "stopped in sync: {} sent", counted(status.keys, "key", "keys"))?;
    warn(format_args!("after the switch, run kvorum export --finish; to resume instead, {resume}"));
    Ok(())
}

fn describe(status: &ExportStatus) -> String {
    let keys = counted(status.keys, "key", "keys");
    let numbers = format!("lag {} ms, {keys} sent", status.lag.as_millis());
    match status.phase {
        Phase::Copying => format!("copying: {keys}"),
        Phase::CatchingUp => format!("catching up: {numbers}"),
        Phase::InSync => format!("in sync: {numbers}; stop kvorum's writers to switch"),
        Phase::SafeToSwitch => format!("safe to switch: {numbers}; kvorum has had no recent write"),
        _ => "connecting; do not switch".to_owned(),
    }
}

/// Runs `kvorum export --finish`.
pub(crate) fn finish(flags: &ExportFlags) -> Result<(), Error> {
    let was_in_sync = redis::finish_export(&flags.client.client()?).map_err(failed)?;
    if was_in_sync == Some(false) {
        warn(
            "the export had not stopped in sync, so Redis may lack writes; check it with kvorum \
             verify, and complete it with kvorum export --follow --replace",
        );
    }
    let line = was_in_sync.map_or("there is no export to finish", |_| "finished the export");
    writeln!(Stdout, "{line}")
}
