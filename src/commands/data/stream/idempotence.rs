//! The `IDMP` and `IDMPAUTO` options of `XADD`, with `XCFGSET` and `XIDMPRECORD`.

use std::borrow::Cow;

use kvorum_collections::stream::{Idempotence, IdempotentId, NAME_BYTES_MAX, Stream, StreamId};
use kvorum_protocol::DecodeError;
use kvorum_protocol::resp::{Arguments, Reply};
use xxhash_rust::xxh3::Xxh3Default;

use super::id::{self, NewId};
use super::{NO_SUCH_KEY, find, update};
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words};
use crate::data::budget::SEARCH_VISITS;
use crate::data::collection::charge;
use crate::keyspace::KeyspaceMut;
use crate::words::{integer, is};

/// The option of `XADD`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Idempotent<'a> {
    producer: &'a [u8],
    /// `None` for `IDMPAUTO`.
    name: Option<&'a [u8]>,
    /// `FORCE`, which allows an explicit entry id, as Redis does for its replicas.
    is_forced: bool,
}

impl<'a> Idempotent<'a> {
    /// Parses the option if `args` start with it, and returns the number of its words.
    pub(super) fn parse(args: Arguments<'a>, option: &mut Option<Self>) -> Checked<usize> {
        let len = match args.get(0) {
            word if is(word, "IDMP") && args.len() > 2 => 3,
            word if is(word, "IDMPAUTO") && args.len() > 1 => 2,
            _ => return Ok(0),
        };
        let (producer, name) = (args.get(1), (len == 3).then(|| args.get(2)));
        let error = match (producer, name) {
            _ if option.is_some() => "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            ([], None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            ([], _) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (_, Some([])) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => {
                check_lengths(producer, name.unwrap_or_default())?;
                let is_forced = args.from(len).next().is_some_and(|word| is(word, "FORCE"));
                *option = Some(Idempotent { producer, name, is_forced });
                return Ok(len + usize::from(is_forced));
            }
        };
        Err(Words(error))
    }

    pub(super) fn check_id(self, id: NewId) -> Checked {
        let error = "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs";
        if self.is_forced || id == NewId::Generated { Ok(()) } else { Err(Words(error)) }
    }

    /// Returns the name of an entry with these names and values.
    pub(super) fn name(self, fields: Arguments<'_>) -> Cow<'a, [u8]> {
        self.name.map_or_else(|| hash(fields).to_le_bytes().to_vec().into(), Cow::Borrowed)
    }

    /// Returns the entry that an `XADD` repeats. An explicit id was assigned by another server,
    /// whose IDs may have expired at another time.
    pub(super) fn repeated(
        self,
        stream: &Stream,
        name: &[u8],
        id: NewId,
        now_ms: u64,
    ) -> Option<StreamId> {
        match id {
            NewId::Exact(id) => (id <= stream.metadata().last_id).then_some(id),
            _ => stream.entry_named(self.producer, name, now_ms),
        }
    }

    pub(super) fn record(self, stream: &mut Stream, name: &[u8], entry: StreamId) {
        stream.add_idempotent_id(IdempotentId { producer: self.producer, name, entry });
    }
}

pub(super) fn count_duplicate(stream: &mut Stream) {
    let old = stream.idempotence().unwrap_or_default();
    stream.set_idempotence(Idempotence { duplicates: old.duplicates.saturating_add(1), ..old });
}

/// Hashes the names and values of an entry, in any order of the pairs. The result is that of Redis,
/// so that a producer's retry is detected after a migration too.
fn hash(fields: Arguments<'_>) -> u128 {
    let (mut sums, mut xors) = ([0_u64; 2], [0_u64; 2]);
    for (name, value) in fields.pairs_from(0) {
        let mut hasher = Xxh3Default::new();
        [name, &(name.len() as u64).to_le_bytes(), value].iter().for_each(|it| hasher.update(it));
        let digest = hasher.digest128().to_le_bytes();
        for (at, half) in digest.as_chunks().0.iter().copied().map(u64::from_le_bytes).enumerate() {
            sums[at] = sums[at].wrapping_add(half);
            xors[at] ^= half;
        }
    }
    let half = |at: usize| u128::from(sums[at] ^ xors[1 - at].rotate_left(1));
    half(1) << 64 | half(0)
}

fn check_lengths(producer: &[u8], name: &[u8]) -> Checked {
    let error = DecodeError::TooLarge { what: "producer or idempotent ID", limit: NAME_BYTES_MAX };
    let fits = producer.len().max(name.len()) <= NAME_BYTES_MAX;
    if fits { Ok(()) } else { Err(CommandError::OverLimit(error)) }
}

pub(super) fn xidmprecord(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let is_forced = match args.len() {
        5 => false,
        6 if is(args.get(5), "FORCE") => true,
        _ => return Err(CommandError::WrongArity("xidmprecord")),
    };
    let (producer, name, entry) = (args.get(2), args.get(3), id::exact(args.get(4))?);
    if producer.is_empty() {
        return Err(Words("ERR producer ID must be non-empty"));
    } else if name.is_empty() {
        return Err(Words("ERR idempotent ID must be non-empty"));
    }
    check_lengths(producer, name)?;
    let (stream, now_ms) = (find(keys, args.get(1))?.ok_or(NO_SUCH_KEY)?, keys.time().0);
    if !is_forced && stream.entry(entry).is_none() {
        return Err(Words("ERR No such message in stream"));
    }
    match stream.entry_named(producer, name, now_ms) {
        Some(known) if known == entry => {}
        Some(_) if !is_forced => {
            return Err(Words(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
        _ => update(keys, args.get(1), |stream| {
            stream.remove_expired_ids(now_ms);
            stream.add_idempotent_id(IdempotentId { producer, name, entry });
        }),
    }
    reply.simple("OK");
    Ok(())
}

/// The name of each setting, its upper bound, and the errors for a repetition and a wrong value.
const SETTINGS: [(&str, u64, &str, &str); 2] = [
    (
        "IDMP-DURATION",
        Idempotence::DURATION_MAX_S,
        "ERR IDMP-DURATION specified multiple times",
        "ERR IDMP-DURATION must be between 1 and 86400 seconds",
    ),
    (
        "IDMP-MAXSIZE",
        Idempotence::IDS_MAX,
        "ERR IDMP-MAXSIZE specified multiple times",
        "ERR IDMP-MAXSIZE must be between 1 and 10000 entries",
    ),
];

pub(super) fn xcfgset(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let stream = find(keys, args.get(1))?.ok_or(NO_SUCH_KEY)?;
    if args.len() == 2 {
        return Err(Words("ERR At least one parameter must be specified"));
    }
    let (mut given, mut words) = ([None; 2], args.from(2));
    while let Some(word) = words.next() {
        let at = SETTINGS.iter().position(|(name, ..)| is(word, name));
        let (at, value) = at.zip(words.next()).ok_or(CommandError::Syntax)?;
        let (_, max, repeated, out_of_range) = SETTINGS[at];
        if given[at].is_some() {
            return Err(Words(repeated));
        }
        let value = u64::try_from(integer(value)?).ok().filter(|it| (1..=max).contains(it));
        given[at] = Some(value.ok_or(Words(out_of_range))?);
    }
    let old = stream.idempotence().unwrap_or_default();
    let [duration_s, ids_max] = [0, 1].map(|at| given[at].unwrap_or(old.settings()[at]));
    let new = Idempotence { duration_s, ids_max, ..old };
    if stream.idempotence() != Some(new) {
        charge(reply, stream.idempotent_id_count() * SEARCH_VISITS, 0)?;
        update(keys, args.get(1), |stream| {
            stream.clear_idempotent_ids();
            stream.set_idempotence(new);
        });
    }
    reply.simple("OK");
    Ok(())
}
