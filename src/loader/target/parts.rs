//! Turns a large value into *parts*: commands that fit in one request, and build it up in order.
//!
//! A stream begins with a `RESTORE` of its consumer groups, because no other command sets the times
//! of consumers, or makes an entry pending that was deleted. The groups follow the entries in an
//! RDB file, so the entries wait in a temporary file.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Seek as _};
use std::ops::RangeInclusive;

use kvorum_collections::stream::{Metadata, Pending, Stream, StreamId};
use kvorum_collections::{Collection, Element, Field, Kind};
use kvorum_commands::keyspace::Value;
use kvorum_commands::rdb::{self, Dialect, Fields, Item};
use kvorum_protocol::Limits;

use super::{Add, Error, REQUEST_OVERHEAD_BYTES, TargetError};
use kvorum_formats::{AofReader, Input, Large};

/// A part ends before it exceeds this size, unless it has only one element.
const PART_BYTES: usize = 512 << 10;

/// The bytes that a request spends on a command beside its arguments, and on an argument.
const COMMAND_OVERHEAD_BYTES: usize = 40;
const ARGUMENT_OVERHEAD_BYTES: usize = 4;

const ALL: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

type Word = Vec<u8>;

/// The name of a group, and an entry that `XCLAIM` makes pending in it.
type Claim<'a> = (&'a [u8], Pending);

/// Commands without their key, which follows the name.
#[derive(Default)]
pub struct Part {
    /// The command that takes all elements of the part, and its arguments.
    variadic: (&'static str, Vec<Word>),
    /// The commands after it.
    others: Vec<(&'static str, Vec<Word>)>,
    bytes: usize,
    /// Whether the part keeps its key alive, which hash fields with a TTL do not.
    pub is_lasting: bool,
}

impl Part {
    /// Returns whether the part has no commands.
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Adds the commands that append this part to `key`.
    pub fn commands(&self, key: &[u8], add: Add<'_>) {
        let commands = std::iter::once(&self.variadic).chain(&self.others);
        for (name, arguments) in commands.filter(|(_, arguments)| !arguments.is_empty()) {
            let mut words = vec![name.as_bytes(), key];
            words.extend(arguments.iter().map(Vec::as_slice));
            add(&words);
        }
    }
}

/// Collects commands, and passes on each part that is full.
pub struct Parts<'t, E> {
    part: Part,
    /// The bytes of a command without arguments.
    command_bytes: usize,
    /// The most bytes of an argument that can be split.
    argument_bytes_max: usize,
    dialect: Dialect,
    /// Hash fields that have expired by this Unix time are left out.
    now_ms: Option<u64>,
    take: &'t mut dyn FnMut(&Part) -> Result<(), E>,
}

impl<'t> Parts<'t, TargetError> {
    pub(super) fn new(
        key: &[u8],
        limits: Limits,
        now_ms: Option<u64>,
        take: &'t mut dyn FnMut(&Part) -> Result<(), TargetError>,
    ) -> Self {
        // An upload repeats the key in its checks and in its own commands.
        let available =
            limits.request_bytes_max().saturating_sub(8 * key.len() + REQUEST_OVERHEAD_BYTES);
        let argument_bytes_max = limits.value_bytes_max.min(available).max(1);
        Parts { argument_bytes_max, now_ms, ..Parts::for_redis(key, Dialect::Redis8_8, take) }
    }

    /// Returns the number of pending entries that could not be stored.
    pub(super) fn collection(mut self, collection: Large<'_>) -> Result<usize, Error> {
        let mut lost = 0;
        if collection.kind == Kind::Stream {
            lost = self.spooled_stream(collection)?;
        } else {
            collection.read(|item| match item {
                Item::Element(element) => self.element(element).map_err(Error::Target),
                Item::Entry(..) => Ok(()),
            })?;
        }
        self.flush()?;
        Ok(lost)
    }

    fn spooled_stream(&mut self, stream: Large<'_>) -> Result<usize, Error> {
        let mut spool = BufWriter::new(tempfile::tempfile().map_err(TargetError::Spool)?);
        let groups = stream.read(|item| match item {
            Item::Entry(id, fields) => write_entry(id, fields, &mut spool)
                .map_err(|it| Error::from(TargetError::Spool(it))),
            Item::Element(_) => Ok(()),
        })?;
        let groups = groups.expect("a stream has metadata");
        let claims = self.begin_stream(&groups, |_| true)?;

        let mut deleted: BTreeSet<Word> = claims.iter().map(|claim| text(claim.1.id)).collect();
        spool.rewind().map_err(TargetError::Spool)?;
        let mut input = Input::new(spool.get_ref());
        let mut entries = AofReader::new(&mut input);
        let unreadable = |error| TargetError::Spool(io::Error::other(error));
        while let Some(entry) = entries.next().map_err(unreadable)? {
            deleted.remove(entry.words[0]);
            self.command("XADD", entry.words.into_iter().map(Vec::from).collect())?;
        }
        self.end_stream(&groups, &claims)?;
        Ok(claims.iter().filter(|claim| deleted.contains(&text(claim.1.id))).count())
    }
}

impl<'t, E> Parts<'t, E> {
    /// Returns parts for a Redis that reads the payloads of `dialect`.
    pub fn for_redis(
        key: &[u8],
        dialect: Dialect,
        take: &'t mut dyn FnMut(&Part) -> Result<(), E>,
    ) -> Self {
        let (part, command_bytes) = (Part::default(), key.len() + COMMAND_OVERHEAD_BYTES);
        Parts { part, command_bytes, argument_bytes_max: PART_BYTES, dialect, now_ms: None, take }
    }

    /// Splits a string, or the bytes of an `opaque` kind, which only kvorum can convert.
    pub(super) fn string(mut self, string: &[u8], opaque: Option<Kind>) -> Result<(), E> {
        for chunk in string.chunks(self.argument_bytes_max) {
            self.command("APPEND", vec![chunk.to_vec()])?;
        }
        opaque.map_or(Ok(()), |kind| self.command("CONVERT", vec![text(kind.short_name())]))?;
        self.flush()
    }

    /// Splits a value in memory. Hash fields lose their TTLs unless the server `has_field_ttls`.
    pub fn value(mut self, value: Value<'_>, has_field_ttls: bool) -> Result<(), E> {
        let collection = match value {
            Value::String(string) => return self.string(string, None),
            Value::Collection(it) if it.kind().is_opaque() => {
                return self.string(value.bytes(), Some(it.kind()));
            }
            Value::Collection(collection) => collection,
        };
        match collection.stream() {
            Some(stream) => self.stream(stream),
            None => collection.elements().try_for_each(|element| match element {
                Element::Field(field) if !has_field_ttls => {
                    self.element(Element::Field(Field { deadline: None, ..field }))
                }
                element => self.element(element),
            }),
        }?;
        self.flush()
    }

    fn element(&mut self, element: Element<'_>) -> Result<(), E> {
        let (name, value) = (element.name().to_vec(), element.value());
        let mut deadline = None;
        let (command, arguments) = match element {
            Element::Field(Field { deadline: Some(at), .. })
                if self.now_ms.is_some_and(|now| at <= now) =>
            {
                return Ok(());
            }
            Element::Field(field) => {
                deadline = field.deadline;
                ("HSET", [Some(name), Some(value.to_vec())])
            }
            Element::Scored(_, score) => ("ZADD", [Some(format!("{score:?}").into()), Some(name)]),
            Element::Member(_) => ("SADD", [Some(name), None]),
            Element::Item(_) => ("RPUSH", [Some(name), None]),
            Element::Indexed(index, _) => ("ARMSET", [Some(text(index)), Some(name)]),
            Element::Cursor(cursor) => return self.command("ARSEEK", vec![text(cursor)]),
        };
        self.reserve(size(arguments.iter().flatten()))?;
        self.part.variadic.0 = command;
        self.part.variadic.1.extend(arguments.into_iter().flatten());
        self.part.is_lasting |= deadline.is_none();
        deadline.map_or(Ok(()), |at| {
            let arguments = vec![text(at), text("FIELDS"), text(1), element.name().to_vec()];
            self.reserve(self.command_bytes + size(&arguments))?;
            self.part.others.push(("HPEXPIREAT", arguments));
            Ok(())
        })
    }

    fn stream(&mut self, stream: &Stream) -> Result<(), E> {
        let can_claim = |it: &Pending| !it.is_released() && stream.entry(it.id).is_some();
        let claims = self.begin_stream(stream, can_claim)?;
        for entry in stream.entries(ALL) {
            let fields = entry.fields().flat_map(|(name, value)| [name.to_vec(), value.to_vec()]);
            self.command("XADD", std::iter::once(text(entry.id)).chain(fields).collect())?;
        }
        self.end_stream(stream, &claims)
    }

    /// Restores an empty stream with the groups of `stream`. Returns the pending entries that do
    /// not fit in its payload. The oldest stay, because trimming deletes their entries first.
    fn begin_stream<'s>(
        &mut self,
        stream: &'s Stream,
        can_claim: impl Fn(&Pending) -> bool,
    ) -> Result<Vec<Claim<'s>>, E> {
        let (mut kept, mut claims) = (Collection::from(stream.clone()), Vec::new());
        kept.stream_mut().remove(ALL);
        let unused =
            Metadata { entries_added: stream.metadata().entries_added, ..Metadata::default() };
        kept.stream_mut().set_metadata(unused).expect("the stream has no entries");
        loop {
            let value = Value::Collection(kept.as_ref());
            let (payload, _) = rdb::dump(value, self.dialect, usize::MAX).expect("no limit");
            let claimed = claims.len();
            if payload.len() > self.argument_bytes_max {
                for group in stream.groups() {
                    let all = kept.stream_mut().pending(group.key, ALL);
                    let all: Vec<_> = all.filter(&can_claim).collect();
                    claims.extend(all[all.len() * 3 / 4..].iter().map(|it| (group.name, *it)));
                }
            }
            if claims.len() == claimed {
                return self.command("RESTORE", vec![text(0), payload]).map(|()| claims);
            }
            for (_, pending) in &claims[claimed..] {
                kept.stream_mut().remove_pending(pending.consumer.group, pending.id);
            }
        }
    }

    fn end_stream(&mut self, stream: &Stream, claims: &[Claim<'_>]) -> Result<(), E> {
        let Metadata { last_id, max_deleted_id, entries_added } = stream.metadata();
        let mut arguments = vec![text(last_id), text("ENTRIESADDED"), text(entries_added)];
        arguments.extend([text("MAXDELETEDID"), text(max_deleted_id)]);
        self.command("XSETID", arguments)?;
        for (group, Pending { id, consumer, delivered_at, deliveries }) in claims {
            let mut arguments = vec![group.to_vec(), stream.consumer_name(*consumer).to_vec()];
            arguments.extend([text(0), text(id), text("TIME"), text(delivered_at)]);
            arguments.extend([text("RETRYCOUNT"), text(deliveries), text("FORCE"), text("JUSTID")]);
            self.command("XCLAIM", arguments)?;
        }
        Ok(())
    }

    fn command(&mut self, name: &'static str, arguments: Vec<Word>) -> Result<(), E> {
        self.reserve(self.command_bytes + size(&arguments))?;
        self.part.others.push((name, arguments));
        self.part.is_lasting = true;
        Ok(())
    }

    /// Starts another part unless this one has space.
    fn reserve(&mut self, bytes: usize) -> Result<(), E> {
        if self.part.bytes > 0 && self.part.bytes + bytes > PART_BYTES {
            self.flush()?;
        }
        self.part.bytes += bytes;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), E> {
        (self.take)(&std::mem::take(&mut self.part))
    }
}

fn size<'w>(arguments: impl IntoIterator<Item = &'w Word>) -> usize {
    arguments.into_iter().map(|word| word.len() + ARGUMENT_OVERHEAD_BYTES).sum()
}

fn text(value: impl ToString) -> Word {
    value.to_string().into()
}

/// Writes the arguments of an entry's `XADD` as a RESP array.
fn write_entry(id: StreamId, fields: &Fields<'_>, out: &mut impl io::Write) -> io::Result<()> {
    write!(out, "*{}\r\n", 1 + 2 * fields.len())?;
    let id = text(id);
    let words = fields.iter().flat_map(|(name, value)| [*name, *value]);
    std::iter::once(&id[..]).chain(words).try_for_each(|word| {
        write!(out, "${}\r\n", word.len())?;
        out.write_all(word)?;
        out.write_all(b"\r\n")
    })
}
