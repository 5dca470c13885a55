//! Converts the fields of a document to terms, numbers and vectors, before the index changes.

use hashbrown::HashTable;
use kvorum_json::Type;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Cell, Slot, Token};
use crate::content::{Content, Datum, scalars};
use crate::geo::Point;
use crate::schema::{Field, FieldKind, Flag, Schema};
use crate::text::{self, STEMMED_BYTES_MIN};
use crate::value::Float;
use crate::vector::{Space, Vector};
use crate::{Error, Result, shown};

/// As in Redis, a stem counts with this part of its field's weight.
const STEM_WEIGHT: f64 = 0.2;

/// As in Redis, the frequency of an occurrence is the whole part of its weight, but at least 1.
#[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(super) fn frequency_of(weight: f64) -> u16 {
    (weight as u16).max(1)
}

/// The memory with which a document may always be indexed, however little the node has.
pub const INDEXING_BYTES_MIN: usize = 96 << 20;

/// The most memory with which a document is indexed. It bounds the duration of that step.
pub const INDEXING_BYTES_MAX: usize = 4 << 30;

/// The peak memory of a distinct term, a number or a vector, here and in the index together.
const VALUE_BYTES: usize = 256;

/// The peak memory of an occurrence of a word or a stem.
const TOKEN_BYTES: usize = 16;

/// The texts of the terms and the elements of the vectors take up to this multiple of their fields.
const FIELD_COPIES: usize = 4;

/// A distinct term of one field.
pub(super) struct Term {
    pub key: Vec<u8>,
    /// In place of the term's id, it has the number by which [`Extract::order`] refers to it.
    pub cell: Cell,
    /// The number of a word's stem.
    stem: Option<u32>,
}

impl Term {
    fn place(&self) -> (&[u8], u16) {
        (&self.key, self.cell.ordinal)
    }
}

#[derive(Default)]
pub(super) struct Extract {
    pub terms: Vec<Term>,
    /// The hash and the number of each term, until they are sorted.
    known: HashTable<(u64, u32)>,
    seed: u64,
    /// The order of the words and stems, by their numbers.
    pub order: Vec<Token>,
    pub numbers: Vec<Cell>,
    /// Each with the number of its field.
    pub vectors: Vec<(u16, Vector)>,
    /// The vector fields after the last word.
    pub later_vectors: u32,
    /// The size of the fields so far.
    pub bytes: usize,
    /// The hash of the fields so far.
    pub digest: u64,
    /// The last field whose path could not be evaluated. The document is indexed without it.
    pub skipped: Option<(u16, Error)>,
    memory_max: usize,
    /// Whether a path has more matches than fit into `memory_max`.
    lacks_matches: bool,
}

impl Extract {
    pub fn new(seed: u64, memory_max: usize) -> Extract {
        Extract { seed, digest: seed, memory_max, ..Extract::default() }
    }

    /// Whether the document needs more than `memory_max`. Its further values are only validated.
    #[inline]
    pub fn is_too_large(&self) -> bool {
        let values = self.terms.len() + self.numbers.len() + self.vectors.len();
        let bytes =
            values * VALUE_BYTES + self.order.len() * TOKEN_BYTES + self.bytes * FIELD_COPIES;
        bytes > self.memory_max || self.lacks_matches
    }

    /// Returns the values of a field that the index needs, and adds them to the digest.
    pub fn read<'a>(&mut self, field: &Field, content: &mut Content<'a>) -> Vec<Datum<'a>> {
        let matches_max = self.memory_max / VALUE_BYTES;
        let found = content.find_for_index(&field.place, matches_max + 1).unwrap_or_else(|error| {
            self.skipped = Some((field.number, error));
            Vec::new()
        });
        self.digest = xxh3_64_with_seed(&found.len().to_le_bytes(), self.digest);
        if found.is_empty() && field.has(Flag::IndexMissing) {
            self.term(Slot::MISSING.of(field), b"", 0, 1.0);
        }
        if field.has(Flag::NoIndex) && !field.has(Flag::Sortable) {
            return Vec::new();
        }
        self.lacks_matches |= found.len() > matches_max;
        self.bytes += found.iter().map(|datum| datum.text().len()).sum::<usize>();
        if !self.is_too_large() {
            self.digest =
                found.iter().fold(self.digest, |hash, it| xxh3_64_with_seed(it.text(), hash));
        }
        found
    }

    pub fn add(&mut self, schema: &Schema, field: &Field, content: &mut Content<'_>) -> Result {
        let found = self.read(field, content);
        if let FieldKind::Vector { space, .. } = field.kind {
            self.later_vectors += u32::from(found.iter().any(|it| it.text() != b"null"));
            return found.iter().try_for_each(|datum| self.vector(field, space, *datum));
        }
        for (position, datum) in scalars(&found).enumerate() {
            let string = match (field.kind, datum) {
                (FieldKind::Numeric, _) => {
                    self.number(field, Float::new(datum.number()?).0);
                    continue;
                }
                (FieldKind::Tag { .. }, Datum::Json(it)) if it.kind() == Type::Boolean => {
                    it.text().into()
                }
                _ => datum.string()?,
            };
            if position == 0 && field.has(Flag::Sortable) && !self.is_too_large() {
                let key = if field.has(Flag::Unnormalized) {
                    string.clone()
                } else {
                    text::lower(&string)
                };
                self.term(Slot::SORT_KEY.of(field), &key, 0, 1.0);
            }
            self.string(schema, field, &string)?;
        }
        Ok(())
    }

    fn string(&mut self, schema: &Schema, field: &Field, string: &[u8]) -> Result {
        let keeps_empty = field.has(Flag::IndexEmpty);
        match field.kind {
            _ if field.has(Flag::NoIndex) => {}
            FieldKind::Text { .. } | FieldKind::Tag { .. } if self.is_too_large() => {}
            FieldKind::Text { weight, ordinal } => {
                self.order.push(Token::Value(ordinal));
                let words = text::words(string).filter(|it| !schema.stopwords.contains(&**it));
                let empty = (keeps_empty && string.is_empty()).then(|| string.into());
                for word in words.chain(empty) {
                    if self.is_too_large() {
                        break;
                    }
                    self.later_vectors = 0;
                    self.word(schema, field, &word, ordinal, weight);
                }
            }
            FieldKind::Tag { separator } => {
                let tags = string.split(|byte| Some(*byte) == separator);
                let tags = tags.map(|tag| if separator.is_some() { tag.trim_ascii() } else { tag });
                for tag in tags.filter(|tag| keeps_empty || !tag.is_empty()) {
                    if self.is_too_large() {
                        break;
                    }
                    let tag =
                        if field.has(Flag::CaseSensitive) { tag.into() } else { text::lower(tag) };
                    self.term(Slot::TAG.of(field), &tag, 0, 1.0);
                }
            }
            _ => match Point::parse(string) {
                Some(point) => self.number(field, point.code()),
                None => fail!("Invalid geo string: '{}'", shown(string)),
            },
        }
        Ok(())
    }

    fn vector(&mut self, field: &Field, space: Space, datum: Datum<'_>) -> Result {
        let vector = datum.vector(space)?.filter(|_| !self.is_too_large());
        self.vectors.extend(vector.map(|vector| (field.number, vector)));
        Ok(())
    }

    /// Adds an occurrence of a word, and of its stem. Only the first one is stemmed.
    fn word(&mut self, schema: &Schema, field: &Field, word: &[u8], ordinal: u16, weight: f64) {
        let known = self.terms.len();
        let at = self.term(Slot::WORD, word, ordinal, weight) as usize;
        if let Some(stem) = self.terms[at].stem {
            self.add_occurrence(stem, weight * STEM_WEIGHT);
        } else if at == known
            && !field.has(Flag::NoStem)
            && word.len() >= STEMMED_BYTES_MIN
            && let Some(stem) = schema.language.stem(word)
        {
            self.terms[at].stem = Some(self.term(Slot::STEM, &stem, ordinal, weight * STEM_WEIGHT));
        }
    }

    /// Adds an occurrence of a term, and returns the term's number.
    fn term(&mut self, slot: Slot, text: &[u8], ordinal: u16, weight: f64) -> u32 {
        let Extract { terms, known, seed, .. } = self;
        let hash = xxh3_64_with_seed(text, *seed ^ u64::from(slot.0) << 16 ^ u64::from(ordinal));
        let is_same = |&(_, number): &(u64, u32)| {
            let Term { key, cell, .. } = &terms[number as usize];
            (cell.slot, cell.ordinal, &key[size_of::<Slot>()..]) == (slot, ordinal, text)
        };
        let entry = known.entry(hash, is_same, |it| it.0).or_insert_with(|| {
            let cell = Cell { slot, ordinal, value: (terms.len() as u64) << 32 };
            terms.push(Term { key: slot.key(text), cell, stem: None });
            (hash, cell.id())
        });
        let number = entry.get().1;
        self.add_occurrence(number, weight);
        number
    }

    fn add_occurrence(&mut self, number: u32, weight: f64) {
        let cell = &mut self.terms[number as usize].cell;
        let mut frequency = 1;
        if cell.slot >= Slot::WORD {
            frequency = cell.frequency().saturating_add(frequency_of(weight).into());
            self.order.push(Token::Cell(number));
        }
        cell.value = u64::from(number) << 32 | u64::from(frequency);
    }

    fn number(&mut self, field: &Field, value: u64) {
        if !self.is_too_large() {
            self.numbers.push(Cell { slot: Slot::NUMBER.of(field), ordinal: 0, value });
        }
    }

    /// Orders the terms by their keys. No term can be added afterwards.
    pub fn sort_terms(&mut self) {
        self.known = HashTable::new();
        self.terms.sort_unstable_by(|one, other| one.place().cmp(&other.place()));
    }

    /// Returns the number of the cells of words and stems.
    pub fn text_cells(&self) -> u32 {
        self.terms.iter().map(|term| u32::from(term.cell.slot >= Slot::WORD)).sum()
    }

    /// Returns the number of the words, stems and values.
    pub fn count(&self) -> usize {
        self.terms.len().max(self.order.len()) + self.numbers.len() + self.vectors.len()
    }
}
