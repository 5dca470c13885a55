//! Queries. A query that names a field of another type, or none at all, matches nothing.

mod clauses;
mod expansion;
mod matcher;
mod parse;
mod phrase;
mod plan;
mod scoring;
mod sought;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use expansion::Expansion;
pub use matcher::Matcher;
pub use plan::Plan;
use roaring::RoaringBitmap;
pub use scoring::{Scorer, Scoring};
pub use sought::Sought;

use crate::geo::Circle;
use crate::index::Slot;
use crate::schema::{Field, FieldKind, Flag, Schema};
use crate::text::{Language, Pattern};
use crate::value::Float;
use crate::vector::{Space, Vector};
use crate::words::number;
use crate::{Error, Result, shown};

/// The text fields in which a word counts, as [bits](crate::schema::Field::mask).
pub type Mask = u128;

/// The options of a request that affect its query.
pub struct Options<'a> {
    pub is_dialect_1: bool,
    pub stems: bool,
    pub language: Language,
    pub has_stopwords: bool,
    pub fields: Mask,
    pub parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub proximity: Proximity,
    /// Further conditions.
    pub filters: Vec<Node>,
}

/// The most other words that may lie between some words, and whether these must be in order.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Proximity {
    pub slop: Option<usize>,
    pub is_ordered: bool,
}

#[derive(Default)]
pub struct Query {
    pub root: Node,
    /// The nodes refer to these two by position.
    terms: Vec<Term>,
    pub probes: Vec<Probe>,
    /// For `KNN`, the probe and the number of neighbors.
    pub nearest: Option<(usize, usize)>,
}

#[derive(Default)]
pub enum Node {
    #[default]
    Nothing,
    All,
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Only adds to the score.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
    Term(usize),
    Pattern(Slot, Mask, Pattern, Box<Expansion>),
    /// Matches if the node does, and its [words](Query::words) are close enough in the text.
    Phrase(Box<Node>, Proximity),
    Range(Slot, RangeInclusive<u64>, Box<Expansion>),
    Circle(Slot, Circle, Box<Expansion>),
    /// A probe and a radius.
    Near(usize, f64),
    Keys(BTreeSet<Vec<u8>>),
    /// The next documents of a cursor.
    Ids(RoaringBitmap),
}

struct Term {
    slot: Slot,
    fields: Mask,
    text: Vec<u8>,
    /// Its id in the index, which changes with the index.
    id: Option<u32>,
    /// Its inverse document frequency at the start of the job.
    rarity: f64,
}

/// A vector of the query.
pub struct Probe {
    /// The number of its field.
    pub field: u16,
    slot: Slot,
    pub space: Space,
    pub vector: Vector,
    /// The least number of vectors that are compared with it exactly.
    pub ef_runtime: usize,
    /// The name under which results have their distance to it.
    pub name: Option<Vec<u8>>,
}

impl Query {
    /// Adds a vector for a field, and returns the position of its probe. Returns `None` if the
    /// field has no vectors.
    pub fn add_probe(&mut self, field: Option<&Field>, blob: &[u8]) -> Result<Option<usize>> {
        let Some(field @ Field { kind: FieldKind::Vector { space, graph }, .. }) = field else {
            return Ok(None);
        };
        let invalid =
            |Error(cause)| Error(format!("Error parsing vector similarity query: query {cause}"));
        self.probes.push(Probe {
            field: field.number,
            slot: Slot::VECTOR.of(field),
            space: *space,
            vector: space.decode(blob).map_err(invalid)?,
            ef_runtime: graph.map_or(0, |it| it.ef_runtime),
            name: None,
        });
        Ok(Some(self.probes.len() - 1))
    }

    /// Adds a condition.
    pub fn require(&mut self, node: Node) {
        self.root = match std::mem::take(&mut self.root) {
            Node::All if self.nearest.is_some() => node,
            root => Node::And(vec![node, root]),
        };
    }

    /// Returns the probe and the radius within which all matches are, if there is one.
    pub fn radius(&self) -> Option<(usize, f64)> {
        fn find(node: &Node) -> Option<(usize, f64)> {
            match node {
                Node::Near(probe, radius) => Some((*probe, *radius)),
                Node::And(all) => all.iter().find_map(find),
                Node::Weighted(_, inner) | Node::Phrase(inner, _) => find(inner),
                _ => None,
            }
        }
        find(&self.root)
    }

    /// Whether the test of a document may read the cells of its words.
    pub fn may_read_text(&self) -> bool {
        !matches!(self.root, Node::All | Node::Range(..) | Node::Circle(..))
    }

    /// Appends the parts of an intersection that each match one word of a text.
    fn words<'a>(&self, node: &'a Node, words: &mut Vec<&'a Node>) {
        match node {
            Node::And(all) => all.iter().for_each(|node| self.words(node, words)),
            Node::Phrase(inner, _) | Node::Weighted(_, inner) => self.words(inner, words),
            _ => words.extend(self.fields_of_word(node).map(|_| node)),
        }
    }

    /// Returns the fields of a node that is a word, a pattern or a union of these.
    fn fields_of_word(&self, node: &Node) -> Option<Mask> {
        match node {
            Node::Term(at) if self.terms[*at].slot >= Slot::WORD => Some(self.terms[*at].fields),
            Node::Pattern(Slot::WORD | Slot::STEM, fields, ..) => Some(*fields),
            Node::Or(any) => any.iter().try_fold(0, |all, it| Some(all | self.fields_of_word(it)?)),
            _ => None,
        }
    }
}

impl Node {
    /// Returns a numeric range. `(` before a bound excludes it.
    pub fn range(schema: &Schema, name: &[u8], min: &[u8], max: &[u8]) -> Result<Node> {
        let bound = |text: &[u8], inward: i64| {
            let (digits, step) = text.strip_prefix(b"(").map_or((text, 0), |it| (it, inward));
            match number(digits) {
                Some(number) => Ok(Float::new(number).0.saturating_add_signed(step)),
                None => fail!("Syntax error: invalid numeric value `{}`", shown(text)),
            }
        };
        let range = bound(min, 1)?..=bound(max, -1)?;
        Ok(numbers(schema, name, FieldKind::Numeric)
            .map_or(Node::Nothing, |it| Node::Range(it, range, Box::default())))
    }

    pub fn circle(schema: &Schema, name: &[u8], circle: Circle) -> Node {
        numbers(schema, name, FieldKind::Geo)
            .map_or(Node::Nothing, |it| Node::Circle(it, circle, Box::default()))
    }
}

fn numbers(schema: &Schema, name: &[u8], kind: FieldKind) -> Option<Slot> {
    let field = schema.field(name).filter(|it| it.kind == kind && !it.has(Flag::NoIndex));
    field.map(|field| Slot::NUMBER.of(field))
}
