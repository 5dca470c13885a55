//! `XREADGROUP`, which delivers new, idle or already delivered entries to a consumer.

use std::collections::BTreeMap;

use kvorum_collections::stream::{
    DANGLING_IDS_MAX, Entry, GroupKey, Pending, Progress, Stream, StreamId,
};
use kvorum_protocol::resp::{Arguments, Reply};

use super::allowance::Allowance;
use super::groups::{Attempt, Counts, update_for_consumer};
use super::read::{Read, begin_reply};
use super::{check_fit, collect, id, put_entry, put_id, put_id_and_fields, put_number};
use crate::command_error::{Checked, CommandError};
use crate::data::budget::{Budget, SEARCH_VISITS};
use crate::data::collection::{charge, put_element};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::Answered;

/// What `XREADGROUP` changes for one key.
struct Delivery<'a> {
    key: &'a [u8],
    attempt: Attempt<'a>,
    /// The group's progress after new entries. It is `None` for history, or without entries.
    progress: Option<Progress>,
    /// The ids of the entries in the reply, but for the claimed ones.
    ids: Vec<StreamId>,
    /// The claimed entries, as they were before.
    claimed: Vec<Pending>,
    /// The pending IDs without an entry that the claim removes.
    removed: Vec<StreamId>,
    /// Whether this is the stream's first `CLAIM`, from which on it orders its deliveries.
    starts_order: bool,
}

impl Delivery<'_> {
    fn changes_stream(&self) -> bool {
        !self.ids.is_empty()
            || !self.claimed.is_empty()
            || !self.removed.is_empty()
            || self.starts_order
            || self.attempt.is_due()
    }

    /// Returns whether the consumer is new.
    fn apply(&self, stream: &mut Stream, read: &Read<'_>, now_ms: u64) -> bool {
        if self.starts_order {
            stream.order_deliveries();
        }
        let adds_pending = self.progress.is_some() && !read.skips_pending;
        let is_active = adds_pending || !self.claimed.is_empty();
        let (consumer, is_new) = self.attempt.apply(stream, is_active);
        if let Some(progress) = self.progress {
            stream.put_group(read.group.unwrap_or_default().0, progress);
        }
        for &id in &self.removed {
            stream.remove_pending(consumer.group, id);
        }
        for &Pending { id, deliveries, .. } in &self.claimed {
            let deliveries = deliveries.saturating_add(1);
            stream.put_pending(Pending { id, consumer, delivered_at: now_ms, deliveries });
        }
        for &id in self.ids.iter().filter(|_| adds_pending || self.progress.is_none()) {
            let old = if adds_pending { None } else { stream.pending_entry(consumer.group, id) };
            let deliveries = old.map_or(1, |old| old.deliveries.saturating_add(1));
            stream.put_pending(Pending { id, consumer, delivered_at: now_ms, deliveries });
        }
        is_new
    }
}

pub(super) fn xreadgroup<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let (read, now_ms) = (Read::parse(args, true, reply.cluster_version)?, keys.time().0);
    for delivery in plan(&read, keys, reply)?.iter().filter(|it| it.changes_stream()) {
        update_for_consumer(keys, delivery.key, |stream| delivery.apply(stream, &read, now_ms));
    }
    Ok(())
}

/// The entries of one key in the reply.
struct Listing<'a, 'k> {
    key: &'a [u8],
    /// The claimed entries, if the reply has the form of `CLAIM`.
    claimed: Option<Vec<(Pending, Entry<'k>)>>,
    /// In a history, the entry of an id may have been removed.
    listed: Vec<(StreamId, Option<Entry<'k>>)>,
}

impl Listing<'_, '_> {
    fn len(&self) -> usize {
        self.claimed.as_ref().map_or(0, Vec::len) + self.listed.len()
    }

    fn put(self, reply: &mut Reply<'_>, now_ms: u64) -> Checked {
        put_element(reply, self.key)?;
        reply.array(self.len());
        for &(Pending { delivered_at, deliveries, .. }, entry) in self.claimed.iter().flatten() {
            put_with_history(reply, entry, now_ms.saturating_sub(delivered_at), deliveries)?;
        }
        for (id, entry) in self.listed {
            match entry {
                Some(entry) if self.claimed.is_some() => put_with_history(reply, entry, 0, 0)?,
                Some(entry) => put_entry(reply, entry)?,
                None => {
                    reply.array(2);
                    put_id(reply, id)?;
                    reply.null_array();
                }
            }
        }
        Ok(())
    }
}

/// Appends an entry with its idle time and the number of its earlier deliveries.
fn put_with_history(reply: &mut Reply<'_>, entry: Entry<'_>, idle_ms: u64, count: u64) -> Checked {
    reply.array(4);
    put_id_and_fields(reply, entry)?;
    put_number(reply, idle_ms);
    put_number(reply, count);
    Ok(())
}

/// A claim ends after this many pending IDs without an entry. The next one continues.
const REMOVED_PER_CLAIM_MAX: usize = 100_000;

/// The limits that the claims of all keys share.
struct Limits {
    allowance: Allowance,
    budget: Budget,
}

/// Returns up to `count` pending entries of `groups` that were last delivered by a time, the oldest
/// first. Adds to `dangling` the IDs that it passes, whose entries were removed from `stream`.
fn idle_entries<'k>(
    stream: &'k Stream,
    groups: &Stream,
    group: GroupKey,
    (latest_ms, count): (u64, usize),
    Limits { allowance, budget }: &mut Limits,
    dangling: &mut Vec<StreamId>,
    reply: &mut Reply<'_>,
) -> Checked<Vec<(Pending, Entry<'k>)>> {
    let mut idle = Vec::new();
    for (_, id) in groups.by_delivery(group).take_while(|(time, _)| *time <= latest_ms) {
        budget.spend(reply, 2, 0)?;
        let Some(entry) = stream.entry(id) else {
            dangling.push(id);
            if dangling.len() == REMOVED_PER_CLAIM_MAX {
                break;
            }
            continue;
        };
        if idle.len() == count || !allowance.take(id, Some(entry)) {
            break;
        }
        idle.extend(groups.pending_entry(group, id).map(|pending| (pending, entry)));
        check_fit(reply, idle.len())?;
    }
    Ok(idle)
}

/// Writes the reply of `XREADGROUP`, and returns the changes to make.
fn plan<'a>(
    read: &Read<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Result<Vec<Delivery<'a>>, CommandError<'a>> {
    let ((group_name, consumer), now_ms) = (read.group.unwrap_or_default(), keys.time().0);
    let (mut deliveries, mut listings, mut total) = (Vec::<Delivery<'a>>::new(), Vec::new(), 0);
    let mut limits = Limits { allowance: read.allowance, budget: Budget::default() };
    // A key that repeats sees its earlier deliveries, which are made on a copy of the stream. This
    // map has the position of each key's latest delivery, and the copy as it was before that.
    let mut earlier = BTreeMap::<_, (usize, Option<Box<Stream>>)>::new();
    for (key, id) in read.sources() {
        let (stream, group, history) = read.open(keys, key, id)?;
        if limits.allowance.is_spent() {
            continue;
        }
        let mut copy = earlier.remove(key).map(|(at, copy)| {
            let mut copy = copy.unwrap_or_else(|| Box::new(stream.clone()));
            if deliveries[at].changes_stream() {
                deliveries[at].apply(&mut copy, read, now_ms);
            }
            copy
        });
        let idle_min_ms = read.idle_min_ms.filter(|_| history.is_none());
        let starts_order =
            idle_min_ms.is_some() && !copy.as_deref().unwrap_or(stream).orders_deliveries();
        if starts_order {
            limits.budget.spend(reply, stream.pending_count(), 0)?;
            copy.get_or_insert_with(|| Box::new(stream.clone())).order_deliveries();
        }
        let groups = copy.as_deref().unwrap_or(stream);
        let attempt = Attempt::new(groups, group.key, consumer, now_ms)?;
        let mut removed = Vec::new();
        // A released entry has the delivery time 0, so it is always idle.
        let claimed = idle_min_ms.map(|idle_min_ms| {
            let wanted = (now_ms.saturating_sub(idle_min_ms), read.count);
            idle_entries(stream, groups, group.key, wanted, &mut limits, &mut removed, reply)
        });
        let claimed = claimed.transpose()?;
        if removed.len() <= DANGLING_IDS_MAX {
            removed.clear();
        }
        charge(reply, removed.len() * SEARCH_VISITS, 0)?;
        let count = read.count - claimed.as_ref().map_or(0, Vec::len);
        let is_allowed = |&(id, entry): &(_, _)| limits.allowance.take(id, entry);
        let mut progress = None;
        let listed = if let Some(after) = history {
            let consumer = groups.consumer(group.key, consumer);
            let pending = consumer.map(|it| groups.pending_of(it.key, id::after(after)));
            let ids = pending.into_iter().flatten().take(count).map(|pending| pending.id);
            collect(reply, ids.map(|id| (id, stream.entry(id))).take_while(is_allowed))?
        } else {
            let before =
                copy.as_ref().and_then(|it| it.group(group_name)).unwrap_or(group).progress;
            let entries = stream.entries(id::after(before.last_id)).take(count);
            let entries = entries.map(|entry| (entry.id, Some(entry)));
            let listed = collect(reply, entries.take_while(is_allowed))?;
            if !listed.is_empty() {
                let counts = Counts::of(stream);
                progress = Some(listed.iter().fold(before, |it, &(id, _)| counts.advance(it, id)));
            }
            listed
        };
        let listing = Listing { key, claimed, listed };
        total += listing.len();
        check_fit(reply, total)?;
        charge(reply, (1 + listing.len()) * SEARCH_VISITS, 0)?;
        if read.streams > 1 {
            earlier.insert(key, (deliveries.len(), copy));
        }
        let ids = listing.listed.iter().filter_map(|(_, entry)| Some(entry.as_ref()?.id)).collect();
        let claimed = listing.claimed.iter().flatten().map(|(pending, _)| *pending).collect();
        deliveries.push(Delivery { key, attempt, progress, ids, claimed, removed, starts_order });
        if history.is_some() || listing.len() > 0 {
            listings.push(listing);
        }
    }
    begin_reply(reply, listings.len());
    listings.into_iter().try_for_each(|listing| listing.put(reply, now_ms))?;
    Ok(deliveries)
}
