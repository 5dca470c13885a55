//! The definition of an index, as `FT.CREATE` gives it.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvorum_collections::{CollectionRef, Kind};
use kvorum_json::Path;
use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::limits::{
    QUERY_TERMS_MAX, SEARCH_CATALOG_BYTES_MAX, SEARCH_FIELDS_MAX, VECTOR_DIMENSIONS_MAX,
};

use crate::codes::Codes;
use crate::content::{Content, NO_PATTERNS, Place};
use crate::filter::Filter;
use crate::text::{Language, fold, lower};
use crate::value::Value;
use crate::vector::{Element, Metric, Space};
use crate::words::Words;
use crate::{Result, check_limit, shown, unsupported};

const STOPWORDS: &str = "a is the an and are as at be but by for if in into it no not of on or \
    such that their then there these they this to was will with";

/// The options of a field, in the order of `FT.INFO`.
const FLAGS: [&str; 8] = [
    "CASESENSITIVE",
    "SORTABLE",
    "UNF",
    "NOSTEM",
    "NOINDEX",
    "WITHSUFFIXTRIE",
    "INDEXEMPTY",
    "INDEXMISSING",
];

/// A position in [`FLAGS`].
#[derive(Clone, Copy)]
pub enum Flag {
    CaseSensitive,
    Sortable,
    /// Sorting keeps the case.
    Unnormalized,
    NoStem,
    NoIndex,
    IndexEmpty = 6,
    IndexMissing,
}

/// The keys that an index covers, and their fields.
#[derive(Clone, Debug)]
pub struct Schema {
    /// The type of the keys.
    pub kind: Kind,
    /// Their names start with one of these.
    pub prefixes: Vec<Vec<u8>>,
    /// Whether `FT.DROPINDEX DD` spares the keys from before the index. Searches find them, because
    /// each start builds the index from all keys.
    pub skips_initial_scan: bool,
    pub(crate) filter: Option<Arc<Filter>>,
    pub(crate) language: Language,
    pub(crate) score: f64,
    pub(crate) stopwords: BTreeSet<Vec<u8>>,
    /// The argument of `STOPWORDS`, in lower case but not folded, for replies.
    pub(crate) own_stopwords: Option<BTreeSet<Vec<u8>>>,
    /// The options that only save memory in Redis.
    pub(crate) tuning: Vec<String>,
    pub(crate) fields: Vec<Field>,
}

#[derive(Clone, Debug)]
pub struct Field {
    pub number: u16,
    pub name: Vec<u8>,
    pub place: Arc<Place>,
    pub kind: FieldKind,
    flags: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FieldKind {
    /// `ordinal` counts only the text fields.
    Text {
        weight: f64,
        ordinal: u16,
    },
    Tag {
        separator: Option<u8>,
    },
    Numeric,
    Geo,
    Vector {
        space: Space,
        graph: Option<Graph>,
    },
}

/// The options of `HNSW`, which builds no graph here.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Graph {
    /// These two are only reported.
    pub m: usize,
    pub ef_construction: usize,
    /// The least number of vectors that a query compares exactly.
    pub ef_runtime: usize,
}

impl Schema {
    /// Parses the arguments of `FT.CREATE` after the name.
    ///
    /// # Errors
    /// They are invalid, exceed a limit, or name an unsupported feature.
    pub fn parse(words: &[&[u8]]) -> Result<Schema> {
        Schema::parse_under(Rules::of(NEWEST), words)
    }

    /// Like [`Schema::parse`], with only the options of a cluster version.
    ///
    /// # Errors
    /// Those of [`Schema::parse`].
    pub fn parse_under(rules: Rules, words: &[&[u8]]) -> Result<Schema> {
        let words = &mut bounded(words)?;
        let mut schema = Schema::without_fields(rules, words)?;
        schema.add_fields(words.0).map(|()| schema)
    }

    /// Returns the arguments of `FT.CREATE` in a form that Redis accepts. Redis needs a field's
    /// options in a certain order, and refuses those that have no effect on its type.
    ///
    /// # Errors
    /// Those of [`Schema::parse`].
    pub fn portable<'a>(all: &'a [&'a [u8]]) -> Result<Vec<&'a [u8]>> {
        let words = &mut bounded(all)?;
        let since = |start: Words<'a>, end: Words<'a>| &start.0[..start.0.len() - end.0.len()];
        let mut schema = Schema::without_fields(Rules::of(NEWEST), words)?;
        let mut portable = since(Words(all), *words).to_vec();
        while !words.0.is_empty() {
            let (mut start, mut field) = (*words, schema.next_field(words)?);
            portable.extend(since(std::mem::replace(&mut start, *words), *words));
            let mut options = Vec::new();
            while field.option(words)? {
                options.push(since(std::mem::replace(&mut start, *words), *words));
            }
            options.retain(|option| field.rank_in_redis(option[0]).is_some());
            options.sort_by_key(|option| field.rank_in_redis(option[0]));
            options.dedup();
            portable.extend(options.concat());
            schema.fields.push(field);
        }
        Ok(portable)
    }

    /// Parses the arguments up to `SCHEMA`.
    fn without_fields(rules: Rules, words: &mut Words<'_>) -> Result<Schema> {
        let mut schema = Schema {
            kind: Kind::Hash,
            prefixes: Vec::new(),
            filter: None,
            language: Language::ENGLISH,
            score: 1.0,
            stopwords: STOPWORDS.split(' ').map(Vec::from).collect(),
            own_stopwords: None,
            skips_initial_scan: false,
            tuning: Vec::new(),
            fields: Vec::new(),
        };
        while !words.takes("SCHEMA") {
            schema.option(rules, &words.keyword().ok_or("No schema found")?, words)?;
        }
        check_limit("prefixes", schema.prefixes.len(), SEARCH_FIELDS_MAX)?;
        schema.prefixes.resize(schema.prefixes.len().max(1), Vec::new());
        Ok(schema)
    }

    fn option(&mut self, rules: Rules, option: &str, words: &mut Words<'_>) -> Result {
        match option {
            "ON" if words.takes("HASH") => self.kind = Kind::Hash,
            "ON" if words.takes("JSON") => self.kind = Kind::Json,
            "ON" => fail!("Invalid rule type"),
            "PREFIX" => {
                self.prefixes = words.list(option)?.0.iter().map(|it| it.to_vec()).collect()
            }
            "SCORE" => match words.number(option)? {
                score @ 0.0..=1.0 => self.score = score,
                _ => fail!("Invalid score"),
            },
            "STOPWORDS" => {
                let own = BTreeSet::from_iter(
                    words.list(option)?.0.iter().map(|it| lower(it).into_owned()),
                );
                self.stopwords = own.iter().map(|it| fold(it).into()).collect();
                self.own_stopwords = Some(own);
            }
            "LANGUAGE" if rules.has_index_filters => {
                self.language = Language::parse(words.value(option)?)?
            }
            "FILTER" if rules.has_index_filters => {
                self.filter = Some(Filter::parse(words.value(option)?)?.into())
            }
            "LANGUAGE" if words.takes("english") => {}
            "LANGUAGE" => return unsupported("a LANGUAGE other than English"),
            "MAXTEXTFIELDS" | "NOOFFSETS" | "NOHL" | "NOFIELDS" | "NOFREQS" => {
                self.tuning.push(option.into())
            }
            "SKIPINITIALSCAN" => self.skips_initial_scan = true,
            "FILTER" | "TEMPORARY" | "LANGUAGE_FIELD" | "SCORE_FIELD" | "PAYLOAD_FIELD" => {
                return unsupported(&format!("{option} in FT.CREATE"));
            }
            _ => fail!("Unknown argument `{option}`"),
        }
        Ok(())
    }

    /// Parses the arguments after `SCHEMA`, and adds these fields.
    pub(crate) fn add_fields(&mut self, words: &[&[u8]]) -> Result {
        words.first().ok_or("Fields arguments are missing")?;
        let words = &mut bounded(words)?;
        while !words.0.is_empty() {
            let mut field = self.next_field(words)?;
            while field.option(words)? {}
            let keeps_case = field.kind == FieldKind::Numeric
                || self.kind == Kind::Json
                || field.has(Flag::CaseSensitive);
            field.flags |=
                u8::from(keeps_case && field.has(Flag::Sortable)) << Flag::Unnormalized as u8;
            self.fields.push(field);
        }
        Ok(())
    }

    /// Parses a field up to its options.
    fn next_field(&self, words: &mut Words<'_>) -> Result<Field> {
        let text = words.value("SCHEMA")?;
        let name = words.alias()?.unwrap_or(text);
        if self.field(name).is_some() {
            fail!("Duplicate field in schema - {}", shown(name));
        }
        check_limit("fields", self.fields.len() + 1, SEARCH_FIELDS_MAX)?;
        let path = (self.kind == Kind::Json).then(|| Path::parse(text)).transpose()?;
        let (place, kind) =
            (Arc::new(Place { text: text.to_vec(), path }), self.field_kind(name, words)?);
        let number = self.fields.last().map_or(0, |last| last.number + 1);
        Ok(Field { number, name: name.into(), place, kind, flags: 0 })
    }

    fn field_kind(&self, name: &[u8], words: &mut Words<'_>) -> Result<FieldKind> {
        Ok(match words.keyword().as_deref() {
            Some("TEXT") => {
                let ordinal = self.fields.iter().map(|it| u16::from(it.mask() != 0)).sum();
                check_limit("TEXT fields", usize::from(ordinal) + 1, u128::BITS as usize)?;
                FieldKind::Text { weight: 1.0, ordinal }
            }
            Some("TAG") => FieldKind::Tag { separator: (self.kind == Kind::Hash).then_some(b',') },
            Some("NUMERIC") => FieldKind::Numeric,
            Some("GEO") => FieldKind::Geo,
            Some("VECTOR") => vector_kind(words)?,
            Some(kind @ "GEOSHAPE") => return unsupported(kind),
            Some(_) => fail!("Invalid field type for field `{}`", shown(name)),
            None => fail!("Field `{}` does not have a type", shown(name)),
        })
    }

    /// Checks that an index can evaluate the paths of the fields from position `first` on.
    ///
    /// # Errors
    /// One has a regular expression.
    pub fn check_paths(&self, first: usize) -> Result {
        if self.fields[first..].iter().flat_map(|it| &it.place.path).any(Path::has_pattern) {
            fail!("ERR {NO_PATTERNS}; store the result of the match in the document");
        }
        Ok(())
    }

    /// Whether a key has one of the prefixes.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns whether a document passes the `FILTER`, and the [work](crate::Put::work).
    pub(crate) fn test_filter(&self, key: &[u8], value: CollectionRef<'_>) -> (bool, usize) {
        let Some(filter) = &self.filter else { return (true, 0) };
        let (mut content, mut bytes) = (Content::new(value), 0);
        let load = |name: &[u8]| match self.field(name) {
            Some(field) => content.load(&field.place).map(Value::into_owned),
            None if name == b"__key" => Ok(key.to_vec().into()),
            None => content.load(&Place { text: name.into(), path: None }).map(Value::into_owned),
        };
        (filter.passes(load, &mut bytes), 1 + (bytes + content.work()) / 512)
    }

    /// Removes the setting that Redis's `FT.INFO` lacks, so that two schemas can be compared.
    #[must_use]
    pub fn without_ef_runtime(mut self) -> Schema {
        for field in &mut self.fields {
            if let FieldKind::Vector { graph: Some(graph), .. } = &mut field.kind {
                graph.ef_runtime = 0;
            }
        }
        self
    }

    /// Whether it has all options and fields of a `former` schema, whose arguments start its own.
    /// A new field that the `FILTER` names changes the meaning of that option.
    pub fn extends(&self, former: &Schema) -> bool {
        let is_same =
            |(one, other): (&Field, &Field)| (one.kind, one.flags) == (other.kind, other.flags);
        let mut filtered = self.filter.iter().flat_map(|filter| &filter.names);
        self.fields.len() > former.fields.len()
            && filtered.all(|name| self.field(name).is_some() == former.field(name).is_some())
            && self.fields.iter().zip(&former.fields).all(is_same)
    }

    /// Removes the distinctions that Valkey's `FT.INFO` cannot show, so that two schemas can be
    /// compared. Valkey reorders the fields, sorts by any of them, and splits every tag.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "Valkey stores the score in 32 bits")]
    pub fn reduced_to_valkey(mut self) -> Schema {
        self.fields.sort_by(|one, other| one.name.cmp(&other.name));
        self.prefixes.sort();
        self.score = f64::from(self.score as f32);
        self.own_stopwords = None;
        if self.fields.iter().all(|field| field.mask() == 0) {
            self.stopwords.clear();
        }
        for field in &mut self.fields {
            field.number = 0;
            field.flags &= !(1 << Flag::Sortable as u8 | 1 << Flag::Unnormalized as u8);
            match &mut field.kind {
                FieldKind::Text { ordinal, .. } => *ordinal = 0,
                FieldKind::Tag { separator } => _ = separator.get_or_insert(b','),
                _ => {}
            }
        }
        self
    }

    pub(crate) fn field(&self, name: &[u8]) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
    }
}

impl Field {
    /// Takes an option if one follows, and returns whether it has.
    fn option(&mut self, words: &mut Words<'_>) -> Result<bool> {
        // The next field may be named `weight`.
        let mut ahead = Words(words.0.get(1..).unwrap_or_default());
        let is_name =
            ["AS", "TEXT", "TAG", "NUMERIC", "GEO", "VECTOR"].iter().any(|it| ahead.takes(it));
        match &mut self.kind {
            FieldKind::Text { weight, .. } if !is_name && words.takes("WEIGHT") => {
                *weight = words.number("weight")?
            }
            FieldKind::Text { .. } if !is_name && words.takes("PHONETIC") => {
                return unsupported("PHONETIC");
            }
            FieldKind::Tag { separator } if !is_name && words.takes("SEPARATOR") => match words
                .value("SEPARATOR")?
            {
                [byte] => *separator = Some(*byte),
                other => fail!("Tag separator must be a single character. Got `{}`", shown(other)),
            },
            _ => match FLAGS.iter().position(|flag| words.takes(flag)) {
                Some(position) => self.flags |= 1 << position,
                None => return Ok(false),
            },
        }
        Ok(true)
    }

    /// Returns the place of an option in the order that Redis requires, or `None` if Redis refuses
    /// it for this field.
    fn rank_in_redis(&self, option: &[u8]) -> Option<u8> {
        let (is_text, is_tag) = (self.mask() != 0, matches!(self.kind, FieldKind::Tag { .. }));
        let is_scalar = !matches!(self.kind, FieldKind::Vector { .. });
        let (is_accepted, rank) = match &option.to_ascii_uppercase()[..] {
            b"NOSTEM" => (is_text, 0),
            b"CASESENSITIVE" => (is_tag, 0),
            b"WITHSUFFIXTRIE" | b"INDEXEMPTY" => (is_text || is_tag, 0),
            b"SORTABLE" => (is_scalar, 1),
            b"UNF" => (is_scalar && self.has(Flag::Sortable), 2),
            b"NOINDEX" => (is_scalar, 3),
            _ => (true, 0),
        };
        is_accepted.then_some(rank)
    }

    #[inline]
    pub fn has(&self, flag: Flag) -> bool {
        self.flags >> flag as u8 & 1 != 0
    }

    pub fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        (0..FLAGS.len()).filter(|at| self.flags >> at & 1 != 0).map(|at| FLAGS[at])
    }

    /// Returns the space of a field whose vectors have codes.
    pub fn coded_space(&self) -> Option<Space> {
        match self.kind {
            FieldKind::Vector { space, graph: Some(_) } if Codes::suit(space) => Some(space),
            _ => None,
        }
    }

    /// Returns the bit of a text field, or else 0.
    pub fn mask(&self) -> u128 {
        if let FieldKind::Text { ordinal, .. } = self.kind { 1 << ordinal } else { 0 }
    }
}

/// Limits the work of parsing, which a log entry does before the catalog checks its size.
pub fn bounded<'a>(words: &'a [&'a [u8]]) -> Result<Words<'a>> {
    check_limit("arguments", words.len(), QUERY_TERMS_MAX)?;
    let bytes = words.iter().map(|word| word.len()).sum();
    check_limit("bytes of definitions", bytes, SEARCH_CATALOG_BYTES_MAX).map(|()| Words(words))
}

fn vector_kind(words: &mut Words<'_>) -> Result<FieldKind> {
    let algorithm = words.choice("vector similarity algorithm")?;
    if algorithm != "FLAT" && algorithm != "HNSW" {
        return unsupported(&format!("the vector algorithm {algorithm}"));
    }
    let (mut element, mut dimensions, mut metric) = (None, None, None);
    let mut graph = Graph { m: 16, ef_construction: 200, ef_runtime: 0 };
    let mut words = words.list("vector similarity number of parameters")?;
    while let Some(option) = words.keyword() {
        match &*option {
            "TYPE" => {
                element = Some(match &*words.choice(&option)? {
                    "FLOAT16" => Element::Float16,
                    "BFLOAT16" => Element::Bfloat16,
                    "FLOAT32" => Element::Float32,
                    "FLOAT64" => Element::Float64,
                    other => return unsupported(&format!("the vector type {other}")),
                })
            }
            "DISTANCE_METRIC" => {
                metric = Some(match &*words.choice(&option)? {
                    "COSINE" => Metric::Cosine,
                    "L2" => Metric::L2,
                    "IP" => Metric::Ip,
                    other => fail!("Bad arguments for DISTANCE_METRIC: {other}"),
                })
            }
            "DIM" => dimensions = Some(words.count(&option)?),
            "M" => graph.m = words.count(&option)?,
            "EF_CONSTRUCTION" => graph.ef_construction = words.count(&option)?,
            #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
            "EF_RUNTIME" => graph.ef_runtime = words.number(&option)? as usize,
            "EPSILON" | "INITIAL_CAP" | "BLOCK_SIZE" => _ = words.number(&option)?,
            _ => fail!("Bad arguments for algorithm {algorithm}: {option}"),
        }
    }
    let (Some(element), Some(dimensions), Some(metric)) = (element, dimensions, metric) else {
        fail!("Missing mandatory parameter: a vector needs TYPE, DIM and DISTANCE_METRIC");
    };
    if dimensions == 0 {
        fail!("Bad arguments for DIM: expected at least 1");
    }
    check_limit("dimensions", dimensions, VECTOR_DIMENSIONS_MAX)?;
    let graph = (algorithm == "HNSW").then_some(graph);
    Ok(FieldKind::Vector { space: Space { element, dimensions, metric }, graph })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_portable_form_has_the_options_in_the_order_of_redis() {
        let given = "ON HASH SCHEMA a TEXT NOINDEX unf SORTABLE WEIGHT 2 CASESENSITIVE \
                     b AS weight TAG SORTABLE SEPARATOR ; NOSTEM c NUMERIC UNF INDEXMISSING";
        let words = Vec::from_iter(given.split(' ').map(str::as_bytes));
        let portable = String::from_utf8(Schema::portable(&words).unwrap().join(&b' ')).unwrap();
        let expected = "ON HASH SCHEMA a TEXT WEIGHT 2 SORTABLE unf NOINDEX \
                        b AS weight TAG SEPARATOR ; SORTABLE c NUMERIC INDEXMISSING";
        assert_eq!(portable, expected);
    }
}
