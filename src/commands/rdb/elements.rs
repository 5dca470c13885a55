//! Reads the elements of a hash, set, sorted set, list or array one at a time.

use kvorum_collections::ElementLimits;
use kvorum_collections::{Element, FIELD_DEADLINE_MAX, Field, Kind};

use super::containers::{Container, Intset, Listpack, Ziplist, Zipmap};
use super::reader::{Reader, parse};
use super::template::Templates;
use super::types::Encoding;
use super::{Error, Result, array, check_limit, ensure};

/// The kinds of nodes in [`Encoding::Quicklist2`].
const PLAIN_NODE: u64 = 1;
const LISTPACK_NODE: u64 = 2;

/// Calls `visit` for each element of a collection. Every element is one that kvorum can store, but
/// only the caller can detect duplicates.
pub(super) fn read(
    reader: &mut Reader<'_>,
    kind: Kind,
    encoding: Encoding,
    templates: &Templates,
    visit: &mut dyn FnMut(Element<'_>) -> Result,
) -> Result {
    let mut elements = Elements { limits: reader.limits(), reader, kind, visit };
    match encoding {
        Encoding::Plain => elements.counted(Elements::plain),
        Encoding::TextScores => elements.counted(Elements::text_scored),
        Encoding::Quicklist => elements.counted(|it| it.container(Encoding::Ziplist)),
        Encoding::Quicklist2 => elements.counted(|it| match it.reader.length()? {
            PLAIN_NODE => it.plain(),
            LISTPACK_NODE => it.container(Encoding::Listpack),
            _ => Err(Error::Malformed),
        }),
        Encoding::RelativeTtls => {
            let earliest = u64::from_le_bytes(elements.reader.array()?);
            elements.counted(|it| it.relative_field(earliest))
        }
        Encoding::AbsoluteTtls => elements.counted(Elements::absolute_field),
        Encoding::Indexed => elements.indexed(),
        Encoding::Template(form) => {
            templates.read_hash(elements.reader, form, |reader, name, value| {
                Elements { reader, kind, limits: elements.limits, visit: elements.visit }
                    .field(name, value, None)
            })
        }
        Encoding::ListpackTtls => {
            let _earliest: [u8; 8] = elements.reader.array()?;
            elements.container(encoding)
        }
        Encoding::Zipmap | Encoding::Ziplist | Encoding::Intset | Encoding::Listpack => {
            elements.container(encoding)
        }
    }
}

struct Elements<'r, 'a> {
    reader: &'r mut Reader<'a>,
    kind: Kind,
    limits: ElementLimits,
    visit: &'r mut dyn FnMut(Element<'_>) -> Result,
}

impl Elements<'_, '_> {
    /// Reads a count, and calls `read` that often. Each call consumes input, which bounds the loop.
    fn counted(&mut self, mut read: impl FnMut(&mut Self) -> Result) -> Result {
        (0..self.reader.length()?).try_for_each(|_| read(self))
    }

    fn plain(&mut self) -> Result {
        let name = self.reader.string()?;
        match self.kind {
            Kind::Hash => {
                let value = self.reader.string()?;
                self.field(&name, &value, None)
            }
            Kind::SortedSet => {
                let score = f64::from_le_bytes(self.reader.array()?);
                self.scored(&name, score)
            }
            _ => self.single(&name),
        }
    }

    fn indexed(&mut self) -> Result {
        let (count, cursor) = (self.reader.length()?, array::read_cursor(self.reader)?);
        for _ in 0..count {
            let (index, value) = array::read_value(self.reader)?;
            self.emit(Element::Indexed(index, &value), value.len())?;
        }
        if count > 0 && cursor > 0 { self.emit(Element::Cursor(cursor), 0) } else { Ok(()) }
    }

    fn text_scored(&mut self) -> Result {
        let (member, score) = (self.reader.string()?, self.reader.text_score()?);
        self.scored(&member, score)
    }

    fn relative_field(&mut self, earliest: u64) -> Result {
        let distance = self.reader.length()?.checked_sub(1);
        let deadline = distance.map(|it| it.checked_add(earliest).ok_or(Error::Malformed));
        let (name, value) = (self.reader.string()?, self.reader.string()?);
        self.field(&name, &value, deadline.transpose()?)
    }

    fn absolute_field(&mut self) -> Result {
        let (name, value) = (self.reader.string()?, self.reader.string()?);
        let deadline = self.reader.time()?;
        self.field(&name, &value, deadline)
    }

    fn container(&mut self, encoding: Encoding) -> Result {
        let bytes = self.reader.container()?;
        if self.reader.deferred().is_some() {
            return Ok(());
        }
        let entries: &mut dyn Container<'_> = match encoding {
            Encoding::Zipmap => &mut Zipmap::open(&bytes)?,
            Encoding::Ziplist => &mut Ziplist::open(&bytes)?,
            Encoding::Intset => &mut Intset::open(&bytes)?,
            _ => &mut Listpack::open(&bytes)?,
        };
        let has_ttls = matches!(encoding, Encoding::ListpackTtls);
        while let Some(name) = entries.next()? {
            match self.kind {
                Kind::Hash => {
                    let value = entries.entry()?;
                    let deadline = if has_ttls { parse(&entries.entry()?)? } else { 0 };
                    self.field(&name, &value, (deadline > 0).then_some(deadline))
                }
                Kind::SortedSet => self.scored(&name, parse(&entries.entry()?)?),
                _ => self.single(&name),
            }?;
        }
        Ok(())
    }

    fn field(&mut self, name: &[u8], value: &[u8], deadline: Option<u64>) -> Result {
        // Valkey allows expiry times after the year 4199.
        let deadline = deadline.map(|deadline| deadline.min(FIELD_DEADLINE_MAX));
        let (longest, sum) = (name.len().max(value.len()), name.len() + value.len());
        if longest <= self.limits.element {
            check_limit("field", sum, self.limits.record).or_else(|it| self.reader.defer(it))?;
        }
        self.emit(Element::Field(Field { name, value, deadline }), longest)
    }

    fn scored(&mut self, member: &[u8], score: f64) -> Result {
        ensure(!score.is_nan())?;
        // Like `ZADD`, this stores -0 as 0.
        self.emit(Element::Scored(member, score + 0.0), member.len())
    }

    fn single(&mut self, bytes: &[u8]) -> Result {
        let is_set = self.kind == Kind::Set;
        self.emit(if is_set { Element::Member(bytes) } else { Element::Item(bytes) }, bytes.len())
    }

    #[inline(always)]
    fn emit(&mut self, element: Element<'_>, longest: usize) -> Result {
        check_limit("element", longest, self.limits.element).or_else(|it| self.reader.defer(it))?;
        self.reader.budget.count_element()?;
        if self.reader.deferred().is_some() { Ok(()) } else { (self.visit)(element) }
    }
}
