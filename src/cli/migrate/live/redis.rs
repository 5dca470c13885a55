//! `kvorum import --from redis://` and `kvorum export --to redis://`.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::Client;
use kvorum_commands::rdb::Loss;
use kvorum_formats::Bytes;
use kvorum_migrate::groups::Groups;
use kvorum_migrate::redis::{
    self, Endpoint, FollowEnd, HOLD, Options, Phase, Status, Stop, Switched,
};
use kvorum_migrate::target::Target;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::remote::{Remote, RemoteFlags};
use super::{failed, verify};
use crate::Error;
use crate::migrate::values::{Exported, each_value};
use crate::migrate::{ExportFlags, ImportFlags, omissions};
use crate::output::{Progress, Stdout, counted, note, warn};
use crate::servers::invalid;

/// The interval of status lines while their numbers change.
pub(super) const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The flags of `kvorum import` for a running Redis.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Importing from a running Redis")]
pub(crate) struct RedisFlags {
    /// After the copy, apply the source's writes until SIGINT or SIGTERM
    ///
    /// Needs an empty target or --replace. Without --replace, it resumes an interrupted import.
    #[arg(long, requires = "from", conflicts_with = "file")]
    pub(crate) follow: bool,
    /// Compare both sides, stop the source's writers, end the import and open kvorum for writes
    ///
    /// Runs beside an import with --follow, or together with that flag. Redis and its replicas
    /// then refuse writes, and their clients are disconnected. If a step fails, Redis continues as
    /// before.
    #[arg(long, requires = "from")]
    #[arg(conflicts_with_all = ["file", "scan", "dry_run", "keep_existing", "finish"])]
    pub(crate) switch: bool,
    /// With --switch, run CONFIG REWRITE on Redis, so that it still refuses writes after a restart
    ///
    /// This also saves all other current settings, including passwords, to its configuration file.
    #[arg(long, requires = "switch")]
    #[arg(conflicts_with_all = ["file", "scan", "dry_run", "keep_existing", "finish"])]
    save_fence: bool,
    /// Copy with SCAN and DUMP instead of PSYNC; the copy is not a point-in-time snapshot
    #[arg(long, requires = "from", conflicts_with_all = ["file", "follow"])]
    pub(crate) scan: bool,
    /// With --follow, the size limit of each shard's temporary file for writes that are not applied
    /// yet
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = size)]
    #[arg(requires = "follow")]
    spool_max: u64,
    /// End all followed imports for good, so that none can be resumed, and free the expired keys
    #[arg(long, conflicts_with_all = ["file", "from", "dry_run", "replace"])]
    finish: bool,
}

fn size(word: &str) -> Result<u64, &'static str> {
    kvorum_protocol::size::parse(word).ok_or("expected a size, such as 512MiB")
}

pub(super) fn endpoint(flags: &RemoteFlags, flag: &str, url: &str) -> Result<Endpoint, Error> {
    let Remote { addresses, login, tls, tls_server_name } =
        flags.resolve(flag, url, "redis", 6379)?;
    let [address] = addresses.try_into().map_err(|_| {
        Error::Usage(invalid(flag, "name one server; the others of a cluster are discovered"))
    })?;
    Ok(Endpoint { address, login, tls, tls_server_name })
}

/// Returns `None` if the keys cannot be counted. The import reports the errors that affect it.
fn has_keys(client: &Client) -> Option<bool> {
    Some(Target::connect(Groups::of(client).ok()?).ok()?.keys().ok()? > 0)
}

pub(super) fn import(flags: &ImportFlags, url: &str) -> Result<(), Error> {
    let source = endpoint(&flags.remote, "--from", url)?;
    if flags.redis.follow && (flags.dry_run || flags.keep_existing) {
        let reason = "it applies every write of the source; omit --dry-run and --keep-existing";
        return Err(Error::Usage(invalid("--follow", reason)));
    }
    let client = flags.client.client()?;
    if flags.redis.switch && !flags.redis.follow {
        if flags.replace {
            let reason = "--switch alone copies nothing; add --follow, or omit --replace";
            return Err(Error::Usage(invalid("--replace", reason)));
        }
        return switch(&source, &client, flags.redis.save_fence, &*stop_on_signal()?);
    }
    let options = Options {
        replaces: flags.replace,
        mode: flags.mode(),
        scans: flags.redis.scan,
        skips_unsupported: flags.skip_unsupported,
        ignores_memory_max: flags.ignore_memory_max,
        spool_bytes_max: flags.redis.spool_max,
        switches: flags.redis.switch,
    };
    let notify = |line: &str| warn(line);
    let copy = |options| {
        let mut progress = Progress::new("import", "keys");
        let keys = redis::copy(&source, &client, options, &notify, &mut |it| progress.at(it, None));
        let (keys, has_changed) = keys.map_err(failed)?;
        progress.end();
        writeln!(Stdout, "{}", flags.describe(keys))?;
        omissions::pending_entries(flags.skip_unsupported, keys.lost_pending)?;
        let is_accepted = flags.allow_partial || flags.dry_run || flags.redis.follow;
        omissions::writes(is_accepted, has_changed, "and import again with --replace")
    };
    if flags.dry_run && !flags.replace && !flags.keep_existing && has_keys(&client) == Some(true) {
        warn("kvorum already has keys; --follow needs an empty cluster, or --replace");
    }
    if !flags.redis.follow {
        return copy(options);
    }
    let stop = stop_on_signal()?;
    let (outcome, switched) = follow(&source, &client, options, flags.redis.save_fence, &stop);
    match (switched, &outcome) {
        (None, _) => {}
        (Some(Err(error)), Err(_)) => warn(error),
        (Some(switched), _) => return switched,
    }
    match outcome.map_err(failed)? {
        FollowEnd::Stopped(status) => stopped(&status),
        FollowEnd::Switched => {
            warn("the switch is done: kvorum import --switch has ended the import");
            if let Err(error) = redis::drain(&source, &stop, &notify) {
                warn(format_args!("clients may remain on Redis: {error}"));
            }
            Ok(())
        }
        FollowEnd::Forbidden(error) => {
            // From here on, a signal ends the process, as in any other copy.
            stop.set();
            warn(error);
            copy(Options { scans: true, ..options })?;
            let reason = "the keys were copied once, but the source cannot be followed without \
                          PSYNC; grant +psync +replconf, or stop its writers and import again \
                          with --replace";
            Err(Error::Command(reason.into()))
        }
    }
}

/// Follows the source. With `--switch`, also switches once in sync, and returns that result too.
fn follow(
    source: &Endpoint,
    client: &Client,
    options: Options,
    saves_fence: bool,
    stop: &Stop,
) -> (Result<FollowEnd, redis::Error>, Option<Result<(), Error>>) {
    let mut printer = Printer { last: None, printed_at: Instant::now() };
    thread::scope(|scope| {
        let mut switcher = None;
        let outcome = redis::follow(source, client, options, stop, &|it| warn(it), &mut |status| {
            printer.print(status);
            if options.switches && status.phase >= Phase::InSync && switcher.is_none() {
                switcher = Some(scope.spawn(|| {
                    let switched = switch(source, client, saves_fence, stop);
                    stop.set();
                    switched
                }));
            }
        });
        if outcome.is_err() {
            stop.set();
        }
        (outcome, switcher.map(|it| it.join().expect("a panic aborts the process")))
    })
}

fn switch(source: &Endpoint, client: &Client, saves_fence: bool, stop: &Stop) -> Result<(), Error> {
    let (mut progress, notify) = (Progress::new("verify", "keys"), |line: &str| warn(line));
    let switched = redis::switch(
        source,
        client,
        saves_fence,
        stop,
        &notify,
        &mut verify::reporter(&mut progress),
    );
    let Switched { summary, pause } = switched.map_err(failed)?;
    // The exit code reports the switch even if the reader has closed the pipe.
    let _ = verify::print(summary).and_then(|()| {
        let pause = pause.as_millis();
        writeln!(Stdout, "switched after a pause of {pause} ms; point the applications to kvorum")
    });
    Ok(())
}

/// Runs `kvorum import --finish`.
pub(crate) fn finish(flags: &ImportFlags) -> Result<(), Error> {
    let positions = redis::finish(&flags.client.client()?).map_err(failed)?;
    let line = if positions > 0 { "finished the import" } else { "there is no import to finish" };
    writeln!(Stdout, "{line}")
}

/// Returns a flag that SIGINT and SIGTERM set. Once it is set, they end the process.
pub(super) fn stop_on_signal() -> Result<Arc<Stop>, Error> {
    let (stop, mut signals) =
        (Arc::<Stop>::default(), Signals::new([SIGINT, SIGTERM]).map_err(failed)?);
    let shared = Arc::clone(&stop);
    thread::spawn(move || {
        for signal in signals.forever() {
            if shared.is_set() {
                let _ = emulate_default_handler(signal);
            }
            shared.set();
        }
    });
    Ok(stop)
}

/// Prints a line for each new phase, and once a second while the numbers change.
struct Printer {
    last: Option<Status>,
    printed_at: Instant,
}

impl Printer {
    fn print(&mut self, status: &Status) {
        let is_due = self.printed_at.elapsed() >= STATUS_INTERVAL;
        if self.last.is_some_and(|last| last == *status || last.phase == status.phase && !is_due) {
            return;
        }
        self.last = Some(*status);
        self.printed_at = Instant::now();
        let (numbers, keys) = (numbers(status), status.keys);
        let line = match status.phase {
            Phase::Connecting => "connecting to the source; do not switch".to_owned(),
            Phase::Resharding => "waiting for the end of a resharding; do not switch".to_owned(),
            Phase::Copying => format!("copying: {}", counted(keys, "key", "keys")),
            Phase::Stale => {
                "the source is a replica that has lost its primary; do not switch".to_owned()
            }
            Phase::CatchingUp => format!("catching up: {numbers}"),
            Phase::InSync => format!("in sync: {numbers}; ready for kvorum import --switch"),
            Phase::SafeToSwitch => {
                format!("safe to switch: {numbers}; the source has had no recent write")
            }
        };
        // The import continues if standard error is closed.
        note(format_args!("import: {line}"));
    }
}

fn numbers(&Status { keys, commands, lag_bytes, .. }: &Status) -> String {
    let (keys, commands) = (counted(keys, "key", "keys"), counted(commands, "command", "commands"));
    format!("lag {}, {keys} copied, {commands} applied", Bytes(lag_bytes))
}

fn stopped(status: &Status) -> Result<(), Error> {
    let minutes = HOLD.as_secs() / 60;
    let state = match status.phase {
        _ if !status.is_copied => Err("before the copy was complete"),
        Phase::InSync | Phase::SafeToSwitch => Ok(()),
        Phase::Connecting => Err("while the source was not connected"),
        Phase::Stale => Err("while the source was not connected to its primary"),
        _ => Err("before kvorum had all writes of the source"),
    };
    if let Err(when) = state {
        let reason = format!(
            "stopped {when}; to resume, run it again without --replace within {minutes} minutes"
        );
        return Err(Error::Command(reason.into()));
    }
    writeln!(Stdout, "stopped in sync: {}", numbers(status))?;
    warn(format_args!(
        "to open kvorum for writes, run kvorum import --finish; to resume instead, run it again \
         without --replace within {minutes} minutes"
    ));
    Ok(())
}

/// Runs `kvorum export --to URL`.
pub(crate) fn export(flags: &ExportFlags, url: &str) -> Result<(), Error> {
    let endpoint = endpoint(&flags.remote, "--to", url)?;
    let mut destination = crate::migrate::destination(flags, &endpoint)?;
    let (mut progress, mut keys) = (Progress::new("export", "keys"), 0);
    let indexes = each_value(flags, &mut |exported| {
        match exported {
            Exported::Function(code) => destination.function(code),
            Exported::Key { database, name, expires_at, value, flags: bits } => {
                if bits != 0 {
                    destination.lose(Loss::Flags, database, name).map_err(failed)?;
                }
                keys += 1;
                progress.at(keys, None);
                destination.key(database, name, expires_at, value)
            }
        }
        .map_err(failed)
    })?;
    if !indexes.is_empty() {
        destination.indexes(&indexes, false).map_err(failed)?;
    }
    keys -= destination.omitted();
    destination.finish().map_err(failed)?.iter().for_each(warn);
    progress.end();
    writeln!(Stdout, "exported {}", counted(keys, "key", "keys"))
}
