//! `XCLAIM` and `XAUTOCLAIM`, which transfer pending entries to another consumer.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_collections::stream::{Entry, Pending, Progress, StreamId};
use kvorum_protocol::resp::{Arguments, Reply};

use super::groups::{Attempt, update_for_consumer};
use super::{expect_group, id, put_entries, put_id};
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words};
use crate::data::budget::Budget;
use crate::keyspace::KeyspaceMut;
use crate::spec::Answered;
use crate::words::{integer, is};

/// `XAUTOCLAIM` examines this many pending entries for each one that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;

/// The changes that a claim makes.
#[derive(Default)]
struct Claims {
    /// The ids that the consumer gets, with their delivery counts.
    claimed: BTreeMap<StreamId, u64>,
    /// The pending ids whose entries no longer exist.
    dropped: BTreeSet<StreamId>,
    delivered_at: u64,
    /// The group's new progress.
    progress: Option<Progress>,
}

impl Claims {
    fn apply(self, args: Arguments<'_>, keys: &mut dyn KeyspaceMut, attempt: Attempt<'_>) {
        let Claims { claimed, dropped, delivered_at, progress } = self;
        if claimed.is_empty() && dropped.is_empty() && progress.is_none() && !attempt.is_due() {
            return;
        }
        update_for_consumer(keys, args.get(1), |stream| {
            let (consumer, is_new) = attempt.apply(stream, !claimed.is_empty());
            if let Some(progress) = progress {
                stream.put_group(args.get(2), progress);
            }
            dropped.into_iter().for_each(|id| _ = stream.remove_pending(consumer.group, id));
            for (id, deliveries) in claimed {
                stream.put_pending(Pending { id, consumer, delivered_at, deliveries });
            }
            is_new
        });
    }
}

fn put_claimed(reply: &mut Reply<'_>, entries: &[Entry<'_>], is_just_id: bool) -> Checked {
    if !is_just_id {
        return put_entries(reply, entries);
    }
    reply.array(entries.len());
    entries.iter().try_for_each(|entry| put_id(reply, entry.id))
}

fn number(word: &[u8], error: &'static str) -> Checked<i64> {
    integer(word).map_err(|_| Words(error))
}

/// The options of `XCLAIM`.
#[derive(Default)]
struct Options {
    /// From `IDLE` or `TIME`, unless that is before 1970.
    delivered_at: Option<u64>,
    /// `RETRYCOUNT`
    deliveries: Option<u64>,
    /// `FORCE`: an entry that is not pending becomes so.
    is_forced: bool,
    /// `JUSTID`: the reply has only ids, and they do not count as deliveries.
    is_just_id: bool,
    /// `LASTID`
    last_id: StreamId,
}

impl Options {
    fn parse(args: Arguments<'_>, now_ms: u64) -> Result<Options, CommandError<'_>> {
        let (mut options, mut words) = (Options::default(), args.from(0));
        while let Some(word) = words.next() {
            let mut next = || words.next().ok_or(CommandError::ClaimOption(word));
            if is(word, "FORCE") {
                options.is_forced = true;
            } else if is(word, "JUSTID") {
                options.is_just_id = true;
            } else if is(word, "IDLE") {
                let idle = number(next()?, "ERR Invalid IDLE option argument for XCLAIM")?;
                options.delivered_at = now_ms.checked_sub_signed(idle);
            } else if is(word, "TIME") {
                let time = number(next()?, "ERR Invalid TIME option argument for XCLAIM")?;
                options.delivered_at = time.try_into().ok();
            } else if is(word, "RETRYCOUNT") {
                let count = number(next()?, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                options.deliveries = count.try_into().ok();
            } else if is(word, "LASTID") {
                options.last_id = id::exact(next()?)?;
            } else {
                return Err(CommandError::ClaimOption(word));
            }
        }
        Ok(options)
    }
}

pub(super) fn xclaim<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (stream, group) = expect_group(keys, args.get(1), args.get(2))?;
    let idle_min = number(args.get(4), "ERR Invalid min-idle-time argument for XCLAIM")?;
    let (idle_min, now_ms) = (u64::try_from(idle_min).unwrap_or(0), keys.time().0);
    let ids: Vec<_> = args.from(5).map_while(|word| id::exact(word).ok()).collect();
    let options = Options::parse(args.rest(5 + ids.len()), now_ms)?;
    let attempt = Attempt::new(stream, group.key, args.get(3), now_ms)?;
    Budget::default().spend(reply, 2 * ids.len(), 0)?;

    let delivered_at = options.delivered_at.map_or(now_ms, |time| time.min(now_ms));
    let progress = Some(Progress { last_id: options.last_id, ..group.progress })
        .filter(|new| new.last_id > group.progress.last_id);
    let mut claims = Claims { delivered_at, progress, ..Claims::default() };
    let mut entries = Vec::new();
    for id in ids {
        let pending = stream.pending_entry(group.key, id);
        let Some(entry) = stream.entry(id) else {
            claims.dropped.extend(pending.map(|_| id));
            continue;
        };
        // An id that repeats finds the result of its earlier claim.
        let earlier = claims.claimed.get(&id).map(|&deliveries| (delivered_at, deliveries));
        let is_released = earlier.is_none() && pending.is_some_and(Pending::is_released);
        let deliveries = match earlier.or(pending.map(|it| (it.delivered_at, it.deliveries))) {
            Some((time, deliveries)) if now_ms.saturating_sub(time) >= idle_min => deliveries,
            Some((_, deliveries)) if is_released => deliveries,
            None if options.is_forced => 1,
            _ => continue,
        };
        let deliveries = deliveries.saturating_add((!options.is_just_id).into());
        claims.claimed.insert(id, options.deliveries.unwrap_or(deliveries));
        entries.push(entry);
    }
    put_claimed(reply, &entries, options.is_just_id)?;
    claims.apply(args, keys, attempt);
    Ok(())
}

pub(super) fn xautoclaim<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    /// The greatest `COUNT` that Redis accepts.
    const COUNT_MAX: i64 = i64::MAX / 16;
    let idle_min = number(args.get(4), "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let (idle_min, now_ms) = (u64::try_from(idle_min).unwrap_or(0), keys.time().0);
    let start = id::start(args.get(5))?;
    let (mut count, mut is_just_id) = (100, false);
    let mut words = args.from(6);
    while let Some(word) = words.next() {
        if is(word, "JUSTID") {
            is_just_id = true;
            continue;
        }
        let word = words.next().filter(|_| is(word, "COUNT")).ok_or(CommandError::Syntax)?;
        let number = integer(word).ok().filter(|count| (1..=COUNT_MAX).contains(count));
        count = number.and_then(|it| it.try_into().ok()).ok_or(Words("ERR COUNT must be > 0"))?;
    }
    let (stream, group) = expect_group(keys, args.get(1), args.get(2))?;
    let attempt = Attempt::new(stream, group.key, args.get(3), now_ms)?;

    let mut claims = Claims { delivered_at: now_ms, ..Claims::default() };
    let (mut entries, mut budget) = (Vec::new(), Budget::default());
    let mut candidates = stream.pending(group.key, start..=StreamId::MAX);
    for pending in candidates.by_ref().take(ATTEMPTS_PER_CLAIM.saturating_mul(count)) {
        budget.spend(reply, 2, 0)?;
        match stream.entry(pending.id) {
            None => _ = claims.dropped.insert(pending.id),
            Some(entry)
                if pending.is_released()
                    || now_ms.saturating_sub(pending.delivered_at) >= idle_min =>
            {
                let deliveries = pending.deliveries.saturating_add((!is_just_id).into());
                claims.claimed.insert(pending.id, deliveries);
                entries.push(entry);
            }
            Some(_) => {}
        }
        if entries.len() + claims.dropped.len() == count {
            break;
        }
    }
    reply.array(3);
    put_id(reply, candidates.next().map_or(StreamId::MIN, |next| next.id))?;
    drop(candidates);
    put_claimed(reply, &entries, is_just_id)?;
    reply.array(claims.dropped.len());
    claims.dropped.iter().try_for_each(|&id| put_id(reply, id))?;
    claims.apply(args, keys, attempt);
    Ok(())
}
