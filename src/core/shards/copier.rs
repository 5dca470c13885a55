//! Encodes the keys of a move into pieces.
//!
//! The first *round* visits the whole table. Each later one sends the present values of the keys
//! that have changed since they were last sent. A value that needs several pieces is sent as it was
//! when its first piece was encoded.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use kvorum_collections::{Changes, Kind, Large, Pieces};
use kvorum_crash::inject_bug;
use kvorum_protocol::limits::{DATABASES, LEASES};
use kvorum_protocol::shards::{hash_slot, slot_of_lease};
use kvorum_state::shards::items::MovedItem;
use kvorum_state::store::leases::{Lock, Terms};
use kvorum_state::store::tier::{self, PAGES_AHEAD, Waiter};
use kvorum_state::store::{EncodedItem, Fields, Form, Item, Name, Store, Wanted, name_of, slot_of};
use kvorum_state::{State, leases};

/// One call visits about this many items of the table, so that clients are served in between.
pub(super) const VISITED_SOFT: usize = 4096;

/// A collection below this fraction of a piece is sent whole again, and needs no base.
const BASELESS_PART: usize = 16;

/// A value is heavy if sending it again takes more than this many pieces.
const HEAVY_PIECES: usize = 2;

/// A key in this slot belongs to a lease that cannot move.
pub(super) struct Pinned(pub(super) u16);

/// The progress of an attempt through the keys.
#[derive(Default)]
pub(super) struct Copier {
    /// The keys that this round has yet to send, before it visits further ones.
    round: BTreeSet<Name>,
    transfer: Option<Transfer>,
    /// The large collections as the target has them, or will after the transfer.
    bases: BTreeMap<Name, Large>,
    /// The number of keys encoded so far.
    pub(super) keys: u64,
    /// The first round is over.
    is_resending: bool,
    /// The slots of the heavy values that this round has sent again.
    pub(super) heavy_slots: BTreeSet<u16>,
    /// The last call of `fill` has stopped at a value that is being fetched.
    pub(super) awaits_values: bool,
}

/// A value that is being sent in parts.
struct Transfer {
    item: Box<dyn Deref<Target = Item> + Send>,
    rest: Rest,
    sent_bytes: usize,
}

enum Rest {
    /// A string, from this offset on.
    String(usize),
    Pieces {
        pieces: Pieces,
        is_started: bool,
    },
    Changes {
        changes: Box<Changes>,
        base: Large,
        is_started: bool,
    },
}

/// Returns an item with the database number that clients use.
fn portable<'a>(state: &State, item: &'a Item) -> EncodedItem<'a> {
    let mut encoded = item.encoded();
    encoded.fields.database = number_of(state, item.database());
    encoded
}

fn number_of(state: &State, db_index: u8) -> u8 {
    if db_index < DATABASES { state.metadata.database_at(db_index) } else { None }
        .unwrap_or(db_index)
}

/// Appends an item, unless it is absent or needs a [`Transfer`]. Returns whether it has.
fn put_whole(
    state: &State,
    item: &Item,
    piece_bytes: usize,
    out: &mut Vec<u8>,
) -> Result<bool, Pinned> {
    if item.lease().is_some_and(|id| slot_of_lease(id).is_none()) {
        return Err(Pinned(hash_slot(item.key())));
    }
    let is_long = item.form().kind().is_none_or(Kind::is_opaque)
        && item.database() < DATABASES
        && item.value_len() > piece_bytes;
    if is_long || item.is_absent() || item.is_large() {
        return Ok(false);
    }
    let (mut encoded, value) = (portable(state, item), &mut Vec::new());
    if item.database() == LEASES {
        let (end, terms) = leases::expiry(&state.store, item);
        let lock = terms.lock.map(|it| Lock { db_index: number_of(state, it.db_index), ..it });
        *value = Terms { lock, ..terms }.encode();
        encoded.value = value;
        encoded.fields.deadline = Some(end);
    }
    MovedItem::Whole(encoded).encode(out);
    Ok(true)
}

impl Copier {
    /// Whether the round has sent everything.
    pub(super) fn has_ended_round(&self, state: &State) -> bool {
        self.transfer.is_none()
            && self.round.is_empty()
            && state.store.tracking.tracker().is_some_and(|tracker| tracker.has_visited_all())
    }

    /// Returns the number of keys that wait to be sent again.
    pub(super) fn backlog(&self, state: &State) -> usize {
        self.round.len() + state.store.tracking.tracker().map_or(0, |tracker| tracker.changed())
    }

    /// Starts the next round. The last one must have ended.
    pub(super) fn begin_round(&mut self, state: &mut State) {
        self.round = state.store.tracking.take_changed();
        self.is_resending = true;
        self.heavy_slots = BTreeSet::new();
        inject_bug!(state.store, ChangeNotResent, self.round.pop_first());
    }

    /// Appends items of this round until `out` has `piece_bytes`, or for a bounded time.
    pub(super) fn fill(
        &mut self,
        state: &mut State,
        piece_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Pinned> {
        let mut visited = 0;
        self.awaits_values = false;
        while out.len() < piece_bytes && visited < VISITED_SOFT && !self.has_ended_round(state) {
            if !self.fetch(&state.store, piece_bytes - out.len()) {
                self.awaits_values = true;
                break;
            } else if self.transfer.is_some() {
                let before = out.len();
                self.continue_transfer(state, piece_bytes - before, out);
                if let Some(transfer) = self.transfer.as_mut().filter(|_| self.is_resending) {
                    transfer.sent_bytes += out.len() - before;
                    if transfer.sent_bytes > HEAVY_PIECES * piece_bytes {
                        self.heavy_slots.insert(hash_slot(transfer.item.key()));
                    }
                }
                visited += VISITED_SOFT / BASELESS_PART;
            } else if let Some(name) = self.round.pop_first() {
                self.put_named(state, name, piece_bytes, out)?;
                visited += 1;
            } else {
                let Some((items, count)) = state.store.stored_items().unvisited() else { break };
                for item in items {
                    if out.len() < piece_bytes && put_whole(state, item, piece_bytes, out)? {
                        self.keys += 1;
                    } else {
                        self.round.insert(name_of(item.database(), item.key()));
                    }
                }
                state.store.tracking.mark_visited();
                visited += count;
            }
        }
        Ok(())
    }

    /// Returns whether the next value or pages are in memory. If not, fetches about `bytes_soft`.
    fn fetch(&self, store: &Store, bytes_soft: usize) -> bool {
        if let Some(Transfer { rest, .. }) = &self.transfer {
            let pages = |count| -> Vec<Wanted<'_>> {
                match rest {
                    Rest::Pieces { pieces, .. } => {
                        pieces.next_pages(count).map(Wanted::page).collect()
                    }
                    Rest::Changes { changes, .. } => {
                        changes.next_pages(count).map(Wanted::page).collect()
                    }
                    Rest::String(_) => Vec::new(),
                }
            };
            return pages(2).iter().all(|page| page.absent_bytes() == 0)
                || tier::fetch(store, Waiter::Move, &|each| {
                    pages(PAGES_AHEAD).into_iter().for_each(each)
                });
        }
        let find = |name: &Name| store.stored_items().get(name[0], &name[1..]);
        !self.round.first().and_then(find).is_some_and(Item::is_absent)
            || tier::fetch(store, Waiter::Move, &|each| {
                let (mut items, mut bytes) =
                    (self.round.iter().take(VISITED_SOFT).filter_map(find), 0);
                while bytes < bytes_soft
                    && let Some(item) = items.next()
                {
                    each(Wanted::Value(item));
                    bytes += item.bytes();
                }
            })
    }

    /// Appends the present value of a key, or starts its transfer.
    fn put_named(
        &mut self,
        state: &mut State,
        name: Name,
        piece_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Pinned> {
        let (database, key) = (name[0], &name[1..]);
        let mut base = self.bases.remove(&name);
        self.keys += 1;
        match state.store.stored_items().get(database, key) {
            // The target keeps scripts, and learns of deleted libraries from their list.
            None if slot_of(database, key).is_none() => {}
            None => MovedItem::Absent { database: number_of(state, database), key }.encode(out),
            Some(item) if put_whole(state, item, piece_bytes, out)? => {}
            Some(item) => {
                let rest = match item.large() {
                    None => Rest::String(0),
                    Some(large) => match base.take_if(|base| base.kind() == large.kind()) {
                        None => Rest::Pieces { pieces: large.pieces(), is_started: false },
                        Some(base) => {
                            let changes = Box::new(large.changes_since(&base));
                            Rest::Changes { changes, base, is_started: false }
                        }
                    },
                };
                let is_big =
                    |it: &&Large| it.summary().bytes > (piece_bytes / BASELESS_PART) as u64;
                self.bases.extend(item.large().filter(is_big).map(|it| (name.clone(), it.clone())));
                let item: Box<dyn Deref<Target = Item> + Send> = match item.share() {
                    Some(shared) => Box::new(shared),
                    None => Box::new(Box::new(item.with_fields(item.version(), &item.fields()))),
                };
                self.transfer = Some(Transfer { item, rest, sent_bytes: 0 });
            }
        }
        base.into_iter().for_each(|base| state.store.discarded.push(base));
        Ok(())
    }

    /// Appends the next part of the value in transfer, or ends the transfer.
    fn continue_transfer(&mut self, state: &mut State, bytes_max: usize, out: &mut Vec<u8>) {
        let Some(Transfer { item, rest, .. }) = &mut self.transfer else { return };
        let (whole, mut value) = (portable(state, item), Vec::new());
        let with =
            |form, value| EncodedItem { fields: Fields { form, ..whole.fields }, value, ..whole };
        let has_more = match (rest, whole.fields.form.kind()) {
            (Rest::Pieces { pieces, is_started }, Some(kind)) => {
                let has_more = pieces.next(bytes_max, &mut value);
                let form = if *is_started { Form::Continuation(kind) } else { Form::Large(kind) };
                if has_more {
                    MovedItem::Whole(with(form, &value)).encode(out);
                }
                *is_started = true;
                has_more
            }
            (Rest::Changes { changes, is_started, .. }, Some(kind)) => {
                let has_more = changes.next(bytes_max, &mut value);
                // Even an empty chunk updates the key's TTL, lease and version.
                if !std::mem::replace(is_started, true) || !value.is_empty() {
                    MovedItem::Changes(kind, with(Form::String, &value)).encode(out);
                }
                has_more
            }
            (Rest::String(at), kind) => {
                let total = whole.value.len();
                let part = &whole.value[*at..total.min(*at + bytes_max)];
                MovedItem::Part { total, at: *at, item: with(Form::String, part) }.encode(out);
                *at += part.len();
                if let Some(kind) = kind.filter(|_| *at == total) {
                    MovedItem::Changes(kind, with(Form::String, &[])).encode(out);
                }
                *at < total
            }
            (_, None) => unreachable!("a large collection has a type"),
        };
        if !has_more {
            self.end_transfer(state);
        }
    }

    fn end_transfer(&mut self, state: &mut State) {
        let Some(Transfer { item, rest, .. }) = self.transfer.take() else { return };
        // Drop the other references first, so that the store frees the collections in slices.
        let sent = item.large().cloned();
        drop(item);
        let base = match rest {
            Rest::Changes { base, changes, .. } => {
                drop(changes);
                Some(base)
            }
            other => {
                drop(other);
                None
            }
        };
        sent.into_iter().chain(base).for_each(|large| state.store.discarded.push(large));
    }

    /// Ends the attempt, and frees its copies in slices.
    pub(super) fn release(mut self, state: &mut State) {
        self.end_transfer(state);
        self.bases.into_values().for_each(|base| state.store.discarded.push(base));
        state.store.tracking.end();
    }
}
