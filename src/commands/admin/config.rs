//! `CONFIG`: the Redis settings that clients and tools query, and kvorum's own. `CONFIG SET`
//! changes a node's local settings until it restarts. Replicated settings, and the
//! [limits](super::limits) of a group, go through the log as a `CONFIG REPLICATE`, and are stored
//! in [`SETTINGS`].

use kvorum_protocol::cluster_version::{HARDENED, RELEASE_0_1_6, Rules};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{DATABASES, SCRIPT_STEPS_RANGE, SETTINGS};
use kvorum_protocol::notices::Notices;
use kvorum_protocol::resp::{Arguments, Reply};

use super::limits::{self, GroupLimit};
use super::parameters::{self, count, number};
use super::records::CONFIG_RECORD;
use super::server::SERVER;
use super::unsupported::CONFIG_REWRITE;
use crate::command_error::{Checked, CommandError, host_and_port};
use crate::connection::Mode;
use crate::effects::LogKind;
use crate::effects::{
    After, LogLevel, NOTIFY_KEYSPACE_EVENTS, SCRIPT_STEPS_MAX, ServerEffect, Setting,
};
use crate::glob;
use crate::keyspace::{KeyspaceMut, within};
use crate::spec::flag::Flag;
use crate::spec::traits::{Growth, Role, Targets};
use crate::spec::{
    About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, Secrets, argument, help,
    many, row,
};
use crate::stats::facts::{Facts, Fsync};
use crate::words::{integer, is};

pub(crate) const ROWS: &[CommandSpec] = &[row("config", -2, Handler::Subcommand, SERVER)
    .summary("Commands about the configuration.")
    .flags(&[])
    .categories(&["@slow"])
    .since("2.0.0")
    .complexity("Depends on the subcommand.")
    .parent_of(SUBCOMMANDS)];

const ADMIN: About = About {
    flags: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &["@admin", "@slow", "@dangerous"],
    ..SERVER
};

const PAIRS: &[Argument] = &[many(argument(
    "data",
    Kind::Block(&[argument("parameter", Kind::String), argument("value", Kind::String)]),
))];

/// Any value may be a password under a misspelled name. Beside a setting such as `requirepass` or
/// `masterauth`, so may a name, if the arguments are swapped or the password has spaces.
fn secrets(args: Arguments<'_>) -> Option<Secrets> {
    let patterns = [b"*pass*", b"*auth*"];
    let is_about_password = |word| patterns.iter().any(|it| glob::matches_ignore_case(*it, word));
    Some(if args.from(2).any(is_about_password) { Secrets::From(2) } else { Secrets::Values })
}

const SUBCOMMANDS: &[CommandSpec] = &[
    row("config|get", -3, Handler::Barrier(get), ADMIN)
        .summary("Returns the settings whose names match a pattern.")
        .targets(Targets::All)
        .since("2.0.0")
        .complexity("O(N) where N is the number of settings")
        .arguments(&[many(argument("parameter", Kind::Pattern))]),
    row("config|set", -4, Handler::Barrier(set), ADMIN)
        .summary("Changes settings and limits of the group, or logging on this node.")
        .secrets(Secrets::Of(secrets))
        .targets(Targets::PairNames)
        .since("2.0.0")
        .complexity("O(N) where N is the number of settings")
        .arguments(PAIRS),
    row("config|replicate", -4, Handler::Alone(replicate), ADMIN)
        .growth(Growth::Never)
        .summary("Changes replicated settings; the log entry that CONFIG SET makes for them.")
        .role(Role::ReplicatesSettings)
        .cluster_version(HARDENED)
        .options_version(|args| match parse_replicate(args, RELEASE_0_1_6) {
            Ok(items) if items.iter().any(|(key, _)| key.starts_with(GroupLimit::PREFIX)) => {
                RELEASE_0_1_6
            }
            _ => HARDENED,
        })
        .complexity("O(N) where N is the number of settings")
        .arguments(PAIRS),
    row("config|resetstat", 2, Handler::Barrier(reset_statistics), ADMIN)
        .summary("Resets the counters of INFO stats.")
        .since("2.0.0"),
    CONFIG_RECORD,
    CONFIG_REWRITE,
    row("config|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), ADMIN)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale])
        .categories(&["@slow"])
        .since("5.0.0"),
];

/// Valkey's names for the settings of the slow log.
const SLOWER_THAN: &str = "commandlog-execution-slower-than";
const SLOW_LOG_LENGTH: &str = "commandlog-slow-execution-max-len";

const USE_ACL: &str = "use `ACL SETUSER default resetpass >PASSWORD`";

/// `CONFIG GET pattern [pattern ...]`: the settings that match any of the patterns, once each.
fn get(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let mut settings = settings(context.facts);
    settings.retain(|(name, _)| {
        args.from(2).any(|pattern| glob::matches_ignore_case(pattern, name.as_bytes()))
    });
    context.reply.map(settings.len());
    for (name, value) in settings {
        // Echo the name in the client's letter case.
        let asked = args.from(2).find(|pattern| is(pattern, name));
        context.reply.bulk(asked.unwrap_or(name.as_bytes()));
        context.reply.bulk(value.as_bytes());
    }
    Ok(())
}

/// `CONFIG SET parameter value [parameter value ...]`.
fn set<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let settings = settings(context.facts);
    let (mut names, mut changes) = (Vec::new(), Vec::new());
    for (name, value) in args.pairs_from(2) {
        if is(name, "requirepass") {
            return Err(CommandError::NoSetting { name, why: USE_ACL });
        }
        let setting = settings.iter().find(|(known, _)| is(name, known));
        let (known, present) = setting.ok_or(CommandError::UnknownSetting(name))?;
        if names.contains(known) {
            return Err(CommandError::NoSetting { name, why: "duplicate parameter" });
        }
        names.push(known);
        let change = change(known, value, context.facts);
        match change.map_err(|why| CommandError::NoSetting { name, why })? {
            Some(change) => changes.push(change),
            // Accept the current value of an immutable setting: tools often set it to be sure.
            None if is(value, present) => {}
            None => return Err(CommandError::NoSetting { name, why: why_immutable(known) }),
        }
    }
    context.after = After::Effect(ServerEffect::Configure(changes));
    context.reply.simple("OK");
    Ok(())
}

/// Returns the error for a setting that cannot change while the node runs.
fn why_immutable(name: &str) -> &'static str {
    match name {
        "appendonly" | "appendfsync" => {
            "can't set immutable config; every write goes to the log, which is synced as the \
             node's --fsync says"
        }
        "min-replicas-to-write" | "min-slaves-to-write" | "write-quorum" => {
            "can't set immutable config; a write waits for the voters of --write-quorum"
        }
        "protected-mode" => "can't set immutable config; restart the node with --protected-mode",
        "replicaof" | "slaveof" => "can't set immutable config; use `kvorum member add`",
        _ => "can't set immutable config",
    }
}

/// Whether a command is a `CONFIG SET` that needs a log entry of its own.
pub(crate) fn sets_replicated(args: Arguments<'_>) -> bool {
    let is_set = args.len() > 2 && is(args.get(0), "CONFIG") && is(args.get(1), "SET");
    is_set && args.from(2).step_by(2).any(|name| replicated(name, b"") != Ok(None))
}

/// `CONFIG REPLICATE parameter value [parameter value ...]`.
fn replicate<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let items = parse_replicate(args, keys.cluster_version())?;
    within(keys, SETTINGS, |settings| {
        items.iter().for_each(|(key, value)| settings.set(key.as_bytes(), value.as_bytes(), None));
    });
    keys.reload_settings();
    reply.simple("OK");
    Ok(())
}

const INVALID_CLASS: &str = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";

/// Returns the keys and values that a `CONFIG REPLICATE` stores.
fn parse_replicate(
    args: Arguments<'_>,
    cluster_version: u16,
) -> Result<Vec<(String, String)>, CommandError<'_>> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let parse = |(name, value): (_, &[u8])| {
        let refuse = |why| CommandError::NoSetting { name, why };
        let lower = String::from_utf8_lossy(name).to_ascii_lowercase();
        if Rules::of(cluster_version).replicates_pauses_and_limits
            && let Some(limit) = GroupLimit::parse(&lower, value).map_err(refuse)?
        {
            return Ok((GroupLimit::key_of(&limit.setting), limit.encode()));
        }
        let is_too_new = !Rules::of(cluster_version).has_arrays
            && is(name, NOTIFY_KEYSPACE_EVENTS)
            && value.contains(&b'a');
        let setting = if is_too_new { Err(INVALID_CLASS) } else { replicated(name, value) };
        let setting = setting.and_then(|it| it.ok_or("not a replicated setting"));
        setting.map(|it| (lower, it.pair().1)).map_err(refuse)
    };
    args.pairs_from(2).map(parse).collect()
}

/// Whether a `CONFIG REPLICATE` succeeds under any cluster version.
pub(crate) fn sets_valid_settings(args: Arguments<'_>) -> bool {
    parse_replicate(args, HARDENED).is_ok()
}

/// Encodes the `CONFIG REPLICATE` for these settings into `scratch`, which must be empty. `flags`
/// has the limits with which this node was started.
pub fn replicate_call<'a>(
    settings: &[Setting],
    flags: &[Setting],
    scratch: &'a mut Vec<u8>,
) -> Call<'a> {
    let pair = |setting: &Setting| {
        let name = setting.pair().0;
        let flag = flags.iter().find(|flag| flag.pair().0 == name).cloned();
        (name, GroupLimit { setting: setting.clone(), flag }.encode())
    };
    let pairs: Vec<_> = settings.iter().map(pair).collect();
    let mut words = vec!["CONFIG", "REPLICATE"];
    words.extend(pairs.iter().flat_map(|(name, value)| [*name, value.as_str()]));
    Call::encode(0, words.into_iter().map(str::as_bytes), scratch);
    Call::written(scratch)
}

/// Parses the value of a replicated setting; `None` for any other name.
fn replicated(name: &[u8], value: &[u8]) -> Result<Option<Setting>, &'static str> {
    if is(name, NOTIFY_KEYSPACE_EVENTS) {
        let notices = Notices::read(value).ok_or(INVALID_CLASS)?;
        return Ok(Some(Setting::Notices(notices)));
    }
    if is(name, SCRIPT_STEPS_MAX) {
        let steps = integer(value).ok().filter(|steps| SCRIPT_STEPS_RANGE.contains(steps));
        let steps = steps.ok_or("argument must be between 100000 and 2000000000 inclusive")?;
        return Ok(Some(Setting::ScriptStepsMax(steps)));
    }
    Ok(None)
}

/// Parses a new value. Returns `None` for a setting that requires a restart.
fn change(name: &str, value: &[u8], facts: &Facts<'_>) -> Result<Option<Setting>, &'static str> {
    let threshold = |kind| match number(value)? {
        ..-1 => Err("argument must be -1 or more"),
        least => Ok(Setting::LogThreshold(kind, u64::try_from(least).ok())),
    };
    let length = |kind| count(value).map(|length| Setting::LogLength(kind, length));
    match limits::parse(name, value)? {
        Some(Setting::DatabaseLimits(_)) if facts.settings.machine_memory.is_some() => {
            return Err("restart each machine with the new --database-limits");
        }
        Some(Setting::ConnectionsMax(count)) if count > facts.connections_room => {
            return Err("there is room for no more than the node was started with");
        }
        Some(limit) => return Ok(Some(limit)),
        None => {}
    }
    Ok(Some(match name {
        NOTIFY_KEYSPACE_EVENTS
            if value.contains(&b'm') && !facts.notices.to_string().contains('m') =>
        {
            return Err("reads are not in the log, so there are no keymiss events; remove 'm'");
        }
        "latency-monitor-threshold" => Setting::LatencyThreshold(count(value)?),
        "loglevel" => {
            Setting::LogLevel(LogLevel::read(value).ok_or(
                "argument(s) must be one of the following: debug, verbose, notice, warning",
            )?)
        }
        "slowlog-log-slower-than" | SLOWER_THAN => threshold(LogKind::Slow)?,
        "slowlog-max-len" | SLOW_LOG_LENGTH => length(LogKind::Slow)?,
        "commandlog-request-larger-than" => threshold(LogKind::LargeRequest)?,
        "commandlog-large-request-max-len" => length(LogKind::LargeRequest)?,
        "commandlog-reply-larger-than" => threshold(LogKind::LargeReply)?,
        "commandlog-large-reply-max-len" => length(LogKind::LargeReply)?,
        _ => match parameters::parse(name, value)? {
            Some((name, value)) => Setting::Tuning(name, value),
            None => return replicated(name.as_bytes(), value),
        },
    }))
}

fn reset_statistics(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.after = After::Effect(ServerEffect::ResetStatistics);
    context.reply.simple("OK");
    Ok(())
}

fn settings(facts: &Facts<'_>) -> Vec<(&'static str, String)> {
    let server = &facts.server;
    // The log is an append-only file, whatever its fsync policy.
    let fsync = match server.fsync {
        Fsync::Always => "always",
        Fsync::EveryMs(_) => "everysec",
        Fsync::Never => "no",
    };
    let leader = facts.cluster.leader.filter(|_| !facts.is_master);
    let leader = leader.map(|leader| host_and_port(leader.address));
    let leader = leader.map_or_else(String::new, |(host, port)| format!("{host} {port}"));
    let read_only = if facts.forwarded_writes.is_some() { "no" } else { "yes" };
    let memory_max = facts.settings.machine_memory.map_or(server.memory_max, |it| it.max);
    let mut settings = vec![
        ("appendfsync", fsync.to_owned()),
        ("appendonly", "yes".to_owned()),
        ("availability-zone", server.zone.unwrap_or_default().to_owned()),
        ("bind", facts.bind.to_owned()),
        ("client-output-max", facts.client_output_max.to_string()),
        ("cluster-enabled", if facts.mode == Mode::Cluster { "yes" } else { "no" }.to_owned()),
        ("daemonize", "no".to_owned()),
        ("database-limits", facts.database_limits.to_string()),
        ("databases", DATABASES.to_string()),
        ("dir", server.data_dir.to_owned()),
        ("io-threads", "1".to_owned()),
        ("latency-monitor-threshold", facts.slow_log.latency.threshold_ms.to_string()),
        ("loglevel", facts.log_level.word().to_owned()),
        ("maxclients", server.connections_max.to_string()),
        ("maxmemory", memory_max.unwrap_or(0).to_string()),
        ("maxmemory-policy", server.memory_policy.to_owned()),
        ("min-replicas-to-write", "0".to_owned()),
        ("min-slaves-to-write", "0".to_owned()),
        (NOTIFY_KEYSPACE_EVENTS, facts.notices.to_string()),
        ("port", server.tcp_port.to_string()),
        ("protected-mode", if facts.settings.is_protected { "yes" } else { "no" }.to_owned()),
        ("proto-max-bulk-len", server.value_bytes_max.to_string()),
        ("read-quorum", facts.cluster.read_quorum.to_string()),
        ("replica-read-only", read_only.to_owned()),
        ("replicaof", leader.clone()),
        ("resident-max", facts.settings.resident_max.unwrap_or(0).to_string()),
        (SCRIPT_STEPS_MAX, facts.script_steps_max.to_string()),
        ("slave-read-only", read_only.to_owned()),
        ("slaveof", leader),
        ("timeout", "0".to_owned()),
        ("tracking-table-max-keys", facts.settings.tracked_keys_max.to_string()),
        ("write-quorum", facts.cluster.write_quorum.to_string()),
    ];
    for kind in LogKind::ALL {
        let log = &facts.slow_log[kind];
        let threshold = Setting::LogThreshold(kind, log.threshold).pair();
        let length = Setting::LogLength(kind, log.length_max).pair();
        if kind == LogKind::Slow {
            settings.push((SLOWER_THAN, threshold.1.clone()));
            settings.push((SLOW_LOG_LENGTH, length.1.clone()));
        }
        settings.extend([threshold, length]);
    }
    settings.extend(parameters::values(facts.settings));
    settings
}
