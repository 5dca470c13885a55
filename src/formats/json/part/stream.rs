//! The elements of a stream in an import, and the commands that store them.

use serde_json::{Map, Value};

use super::bytes;

pub(super) const EXPECTED: &str = "the metadata, an entry, a group, a consumer, a pending entry, \
                                   or an idempotent ID or its settings, with the fields that \
                                   kvorum export writes";

type Words = Vec<Vec<u8>>;

/// One element, as the arguments that follow the key in its command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamElement {
    Metadata(Words),
    Entry(Words),
    Group(Words),
    Consumer(Words),
    Pending(Words),
    /// A pending entry without a consumer.
    Released(Words),
    /// The settings of the idempotent IDs.
    Idempotence(Words),
    IdempotentId(Words),
}

/// Builds arguments from the fields of an object.
struct Arguments<'a> {
    object: &'a Map<String, Value>,
    /// The number of fields that were used.
    used: usize,
    words: Words,
}

impl Arguments<'_> {
    fn word(mut self, word: &str) -> Self {
        self.words.push(word.into());
        self
    }

    fn field(mut self, name: &str, convert: fn(&Value) -> Option<Vec<u8>>) -> Option<Self> {
        self.words.push(convert(self.object.get(name)?)?);
        self.used += 1;
        Some(self)
    }

    /// Adds a field after `keyword`, unless the field is absent.
    fn option(
        self,
        keyword: &str,
        name: &str,
        convert: fn(&Value) -> Option<Vec<u8>>,
    ) -> Option<Self> {
        let is_present = self.object.contains_key(name);
        if is_present { self.word(keyword).field(name, convert) } else { Some(self) }
    }

    /// Adds the names and values of an entry.
    fn pairs(mut self, name: &str) -> Option<Self> {
        for pair in self.object.get(name)?.as_array().filter(|pairs| !pairs.is_empty())? {
            let [name, value] = &pair.as_array()?[..] else { return None };
            self.words.extend([bytes(name)?, bytes(value)?]);
        }
        self.used += 1;
        Some(self)
    }

    fn ignore(mut self, name: &str) -> Self {
        self.used += usize::from(self.object.contains_key(name));
        self
    }

    /// Returns the arguments, unless the object has an unknown field.
    fn finish(self) -> Option<Words> {
        (self.used == self.object.len()).then_some(self.words)
    }
}

/// Accepts only a complete id, because `XADD` takes other words for options or generates an id.
fn id(value: &Value) -> Option<Vec<u8>> {
    let (ms, sequence) = parse_id(value.as_str()?.as_bytes())?;
    Some(format!("{ms}-{sequence}").into())
}

fn parse_id(id: &[u8]) -> Option<(u64, u64)> {
    let (ms, sequence) = str::from_utf8(id).ok()?.split_once('-')?;
    Some((ms.parse().ok()?, sequence.parse().ok()?))
}

fn number(value: &Value) -> Option<Vec<u8>> {
    Some(value.as_u64()?.to_string().into())
}

impl StreamElement {
    pub(super) fn parse(element: &Value) -> Option<StreamElement> {
        let object = element.as_object()?;
        let mut arguments = Arguments { object, used: 0, words: Vec::new() };
        if object.contains_key("id") {
            return arguments.field("id", id)?.pairs("fields")?.finish().map(Self::Entry);
        }
        if object.contains_key("last_id") {
            arguments = arguments.field("last_id", id)?;
            arguments = arguments.option("ENTRIESADDED", "entries_added", number)?;
            arguments = arguments.option("MAXDELETEDID", "max_deleted_id", id)?;
            return arguments.finish().map(Self::Metadata);
        }
        if object.contains_key("idmp_duration") {
            arguments = arguments.option("IDMP-DURATION", "idmp_duration", number)?;
            arguments = arguments.option("IDMP-MAXSIZE", "idmp_maxsize", number)?;
            return arguments.finish().map(Self::Idempotence);
        }
        if object.contains_key("producer") {
            arguments = arguments.field("producer", bytes)?.field("idempotent_id", bytes)?;
            return arguments.field("entry", id)?.word("FORCE").finish().map(Self::IdempotentId);
        }
        arguments = arguments.field("group", bytes)?;
        if !object.contains_key("consumer") && object.contains_key("pending") {
            arguments = arguments.word("FAIL").word("IDS").word("1").field("pending", id)?;
            arguments = arguments.option("RETRYCOUNT", "deliveries", number)?;
            return arguments.word("FORCE").finish().map(Self::Released);
        }
        if !object.contains_key("consumer") {
            arguments = arguments.field("last_delivered_id", id)?;
            arguments = arguments.option("ENTRIESREAD", "entries_read", number)?;
            return arguments.finish().map(Self::Group);
        }
        arguments = arguments.field("consumer", bytes)?;
        if !object.contains_key("pending") {
            // No command sets these times.
            arguments = arguments.ignore("seen_at_ms").ignore("active_at_ms");
            return arguments.finish().map(Self::Consumer);
        }
        arguments = arguments.word("0").field("pending", id)?;
        arguments = arguments.option("TIME", "delivered_at_ms", number)?;
        arguments = arguments.option("RETRYCOUNT", "deliveries", number)?;
        arguments.word("FORCE").word("JUSTID").finish().map(Self::Pending)
    }

    /// Returns the name of the element's command, and its arguments after the key.
    fn command(&self) -> (&'static str, &Words) {
        match self {
            Self::Metadata(words) => ("XSETID", words),
            Self::Entry(words) => ("XADD", words),
            Self::Group(words) => ("XGROUP CREATE", words),
            Self::Consumer(words) => ("XGROUP CREATECONSUMER", words),
            Self::Pending(words) => ("XCLAIM", words),
            Self::Released(words) => ("XNACK", words),
            Self::Idempotence(words) => ("XCFGSET", words),
            Self::IdempotentId(words) => ("XIDMPRECORD", words),
        }
    }

    /// Estimates the size of the element's command without the key.
    pub(super) fn bytes(&self) -> usize {
        self.command().1.iter().map(|word| word.len() + 4).sum()
    }

    fn store(&self, key: &[u8], take: &mut impl FnMut(&[&[u8]])) {
        let (name, arguments) = self.command();
        let name = name.split(' ').map(str::as_bytes);
        take(&name.chain([key]).chain(arguments.iter().map(Vec::as_slice)).collect::<Vec<_>>());
    }
}

/// Calls `take` with the commands that create an empty stream.
pub(super) fn create(key: &[u8], take: &mut impl FnMut(&[&[u8]])) {
    take(&[b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"]);
    take(&[b"XGROUP", b"DESTROY", key, b""]);
}

/// The ids of a stream's entries so far, in ascending order.
#[derive(Default)]
pub struct EntryIds(Vec<(u64, u64)>);

impl EntryIds {
    /// Records an entry. Returns false for a pending entry whose entry is missing.
    pub(super) fn add(&mut self, element: &StreamElement) -> bool {
        let pending = match element {
            StreamElement::Entry(words) => {
                self.0.extend(parse_id(&words[0]));
                return true;
            }
            StreamElement::Pending(words) => &words[3],
            StreamElement::Released(words) => &words[4],
            _ => return true,
        };
        parse_id(pending).is_some_and(|id| self.0.binary_search(&id).is_ok())
    }
}

/// The metadata of a stream that is being stored. It comes first in an export, but `XSETID` must
/// follow the entries, whose ids it would forbid, and precede the groups, whose counters it bounds.
#[derive(Clone, Default)]
pub struct DeferredMetadata(Option<StreamElement>);

impl DeferredMetadata {
    /// Calls `take` with the commands that are due with this element.
    pub(super) fn store(
        &mut self,
        element: &StreamElement,
        key: &[u8],
        take: &mut impl FnMut(&[&[u8]]),
    ) {
        match element {
            StreamElement::Metadata(_) => return self.0 = Some(element.clone()),
            StreamElement::Entry(_) => {}
            _ => self.flush(key, take),
        }
        element.store(key, take);
    }

    /// Calls `take` with the deferred command, if there is one.
    pub fn flush(&mut self, key: &[u8], take: &mut impl FnMut(&[&[u8]])) {
        if let Some(metadata) = self.0.take() {
            metadata.store(key, take);
        }
    }
}
