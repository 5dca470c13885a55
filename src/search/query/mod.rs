//! Queries. A query that names a field of another type, or none at all, matches nothing.

mod clauses;
mod expansion;
mod matcher;
mod parse;
mod phrase;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use expansion::Expansion;
pub use matcher::{Matcher, Scorer, Scoring};
pub use plan::Plan;

use crate::geo::Circle;
use crate::index::Slot;
use crate::schema::{FieldKind, Flag, Schema};
use crate::text::Pattern;
use crate::value::Float;
use crate::vector::{Metric, Vector};
use crate::words::number;
use crate::{Result, shown};

/// The text fields in which a word counts, as [bits](crate::schema::Field::mask).
pub type Mask = u128;

/// The options of a request that affect its query.
pub struct Options<'a> {
    pub is_dialect_1: bool,
    pub stems: bool,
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
    slot: Slot,
    metric: Metric,
    vector: Vector,
    /// The name under which results have their distance to it.
    pub name: Option<Vec<u8>>,
}

impl Query {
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
