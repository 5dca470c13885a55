//! Turns each search command into one form: rank the matches, load a row for each one of
//! a page, and pass these rows through a pipeline. A grouping takes all matches in any order.

mod aggregate;
mod columns;
mod hybrid;
mod search;

use std::collections::BTreeMap;
use std::ops::Range;

pub use columns::{Columns, Origin};
use kvorum_protocol::limits::QUERY_TERMS_MAX;

use crate::markup::Markup;
use crate::pipeline::{FusionColumns, Pipeline};
use crate::query::{Mask, Options, Proximity, Query, Scorer};
use crate::schema::Schema;
use crate::text::Language;
use crate::words::{Words, converted, parse};
use crate::{Dialect, Result, check_limit, shown, unsupported};

/// The number of results without `LIMIT`, and of sorted rows without `MAX`.
const LIMIT_DEFAULT: usize = 10;

pub struct Request {
    pub query: Query,
    pub scorer: Scorer,
    pub timeout_ms: Option<u64>,
    pub order: Order,
    pub selection: Selection,
    /// The ranks of the matches that become rows.
    pub page: Range<usize>,
    pub columns: Columns,
    /// Whether a row also has all fields of its document.
    pub loads_all: bool,
    pub pipeline: Pipeline,
    pub layout: Layout,
    pub markup: Option<Markup>,
    pub paging: Option<Paging>,
    /// The vector search of `FT.HYBRID`, whose rows join this request's pipeline.
    pub second: Option<Box<Request>>,
}

/// The options of `WITHCURSOR`.
#[derive(Clone, Copy)]
pub struct Paging {
    pub count: usize,
    pub idle_ms: u64,
    /// Whether each row depends only on its document, so that it can be loaded when it is read.
    pub is_lazy: bool,
}

/// The way in which matches become rows.
pub enum Selection {
    /// They are ranked by the [`Order`].
    Ranked,
    /// They are [ranked](Pipeline::rank) by the first steps of the pipeline, which use these
    /// columns, and then by the [`Order`].
    Sorted(Vec<usize>),
    /// All are grouped, and their order does not matter.
    Grouped,
}

/// Equal matches are ordered by their versions, and then by their keys. In `FT.HYBRID`, a shorter
/// key comes first, so that numbered keys of one transaction have the order of Redis.
#[derive(Clone)]
pub struct Order {
    pub origin: Origin,
    pub is_descending: bool,
    pub is_newest_first: bool,
}

/// The form of the reply. The numbers are those of columns.
#[derive(Default)]
pub struct Layout {
    pub form: Form,
    pub key: Option<usize>,
    pub score: Option<usize>,
    pub sort_key: Option<usize>,
    /// `None` for `NOCONTENT`.
    pub fields: Option<Columns>,
    /// The columns of `FT.HYBRID`.
    pub fusion: Option<FusionColumns>,
}

/// The structure of a reply.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Form {
    #[default]
    Results,
    Hybrid,
    /// A set of the first value of each row.
    Values,
}

/// The options that all commands have.
struct Common<'a> {
    text: &'a [u8],
    /// Whether the command or its client has chosen a dialect.
    has_dialect: bool,
    server: Dialect,
    options: Options<'a>,
    scorer: Scorer,
    timeout_ms: Option<u64>,
}

impl Request {
    /// Parses a whole command. A word without a field is searched in the text `fields`.
    pub fn parse(
        words: &[&[u8]],
        schema: &Schema,
        fields: Mask,
        dialect: Dialect,
    ) -> Result<Request> {
        let [command, _, text, rest @ ..] = words else { fail!("ERR wrong number of arguments") };
        check_limit("arguments", words.len(), QUERY_TERMS_MAX)?;
        let mut common = Common { server: dialect, ..Common::new(text, schema, fields) };
        if dialect == Dialect::Valkey {
            common.has_dialect = true;
            common.options.is_dialect_1 = false;
        }
        match &*command.to_ascii_uppercase() {
            b"FT.SEARCH" => search::parse(common, Words(rest), schema),
            b"FT.HYBRID" => hybrid::parse(Words(&words[2..]), schema, fields, dialect),
            b"FT.TAGVALS" => aggregate::tag_values(Common { text: b"*", ..common }, text, schema),
            _ => aggregate::parse(common, Words(rest), schema),
        }
    }
}

/// Whether a query seems to have a `KNN` or a `VECTOR_RANGE`.
fn has_vector_clause(text: &[u8]) -> bool {
    let has = |clause: &[u8], word: &[u8]| {
        clause.trim_ascii_start().get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word))
    };
    text.split(|byte| *byte == b'[').skip(1).any(|it| has(it, b"KNN ") || has(it, b"VECTOR_RANGE "))
}

impl<'a> Common<'a> {
    fn new(text: &'a [u8], schema: &Schema, fields: Mask) -> Common<'a> {
        let options = Options {
            is_dialect_1: true,
            stems: true,
            language: schema.language,
            has_stopwords: true,
            fields,
            parameters: BTreeMap::new(),
            proximity: Proximity::default(),
            filters: Vec::new(),
        };
        let server = Dialect::Redis;
        Common {
            text,
            has_dialect: false,
            server,
            options,
            scorer: Scorer::TfIdf,
            timeout_ms: None,
        }
    }

    fn option(&mut self, option: &str, words: &mut Words<'a>) -> Result {
        match option {
            "VERBATIM" => self.options.stems = false,
            "NOSTOPWORDS" => self.options.has_stopwords = false,
            "INORDER" => self.options.proximity.is_ordered = true,
            "SLOP" => {
                self.options.proximity.slop =
                    converted(option, parse::<isize>(words.value(option)?))?.try_into().ok()
            }
            "TIMEOUT" => self.timeout_ms = Some(words.count(option)? as u64).filter(|ms| *ms > 0),
            "DIALECT" => match words.count(option)? {
                dialect @ (1 | 2) => {
                    self.has_dialect = true;
                    self.options.is_dialect_1 = dialect == 1;
                }
                dialect => return unsupported(&format!("DIALECT {dialect}")),
            },
            "PARAMS" => {
                let (pairs, []) = words.list(option)?.0.as_chunks() else {
                    fail!("Parameters must be specified in PARAM VALUE pairs");
                };
                for [name, value] in pairs {
                    if self.options.parameters.insert(name, value).is_some() {
                        fail!("Duplicate parameter `{}`", shown(name));
                    }
                }
            }
            "SCORER" => self.scorer = Scorer::parse(&words.choice(option)?)?,
            "LANGUAGE" => self.options.language = Language::parse(words.value(option)?)?,
            // The last four are Valkey's, for its clusters.
            "WITHCOUNT" | "WITHOUTCOUNT" | "ALLSHARDS" | "SOMESHARDS" | "CONSISTENT"
            | "INCONSISTENT" => {}
            "HIGHLIGHT" | "SUMMARIZE" => {
                return unsupported(&format!("{option} outside FT.SEARCH"));
            }
            "WITHCURSOR" => return unsupported("WITHCURSOR outside FT.AGGREGATE"),
            "WITHPAYLOADS" | "PAYLOAD" | "EXPANDER" | "EXPLAINSCORE" | "FORMAT" => {
                return unsupported(option);
            }
            _ => fail!("Unknown argument `{option}`"),
        }
        Ok(())
    }

    /// Returns a request for all matches, or the nearest ones, with the distances as its columns.
    fn request(mut self, schema: &Schema) -> Result<Request> {
        // Dialect 1 has no vectors, and Valkey's clients name no dialect.
        self.options.is_dialect_1 &= self.has_dialect || !has_vector_clause(self.text);
        let (query, mut columns) =
            (Query::parse(self.text, schema, self.options)?, Columns::default());
        for (at, name) in
            query.probes.iter().enumerate().filter_map(|(at, it)| Some((at, it.name.as_ref()?)))
        {
            if schema.field(name).is_some() || columns.position(name).is_some() {
                fail!("Property `{}` already exists in schema", shown(name));
            }
            columns.add(name, Origin::Distance(at))?;
        }
        let (origin, count) = query
            .nearest
            .map_or((Origin::Version, usize::MAX), |it| (Origin::Distance(it.0), it.1));
        Ok(Request {
            query,
            scorer: self.scorer,
            timeout_ms: self.timeout_ms,
            order: Order { origin, is_descending: false, is_newest_first: false },
            selection: Selection::Ranked,
            page: 0..count,
            columns,
            loads_all: false,
            pipeline: Pipeline::default(),
            layout: Layout::default(),
            markup: None,
            paging: None,
            second: None,
        })
    }
}

fn limit(words: &mut Words<'_>) -> Result<Range<usize>> {
    let (offset, count) = (words.count("LIMIT")?, words.count("LIMIT")?);
    Ok(offset..offset.saturating_add(count))
}

/// Takes `ASC` or `DESC` if one follows.
fn is_descending(words: &mut Words<'_>) -> bool {
    !words.takes("ASC") && words.takes("DESC")
}
