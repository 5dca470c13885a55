//! The columns of a result, and the source of each.

use std::sync::Arc;

use kvorum_collections::Kind;
use kvorum_json::Path;
use kvorum_protocol::limits::SEARCH_FIELDS_MAX;

use crate::content::{Content, Place};
use crate::index::{Cell, Slot};
use crate::query::Matcher;
use crate::schema::{Field, FieldKind, Flag, Schema};
use crate::value::{Float, Value};
use crate::{Result, check_limit};

/// The place from which a column gets its value.
#[derive(Clone)]
pub enum Origin {
    Key,
    KeyLength,
    Version,
    /// The id of the document in the index.
    Id,
    Score,
    /// The distance to a probe.
    Distance(usize),
    Number(Slot),
    SortKey(Slot),
    /// The list of a field's tags.
    Tags(Slot),
    Content(Arc<Place>),
    /// A step of the pipeline sets it.
    Step,
}

impl Origin {
    /// Returns the origin for sorting and computing, which is the index if that has the value.
    pub fn of(field: &Field) -> Origin {
        match field.kind {
            FieldKind::Numeric if field.has(Flag::Sortable) || !field.has(Flag::NoIndex) => {
                Origin::Number(Slot::NUMBER.of(field))
            }
            _ if field.has(Flag::Sortable) => Origin::SortKey(Slot::SORT_KEY.of(field)),
            _ => Origin::Content(Arc::clone(&field.place)),
        }
    }

    /// Returns the origin of a name in `RETURN` or `LOAD`.
    pub fn loaded(schema: &Schema, name: &[u8]) -> Origin {
        match schema.field(name) {
            Some(it)
                if it.kind == FieldKind::Numeric
                    && (schema.kind == Kind::Hash || it.has(Flag::Sortable)) =>
            {
                Origin::of(it)
            }
            Some(field) => Origin::Content(Arc::clone(&field.place)),
            None if name == b"__key" => Origin::Key,
            None => {
                let path = name.starts_with(b"$").then(|| Path::parse(name).ok()).flatten();
                Origin::Content(Arc::new(Place { text: name.into(), path }))
            }
        }
    }

    pub fn needs_content(&self) -> bool {
        matches!(self, Origin::Content(_))
    }

    #[inline]
    pub fn value<'a>(&self, matcher: &mut Matcher<'a>, score: f64) -> Result<Value<'a>> {
        let Matcher { document, index, .. } = *matcher;
        let value = match self {
            Origin::Key => Some(Value::String(document.key[..].into())),
            Origin::KeyLength => Some((document.key.len() as f64).into()),
            Origin::Version => Some(Value::Number(Float(document.version))),
            Origin::Id => Some(f64::from(matcher.id).into()),
            Origin::Score => Some(score.into()),
            Origin::Distance(probe) => matcher.distance(*probe).map(Value::from),
            Origin::Number(slot) => {
                document.cells(*slot).first().map(|it| Value::Number(Float(it.value)))
            }
            Origin::SortKey(slot) => document
                .cells(*slot)
                .first()
                .map(|it| Value::String(index.terms.all[it.id()].text().into())),
            Origin::Tags(slot) => {
                let text = |it: &Cell| Value::String(index.terms.all[it.id()].text().into());
                Some(Value::List(document.cells(*slot).iter().map(text).collect()))
            }
            Origin::Content(place) => {
                matcher.content.as_mut().map(|it| Content::load(it, place)).transpose()?
            }
            Origin::Step => None,
        };
        Ok(value.unwrap_or_default())
    }
}

#[derive(Clone)]
pub struct Column {
    /// The reply lists only the columns that have a name.
    pub name: Option<Vec<u8>>,
    pub origin: Origin,
}

#[derive(Clone, Default)]
pub struct Columns(pub Vec<Column>);

impl Columns {
    pub fn position(&self, name: &[u8]) -> Option<usize> {
        self.0.iter().position(|column| column.name.as_deref() == Some(name))
    }

    /// Returns the position of a column, and adds it unless one has its name.
    pub fn add(&mut self, name: &[u8], origin: Origin) -> Result<usize> {
        check_limit("fields", self.0.len(), SEARCH_FIELDS_MAX)?;
        Ok(self.position(name).unwrap_or_else(|| {
            self.0.push(Column { name: Some(name.into()), origin });
            self.0.len() - 1
        }))
    }

    pub fn add_hidden(&mut self, origin: Origin) -> usize {
        self.0.push(Column { name: None, origin });
        self.0.len() - 1
    }
}
