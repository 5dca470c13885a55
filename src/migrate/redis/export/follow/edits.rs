//! The Redis commands that turn one state of a large collection into the next.

use std::fmt::Display;

use kvorum_collections::stream::{
    Entry, GroupKey, Metadata, Pending, Progress, Stream, StreamEdit, StreamId,
};
use kvorum_collections::{CollectionRef, Edit, Element, Kind, Large, List};

use crate::redis::Words;

/// A variadic command takes more elements while it is shorter than this.
const COMMAND_BYTES: usize = 16 << 10;

/// The most insertions inside a list. Each makes Redis search the list.
const INSERTIONS_MAX: usize = 16;

/// The commands for one key.
struct Commands<'k> {
    key: &'k [u8],
    all: Vec<Words>,
    /// The bytes of the last command's arguments.
    last_bytes: usize,
    /// Storing the whole collection is the only way, or is cheaper.
    needs_whole: bool,
}

/// Returns the commands, or `None` if the collection must be stored whole. They are right only if
/// their `EXISTS` finds the key.
pub(super) fn commands(
    (key, expires_at): (&[u8], Option<u64>),
    old: &Large,
    new: &Large,
    has_field_ttls: bool,
    has_idempotent_ids: bool,
) -> Option<Vec<Words>> {
    let mut commands = Commands::new(key);
    commands.add("PERSIST", &[]);
    commands.add("EXISTS", &[]);
    match new.kind() {
        Kind::Hash | Kind::Set | Kind::SortedSet => commands.named(old, new, has_field_ttls),
        Kind::Array => commands.array(old, new),
        Kind::List => commands.list(old, new),
        Kind::Stream => commands.stream(old, new, has_idempotent_ids),
        Kind::Json | Kind::Bloom => return None,
    }
    if let Some(at) = expires_at {
        commands.add("PEXPIREAT", &[&text(at)]);
    }
    (!commands.needs_whole).then_some(commands.all)
}

fn text(value: impl Display) -> Vec<u8> {
    value.to_string().into_bytes()
}

/// Consecutive elements of a list that others replace.
#[derive(Default)]
struct Hunk {
    rank: usize,
    old: Vec<Vec<u8>>,
    new: Vec<Vec<u8>>,
}

impl<'k> Commands<'k> {
    fn new(key: &'k [u8]) -> Commands<'k> {
        Commands { key, all: Vec::new(), last_bytes: 0, needs_whole: false }
    }

    /// Adds a command. The key follows all words of `name`.
    fn add(&mut self, name: &str, arguments: &[&[u8]]) {
        let words = name.split(' ').map(str::as_bytes).chain([self.key]);
        self.all.push(words.chain(arguments.iter().copied()).map(<[u8]>::to_vec).collect());
        self.last_bytes = arguments.iter().map(|it| it.len()).sum();
    }

    /// Adds the arguments to the last command if it has this name.
    fn extend(&mut self, name: &str, arguments: &[&[u8]]) {
        match self.all.last_mut() {
            Some(last) if last[0] == name.as_bytes() && self.last_bytes < COMMAND_BYTES => {
                last.extend(arguments.iter().map(|it| it.to_vec()));
                self.last_bytes += arguments.iter().map(|it| it.len() + 1).sum::<usize>();
            }
            _ => self.add(name, arguments),
        }
    }

    fn named(&mut self, old: &Large, new: &Large, has_field_ttls: bool) {
        let removal = match new.kind() {
            Kind::Hash => "HDEL",
            Kind::Set => "SREM",
            _ => "ZREM",
        };
        new.edits_since(old, &mut |edit| match edit {
            Edit::Remove(element) => self.extend(removal, &[element.name()]),
            Edit::Put(Element::Member(name)) => self.extend("SADD", &[name]),
            Edit::Put(Element::Scored(name, score)) => {
                self.extend("ZADD", &[format!("{score:?}").as_bytes(), name]);
            }
            Edit::Put(Element::Field(field)) => {
                self.extend("HSET", &[field.name, field.value]);
                if let Some(at) = field.deadline.filter(|_| has_field_ttls) {
                    self.add("HPEXPIREAT", &[&text(at), b"FIELDS", b"1", field.name]);
                }
            }
            _ => self.needs_whole = true,
        });
    }

    fn array(&mut self, old: &Large, new: &Large) {
        new.edits_since(old, &mut |edit| match edit {
            Edit::Put(Element::Indexed(at, value)) => self.extend("ARMSET", &[&text(at), value]),
            Edit::Remove(Element::Indexed(at, _)) => self.extend("ARDEL", &[&text(at)]),
            _ => {}
        });
        // An array that was empty in between has lost its cursor.
        let cursor = CollectionRef::Large(new).array().unwrap_or_default().cursor();
        self.add("ARSEEK", &[&text(cursor)]);
    }

    fn list(&mut self, old: &Large, new: &Large) {
        let mut hunks = Vec::<Hunk>::new();
        new.edits_since(old, &mut |edit| {
            let Edit::Splice { rank, old, new } = edit else { return };
            if hunks.last().is_none_or(|last| last.rank + last.new.len() != rank) {
                hunks.push(Hunk { rank, ..Hunk::default() });
            }
            let hunk = hunks.last_mut().expect("there is one");
            hunk.old.extend(old.map(<[u8]>::to_vec));
            hunk.new.extend(new.map(<[u8]>::to_vec));
        });
        let Some(list) = CollectionRef::Large(new).list() else { return };
        let mut len = CollectionRef::Large(old).len();
        for hunk in &hunks {
            self.hunk(hunk, len, list);
            len = len + hunk.new.len() - hunk.old.len();
        }
    }

    /// Adds the commands for a hunk, before which there are `len` elements. `list` is the result
    /// of all hunks.
    fn hunk(&mut self, Hunk { rank, old, new }: &Hunk, len: usize, list: List<'_>) {
        let (is_first, is_last) = (*rank == 0, rank + old.len() == len);
        // The hunk stays at the end of the list where it is, because changes are cheapest there.
        let pairs = old.iter().zip(new).take_while(|(old, new)| old == new);
        let prefix = if is_first && !is_last { 0 } else { pairs.count() };
        let (rank, old, new) = (rank + prefix, &old[prefix..], &new[prefix..]);
        let pairs = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new);
        let suffix = if is_last { 0 } else { pairs.count() };
        let (removed, new) = (old.len() - suffix, &new[..new.len() - suffix]);
        if is_last {
            match rank {
                _ if removed == 0 => {}
                0 => self.add("UNLINK", &[]),
                _ => self.add("LTRIM", &[b"0", &text(rank - 1)]),
            }
            new.iter().for_each(|item| self.extend("RPUSH", &[item]));
        } else if is_first {
            self.add("LTRIM", &[&text(removed), b"-1"]);
            new.iter().rev().for_each(|item| self.extend("LPUSH", &[item]));
        } else {
            self.inside_list(rank, removed, new, list);
        }
    }

    /// Replaces elements that are at neither end. Redis inserts and removes there only by value, so
    /// a unique value marks the place.
    fn inside_list(&mut self, rank: usize, removed: usize, new: &[Vec<u8>], list: List<'_>) {
        let marker = format!("kvorum-export-{:032x}", rand::random::<u128>()).into_bytes();
        let (replaced, inserted) = new.split_at(removed.min(new.len()));
        let items = replaced.iter().chain(std::iter::repeat(&marker)).take(removed);
        (rank..).zip(items).for_each(|(rank, item)| self.add("LSET", &[&text(rank), item]));
        if removed > new.len() {
            self.add("LREM", &[&text(removed - new.len()), &marker]);
        }
        self.needs_whole |= inserted.len() > INSERTIONS_MAX;
        if !inserted.is_empty() {
            // The element after the hunk makes way for the marker, and then takes its place again.
            self.add("LSET", &[&text(rank + removed), &marker]);
            inserted.iter().for_each(|item| self.add("LINSERT", &[b"BEFORE", &marker, item]));
            self.add("LSET", &[&text(rank + new.len()), list.nth(rank + new.len())]);
        }
    }

    fn stream(&mut self, old: &Large, new: &Large, has_idempotent_ids: bool) {
        let streams = CollectionRef::Large(old).stream().zip(CollectionRef::Large(new).stream());
        let Some((before, after)) = streams else { return self.needs_whole = true };
        let Metadata { last_id, max_deleted_id, entries_added } = after.metadata();
        let added_after = before.metadata().last_id;
        let first = after.first().map(|entry| entry.id);
        let (mut deleted, mut of_groups) = (Vec::new(), Commands::new(self.key));
        new.edits_since(old, &mut |edit| match edit {
            Edit::Stream(StreamEdit::RemoveBlock(block)) => {
                let kept = block.entries().filter(|it| first.is_some_and(|first| it.id > first));
                deleted.extend(kept.map(|it| it.id).filter(|id| after.entry(*id).is_none()));
            }
            Edit::Stream(StreamEdit::PutBlock(block)) => {
                block.entries().for_each(|entry| self.entry(entry, before, added_after));
            }
            Edit::Stream(StreamEdit::Idempotence(_) | StreamEdit::IdempotentId(_))
                if !has_idempotent_ids => {}
            Edit::Stream(StreamEdit::Idempotence(idempotence)) => {
                let [duration, size] = idempotence.settings().map(text);
                of_groups.add("XCFGSET", &[b"IDMP-DURATION", &duration, b"IDMP-MAXSIZE", &size]);
            }
            Edit::Stream(StreamEdit::IdempotentId(id)) => {
                of_groups.add("XIDMPRECORD", &[id.producer, id.name, &id.entry.text()]);
            }
            Edit::Stream(edit) => of_groups.group_edit(edit, before, after),
            _ => self.needs_whole = true,
        });
        // Redis limits a group's progress to the metadata, and `XCLAIM` needs its entry.
        let (added, greatest) = (text(entries_added), max_deleted_id.text());
        self.add("XSETID", &[&last_id.text(), b"ENTRIESADDED", &added, b"MAXDELETEDID", &greatest]);
        self.all.append(&mut of_groups.all);
        deleted.iter().for_each(|id| self.extend("XDEL", &[&id.text()]));
        match first {
            Some(first) => self.add("XTRIM", &[b"MINID", &first.text()]),
            None => self.add("XTRIM", &[b"MAXLEN", b"0"]),
        }
        // Only a stream that was created again can have a lower greatest deleted id.
        let least = deleted.into_iter().fold(before.metadata().max_deleted_id, StreamId::max);
        self.needs_whole |= of_groups.needs_whole || max_deleted_id < least;
    }

    /// Adds an entry of a changed block, unless the stream had it before.
    fn entry(&mut self, entry: Entry<'_>, before: &Stream, added_after: StreamId) {
        let words = |entry: Entry<'_>| -> Words {
            entry.fields().flat_map(|(name, value)| [name.to_vec(), value.to_vec()]).collect()
        };
        if entry.id > added_after {
            self.add("XADD", &[&entry.id.text()]);
            self.all.last_mut().expect("it was just added").extend(words(entry));
        } else if before.entry(entry.id).map(words) != Some(words(entry)) {
            self.needs_whole = true;
        }
    }

    fn group_edit(&mut self, edit: StreamEdit<'_>, before: &Stream, after: &Stream) {
        // The consumers and pending entries of a removed group need no commands.
        let name_of = |key: GroupKey| after.groups().find(|it| it.key == key).map(|it| it.name);
        match edit {
            StreamEdit::Group(old, new) => {
                let is_kept = old.map(|it| it.key) == new.map(|it| it.key);
                if let Some(old) = old.filter(|_| !is_kept) {
                    self.add("XGROUP DESTROY", &[old.name]);
                }
                let Some(new) = new else { return };
                let Progress { last_id, entries_read } = new.progress;
                let read = entries_read.map_or_else(|| text(-1), text);
                let command = if is_kept { "XGROUP SETID" } else { "XGROUP CREATE" };
                self.add(command, &[new.name, &last_id.text(), b"ENTRIESREAD", &read]);
            }
            StreamEdit::Consumer(old, new) if old.map(|it| it.key) != new.map(|it| it.key) => {
                for (consumer, command) in
                    [(old, "XGROUP DELCONSUMER"), (new, "XGROUP CREATECONSUMER")]
                {
                    if let Some((it, group)) =
                        consumer.and_then(|it| Some((it, name_of(it.key.group)?)))
                    {
                        self.add(command, &[group, it.name]);
                    }
                }
            }
            StreamEdit::Consumer(..) => {}
            StreamEdit::Pending(Some(Pending { id, consumer, .. }), None) => {
                name_of(consumer.group).inspect(|group| self.add("XACK", &[group, &id.text()]));
            }
            StreamEdit::Pending(_, Some(new @ Pending { id, consumer, .. })) => {
                let has_entry = after.entry(id).is_some() || before.entry(id).is_some();
                self.needs_whole |= !has_entry || new.is_released();
                let group = name_of(consumer.group).unwrap_or_default();
                self.add("XCLAIM", &[group, after.consumer_name(consumer), b"0", &id.text()]);
                let options =
                    format!("TIME {} RETRYCOUNT {} FORCE JUSTID", new.delivered_at, new.deliveries);
                self.all
                    .last_mut()
                    .expect("it was just added")
                    .extend(options.split(' ').map(text));
            }
            _ => self.needs_whole = true,
        }
    }
}
