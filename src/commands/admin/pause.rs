//! `CLIENT PAUSE`, which applies to all members of a group.
//!
//! The pause is an item of [`SETTINGS`]. It ends at its log time, with `CLIENT UNPAUSE`, or with
//! the first entry of the next term.

use kvorum_protocol::LogTimeMs;
use kvorum_protocol::cluster_version::{RELEASE_0_1_6, Rules};
use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::resp::{Arguments, Reply};

use super::client::control::ADMIN;
use crate::command_error::CommandError;
use crate::keyspace::{KeyspaceMut, within};
use crate::spec::traits::Growth;
use crate::spec::{Answered, CommandSpec, Handler, Kind, argument, optional, row, word};
use crate::words::{integer, is};

pub(crate) const PAUSE: CommandSpec = row("client|pause", -3, Handler::Write(pause), ADMIN)
    .summary("Suspends all requests, or the writes, on all nodes of the group.")
    .growth(Growth::Never)
    .options_version(|_| RELEASE_0_1_6)
    .since("3.0.0")
    .arguments(&[
        argument("timeout", Kind::Integer),
        optional(argument("mode", Kind::OneOf(&[word("write", "WRITE"), word("all", "ALL")]))),
    ]);

pub(crate) const UNPAUSE: CommandSpec = row("client|unpause", 2, Handler::Write(unpause), ADMIN)
    .summary("Resumes the connections that CLIENT PAUSE suspended.")
    .growth(Growth::Never)
    .options_version(|_| RELEASE_0_1_6)
    .since("6.2.0");

/// A `CLIENT PAUSE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientPause {
    /// Its end.
    pub until: LogTimeMs,
    /// Whether it delays reads too.
    pub is_for_all: bool,
}

impl ClientPause {
    /// The key of its item.
    pub const KEY: &[u8] = b"pause";

    /// Decodes the value of its item.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<ClientPause> {
        let (until, mode) = value.split_first_chunk()?;
        Some(ClientPause { until: LogTimeMs(u64::from_le_bytes(*until)), is_for_all: mode == [1] })
    }

    fn encode(self) -> Vec<u8> {
        [&self.until.0.to_le_bytes()[..], &[self.is_for_all.into()]].concat()
    }
}

/// `CLIENT PAUSE milliseconds [WRITE|ALL]`.
fn pause<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    check_version(args, keys)?;
    let is_for_all = match args.len() {
        3 => true,
        4 if is(args.get(3), "ALL") => true,
        4 if is(args.get(3), "WRITE") => false,
        4 => return Err(CommandError::Words("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(CommandError::Syntax),
    };
    let timeout = integer(args.get(2)).map_err(|_| CommandError::Timeout)?;
    let for_ms =
        u64::try_from(timeout).map_err(|_| CommandError::Words("ERR timeout is negative"))?;
    let now = keys.time();
    let mut pause = ClientPause { until: LogTimeMs(now.0.saturating_add(for_ms)), is_for_all };
    within(keys, SETTINGS, |settings| {
        let stored = settings.find(ClientPause::KEY).and_then(|it| it.value.as_string());
        // A second pause can only extend the first, as in Redis.
        if let Some(active) = stored.and_then(ClientPause::decode).filter(|it| now < it.until) {
            pause.until = pause.until.max(active.until);
            pause.is_for_all |= active.is_for_all;
        }
        settings.set(ClientPause::KEY, &pause.encode(), None);
    });
    keys.reload_settings();
    reply.simple("OK");
    Ok(())
}

fn unpause<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    check_version(args, keys)?;
    within(keys, SETTINGS, |settings| _ = settings.remove(ClientPause::KEY));
    keys.reload_settings();
    reply.simple("OK");
    Ok(())
}

fn check_version<'a>(args: Arguments<'a>, keys: &dyn KeyspaceMut) -> Answered<'a> {
    match Rules::of(keys.cluster_version()).replicates_pauses_and_limits {
        true => Ok(()),
        false => Err(CommandError::NotHere(args.get(0))),
    }
}
