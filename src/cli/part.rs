//! The elements of a collection in an import, and the commands that store them.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvorum_collections::{FIELD_DEADLINE_MAX, Kind};
use serde_json::Value;

/// The size at which [`Part::split`] starts another part.
const PART_BYTES: usize = 64 << 10;

/// The bytes that an element adds to a command, beyond its content.
const ELEMENT_OVERHEAD_BYTES: usize = 64;

/// A collection, or consecutive elements of one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Part {
    kind: Kind,
    /// The number of elements in the earlier parts. `None` if the collection has no other parts.
    pub(super) offset: Option<u64>,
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
}

impl Part {
    /// Returns the type whose elements a JSON field of this name holds.
    pub(super) fn kind_named(name: &str) -> Option<Kind> {
        let kinds = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List];
        kinds.into_iter().find(|kind| kind.name() == name)
    }

    /// Converts a JSON array of elements. Returns an error message on failure.
    pub(super) fn parse(kind: Kind, elements: &[Value]) -> Result<Part, String> {
        let expected = match kind {
            Kind::Hash => r#"["field","value"] or ["field","value",expires_at_ms]"#,
            Kind::SortedSet => r#"["member",score]"#,
            Kind::Set | Kind::List | Kind::Stream => r#"a string or {"base64":"..."}"#,
        };
        let elements = elements.iter().zip(1..).map(|(element, number): (_, u64)| {
            Element::parse(kind, element)
                .ok_or_else(|| format!("element {number} of {} must be {expected}", kind.name()))
        });
        Ok(Part { kind, offset: None, elements: elements.collect::<Result<_, _>>()? })
    }

    pub(super) fn kind(&self) -> Kind {
        self.kind
    }

    /// Whether this part replaces the key, rather than adding to it.
    pub(super) fn is_first(&self) -> bool {
        self.offset.unwrap_or(0) == 0
    }

    /// Returns the offset of the next part.
    pub(super) fn end(&self) -> u64 {
        self.offset.unwrap_or(0).saturating_add(self.elements.len() as u64)
    }

    /// Estimates the size of the part's commands.
    pub(super) fn bytes(&self, key: &[u8]) -> usize {
        self.elements.iter().map(|element| element.bytes(key)).sum()
    }

    /// Splits the part so that each result fits in a request.
    pub(super) fn split(self, key: &[u8]) -> Vec<Part> {
        let starting_at = |offset| Part { kind: self.kind, offset, elements: Vec::new() };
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

    /// Calls `take` with each command that stores the part. Repeating them changes nothing.
    pub(super) fn commands(&self, key: &[u8], mut take: impl FnMut(&[&[u8]])) {
        match self.offset {
            None | Some(0) => take(&[b"DEL", key]),
            // Drops the elements that an earlier attempt pushed.
            Some(offset) if self.kind == Kind::List => {
                take(&[b"LTRIM", key, b"0", (offset - 1).to_string().as_bytes()]);
            }
            Some(_) => {}
        }
        let name: &[u8] = match self.kind {
            Kind::Hash => b"HSET",
            Kind::Set => b"SADD",
            Kind::SortedSet => b"ZADD",
            Kind::List => b"RPUSH",
            Kind::Stream => b"XADD",
        };
        let mut words = vec![name, key];
        for element in &self.elements {
            match element {
                Element::Field { name, value, .. } => words.extend([&name[..], value]),
                Element::Scored { member, score } => words.extend([score.as_bytes(), member]),
                Element::Plain(bytes) => words.push(bytes),
            }
        }
        if !self.elements.is_empty() {
            take(&words);
        }
        for element in &self.elements {
            if let Element::Field { name, expires_at_ms: Some(ms), .. } = element {
                take(&[b"HPEXPIREAT", key, ms.to_string().as_bytes(), b"FIELDS", b"1", name]);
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
            (Kind::Hash, Some([name, value])) => field(name, value, None),
            (Kind::Hash, Some([name, value, ms])) => {
                field(name, value, Some(ms.as_u64().filter(|ms| *ms <= FIELD_DEADLINE_MAX)?))
            }
            (Kind::SortedSet, Some([member, score])) => {
                let score = score.as_f64().or_else(|| score.as_str()?.parse().ok());
                let score = score.filter(|score| !score.is_nan())?;
                Some(Element::Scored { member: bytes(member)?, score: format!("{score:?}") })
            }
            _ => None,
        }
    }

    fn bytes(&self, key: &[u8]) -> usize {
        let content = match self {
            Element::Field { name, value, expires_at_ms: None } => name.len() + value.len(),
            // A second command sets the expiry time.
            Element::Field { name, value, .. } => 2 * name.len() + value.len() + key.len(),
            Element::Scored { member: bytes, .. } | Element::Plain(bytes) => bytes.len(),
        };
        content + ELEMENT_OVERHEAD_BYTES
    }
}

/// Converts a string or `{"base64":"..."}`.
fn bytes(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Object(fields) if fields.len() == 1 => {
            BASE64_STANDARD.decode(fields.get("base64")?.as_str()?).ok()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_list_first_drops_what_an_earlier_attempt_pushed() {
        let elements = vec![Value::from("x".repeat(PART_BYTES / 3)); 5];
        let mut commands = Vec::new();
        for part in Part::parse(Kind::List, &elements).unwrap().split(b"k") {
            part.commands(b"k", |words| {
                let starts: Vec<_> = words.iter().map(|word| &word[..word.len().min(5)]).collect();
                commands.push(String::from_utf8(starts.join(&b' ')).unwrap());
            });
        }
        let (two, one) = ("RPUSH k xxxxx xxxxx", "RPUSH k xxxxx");
        assert_eq!(commands, ["DEL k", two, "LTRIM k 0 1", two, "LTRIM k 0 3", one]);
    }
}
