//! Changes: the difference between two large collections, in bounded chunks. The crate
//! documentation specifies the format.

use std::collections::VecDeque;

use crate::element::{Head, PUT, Queue, REMOVE, take_sized, take_varint};
use crate::large::decode_main;
use crate::stream::{Phase, Stream, StreamEdit};
use crate::tree::{Diff, Step};
use crate::{Element, Invalid, Kind, Large, Page};

/// The work of descending the trees for one step, in bytes of a chunk.
const STEP_COST: usize = 32;

/// Encodes the difference between two large collections chunk by chunk. It keeps both alive.
pub struct Changes {
    base: Large,
    target: Large,
    /// The remaining comparisons. Only those of a stream have a phase.
    passes: VecDeque<(Option<Phase>, Diff)>,
    /// Encoded changes that are not in a chunk yet.
    queue: Queue,
}

impl Changes {
    /// Appends the next chunk to `out` and returns true. Once all chunks have been returned, it
    /// appends nothing and returns false. The work is proportional to `bytes_max`, so a chunk may
    /// be empty. It exceeds `bytes_max` only if it concerns one element.
    pub fn next(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let (start, mut work) = (out.len(), 0);
        loop {
            let written = out.len() - start;
            if written > 0 && written + self.queue.0.len() > bytes_max {
                return true;
            }
            out.append(&mut self.queue.0);
            if work > 0 && work >= bytes_max {
                return true;
            }
            match self.step() {
                Some(bytes_read) => work += STEP_COST + bytes_read,
                None => return work > 0 || out.len() > start,
            }
        }
    }

    /// Returns pages that the next chunks need, from up to `count` leaves and pages. They may need
    /// others too.
    pub fn next_pages(&self, count: usize) -> impl Iterator<Item = &Page> {
        self.passes.front().into_iter().flat_map(move |(_, diff)| diff.next_pages(count))
    }

    /// Queues the changes to at most one element. Returns the bytes read, or `None` at the end.
    fn step(&mut self) -> Option<usize> {
        loop {
            let (phase, diff) = self.passes.front_mut()?;
            let Some(step) = diff.step() else {
                self.passes.pop_front();
                continue;
            };
            let bytes_read = step.bytes_read;
            match phase {
                None => encode(self.target.kind(), step, &mut self.queue),
                Some(phase) if phase.is_conflict(step) => {
                    let empty = Large::new(Kind::Stream);
                    self.passes = passes(&self.base, &empty);
                    self.passes.extend(passes(&empty, &self.target));
                }
                Some(phase) => phase.encode(step, &mut self.queue),
            }
            return Some(bytes_read);
        }
    }
}

impl std::fmt::Debug for Changes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Changes").field(&self.base).field(&self.target).finish()
    }
}

fn passes(base: &Large, target: &Large) -> VecDeque<(Option<Phase>, Diff)> {
    if target.kind() != Kind::Stream {
        return [(None, target.diff_from(base))].into();
    }
    Phase::ALL.map(|phase| (Some(phase), phase.diff(base.stream(), target.stream()))).into()
}

/// Encodes a step through the main trees of collections other than streams.
fn encode(kind: Kind, step: Step<'_>, queue: &mut Queue) {
    if kind == Kind::List {
        let rank = Head::varint(step.rank as u64);
        if step.old.is_some() {
            queue.remove(&[rank.bytes()]);
        }
        if let Some(item) = step.new {
            queue.put(&[rank.bytes(), item]);
        }
    } else if let Some(record) = step.new {
        let element = decode_main(kind, record);
        queue.put(&[element.head().bytes(), element.name(), element.value()]);
    } else if let Some(record) = step.old {
        let element = decode_main(kind, record);
        let index = element.index().map(u64::to_be_bytes);
        queue.remove(&[index.as_ref().map_or(element.name(), |index| &index[..])]);
    }
}

impl Large {
    /// Returns the changes that turn `base` into this collection. Later writes do not affect them.
    ///
    /// Any two collections can be compared. If one descends from a clone of the other, the total
    /// work is proportional to the writes since then, and not to the size. Panics if the kinds
    /// differ.
    pub fn changes_since(&self, base: &Self) -> Changes {
        assert_eq!(self.kind(), base.kind(), "the caller compares the types");
        let passes = passes(base, self);
        Changes { base: base.clone(), target: self.clone(), passes, queue: Queue::default() }
    }

    /// Applies the next chunk of [`Changes`] to a copy of their base. Each change in it adds,
    /// replaces or removes one element, and leaves a valid collection, which may be empty.
    ///
    /// # Errors
    ///
    /// Fails if a change is malformed or contradicts the collection, as by removing an element that
    /// does not exist. The changes before the error remain applied.
    pub fn apply_changes(&mut self, mut chunk: &[u8]) -> Result<(), Invalid> {
        while let Some(&operation) = chunk.split_off_first() {
            let operand = take_sized(&mut chunk).ok_or(Invalid::LENGTH)?;
            match (self.kind(), operation) {
                (Kind::Stream, PUT) => Stream::put_record(self.optional_stream_mut(), operand)?,
                (Kind::Stream, REMOVE) => {
                    Stream::remove_record(self.optional_stream_mut(), operand)?;
                }
                (Kind::List, PUT | REMOVE) => self.change_item(operation, operand)?,
                (Kind::Array, PUT | REMOVE) => self.change_index(operation, operand)?,
                (kind, PUT) => self.put(Element::check(kind, operand)?, |_| ()),
                (_, REMOVE) => self.remove(operand).then_some(()).ok_or(Invalid::MISSING)?,
                _ => return Err(Invalid::RECORD),
            }
        }
        Ok(())
    }

    fn change_index(&mut self, operation: u8, operand: &[u8]) -> Result<(), Invalid> {
        let (index, rest) = operand.split_first_chunk().ok_or(Invalid::LENGTH)?;
        let new = (operation == PUT).then(|| Element::check(Kind::Array, operand)).transpose()?;
        match (self.search_index(u64::from_be_bytes(*index)), new) {
            (_, None) if !rest.is_empty() => return Err(Invalid::LENGTH),
            (Err(_), None) => return Err(Invalid::MISSING),
            (Ok(rank), _) => self.remove_range(rank..rank + 1),
            (Err(_), Some(_)) => {}
        }
        new.into_iter().for_each(|element| _ = self.add(element));
        Ok(())
    }

    fn change_item(&mut self, operation: u8, mut operand: &[u8]) -> Result<(), Invalid> {
        let rank = take_varint(&mut operand).and_then(|rank| usize::try_from(rank).ok());
        match (operation, rank.ok_or(Invalid::RECORD)?) {
            (PUT, rank) if rank <= self.len() => {
                self.insert(rank, Element::check(Kind::List, operand)?);
            }
            (REMOVE, _) if !operand.is_empty() => return Err(Invalid::LENGTH),
            (REMOVE, rank) if rank < self.len() => self.remove_range(rank..rank + 1),
            _ => return Err(Invalid::MISSING),
        }
        Ok(())
    }
}

/// One difference. Unlike [`Changes`], it does not depend on kvorum's formats.
#[derive(Clone, Copy, Debug)]
pub enum Edit<'a> {
    /// An element of a hash, set, sorted set or array is new, or has changed.
    Put(Element<'a>),
    /// Such an element was removed.
    Remove(Element<'a>),
    /// A list has lost an element, gained one, or both. Near a change, some equal elements are
    /// replaced too.
    Splice {
        /// The rank once all earlier edits are applied.
        rank: usize,
        /// The removed element.
        old: Option<&'a [u8]>,
        /// The inserted element.
        new: Option<&'a [u8]>,
    },
    /// A difference between two streams.
    Stream(StreamEdit<'a>),
}

impl Large {
    /// Calls `each` for the edits that turn `base`, which has the same kind, into this collection.
    /// The work is that of [`changes_since`](Self::changes_since).
    pub fn edits_since(&self, base: &Self, each: &mut dyn FnMut(Edit<'_>)) {
        if let Some(stream) = self.stream() {
            return stream.edits_since(base.stream(), &mut |edit| each(Edit::Stream(edit)));
        }
        let (kind, mut diff) = (self.kind(), self.diff_from(base));
        while let Some(step) = diff.step() {
            match (step.old, step.new) {
                (None, None) => {}
                (old, new) if kind == Kind::List => {
                    each(Edit::Splice { rank: step.rank, old, new })
                }
                (_, Some(new)) => each(Edit::Put(decode_main(kind, new))),
                (Some(old), None) => each(Edit::Remove(decode_main(kind, old))),
            }
        }
    }
}
