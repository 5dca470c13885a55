//! Converts the fields of a document to terms, numbers and vectors, before the index changes.

use kvorum_json::Type;
use kvorum_protocol::limits::{INDEXED_BYTES_MAX, INDEXED_VALUES_MAX};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Cell, Slot, Token};
use crate::content::{Content, Datum, scalars};
use crate::geo::Point;
use crate::schema::{Field, FieldKind, Flag, Schema};
use crate::text::{self, STEMMED_BYTES_MIN};
use crate::value::Float;
use crate::vector::{Space, Vector};
use crate::{Result, shown};

/// As in Redis, a stem counts with this part of its field's weight.
const STEM_WEIGHT: f64 = 0.2;

/// As in Redis, the frequency of an occurrence is the whole part of its weight, but at least 1.
#[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(super) fn frequency_of(weight: f64) -> u16 {
    (weight as u16).max(1)
}

#[derive(Default)]
pub(super) struct Extract {
    /// The key of each occurrence of a term, and its cell. In place of the term's id, a word or a
    /// stem has its position in `order`.
    pub terms: Vec<(Vec<u8>, Cell)>,
    /// The order of the words, whose cells are not known yet.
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
}

impl Extract {
    pub fn new(seed: u64) -> Extract {
        Extract { digest: seed, ..Extract::default() }
    }

    /// Returns the values of a field that the index needs, and adds them to the digest.
    pub fn read<'a>(&mut self, field: &Field, content: &mut Content<'a>) -> Result<Vec<Datum<'a>>> {
        let found = content.find(&field.place)?;
        self.digest = xxh3_64_with_seed(&found.len().to_le_bytes(), self.digest);
        if found.is_empty() && field.has(Flag::IndexMissing) {
            self.term(Slot::MISSING.of(field), b"", 0, 1.0)?;
        }
        if field.has(Flag::NoIndex) && !field.has(Flag::Sortable) {
            return Ok(Vec::new());
        }
        self.bytes += found.iter().map(|datum| datum.text().len()).sum::<usize>();
        if self.bytes > INDEXED_BYTES_MAX {
            fail!("the indexed fields are over the limit of {INDEXED_BYTES_MAX} bytes");
        }
        self.digest = found.iter().fold(self.digest, |hash, it| xxh3_64_with_seed(it.text(), hash));
        Ok(found)
    }

    pub fn add(&mut self, schema: &Schema, field: &Field, content: &mut Content<'_>) -> Result {
        let found = self.read(field, content)?;
        if let FieldKind::Vector { space, .. } = field.kind {
            self.later_vectors += u32::from(found.iter().any(|it| it.text() != b"null"));
            return found.iter().try_for_each(|datum| self.vector(field, space, *datum));
        }
        for (position, datum) in scalars(&found).enumerate() {
            let string = match (field.kind, datum) {
                (FieldKind::Numeric, _) => {
                    self.number(field, Float::new(datum.number()?).0)?;
                    continue;
                }
                (FieldKind::Tag { .. }, Datum::Json(it)) if it.kind() == Type::Boolean => {
                    it.text().into()
                }
                _ => datum.string()?,
            };
            if position == 0 && field.has(Flag::Sortable) {
                let key = if field.has(Flag::Unnormalized) {
                    string.clone()
                } else {
                    text::lower(&string)
                };
                self.term(Slot::SORT_KEY.of(field), &key, 0, 1.0)?;
            }
            self.string(schema, field, &string)?;
        }
        Ok(())
    }

    fn string(&mut self, schema: &Schema, field: &Field, string: &[u8]) -> Result {
        let keeps_empty = field.has(Flag::IndexEmpty);
        match field.kind {
            _ if field.has(Flag::NoIndex) => {}
            FieldKind::Text { weight, ordinal } => {
                self.order.push(Token::Value(ordinal));
                let words = text::words(string).filter(|it| !schema.stopwords.contains(&**it));
                for word in words.chain((keeps_empty && string.is_empty()).then(|| string.into())) {
                    self.later_vectors = 0;
                    self.term(Slot::WORD, &word, ordinal, weight)?;
                    if !field.has(Flag::NoStem)
                        && word.len() >= STEMMED_BYTES_MIN
                        && let Some(stem) = schema.language.stem(&word)
                    {
                        self.term(Slot::STEM, &stem, ordinal, weight * STEM_WEIGHT)?;
                    }
                }
            }
            FieldKind::Tag { separator } => {
                let tags = string.split(|byte| Some(*byte) == separator);
                let tags = tags.map(|tag| if separator.is_some() { tag.trim_ascii() } else { tag });
                for tag in tags.filter(|tag| keeps_empty || !tag.is_empty()) {
                    let tag =
                        if field.has(Flag::CaseSensitive) { tag.into() } else { text::lower(tag) };
                    self.term(Slot::TAG.of(field), &tag, 0, 1.0)?;
                }
            }
            _ => match Point::parse(string) {
                Some(point) => self.number(field, point.code())?,
                None => fail!("Invalid geo string: '{}'", shown(string)),
            },
        }
        Ok(())
    }

    fn vector(&mut self, field: &Field, space: Space, datum: Datum<'_>) -> Result {
        self.vectors.extend(datum.vector(space)?.map(|vector| (field.number, vector)));
        self.check_count()
    }

    fn term(&mut self, slot: Slot, text: &[u8], ordinal: u16, weight: f64) -> Result {
        let value = (self.order.len() as u64) << 32 | u64::from(frequency_of(weight));
        self.order.extend((slot >= Slot::WORD).then_some(Token::Cell(0)));
        self.terms.push((slot.key(text), Cell { slot, ordinal, value }));
        self.check_count()
    }

    fn number(&mut self, field: &Field, value: u64) -> Result {
        self.numbers.push(Cell { slot: Slot::NUMBER.of(field), ordinal: 0, value });
        self.check_count()
    }

    /// Orders the terms for [`Extract::occurrences`].
    pub fn sort_terms(&mut self) {
        self.terms.sort_unstable_by(|one, other| place(one).cmp(&place(other)));
    }

    /// Returns the occurrences of each term in each field.
    pub fn occurrences(&self) -> impl Iterator<Item = &[(Vec<u8>, Cell)]> {
        self.terms.chunk_by(|one, other| place(one) == place(other))
    }

    /// Returns the number of the cells of words and stems.
    pub fn text_cells(&self) -> u32 {
        self.occurrences().map(|same| u32::from(same[0].1.slot >= Slot::WORD)).sum()
    }

    pub fn count(&self) -> usize {
        self.terms.len() + self.numbers.len() + self.vectors.len()
    }

    fn check_count(&self) -> Result {
        if self.count() > INDEXED_VALUES_MAX {
            fail!("the document is over the limit of {INDEXED_VALUES_MAX} words, stems and values");
        }
        Ok(())
    }
}

fn place((key, cell): &(Vec<u8>, Cell)) -> (&[u8], u16) {
    (key, cell.ordinal)
}
