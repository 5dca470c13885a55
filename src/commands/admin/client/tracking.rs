//! The `CLIENT` subcommands for client-side caching.

use std::collections::BTreeSet;

use kvorum_protocol::resp::Arguments;

use super::CLIENT;
use super::control::SWITCH;
use crate::command_error::{Checked, CommandError};
use crate::connection::ConnectionState;
use crate::connection::tracking::{Tracking, TrackingMode};
use crate::effects::{After, ServerEffect};
use crate::spec::flag::Flag;
use crate::spec::{
    About, Answered, CommandContext, CommandSpec, Handler, Kind, argument, many, optional, row,
    token, word,
};
use crate::stats::facts::ClientFacts;
use crate::words::{integer, is};

const MODE: About =
    About { flags: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::ChangesMode], ..CLIENT };

pub(crate) const TRACKING: CommandSpec =
    row("client|tracking", -3, Handler::Barrier(tracking), MODE)
        .summary("Enables or disables invalidation messages for client-side caching.")
        .since("6.0.0")
        .complexity("O(1). Some options may introduce additional complexity.")
        .arguments(&[
            const { SWITCH[0] },
            optional(token("REDIRECT", "client-id", Kind::Integer)),
            optional(many(token("PREFIX", "prefix", Kind::String))),
            optional(word("bcast", "BCAST")),
            optional(word("optin", "OPTIN")),
            optional(word("optout", "OPTOUT")),
            optional(word("noloop", "NOLOOP")),
        ]);

pub(crate) const CACHING: CommandSpec = row("client|caching", 3, Handler::Barrier(caching), MODE)
    .summary("Sets whether the next command's keys are tracked, with OPTIN or OPTOUT.")
    .since("6.0.0")
    .arguments(&[argument("mode", Kind::OneOf(&[word("yes", "YES"), word("no", "NO")]))]);

pub(crate) const GETREDIR: CommandSpec =
    row("client|getredir", 2, Handler::Barrier(getredir), CLIENT)
        .summary("Returns the id that invalidations go to: 0 for none, -1 without tracking.")
        .since("6.0.0");

pub(crate) const TRACKINGINFO: CommandSpec =
    row("client|trackinginfo", 2, Handler::Barrier(trackinginfo), CLIENT)
        .summary("Returns the connection's client-side caching settings.")
        .since("6.2.0");

/// `CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`.
fn tracking<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let (mut redirect, mut prefixes) = (None, Vec::new());
    let (mut broadcasts, mut opts_in, mut opts_out, mut skips_own) = (false, false, false, false);
    let mut words = args.from(3);
    while let Some(word) = words.next() {
        match word {
            word if is(word, "REDIRECT") && words.len() > 0 => {
                if redirect.is_some() {
                    let words = "ERR A client can only redirect to a single other client";
                    return Err(CommandError::Words(words));
                }
                redirect = Some(redirection(words.next().unwrap_or_default(), context)?);
            }
            word if is(word, "PREFIX") && words.len() > 0 => {
                prefixes.push(words.next().unwrap_or_default());
            }
            word if is(word, "BCAST") => broadcasts = true,
            word if is(word, "OPTIN") => opts_in = true,
            word if is(word, "OPTOUT") => opts_out = true,
            word if is(word, "NOLOOP") => skips_own = true,
            _ => return Err(CommandError::Syntax),
        }
    }
    let tracking = if is(args.get(2), "ON") {
        let before = context.session.tracking();
        let options = [broadcasts, opts_in, opts_out];
        let mode = mode(before.map(|before| before.mode), !prefixes.is_empty(), options)?;
        let before = before.map(|before| before.prefixes.clone());
        match all_prefixes(before.unwrap_or_default(), &prefixes, mode) {
            Ok(prefixes) => Some(Tracking { mode, skips_own, redirect, prefixes }),
            Err(words) => {
                context.reply.error(&words);
                return Ok(());
            }
        }
    } else if is(args.get(2), "OFF") {
        None
    } else {
        return Err(CommandError::Syntax);
    };
    context.session.track(tracking.clone());
    context.after = After::Effect(ServerEffect::Track(tracking));
    context.reply.simple("OK");
    Ok(())
}

/// Parses the id of an existing connection.
fn redirection<'a>(word: &'a [u8], context: &CommandContext<'_>) -> Result<u64, CommandError<'a>> {
    let number = u64::try_from(integer(word)?).ok();
    number
        .filter(|number| is_there(*number, context))
        .ok_or(CommandError::Words("ERR The client ID you want redirect to does not exist"))
}

fn is_there(number: u64, context: &CommandContext<'_>) -> bool {
    let mut is_there = context.facts.client.id == number;
    (context.facts.other_clients)(&mut |client: ClientFacts<'_>, _: &ConnectionState| {
        is_there |= client.id == number;
    });
    is_there
}

fn mode(
    before: Option<TrackingMode>,
    has_prefixes: bool,
    [broadcasts, opts_in, opts_out]: [bool; 3],
) -> Result<TrackingMode, CommandError<'static>> {
    let words = if has_prefixes && !broadcasts {
        "ERR PREFIX option requires BCAST mode to be enabled"
    } else if before.is_some_and(|mode| (mode == TrackingMode::Broadcast) != broadcasts) {
        "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and \
         then re-enabling it with a different mode."
    } else if broadcasts && (opts_in || opts_out) {
        "ERR OPTIN and OPTOUT are not compatible with BCAST"
    } else if opts_in && opts_out {
        "ERR You can't specify both OPTIN mode and OPTOUT mode"
    } else if opts_in && before == Some(TrackingMode::OptOut)
        || opts_out && before == Some(TrackingMode::OptIn)
    {
        "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and \
         then re-enabling it with a different mode."
    } else {
        return Ok(match (broadcasts, opts_in, opts_out) {
            (true, _, _) => TrackingMode::Broadcast,
            (_, true, _) => TrackingMode::OptIn,
            (_, _, true) => TrackingMode::OptOut,
            _ => TrackingMode::Read,
        });
    };
    Err(CommandError::Words(words))
}

/// Merges the new prefixes into the old ones. Returns an error text if two overlap.
fn all_prefixes(
    mut before: BTreeSet<Box<[u8]>>,
    new: &[&[u8]],
    mode: TrackingMode,
) -> Result<BTreeSet<Box<[u8]>>, Vec<u8>> {
    if mode != TrackingMode::Broadcast {
        return Ok(before);
    }
    let overlap = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
    let refuse = |prefix: &[u8], other: &[u8], which: &[u8]| {
        let after = b"'. Prefixes for a single client must not overlap.";
        Err([b"ERR Prefix '", prefix, b"' overlaps with ", which, b" '", other, after].concat())
    };
    for (at, prefix) in new.iter().enumerate() {
        if let Some(other) = before.iter().find(|other| overlap(prefix, other)) {
            return refuse(prefix, other, b"an existing prefix");
        }
        if let Some(other) = new[at + 1..].iter().find(|other| overlap(prefix, other)) {
            return refuse(prefix, other, b"another provided prefix");
        }
    }
    before.extend(new.iter().map(|prefix| Box::from(*prefix)));
    if new.is_empty() {
        before.insert(Box::default());
    }
    Ok(before)
}

/// `CLIENT CACHING YES|NO`.
fn caching(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let Some(Tracking { mode, .. }) = context.session.tracking() else {
        return Err(CommandError::Words(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
             or OPTOUT mode enabled",
        ));
    };
    let words = match args.get(2) {
        word if is(word, "YES") && *mode != TrackingMode::OptIn => {
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
        }
        word if is(word, "NO") && *mode != TrackingMode::OptOut => {
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
        }
        word if is(word, "YES") || is(word, "NO") => {
            context.session.request_caching();
            context.reply.simple("OK");
            return Ok(());
        }
        _ => return Err(CommandError::Syntax),
    };
    Err(CommandError::Words(words))
}

/// Returns the redirect target's id: 0 without a redirect, and -1 if tracking is off.
pub(crate) fn redirected_to(session: &ConnectionState) -> i64 {
    let redirect = session.tracking().map(|tracking| tracking.redirect.unwrap_or(0));
    redirect.map_or(-1, |number| i64::try_from(number).expect("connections are counted"))
}

fn getredir(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.signed(redirected_to(context.session));
    Ok(())
}

fn trackinginfo(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let none = Tracking::default();
    let tracking = context.session.tracking();
    let has_said = context.session.is_caching_requested();
    let is_broken = tracking
        .and_then(|tracking| tracking.redirect)
        .is_some_and(|number| !is_there(number, context));
    let (is_on, tracking) = (tracking.is_some(), tracking.unwrap_or(&none));
    let flags = [
        ("off", !is_on),
        ("on", is_on),
        ("bcast", tracking.mode == TrackingMode::Broadcast),
        ("optin", tracking.mode == TrackingMode::OptIn),
        ("caching-yes", has_said && tracking.mode == TrackingMode::OptIn),
        ("optout", tracking.mode == TrackingMode::OptOut),
        ("caching-no", has_said && tracking.mode == TrackingMode::OptOut),
        ("noloop", tracking.skips_own),
        ("broken_redirect", is_broken),
    ];
    let flags: Vec<&str> = flags.iter().filter(|(_, is)| *is).map(|(flag, _)| *flag).collect();
    context.reply.map(3);
    context.reply.bulk(b"flags");
    context.reply.set(flags.len());
    flags.iter().for_each(|flag| context.reply.bulk(flag.as_bytes()));
    context.reply.bulk(b"redirect");
    context.reply.signed(redirected_to(context.session));
    context.reply.bulk(b"prefixes");
    context.reply.array(tracking.prefixes.len());
    tracking.prefixes.iter().for_each(|prefix| context.reply.bulk(prefix));
    Ok(())
}
