//! The vectors of an index, and the codes of its `HNSW` fields.

use std::collections::BTreeMap;

use kvorum_collections::Kind;

use super::slots::Slots;
use super::{Cell, Slot};
use crate::codes::Codes;
use crate::schema::{Field, Schema};
use crate::vector::Vector;

/// The id of a vector that is only in its document.
const NO_COPY: u32 = u32::MAX;

/// The cell of a vector has the id of its copy, and the place of its code as its ordinal and its
/// frequency.
#[derive(Default)]
pub struct Vectors {
    copies: Slots<Vector>,
    /// By the number of the field.
    codes: BTreeMap<u16, Codes>,
    /// Whether vectors that have codes are read from their hashes, which may be on the disk. Those
    /// of JSON documents would take too long to parse.
    pub(super) omits_copies: bool,
    pub bytes: usize,
}

impl Vectors {
    pub fn copy(&self, cell: &Cell) -> Option<&Vector> {
        self.copies.get(cell.id())
    }

    pub fn codes(&self, field: u16) -> Option<&Codes> {
        self.codes.get(&field)
    }

    /// Whether it copies the vectors of a field.
    pub fn has_copies(&self, schema: &Schema, field: &Field) -> bool {
        !(self.omits_copies && schema.kind == Kind::Hash && field.coded_space().is_some())
    }

    /// Returns the memory that a vector takes.
    pub(super) fn growth(&self, schema: &Schema, number: u16, vector: &Vector) -> usize {
        let field = &schema.fields[usize::from(number)];
        usize::from(self.has_copies(schema, field)) * (size_of::<Vector>() + vector.bytes())
            + field.coded_space().map_or(0, Codes::bytes_each)
    }

    pub(super) fn insert(&mut self, schema: &Schema, number: u16, vector: Vector, id: u32) -> Cell {
        let field = &schema.fields[usize::from(number)];
        self.bytes += self.growth(schema, number, &vector);
        let (ordinal, position) = field.coded_space().map_or((0, 0), |space| {
            self.bytes -= self.codes.get(&number).map_or(0, Codes::own_bytes);
            let codes = self.codes.entry(number).or_insert_with(|| Codes::new(space));
            let place = codes.insert(&vector, id);
            self.bytes += codes.own_bytes();
            place
        });
        let copy =
            if self.has_copies(schema, field) { self.copies.insert(vector) } else { NO_COPY };
        let value = u64::from(copy) << 32 | u64::from(position);
        Cell { slot: Slot::VECTOR.of(field), ordinal, value }
    }

    pub(super) fn remove(&mut self, schema: &Schema, cell: &Cell) {
        if cell.id() != NO_COPY {
            self.bytes -= size_of::<Vector>() + self.copies.remove(cell.id()).bytes();
        }
        let number = cell.slot.0 - Slot::VECTOR.0;
        let space = schema.fields[usize::from(number)].coded_space();
        let Some((space, codes)) = space.zip(self.codes.get_mut(&number)) else { return };
        self.bytes -= Codes::bytes_each(space) + codes.own_bytes();
        codes.remove((cell.ordinal, cell.frequency()));
        match codes.count() {
            0 => _ = self.codes.remove(&number),
            _ => self.bytes += codes.own_bytes(),
        }
    }
}
