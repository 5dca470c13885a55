//! The elements of a collection in an import, and the commands that store them.

mod stream;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvorum_collections::{ARRAY_INDEX_MAX, FIELD_DEADLINE_MAX, Kind};
use serde_json::Value;

use stream::StreamElement;
pub use stream::{DeferredMetadata, EntryIds};

/// The size at which [`Part::split`] starts another part.
const PART_BYTES: usize = 256 << 10;

/// The bytes that an element adds to a command, beyond its content.
const ELEMENT_OVERHEAD_BYTES: usize = 64;

/// A collection, or consecutive elements of one.
#[derive(Debug, PartialEq, Eq)]
pub struct Part {
    kind: Kind,
    /// The number of elements in the earlier parts. `None` if the collection has no other parts.
    pub offset: Option<u64>,
    /// The number of elements in all parts, if the input states it.
    pub total: Option<u64>,
    elements: Vec<Element>,
}

#[derive(Debug, PartialEq, Eq)]
enum Element {
    Field {
        name: Vec<u8>,
        value: Vec<u8>,
        expires_at_ms: Option<u64>,
    },
    Scored {
        member: Vec<u8>,
        score: String,
    },
    /// A member of a set or an element of a list.
    Plain(Vec<u8>),
    Indexed {
        index: String,
        value: Vec<u8>,
    },
    /// The cursor of an array.
    Cursor(u64),
    Stream(StreamElement),
    /// The next bytes of an opaque value, and its end.
    Chunk(Vec<u8>),
    End,
}

impl Part {
    /// Returns the type whose elements a JSON field of this name holds.
    pub fn kind_named(name: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.short_name() == name)
    }

    /// Converts a JSON array of elements. Returns an error message on failure.
    pub fn parse(kind: Kind, elements: &[Value]) -> Result<Part, String> {
        let expected = match kind {
            Kind::Hash => r#"["field","value"] or ["field","value",expires_at_ms]"#,
            Kind::SortedSet => r#"["member",score]"#,
            Kind::Set | Kind::List => r#"a string or {"base64":"..."}"#,
            Kind::Stream => stream::EXPECTED,
            Kind::Array => r#"[index,"value"] or {"cursor":index}"#,
            Kind::Json | Kind::Bloom => return Part::opaque(kind, elements),
        };
        let elements = elements.iter().zip(1..).map(|(element, number): (_, u64)| {
            Element::parse(kind, element)
                .ok_or_else(|| format!("element {number} of {} must be {expected}", kind.name()))
        });
        Ok(Part { kind, offset: None, total: None, elements: elements.collect::<Result<_, _>>()? })
    }

    /// Checks the only element of an opaque kind, and divides it into chunks.
    fn opaque(kind: Kind, elements: &[Value]) -> Result<Part, String> {
        let (name, whole) = (kind.short_name(), elements.first().filter(|_| elements.len() == 1));
        let whole = whole.and_then(bytes).ok_or_else(|| format!("{name} must have one string"))?;
        match kind {
            Kind::Json => {
                _ = kvorum_json::Document::parse(&whole)
                    .map_err(|it| format!("invalid document: {it}"))?
            }
            _ => kvorum_collections::check_packed(kind, &whole).map_err(|it| it.to_string())?,
        }
        let chunks = whole.chunks(PART_BYTES).map(|chunk| Element::Chunk(chunk.to_vec()));
        Ok(Part {
            kind,
            offset: None,
            total: None,
            elements: chunks.chain([Element::End]).collect(),
        })
    }

    /// Returns the type of the collection.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns whether `next` has the following elements of the same collection.
    pub fn is_continued_by(&self, next: &Part) -> bool {
        (self.kind, Some(self.end()), self.total) == (next.kind, next.offset, next.total)
    }

    /// Returns whether the part keeps its key alive, which hash fields with a TTL do not.
    pub fn is_lasting(&self) -> bool {
        let expires = |element| matches!(element, &Element::Field { expires_at_ms: Some(_), .. });
        self.kind == Kind::Stream || !self.elements.iter().all(expires)
    }

    /// Returns whether the part has only hash fields that have expired by this Unix time.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        let has_expired = |element: &Element| match element {
            Element::Field { expires_at_ms: Some(ms), .. } => *ms <= now_ms,
            _ => false,
        };
        !self.elements.is_empty() && self.elements.iter().all(has_expired)
    }

    /// Adds the part's stream entries to `ids`. Returns the number of its pending entries that are
    /// not among them, and that no command can therefore store.
    pub fn count_orphans(&self, ids: &mut EntryIds) -> u64 {
        let is_orphan = |element: &Element| matches!(element, Element::Stream(it) if !ids.add(it));
        self.elements.iter().map(is_orphan).map(u64::from).sum()
    }

    /// Returns the offset of the next part.
    pub fn end(&self) -> u64 {
        self.offset.unwrap_or(0).saturating_add(self.elements.len() as u64)
    }

    /// Estimates the size of the part's commands.
    pub fn bytes(&self, key: &[u8]) -> usize {
        self.elements.iter().map(|element| element.bytes(key)).sum()
    }

    /// Splits the part so that each result fits in a request.
    pub fn split(self, key: &[u8]) -> Vec<Part> {
        let starting_at = |offset| Part { offset, elements: Vec::new(), ..self };
        let (mut parts, mut last, mut bytes) = (Vec::new(), starting_at(self.offset), 0);
        for element in self.elements {
            bytes += element.bytes(key);
            if bytes > PART_BYTES && !last.elements.is_empty() {
                let next = starting_at(Some(last.end()));
                parts.push(std::mem::replace(&mut last, next));
                bytes = element.bytes(key);
            }
            last.elements.push(element);
        }
        parts.push(last);
        parts
    }

    /// Calls `take` with the commands that prepare an absent key for the first part.
    pub fn create(&self, key: &[u8], take: &mut impl FnMut(&[&[u8]])) {
        if self.kind == Kind::Stream {
            stream::create(key, take);
        }
    }

    /// Calls `take` with the commands that add the elements.
    pub fn commands(
        &self,
        key: &[u8],
        metadata: &mut DeferredMetadata,
        take: &mut impl FnMut(&[&[u8]]),
    ) {
        let mut words: Vec<&[u8]> = vec![b"", key];
        for element in &self.elements {
            match element {
                Element::Field { name, value, .. } => words.extend([&name[..], value]),
                Element::Scored { member, score } => words.extend([score.as_bytes(), member]),
                Element::Indexed { index, value } => words.extend([index.as_bytes(), value]),
                Element::Cursor(_) => {}
                Element::Chunk(bytes) => take(&[b"APPEND", key, bytes]),
                Element::End => take(&[b"CONVERT", key, self.kind.short_name().as_bytes()]),
                Element::Plain(bytes) => words.push(bytes),
                Element::Stream(element) => metadata.store(element, key, take),
            }
        }
        words[0] = match self.kind {
            Kind::Hash => b"HSET",
            Kind::Set => b"SADD",
            Kind::SortedSet => b"ZADD",
            Kind::List => b"RPUSH",
            Kind::Array => b"ARMSET",
            // Each element had its own command.
            Kind::Stream | Kind::Json | Kind::Bloom => return,
        };
        if words.len() > 2 {
            take(&words);
        }
        for element in &self.elements {
            if let Element::Field { name, expires_at_ms: Some(ms), .. } = element {
                take(&[b"HPEXPIREAT", key, ms.to_string().as_bytes(), b"FIELDS", b"1", name]);
            } else if let Element::Cursor(cursor) = element {
                take(&[b"ARSEEK", key, cursor.to_string().as_bytes()]);
            }
        }
    }
}

impl Element {
    fn parse(kind: Kind, element: &Value) -> Option<Element> {
        let field = |name, value, expires_at_ms| {
            Some(Element::Field { name: bytes(name)?, value: bytes(value)?, expires_at_ms })
        };
        match (kind, element.as_array().map(Vec::as_slice)) {
            (Kind::Set | Kind::List, None) => bytes(element).map(Element::Plain),
            (Kind::Stream, _) => StreamElement::parse(element).map(Element::Stream),
            (Kind::Hash, Some([name, value])) => field(name, value, None),
            (Kind::Hash, Some([name, value, ms])) => {
                field(name, value, Some(ms.as_u64().filter(|ms| *ms <= FIELD_DEADLINE_MAX)?))
            }
            (Kind::SortedSet, Some([member, score])) => {
                let score = score.as_f64().or_else(|| score.as_str()?.parse().ok());
                let score = score.filter(|score| !score.is_nan())?;
                Some(Element::Scored { member: bytes(member)?, score: format!("{score:?}") })
            }
            (Kind::Array, Some([index, value])) => {
                let index = unsigned(index).filter(|index| *index <= ARRAY_INDEX_MAX)?;
                Some(Element::Indexed { index: index.to_string(), value: bytes(value)? })
            }
            (Kind::Array, None) if element.as_object()?.len() == 1 => {
                unsigned(element.get("cursor")?).map(Element::Cursor)
            }
            _ => None,
        }
    }

    fn bytes(&self, key: &[u8]) -> usize {
        let content = match self {
            Element::Field { name, value, expires_at_ms: None } => name.len() + value.len(),
            // A second command sets the expiry time.
            Element::Field { name, value, .. } => 2 * name.len() + value.len() + key.len(),
            Element::Scored { member: bytes, .. }
            | Element::Indexed { value: bytes, .. }
            | Element::Plain(bytes) => bytes.len(),
            Element::Chunk(bytes) => key.len() + bytes.len(),
            Element::Cursor(_) | Element::End => key.len(),
            Element::Stream(element) => element.bytes() + key.len(),
        };
        content + ELEMENT_OVERHEAD_BYTES
    }
}

/// Converts a whole number, or a string with one.
pub fn unsigned(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

/// Converts a string or `{"base64":"..."}`.
pub(super) fn bytes(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Object(fields) if fields.len() == 1 => {
            BASE64_STANDARD.decode(fields.get("base64")?.as_str()?).ok()
        }
        _ => None,
    }
}
