//! The paths of Redis: JSONPath such as `$.a[0]`, and *legacy* paths such as `.a[0]` or `a[0]`.

mod excerpt;
mod parse;
mod select;

pub use excerpt::{Excerpt, Need};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{JSON_DEPTH_MAX, JSON_MATCHES_MAX};

use crate::parse::Document;
use crate::value::Json;
use crate::{Error, Result, Work};

/// A parsed path. The default is the legacy path of the root.
#[derive(Clone, Debug, Default)]
pub struct Path {
    steps: Vec<Step>,
    has_dollar: bool,
    /// The levels of the document around the [`Excerpt`] to which it applies.
    depth: usize,
}

#[derive(Clone, Debug)]
enum Step {
    /// The canonical text of a name.
    Name(Vec<u8>),
    Index(i64),
    /// Several names or indexes.
    Union(Vec<Step>),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    Children,
    /// The value itself, and all values within it.
    Descendants,
    Filter(Filter),
}

#[derive(Clone, Debug)]
enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Exists(Operand),
    Compare(Operand, Operator, Operand),
}

#[derive(Clone, Debug)]
enum Operand {
    Literal(Vec<u8>),
    Current(Vec<Step>),
    Root(Vec<Step>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Matches,
}

/// A value that a path has selected.
#[derive(Clone, Copy, Debug)]
pub struct Match<'a> {
    /// Its name in an object, or else the empty text at its start.
    pub name: Json<'a>,
    /// The value.
    pub value: Json<'a>,
    /// The number of arrays and objects around it.
    pub depth: usize,
}

impl Match<'_> {
    /// Checks that a value can be stored in this place, or this many `levels` below it.
    ///
    /// # Errors
    /// The document would have too many levels.
    pub fn admit(&self, value: &Document, levels: usize) -> Result {
        if self.depth + levels + value.depth > JSON_DEPTH_MAX {
            Err(Error::TooDeep)
        } else {
            Ok(())
        }
    }
}

/// Returns whether a regular expression, the first argument, matches a string.
pub type Patterns<'a> = &'a mut dyn FnMut(&[u8], &[u8], &mut Work) -> Result<bool>;

impl Path {
    /// Whether commands return one value or an error for it, instead of all matches.
    pub fn is_legacy(&self) -> bool {
        !self.has_dollar
    }

    /// Whether it names the whole document.
    pub fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether it has only single names and indexes.
    pub fn is_static(&self) -> bool {
        self.steps.iter().all(|step| matches!(step, Step::Name(_) | Step::Index(_)))
    }

    /// If the last step is a name, removes it and returns its canonical text.
    pub fn pop_name(&mut self) -> Option<Vec<u8>> {
        let last = self.steps.pop_if(|step| matches!(step, Step::Name(_)));
        if let Some(Step::Name(name)) = last { Some(name) } else { None }
    }

    /// Returns the matches in a document. They can repeat, and contain each other.
    ///
    /// # Errors
    /// A limit is exceeded.
    pub fn select<'a>(
        &self,
        root: Json<'a>,
        rules: Rules,
        work: &mut Work,
        patterns: Patterns<'_>,
    ) -> Result<Vec<Match<'a>>> {
        let mut matches = Vec::new();
        self.each_match(root, rules, work, patterns, &mut |found| {
            if matches.len() == JSON_MATCHES_MAX {
                return Err(Error::TooManyMatches);
            }
            matches.push(found);
            Ok(())
        })?;
        Ok(matches)
    }

    /// Like [`select`](Self::select), but passes any number of matches to `emit`.
    ///
    /// # Errors
    /// A limit is exceeded, or `emit` fails.
    pub fn each_match<'a>(
        &self,
        root: Json<'a>,
        rules: Rules,
        work: &mut Work,
        patterns: Patterns<'_>,
        emit: &mut dyn FnMut(Match<'a>) -> Result,
    ) -> Result {
        let root = Match { name: Json::new(&root.text()[..0]), value: root, depth: self.depth };
        let filters_on_any_match = rules.filters_on_any_match;
        select::Selector { root, work, patterns, filters_on_any_match }.walk(
            &self.steps,
            root,
            emit,
        )
    }

    /// Whether it has a regular expression.
    pub fn has_pattern(&self) -> bool {
        self.steps.iter().any(Step::has_pattern)
    }
}

impl Step {
    fn has_pattern(&self) -> bool {
        matches!(self, Step::Filter(filter) if filter.has_pattern())
    }
}

impl Filter {
    fn has_pattern(&self) -> bool {
        let is_in = |operand: &Operand| match operand {
            Operand::Literal(_) => false,
            Operand::Current(steps) | Operand::Root(steps) => steps.iter().any(Step::has_pattern),
        };
        match self {
            Filter::Any(all) | Filter::All(all) => all.iter().any(Filter::has_pattern),
            Filter::Exists(operand) => is_in(operand),
            Filter::Compare(left, operator, right) => {
                *operator == Operator::Matches || is_in(left) || is_in(right)
            }
        }
    }
}
