//! Trimming, for `XTRIM` and `XADD`.
//!
//! Approximate trimming removes only whole blocks, as Redis removes only whole nodes.

use std::ops::RangeInclusive;

use kvorum_collections::stream::{BLOCK_ENTRIES_MAX, Block, Stream, StreamId};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::resp::{Arguments, Reply};

use super::delete::{References, is_needed, remove_references};
use super::idempotence::Idempotent;
use super::{count_or_all, find, id, notify, update};
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words};
use crate::data::budget::Budget;
use crate::data::collection::charge;
use crate::keyspace::KeyspaceMut;
use crate::words::{integer, is};

/// The most entries that approximate trimming removes without `LIMIT`.
const LIMIT_DEFAULT: usize = 100 * BLOCK_ENTRIES_MAX as usize;

#[derive(Clone, Copy, Debug)]
enum Threshold {
    MaxLen(usize),
    MinId(StreamId),
}

impl Threshold {
    /// Returns whether the entries up to `id` may go, if `len` entries would then remain.
    fn allows(self, id: StreamId, len: usize) -> bool {
        match self {
            Threshold::MaxLen(max) => len >= max,
            Threshold::MinId(min) => id < min,
        }
    }
}

/// The options of `XTRIM` or `XADD`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options<'a> {
    /// `NOMKSTREAM`
    pub(super) needs_stream: bool,
    pub(super) idempotent: Option<Idempotent<'a>>,
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<i64>,
    references: Option<References>,
}

impl<'a> Options<'a> {
    /// Parses the options after the key, and returns them with the position of the next argument.
    pub(super) fn parse(
        args: Arguments<'a>,
        is_xadd: bool,
        cluster_version: u16,
    ) -> Checked<(Options<'a>, usize)> {
        let (mut options, mut at) = (Options::default(), 2);
        while at < args.len() {
            let (word, following) = (args.get(at), args.len() - at - 1);
            if following > 0 && (is(word, "MAXLEN") || is(word, "MINID")) {
                if options.threshold.is_some() {
                    return Err(Words(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not \
                         compatible",
                    ));
                }
                if following > 1 && matches!(args.get(at + 1), b"~" | b"=") {
                    at += 1;
                    options.is_approximate = args.get(at) == b"~";
                }
                at += 1;
                options.threshold = Some(match is(word, "MINID") {
                    true => Threshold::MinId(id::exact(args.get(at))?),
                    false => Threshold::MaxLen(
                        usize::try_from(integer(args.get(at))?)
                            .map_err(|_| Words("ERR The MAXLEN argument must be >= 0."))?,
                    ),
                });
            } else if following > 0 && is(word, "LIMIT") {
                at += 1;
                let limit = Some(integer(args.get(at))?).filter(|&limit| limit >= 0);
                options.limit = Some(limit.ok_or(Words("ERR The LIMIT argument must be >= 0."))?);
            } else if is_xadd && is(word, "NOMKSTREAM") {
                options.needs_stream = true;
            } else if let (None, new @ Some(_)) = (options.references, References::parse(word)) {
                options.references = new;
            } else if is_xadd
                && matches!(word, [b'I' | b'i', ..])
                && Rules::of(cluster_version).has_redis_8_10_options
                && let len @ 1.. = Idempotent::parse(args.rest(at), &mut options.idempotent)?
            {
                at += len - 1;
            } else {
                break;
            }
            at += 1;
        }
        Ok((options, at))
    }

    /// Checks how the options combine, and returns the trimming that they ask for.
    pub(super) fn trim(self) -> Checked<Option<Trim>> {
        let Options { threshold, is_approximate, limit, references, .. } = self;
        let limit = match limit {
            Some(1..) if threshold.is_none() => Err(Words(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            Some(_) if !is_approximate => {
                Err(Words("ERR syntax error, LIMIT cannot be used without the special ~ option"))
            }
            Some(limit) => Ok(count_or_all(limit)),
            None => Ok(if is_approximate { LIMIT_DEFAULT } else { usize::MAX }),
        }?;
        let references = references.unwrap_or_default();
        Ok(threshold.map(|threshold| Trim { threshold, is_approximate, limit, references }))
    }
}

/// A request to trim.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trim {
    threshold: Threshold,
    is_approximate: bool,
    /// The most entries to remove.
    limit: usize,
    references: References,
}

impl Trim {
    /// Returns whether [`Self::plan`] can fail outside a script.
    pub(super) fn looks_at_groups(self) -> bool {
        self.references != References::Keep
    }

    /// Selects the entries to remove. Fails if that needs too many lookups in groups.
    pub(super) fn plan(self, stream: &Stream, reply: &mut Reply<'_>) -> Checked<Plan> {
        let groups = if self.looks_at_groups() { stream.groups().len() } else { 0 };
        let mut budget = Budget::default();
        budget.spend(reply, groups, 0)?;
        let mut plan = Plan { runs: Vec::new(), len: 0, references: self.references };
        // Entries that some group has not read are needed, and so are all after them.
        let read_by_all = match self.references {
            References::Acked => stream.groups().map(|group| group.progress.last_id).min(),
            References::Keep | References::Delete => None,
        };
        let mut continues_run = false;
        for block in stream.blocks() {
            let count = block.entry_count();
            let is_whole = self.threshold.allows(block.last_id(), stream.len() - plan.len - count);
            let may_split = !self.is_approximate || self.looks_at_groups();
            if plan.len + count > self.limit || !(is_whole || may_split) {
                break;
            }
            charge(reply, count, 0)?;
            budget.spend(reply, count * groups, 0)?;
            if is_whole && read_by_all.is_none() {
                plan.add_block(block);
                continues_run = true;
                continue;
            }
            for id in block.entries().map(|entry| entry.id) {
                let is_read = read_by_all.is_none_or(|last| id <= last);
                if !is_read || !self.threshold.allows(id, stream.len() - plan.len - 1) {
                    return Ok(plan);
                }
                let is_removed = read_by_all.is_none() || !is_needed(stream, id, None);
                if is_removed {
                    plan.add(id, 1, continues_run);
                }
                continues_run = is_removed;
            }
            if !is_whole {
                break;
            }
        }
        Ok(plan)
    }
}

/// The entries that trimming removes.
pub(super) struct Plan {
    runs: Vec<RangeInclusive<StreamId>>,
    /// The number of entries in the runs.
    len: usize,
    references: References,
}

impl Plan {
    /// Adds a block that follows the planned entries directly.
    fn add_block(&mut self, block: Block<'_>) {
        if self.runs.is_empty() {
            self.runs.push(StreamId::MIN..=StreamId::MIN);
        }
        self.add(block.last_id(), block.entry_count(), true);
    }

    fn add(&mut self, last: StreamId, count: usize, continues_run: bool) {
        let first = self.runs.pop_if(|_| continues_run).map_or(last, |run| *run.start());
        self.runs.push(first..=last);
        self.len += count;
    }

    /// Removes the entries, and returns their number.
    pub(super) fn apply(self, stream: &mut Stream) -> usize {
        for run in self.runs {
            if self.references == References::Delete && stream.groups().len() > 0 {
                let ids: Vec<_> = stream.entries(run.clone()).map(|entry| entry.id).collect();
                remove_references(stream, &ids);
            }
            stream.remove(run);
        }
        self.len
    }
}

pub(super) fn xtrim(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    const NO_STRATEGY: CommandError<'static> =
        Words("ERR syntax error, XTRIM must be called with a trimming strategy");
    let (key, (options, end)) = (args.get(1), Options::parse(args, false, reply.cluster_version)?);
    if end < args.len() {
        return Err(CommandError::Syntax);
    }
    if options.threshold.is_none() && options.limit.unwrap_or(0) == 0 {
        return Err(NO_STRATEGY);
    }
    let trim = options.trim()?.ok_or(NO_STRATEGY)?;
    let Some(stream) = find(keys, key)? else {
        reply.unsigned(0);
        return Ok(());
    };
    let plan = trim.plan(stream, reply)?;
    reply.unsigned(plan.len as u64);
    if plan.len > 0 {
        update(keys, key, |stream| plan.apply(stream));
        notify(keys, "xtrim", key);
    }
    Ok(())
}
