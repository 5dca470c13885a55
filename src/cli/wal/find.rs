//! `kvorum wal find`: searches the log for commands, and prints the point before each. It prints
//! the names of commands and keys, and never values or passwords.

use std::ffi::OsString;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use kvorum_commands::{CommandNumber, Observed, Spelled, consul, matches};
use kvorum_etcd::messages::{DeleteRangeRequest, Operation, PutRequest, TxnRequest};
use kvorum_etcd::{KeyRange, Write as EtcdWrite};
use kvorum_protocol::command::{Call, Reason};
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::resp::{Args, Arguments};
use kvorum_protocol::text::Escaped;
use kvorum_protocol::{Batch, ClusterId, Command, LogIndex, LogTimeMs, Op, Request};
use kvorum_storage::archive::{Coverage, Point, Rfc3339};
use kvorum_storage::wal::catalog_names;
use serde_json::{Value, json};

use super::{TIME_HELP, line_of, open_catalog, parse_time};
use crate::downloads::Downloads;
use crate::output::{JsonFlag, warn};
use crate::{Error, escaping};

/// The most keys printed per command.
const KEYS_SHOWN_MAX: usize = 8;

/// The commands that change keys without naming them.
const KEYLESS: [&str; 4] = ["flushall", "flushdb", "mcflush", "swapdb"];

/// The actions that are not in the command table.
const OTHER_ACTIONS: [&str; 9] = [
    "expired",
    "evicted",
    "unknown",
    "etcd",
    "etcd|put",
    "etcd|delete",
    "etcd|compact",
    "etcd|revoke",
    "etcd|import",
];

#[derive(Debug, clap::Args)]
pub(crate) struct FindFlags {
    /// An archive, which may be s3://BUCKET/PREFIX, one of its directories, or a data directory
    #[arg(value_name = "DIR", required = true)]
    sources: Vec<PathBuf>,
    /// Only this command, such as FLUSHALL or "ACL DELUSER"; repeatable
    #[arg(long = "command", value_name = "NAME", value_delimiter = ',')]
    #[arg(value_parser = command_name)]
    commands: Vec<String>,
    /// Only commands on this key or glob-style pattern, and FLUSHALL, FLUSHDB, MCFLUSH and SWAPDB
    #[arg(long, value_name = "PATTERN")]
    key: Option<OsString>,
    /// Only commands sent in this database, and FLUSHALL, SWAPDB, COPY and MOVE; repeatable
    #[arg(long = "database", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    databases: Vec<u8>,
    #[arg(long, value_name = "TIME", value_parser = parse_time,
        help = format!("Only commands from this time on: {TIME_HELP}"))]
    since: Option<LogTimeMs>,
    /// Only commands up to this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<LogTimeMs>,
    #[command(flatten)]
    json: JsonFlag,
}

/// Returns a name as the command table spells it. A misspelled one would match nothing, as if the
/// command had never run.
fn command_name(text: &str) -> Result<String, &'static str> {
    let name = text.to_lowercase().replace(' ', "|");
    let words: Vec<_> = name.split('|').map(str::as_bytes).collect();
    let number = |words: &[&[u8]]| {
        let mut call = Vec::new();
        Call::encode(0, words.iter().copied(), &mut call);
        CommandNumber::of_call(Call::written(&call))
    };
    let is_command = match words[..] {
        [_] => number(&words) != CommandNumber::default(),
        [container, _] => number(&words) != number(&[container]),
        _ => false,
    };
    let is_known = is_command || OTHER_ACTIONS.contains(&name.as_str());
    is_known.then_some(name).ok_or("there is no such command; check the spelling")
}

/// One command of an entry.
struct Action<'a> {
    /// The name in the command table, such as `acl|setuser`.
    name: &'static str,
    /// `None` in the etcd keyspace, and for Consul's catalog and sessions.
    database: Option<u8>,
    /// The keys, or the users or settings that the command names.
    keys: Vec<&'a [u8]>,
    /// The SHA-1 of a script or the name of a function.
    script: Option<&'a [u8]>,
    /// The end of the range of keys that starts with the key; empty for a single key.
    range_end: &'a [u8],
}

type Visit<'v> = &'v mut dyn FnMut(&Action<'_>) -> io::Result<()>;

impl<'a> Action<'a> {
    fn new(name: &'static str, database: Option<u8>, keys: Vec<&'a [u8]>) -> Action<'a> {
        Action { name, database, keys, script: None, range_end: &[] }
    }

    fn etcd_put(request: &'a PutRequest) -> Action<'a> {
        Action::new("etcd|put", None, vec![&request.key])
    }

    fn etcd_delete(request: &'a DeleteRangeRequest) -> Action<'a> {
        let action = Action::new("etcd|delete", None, vec![&request.key]);
        Action { range_end: &request.range_end, ..action }
    }

    fn of(mut args: Arguments<'a>, database: u8) -> Action<'a> {
        // The log wraps a script in `ACL RUN user`, so that all nodes check its permissions.
        if Observed::new(args).name().is_some_and(|name| name.starts_with("acl|run")) {
            args = args.rest(3);
        }
        let observed = Observed::new(args);
        let name = observed.name().unwrap_or("unknown");
        let is_named = name.starts_with("evalsha") || name.starts_with("fcall");
        let script = is_named.then(|| args.get(1));
        Action {
            script,
            ..Action::new(name, Some(database).filter(|it| *it < DATABASES), observed.names())
        }
    }
}

/// Calls `visit` for each command of an entry, including those in both branches of a transaction.
fn each_action(command: Command<'_>, args: &mut Args, visit: Visit<'_>) -> io::Result<()> {
    match command.op {
        Op::Call(call) if call.is_etcd() => each_etcd_action(call, visit),
        Op::Call(call) => each_call_action(call, args.load(call), visit),
        Op::Transaction(transaction) => {
            let mut calls = transaction.calls(true).chain(transaction.calls(false));
            calls.try_for_each(|call| visit(&Action::of(args.load(call), call.database())))
        }
        Op::Remove(removal) => {
            let name = if removal.reason() == Reason::Ended { "expired" } else { "evicted" };
            removal.iter().filter(|removed| removed.database < DATABASES).try_for_each(|removed| {
                visit(&Action::new(name, Some(removed.database), vec![removed.key]))
            })
        }
        _ => match Spelled::of(&Request::Write(command), args) {
            Spelled::Command(args, database) => visit(&Action::of(args, database)),
            Spelled::Transaction(_) | Spelled::Nothing => Ok(()),
        },
    }
}

/// Calls `visit` for a command, or for each operation of a Consul transaction that can change keys.
fn each_call_action(call: Call<'_>, args: Arguments<'_>, visit: Visit<'_>) -> io::Result<()> {
    let action = Action::of(args, call.database());
    if let Some(names) = catalog_names(call) {
        return visit(&Action::new(
            action.name,
            None,
            names.iter().map(String::as_bytes).collect(),
        ));
    }
    if !matches!(action.name, "consul|txn" | "consul|remove") {
        return visit(&action);
    }
    let operations = consul::Operation::parse_all(args).unwrap_or_default();
    operations.iter().filter(|it| it.verb.writes()).try_for_each(|operation| {
        let key = operation.key.as_bytes();
        // No key of a Consul client has this byte, which is not UTF-8.
        let end = if operation.verb.is_tree() { [key, b"\xff"].concat() } else { Vec::new() };
        visit(&Action { keys: vec![key], range_end: &end, ..action })
    })
}

/// Calls `visit` for each operation of an etcd request that can change keys or their history.
fn each_etcd_action(call: Call<'_>, visit: Visit<'_>) -> io::Result<()> {
    let name = match EtcdWrite::decode(call, kvorum_protocol::cluster_version::NEWEST) {
        Ok(EtcdWrite::Put(request)) => return visit(&Action::etcd_put(&request)),
        Ok(EtcdWrite::DeleteRange(request)) => return visit(&Action::etcd_delete(&request)),
        Ok(EtcdWrite::Txn(request) | EtcdWrite::Enter(request)) => {
            return each_txn_action(&request, visit);
        }
        Ok(EtcdWrite::Withdraw(_)) => "etcd|withdraw",
        Ok(EtcdWrite::Compact(_)) => "etcd|compact",
        Ok(EtcdWrite::Revoke(_)) => "etcd|revoke",
        Ok(EtcdWrite::Import(_)) => "etcd|import",
        Ok(_) | Err(_) => return Ok(()),
    };
    visit(&Action::new(name, None, Vec::new()))
}

fn each_txn_action(request: &TxnRequest, visit: Visit<'_>) -> io::Result<()> {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.try_for_each(|operation| match &operation.request {
        Some(Operation::Put(request)) => visit(&Action::etcd_put(request)),
        Some(Operation::DeleteRange(request)) => visit(&Action::etcd_delete(request)),
        Some(Operation::Txn(request)) => each_txn_action(request, visit),
        Some(Operation::Range(_)) | None => Ok(()),
    })
}

/// A search in progress.
struct Search<'a> {
    flags: &'a FindFlags,
    /// The points that can be restored.
    coverage: Vec<Coverage>,
    out: escaping::Out,
    has_found: bool,
    /// Whether the state before a match cannot be restored.
    has_uncovered: bool,
}

impl Search<'_> {
    fn is_wanted(&self, action: &Action<'_>) -> bool {
        let container = action.name.split('|').next().unwrap_or_default();
        let is_named = |wanted: &String| wanted == action.name || wanted == container;
        let has_key = |pattern: &[u8]| {
            let is_match = |key: &&[u8]| {
                KeyRange::new(key, action.range_end).contains(pattern) || matches(pattern, key)
            };
            KEYLESS.contains(&action.name) || action.keys.iter().any(is_match)
        };
        let databases = &self.flags.databases;
        let has_database = databases.is_empty()
            || matches!(action.name, "flushall" | "swapdb" | "copy" | "move")
            || action.database.is_some_and(|it| databases.contains(&it));
        // A transaction logs its SELECT, which each of its commands shows as its database.
        action.name != "select"
            && has_database
            && (self.flags.commands.is_empty() || self.flags.commands.iter().any(is_named))
            && self.flags.key.as_ref().is_none_or(|pattern| has_key(pattern.as_bytes()))
    }

    /// Prints the matches in a batch.
    fn batch(&mut self, cluster: ClusterId, batch: &Batch) -> io::Result<()> {
        let (time, FindFlags { since, until, .. }) = (batch.header().log_time, self.flags);
        if since.is_none_or(|since| time >= since) && until.is_none_or(|until| time <= until) {
            let mut args = Args::new();
            for (index, command) in batch.entries() {
                each_action(command, &mut args, &mut |action| match self.is_wanted(action) {
                    true => self.print(cluster, index, time, action),
                    false => Ok(()),
                })?;
            }
        }
        Ok(())
    }

    fn print(
        &mut self,
        cluster: ClusterId,
        index: LogIndex,
        time: LogTimeMs,
        action: &Action<'_>,
    ) -> io::Result<()> {
        self.has_found = true;
        let before = (LogIndex(index.0.saturating_sub(1)), LogTimeMs(time.0.saturating_sub(1)));
        let is_covered = |point| {
            let contains = |range: &Coverage| range.cluster == cluster && range.contains(point);
            self.coverage.iter().any(contains)
        };
        let to_version = is_covered(Point::Version(before.0)).then_some(before.0.0);
        self.has_uncovered |= to_version.is_none();
        let to_time = is_covered(Point::Time(before.1)).then(|| Rfc3339(before.1).to_string());
        let text = |bytes: &[u8]| Escaped(bytes).to_string();
        let mut fields = vec![
            ("version", json!(index.0)),
            ("time", json!(Rfc3339(time).to_string())),
            ("command", json!(action.name)),
            ("to_version", json!(to_version)),
            ("to_time", json!(to_time)),
            ("cluster", json!(format!("{:016x}", cluster.0))),
            ("database", json!(action.database)),
        ];
        fields.extend(action.script.map(|script| ("script", json!(text(script)))));
        let shown = action.keys.iter().take(KEYS_SHOWN_MAX);
        fields.push(("keys", shown.map(|key| text(key)).collect::<Value>()));
        if !action.range_end.is_empty() {
            fields.push(("range_end", json!(text(action.range_end))));
        }
        if let Some(more @ 1..) = action.keys.len().checked_sub(KEYS_SHOWN_MAX) {
            fields.push(("more_keys", json!(more)));
        }
        writeln!(self.out, "{}", line_of(&self.flags.json, fields))
    }
}

pub(super) fn run(flags: &FindFlags) -> Result<(), Error> {
    let catalog = open_catalog(&flags.sources, Downloads::temporary())?;
    let mut search = Search {
        flags,
        coverage: catalog.coverage(),
        out: escaping::stdout(),
        has_found: false,
        has_uncovered: false,
    };
    // A damaged file hides the rest of its range, but not the other ranges.
    let mut damage = None;
    for range in
        catalog.ranges.iter().filter(|it| flags.since.is_none_or(|since| since <= it.end().1))
    {
        let mut printed = Ok(());
        let read = range.read_since(
            flags.since.unwrap_or_default(),
            flags.until.map(Point::Time),
            &mut |batch| {
                printed = search.batch(range.cluster, batch);
                if printed.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        );
        printed.map_err(Error::of_listing)?;
        damage = damage.or(read.err());
    }
    for (cluster, batch) in &catalog.uncommitted {
        // Another source may have the entries, or those that have replaced them.
        let last = Point::Version(batch.header().last_index());
        if !search.coverage.iter().any(|range| range.cluster == *cluster && range.contains(last)) {
            search.batch(*cluster, batch).map_err(Error::of_listing)?;
        }
    }
    search.out.flush().map_err(Error::of_listing)?;
    if search.has_uncovered {
        warn(
            "note: to_version=none means that these directories cannot restore the state before \
             the command, usually because a later snapshot has replaced it; add an archive or \
             another node's directory, or use a backup",
        );
    }
    match damage {
        Some(damage) => Err(damage.into()),
        None if search.has_found => Ok(()),
        None => Err(Error::NotFound),
    }
}
