//! Finds the values that a request needs, without counting an access.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use kvorum_collections::stream::StreamId;
use kvorum_collections::{Backlog, CollectionRef, Large, Page};
use kvorum_commands::{Needed, Part};
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_values::PageRecord;

use super::order::ITEMS_AT_ONCE;
use super::{Item, Store};

/// Something that may have to be fetched.
pub enum Wanted<'a> {
    /// The whole value of an item.
    Value(&'a Item),
    /// A page of a list or a stream.
    Page(Arc<PageRecord>),
    /// The pages that a consumer will reach after this one.
    Ahead {
        /// The last page that it needs now.
        page: Arc<PageRecord>,
        /// The collection.
        backlog: Backlog<'a>,
        /// A rank in that page.
        rank: usize,
        /// Whether it moves towards the start.
        is_reversed: bool,
    },
}

impl<'a> Wanted<'a> {
    /// Returns a page of the store.
    #[must_use]
    pub fn page(page: &Page) -> Wanted<'a> {
        let page = PageRecord::of(page);
        page.note_use();
        Wanted::Page(page)
    }

    /// Whether it is on the disk. It may also be loaded.
    #[must_use]
    pub fn is_cold(&self) -> bool {
        !matches!(self, Wanted::Value(item) if !item.is_cold())
    }

    /// Returns the size of its record if it must be read, or else 0.
    #[inline]
    #[must_use]
    pub fn absent_bytes(&self) -> usize {
        match self {
            Wanted::Value(item) => {
                item.record().filter(|_| item.is_absent()).map_or(0, |it| it.value_len())
            }
            Wanted::Page(page) if page.is_absent() => page.extent().value_len(),
            Wanted::Page(_) | Wanted::Ahead { .. } => 0,
        }
    }
}

/// Whether a string may have these bytes, judged by its length and start. It reads no value.
pub(crate) fn may_equal(item: &Item, value: &[u8]) -> bool {
    item.value_print() == crate::digest::value(value)
}

/// Calls `each` for the needed values at a store index.
#[inline]
pub fn needed_items<'a>(
    store: &'a Store,
    db_index: u8,
    needed: Needed<'_>,
    each: &mut dyn FnMut(Wanted<'a>),
) {
    match needed {
        Needed::Key(key, part) => match (store.item(db_index, key), part) {
            (None, _) => {}
            (Some(item), Part::Reported) if !item.is_string() => {}
            (Some(item), Part::Compared(value)) if !may_equal(item, value) => {}
            (Some(item), part) => match item.resident_large() {
                Some(large) if large.has_pages() => needed_pages(large, part, each),
                _ => each(Wanted::Value(item)),
            },
        },
        Needed::Changes => store.journal.next_items(store, each),
        // A read first waits for the ordered index. An entry does not, and reads the values
        // itself.
        Needed::Range { .. }
            if store.len() > ITEMS_AT_ONCE && !store.orders.is_decided(db_index) => {}
        Needed::Range { prefix, after, count_max, bytes_soft, counts_collections } => {
            let (mut count, mut bytes) = (0, 0);
            store.database(db_index).range(prefix, after, |item| {
                if item.is_string() {
                    each(Wanted::Value(item));
                    bytes += item.key().len() + item.value_len();
                }
                count += usize::from(counts_collections || item.is_string());
                match count < count_max && bytes < bytes_soft {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            });
        }
    }
}

#[inline(never)]
fn needed_pages<'a>(large: &'a Large, part: Part<'_>, each: &mut dyn FnMut(Wanted<'a>)) {
    let (Some(backlog), stream) = (large.backlog(), CollectionRef::Large(large).stream()) else {
        return;
    };
    let len = backlog.records();
    // No reply can hold more, and finding the pages takes time too.
    let average = usize::try_from(backlog.total().bytes).unwrap_or(usize::MAX) / len;
    let records_max = REPLY_BYTES_MAX / average + 1;
    let mut want = |Range { start, end }: Range<usize>, is_reversed: bool| {
        let ranks = match is_reversed {
            true => start.max(end.saturating_sub(records_max))..end,
            false => start..end.min(start.saturating_add(records_max)),
        };
        let rank = if is_reversed { ranks.start } else { ranks.end.saturating_sub(1) };
        let last = backlog.pages(ranks, is_reversed).inspect(|it| each(Wanted::page(it))).last();
        last.map(|page| Wanted::Ahead { page: PageRecord::of(page), backlog, rank, is_reversed })
    };
    let ahead = match (part, stream) {
        (Part::Ends, None) => [want(0..1, false), want(len - 1..len, true)],
        (Part::Ends, Some(_)) => [want(0..1, false), None],
        (Part::Ranks(first, last), None) => {
            let rank = |rank: i64| match usize::try_from(rank.unsigned_abs()).unwrap_or(len) {
                from_end if rank < 0 => len.saturating_sub(from_end),
                rank => rank.min(len),
            };
            [want(rank(first)..len.min(rank(last) + 1), first < 0), None]
        }
        (Part::Entries { ids, count, is_reversed }, Some(_)) => {
            let is_single = ids.start() == ids.end();
            let ahead = want(backlog.blocks_of(ids, count, is_reversed), is_reversed);
            [ahead.filter(|_| !is_single && count > 1), None]
        }
        (Part::Undelivered(group, count), Some(stream)) => {
            let delivered = stream.group(group).map(|it| it.progress.last_id);
            let Some(delivered) = delivered.filter(|id| stream.has_entry_after(*id)) else {
                return;
            };
            // A delivery computes the group's lag from the first entry.
            want(0..1, false);
            [want(backlog.blocks_of(delivered..=StreamId::MAX, count, false), false), None]
        }
        _ => return,
    };
    ahead.into_iter().flatten().for_each(each);
}
