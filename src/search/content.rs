//! Reads the fields of a hash or a JSON document.

use std::borrow::Cow;

use kvorum_collections::{CollectionRef, Kind};
use kvorum_json::{Json, Path, Patterns, Type, Work};
use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::limits::JSON_MATCHES_MAX;

use crate::value::Value;
use crate::vector::{Space, Vector};
use crate::{Result, shown};

pub const NO_PATTERNS: &str = "=~ in a path is not supported by kvorum's search";

/// The name of a hash field, or a path.
#[derive(Clone, Debug)]
pub struct Place {
    pub text: Vec<u8>,
    pub path: Option<Path>,
}

/// A document, and the work of its paths so far.
pub struct Content<'a> {
    pub value: CollectionRef<'a>,
    work: Work,
    /// The work that no longer counts towards the limit of `work`.
    earlier_work: usize,
}

/// One value of a field.
#[derive(Clone, Copy)]
pub enum Datum<'a> {
    Bytes(&'a [u8]),
    Json(Json<'a>),
}

impl<'a> Content<'a> {
    pub fn new(value: CollectionRef<'a>) -> Content<'a> {
        let mut content = Content { value, work: Work::default(), earlier_work: 0 };
        content.json().inspect(|json| content.work.allow(json.text().len()));
        content
    }

    pub fn work(&self) -> usize {
        self.earlier_work + self.work.done()
    }

    pub fn json(&self) -> Option<Json<'a>> {
        if let CollectionRef::Packed(Kind::Json, text) = self.value {
            Some(Json::new(text))
        } else {
            None
        }
    }

    /// Returns the field of a hash, or the first `count` matches of a path.
    pub fn find(&mut self, place: &Place, count: usize) -> Result<Vec<Datum<'a>>> {
        let Some((json, path)) = self.json().zip(place.path.as_ref()) else {
            let field = self.value.hash().and_then(|hash| hash.get(&place.text));
            return Ok(Vec::from_iter(field.map(|field| Datum::Bytes(field.value))));
        };
        let refusal = kvorum_json::Error::Pattern(NO_PATTERNS);
        // A path that repeats no match has fewer than the document has bytes.
        let max = JSON_MATCHES_MAX.max(json.text().len());
        let mut matches = 0;
        let mut found = Vec::new();
        let patterns: Patterns<'_> = &mut |_, _, _| Err(refusal);
        path.each_match(json, Rules::of(NEWEST), &mut self.work, patterns, &mut |it| {
            matches += 1;
            if matches <= count {
                found.push(Datum::Json(it.value));
            }
            if matches > max { Err(kvorum_json::Error::TooManyMatches) } else { Ok(()) }
        })?;
        Ok(found)
    }

    /// Like [`find`](Self::find), but the path has a limit of work of its own.
    pub fn find_for_index(&mut self, place: &Place, count: usize) -> Result<Vec<Datum<'a>>> {
        *self = Content { earlier_work: self.work(), ..Content::new(self.value) };
        self.find(place, count)
    }

    /// Returns the first value at a place, as a reply has it.
    pub fn load(&mut self, place: &Place) -> Result<Value<'a>> {
        Ok(self.find(place, 1)?.first().map_or(Value::Missing, |first| first.value()))
    }
}

/// Returns the values that are not null. A single array stands for its elements.
pub fn scalars<'a>(found: &[Datum<'a>]) -> impl Iterator<Item = Datum<'a>> {
    let (array, others) = match found {
        [Datum::Json(array)] if array.kind() == Type::Array => (*array, &[][..]),
        _ => (Json::NULL, found),
    };
    let all = array.children().map(Datum::Json).chain(others.iter().copied());
    all.filter(|datum| !matches!(datum, Datum::Json(Json::NULL)))
}

impl<'a> Datum<'a> {
    pub fn text(self) -> &'a [u8] {
        match self {
            Datum::Bytes(bytes) => bytes,
            Datum::Json(json) => json.text(),
        }
    }

    pub fn string(self) -> Result<Cow<'a, [u8]>> {
        let Datum::Json(json) = self else { return Ok(self.text().into()) };
        match json.string() {
            Some(string) => Ok(string),
            None => fail!("Invalid JSON type: expected a string, but found {}", json.type_name()),
        }
    }

    /// The text of a JSON string has quotes, so it is no number.
    pub fn number(self) -> Result<f64> {
        match crate::words::number(self.text()) {
            Some(number) => Ok(number),
            None => fail!("Invalid numeric value: '{}'", shown(self.text())),
        }
    }

    /// Returns `None` for JSON's null.
    pub fn vector(self, space: Space) -> Result<Option<Vector>> {
        match self {
            Datum::Bytes(blob) => space.decode(blob).map(Some),
            Datum::Json(json) if json.kind() == Type::Null => Ok(None),
            Datum::Json(json) if json.kind() != Type::Array => fail!("a vector must be an array"),
            Datum::Json(json) => {
                let numbers = json.children().map(|it| Datum::Json(it).number());
                space.vector(numbers.collect::<Result<_>>()?).map(Some)
            }
        }
    }

    fn value(self) -> Value<'a> {
        let Datum::Json(json) = self else { return Value::String(self.text().into()) };
        match json.kind() {
            Type::Null => Value::Null,
            Type::Boolean => (json.text() == b"true").into(),
            Type::Number => self.number().map_or(Value::Null, Value::from),
            _ => Value::String(json.string().unwrap_or(json.text().into())),
        }
    }
}
