//! `XNACK`, which takes pending entries from their consumers, so that any claim gets them at once.

use std::collections::BTreeMap;

use kvorum_collections::stream::{Pending, StreamId};
use kvorum_protocol::resp::{Arguments, Reply};

use super::{expect_group, id, update};
use crate::command_error::CommandError::{self, Words};
use crate::data::budget::Budget;
use crate::keyspace::KeyspaceMut;
use crate::spec::Answered;
use crate::words::{integer, is};

struct Options {
    ids: Vec<StreamId>,
    /// The new number of deliveries, from `RETRYCOUNT` or `FATAL`.
    deliveries: Option<u64>,
    /// `SILENT`: the last delivery does not count.
    is_silent: bool,
    /// `FORCE`: an entry that is not pending becomes so.
    is_forced: bool,
}

impl Options {
    /// Parses the mode and the arguments after it.
    fn parse(args: Arguments<'_>) -> Result<Options, CommandError<'_>> {
        let [is_silent, is_fatal] = ["SILENT", "FATAL"].map(|name| is(args.get(0), name));
        if !is_silent && !is_fatal && !is(args.get(0), "FAIL") {
            return Err(Words("ERR mode must be SILENT, FAIL, or FATAL"));
        }
        let mut deliveries = is_fatal.then_some(i64::MAX.cast_unsigned());
        let (mut ids, mut is_forced, mut at) = (None, false, 1);
        while at < args.len() {
            let (word, following) = (args.get(at), args.len() - at - 1);
            if is(word, "FORCE") {
                is_forced = true;
                at += 1;
            } else if is(word, "RETRYCOUNT") && following > 0 {
                let count = u64::try_from(integer(args.get(at + 1))?).ok();
                deliveries =
                    Some(count.ok_or(Words("ERR Invalid RETRYCOUNT value, must be >= 0"))?);
                at += 2;
            } else if is(word, "IDS") && following > 0 {
                let count = integer(args.get(at + 1)).ok().and_then(|it| usize::try_from(it).ok());
                let count = count.filter(|count| *count > 0);
                let count = count.ok_or(Words("ERR numids must be a positive integer"))?;
                if count >= following {
                    return Err(Words("ERR number of IDs doesn't match numids"));
                }
                ids = Some(args.from(at + 2).take(count));
                at += 2 + count;
            } else {
                return Err(CommandError::ReleaseOption(word));
            }
        }
        let ids = ids.ok_or(Words("ERR syntax error, expected IDS keyword"))?;
        let ids = ids.map(id::exact).collect::<Result<_, _>>()?;
        Ok(Options { ids, deliveries, is_silent, is_forced })
    }
}

pub(super) fn xnack<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (stream, group) = expect_group(keys, args.get(1), args.get(2))?;
    let (options, group) = (Options::parse(args.rest(3))?, group.key);
    Budget::default().spend(reply, 2 * options.ids.len(), 0)?;
    let (mut released, mut count) = (BTreeMap::new(), 0);
    for id in options.ids {
        // An id that repeats finds the result of its earlier release.
        let earlier = released.get(&id).copied();
        let before = earlier.or_else(|| Some(stream.pending_entry(group, id)?.deliveries));
        if before.is_some() || options.is_forced && stream.entry(id).is_some() {
            let kept = before.unwrap_or(0).saturating_sub(options.is_silent.into());
            released.insert(id, options.deliveries.unwrap_or(kept));
            count += 1;
        }
    }
    reply.unsigned(count);
    if count > 0 {
        update(keys, args.get(1), |stream| {
            for (id, deliveries) in released {
                let consumer = group.no_consumer();
                stream.put_pending(Pending { id, consumer, delivered_at: 0, deliveries });
            }
        });
    }
    Ok(())
}
