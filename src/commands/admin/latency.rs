//! `LATENCY`: the distribution of execution times, and the history of slow commands.

use std::fmt::Write as _;

use kvorum_protocol::resp::{Arguments, Reply};

use super::diagnosis::{ADMIN, HELP};
use crate::command_error::{Checked, CommandError};
use crate::effects::{After, ServerEffect};
use crate::spec::{
    About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, argument, help, many,
    optional, row,
};
use crate::stats::latency::Spike;
use crate::words::is;

/// The only latency event. Redis's others concern forks, expiry and writes to its files, none of
/// which blocks a node.
const EVENT: &str = "command";

const LATENCY: About = About { since: "2.8.13", ..ADMIN };
const EVENT_NAME: Argument = argument("event", Kind::String);

pub(super) const SUBCOMMANDS: &[CommandSpec] = &[
    row("latency|latest", 2, Handler::Report(latest, empty_array), LATENCY)
        .summary("Returns the latest and the highest latency spike."),
    row("latency|history", 3, Handler::Report(history, empty_array), LATENCY)
        .summary("Returns the recent latency spikes of an event.")
        .arguments(&[EVENT_NAME]),
    row("latency|reset", -2, Handler::Report(reset, zero), LATENCY)
        .summary("Clears the latency spikes.")
        .arguments(&[optional(many(EVENT_NAME))]),
    row(
        "latency|graph",
        3,
        Handler::Report(graph, |args, _| Err(CommandError::NoSamples(args.get(2)))),
        LATENCY,
    )
    .summary("Returns a bar chart of the recent latency spikes of an event.")
    .arguments(&[EVENT_NAME]),
    row("latency|histogram", -2, Handler::Report(histogram, empty_map), LATENCY)
        .summary("Returns the distribution of each command's execution time.")
        .since("7.0.0")
        .arguments(&[optional(many(argument("command", Kind::String)))]),
    row("latency|doctor", 2, Handler::Report(doctor, fixed_advice), LATENCY)
        .summary("Returns advice on finding the cause of latency."),
    row("latency|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), HELP)
        .summary("Lists the subcommands.")
        .since("2.8.13"),
];

/// Returns the spikes of an event, the oldest first.
fn spikes(event: &[u8], context: &CommandContext<'_>) -> Vec<Spike> {
    let spikes = context.facts.slow_log.latency.spikes.iter();
    spikes.filter(|_| event == EVENT.as_bytes()).copied().collect()
}

fn latest(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (monitor, reply) = (&context.facts.slow_log.latency, &mut context.reply);
    reply.array(monitor.spikes.len().min(1));
    if let Some(spike) = monitor.spikes.back() {
        reply.array(4);
        reply.bulk(EVENT.as_bytes());
        [spike.unix_time_s, spike.took_ms, monitor.max_ms].iter().for_each(|n| reply.unsigned(*n));
    }
    Ok(())
}

fn history(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let spikes = spikes(args.get(2), context);
    context.reply.array(spikes.len());
    for spike in spikes {
        context.reply.array(2);
        context.reply.unsigned(spike.unix_time_s);
        context.reply.unsigned(spike.took_ms);
    }
    Ok(())
}

/// Replies with the number of events whose spikes are cleared.
fn reset(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let is_named = args.len() == 2 || args.from(2).any(|event| event == EVENT.as_bytes());
    let clears = is_named && !context.facts.slow_log.latency.spikes.is_empty();
    if clears {
        context.after = After::Effect(ServerEffect::ResetLatency);
    }
    context.reply.unsigned(clears.into());
    Ok(())
}

fn graph<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    const BAR_MAX: u64 = 50;
    let spikes = spikes(args.get(2), context);
    let high = spikes.iter().map(|spike| spike.took_ms).max();
    let high = high.ok_or(CommandError::NoSamples(args.get(2)))?;
    let now_s = context.facts.server.unix_time_us / 1_000_000;
    let mut text = format!("{EVENT} - high {high} ms\n");
    for Spike { unix_time_s, took_ms } in spikes {
        let bar: String = (0..(took_ms * BAR_MAX).div_ceil(high)).map(|_| '#').collect();
        let age_s = now_s.saturating_sub(unix_time_s);
        writeln!(text, "{age_s:>7} s ago {took_ms:>6} ms {bar}").expect("a String has no limit");
    }
    context.reply.verbatim(&text);
    Ok(())
}

/// `LATENCY HISTOGRAM [command ...]`. A command's name includes its subcommands.
fn histogram(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let is_asked = |name: &str| {
        let parent = name.split_once('|').map_or(name, |(parent, _)| parent);
        args.len() == 2 || args.from(2).any(|word| is(word, name) || is(word, parent))
    };
    let used = context.facts.commands.used();
    let used: Vec<_> = used.filter(|used| used.calls > 0 && is_asked(used.name)).collect();
    let reply = &mut context.reply;
    reply.map(used.len());
    for command in used {
        reply.bulk(command.name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.unsigned(command.calls);
        reply.bulk(b"histogram_usec");
        reply.map(command.histogram.len());
        for (bound_us, calls) in command.histogram {
            reply.unsigned(bound_us);
            reply.unsigned(calls);
        }
    }
    Ok(())
}

fn doctor(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let monitor = &context.facts.slow_log.latency;
    let finding = match (monitor.threshold_ms, monitor.spikes.len()) {
        (0, _) => "Latency monitoring is off: set latency-monitor-threshold.".to_owned(),
        (threshold, 0) => format!("No command has taken {threshold} ms or more."),
        (_, count) => format!("Latency spikes: {count}; the highest took {} ms.", monitor.max_ms),
    };
    context.reply.verbatim(&format!(
        "{finding}\nSLOWLOG GET lists slow commands. `kvorum status --wide` shows the latency of \
         each member's disk (sync_us) and link (round_trip_us).\n"
    ));
    Ok(())
}

pub(crate) fn empty_array(_: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    reply.array(0);
    Ok(())
}

pub(crate) fn empty_map(_: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    reply.map(0);
    Ok(())
}

fn zero(_: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(0);
    Ok(())
}

/// Scripts can store this text, so it must not change.
fn fixed_advice(_: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    reply.verbatim(
        "kvorum keeps no history of delays. SLOWLOG GET has the commands that took long, and the \
         metrics of --http-listen how long the disk and the other members take.\n",
    );
    Ok(())
}
