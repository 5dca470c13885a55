//! The comparison of one key, as a sequence of steps. Each step reads a bounded piece from both
//! sides, so that the steps of many keys can share a round trip.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use kvorum_client::Value;
use kvorum_collections::ARRAY_INDEX_MAX;
use kvorum_commands::hyperloglog_registers;

use super::opaque;
use crate::redis::connection::{elements, field, page};
use crate::redis::{Words, quoted, words};

/// The approximate size of a piece.
const PIECE_BYTES: u64 = 128 << 10;

/// The most elements in a piece.
const PIECE_ELEMENTS_MAX: u64 = 512;

/// A source may return more fields than it was asked for, so a larger value has a step of its own.
const FIELD_BYTES_MAX: usize = 1 << 20;

/// Two TTLs may differ by this much. A copy of a relative TTL cannot be exact.
const TTL_TOLERANCE_MS: u64 = 1000;

/// The relative error of a distance that `STOREDIST` has computed with another C library.
const DISTANCE_TOLERANCE: f64 = 1e-10;

/// The greatest distance: half of the way around the Earth, in feet.
const DISTANCE_MAX: f64 = 66e6;

/// The commands that the source has, and how they behave.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) has_expiry_times: bool,
    pub(super) has_field_ttls: bool,
    /// The source is paused, so it does not remove expired fields, which `HLEN` counts.
    pub(super) is_paused: bool,
}

/// A difference between the two sides.
pub(super) struct Difference {
    pub(super) text: String,
    /// A hash of the replies that differ, which changes if either side is still being written.
    pub(super) fingerprint: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    String,
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
    Array,
    /// A JSON document or a Bloom filter, which is read as a whole in place of its length.
    Opaque,
}

enum Step {
    /// The type, the TTL and the size.
    Head,
    Length,
    /// A string whose lengths differ as this text says, which two encodings of one HyperLogLog do.
    Sketch(String),
    /// The bytes or the ordered elements from this index on.
    Range(u64),
    /// The source's page at this cursor, and the same elements in the target. With equal lengths,
    /// the target can have no others.
    Scan(String),
    /// The value of the last of these fields, which are large, and the step after them.
    LargeFields(Words, Option<Box<Step>>),
    /// The TTLs of the fields of a page, and the next cursor.
    FieldTtls(Words, Option<String>),
    /// The values of an array from this index on, and its cursor.
    Values(u64),
    /// The entries of a stream from this id on.
    Entries(String),
    /// The last id of a stream, and its consumer groups.
    Groups,
    /// The pending entries of the last of these groups, from this id on.
    Pending(Words, String),
}

/// A key that is being compared.
pub(super) struct Comparison {
    pub(super) key: Vec<u8>,
    dialect: Dialect,
    step: Step,
    kind: Kind,
    /// The memory that the key takes in the target.
    size: u64,
    length: u64,
}

impl Comparison {
    pub(super) fn new(key: Vec<u8>, dialect: Dialect) -> Comparison {
        Comparison { key, dialect, step: Step::Head, kind: Kind::String, size: 0, length: 0 }
    }

    /// Returns the number of elements in a piece.
    fn piece(&self) -> u64 {
        let element_bytes = (self.size / self.length.max(1)).max(1);
        match self.kind {
            Kind::String => PIECE_BYTES,
            _ => (PIECE_BYTES / element_bytes).clamp(1, PIECE_ELEMENTS_MAX),
        }
    }

    /// Returns the expected size of the next step's requests and replies.
    pub(super) fn step_bytes(&self) -> u64 {
        if matches!(self.step, Step::LargeFields(..)) {
            return self.size;
        }
        let piece = (self.size / self.length.max(1)).saturating_mul(self.piece()).min(self.size);
        3 * self.key.len() as u64
            + if self.length == 0 && self.kind != Kind::Opaque { 0 } else { piece }
    }

    fn command(&self, name: &str, arguments: &[&[u8]]) -> Words {
        let name = name.split(' ').map(str::as_bytes);
        words(&name.chain([&*self.key]).chain(arguments.iter().copied()).collect::<Vec<_>>())
    }

    /// Returns the source's commands for the next step.
    pub(super) fn source_commands(&self) -> Vec<Words> {
        match &self.step {
            Step::FieldTtls(..) if !self.dialect.has_field_ttls => Vec::new(),
            _ => self.commands(),
        }
    }

    /// Returns the target's commands for the next step, given the source's replies.
    pub(super) fn target_commands(&self, source: &[Value]) -> Vec<Words> {
        match &self.step {
            Step::Head => [self.commands(), vec![self.command("MEMORY USAGE", &[])]].concat(),
            Step::Scan(_) => {
                let is_hash = self.kind == Kind::Hash;
                let page = source.first().and_then(|reply| elements(reply).get(1));
                let items = page.map_or(&[][..], elements).chunks(1 + usize::from(is_hash));
                let is_small = |item: &&[Value]| {
                    item.get(1)
                        .and_then(Value::as_bytes)
                        .is_none_or(|it| it.len() <= FIELD_BYTES_MAX)
                };
                let names: Vec<_> =
                    items.filter(is_small).filter_map(|it| it[0].as_bytes()).collect();
                let name = if is_hash { "HMGET" } else { "SMISMEMBER" };
                (!names.is_empty()).then(|| self.command(name, &names)).into_iter().collect()
            }
            // Scores that are close enough can still differ in their order.
            Step::Range(_) if self.kind == Kind::SortedSet => {
                let page = source.first().map(scored).unwrap_or_default();
                let names: Vec<_> = page.iter().filter_map(|(name, _)| *name).collect();
                (!names.is_empty()).then(|| self.command("ZMSCORE", &names)).into_iter().collect()
            }
            _ => self.commands(),
        }
    }

    fn commands(&self) -> Vec<Words> {
        let count = self.piece().to_string();
        let count = count.as_bytes();
        vec![match (&self.step, self.kind) {
            (Step::Head, _) => {
                let expiry = if self.dialect.has_expiry_times { "PEXPIRETIME" } else { "PTTL" };
                return vec![self.command("TYPE", &[]), self.command(expiry, &[])];
            }
            (Step::Length, Kind::String) => self.command("STRLEN", &[]),
            (Step::Length, Kind::List) => self.command("LLEN", &[]),
            (Step::Length, Kind::Set) => self.command("SCARD", &[]),
            (Step::Length, Kind::SortedSet) => self.command("ZCARD", &[]),
            (Step::Length, Kind::Hash) => self.command("HLEN", &[]),
            (Step::Length, Kind::Stream) => self.command("XLEN", &[]),
            (Step::Length, Kind::Array) => self.command("ARCOUNT", &[]),
            (Step::Length, Kind::Opaque) => self.command("DUMP", &[]),
            (Step::Values(first), _) => {
                let [first, last] = [*first, ARRAY_INDEX_MAX].map(|index| index.to_string());
                let arguments = [first.as_bytes(), last.as_bytes(), b"LIMIT", count];
                return vec![self.command("ARSCAN", &arguments), self.command("ARNEXT", &[])];
            }
            (Step::Sketch(_), _) => self.command("GETRANGE", &[b"0", count]),
            (Step::Range(first), kind) => {
                let bounds = [*first, first + self.piece() - 1].map(|index| index.to_string());
                let [first, last] = bounds.each_ref().map(String::as_bytes);
                match kind {
                    Kind::String => self.command("GETRANGE", &[first, last]),
                    Kind::List => self.command("LRANGE", &[first, last]),
                    _ => self.command("ZRANGE", &[first, last, b"WITHSCORES"]),
                }
            }
            (Step::Scan(cursor), kind) => {
                let name = if kind == Kind::Hash { "HSCAN" } else { "SSCAN" };
                self.command(name, &[cursor.as_bytes(), b"COUNT", count])
            }
            (Step::LargeFields(fields, _), _) => self.command("HGET", &[&fields[fields.len() - 1]]),
            (Step::FieldTtls(fields, _), _) => {
                let count = fields.len().to_string();
                [self.command("HPEXPIRETIME", &[b"FIELDS", count.as_bytes()]), fields.clone()]
                    .concat()
            }
            (Step::Entries(id), _) => {
                self.command("XRANGE", &[id.as_bytes(), b"+", b"COUNT", count])
            }
            (Step::Groups, _) => {
                return vec![self.command("XINFO STREAM", &[]), self.command("XINFO GROUPS", &[])];
            }
            (Step::Pending(groups, id), _) => {
                let group = groups.last().map_or(&[][..], Vec::as_slice);
                let count = PIECE_ELEMENTS_MAX.to_string();
                self.command("XPENDING", &[group, id.as_bytes(), b"+", count.as_bytes()])
            }
        }]
    }

    /// Compares the replies of a step. Returns whether another step follows.
    pub(super) fn advance(
        &mut self,
        source: &[Value],
        target: &[Value],
    ) -> Result<bool, Difference> {
        let step = std::mem::replace(&mut self.step, Step::Head);
        // A TTL or an idle time changes by itself.
        let is_timed = matches!(step, Step::Pending(..))
            || matches!(step, Step::Head) && !self.dialect.has_expiry_times;
        let is_error = |reply: &Value| matches!(reply, Value::Error(_));
        let next = match source.iter().chain(target).any(is_error) {
            true => Err("the key changed during the comparison".into()),
            false => self.compare(step, source, target),
        };
        let next = next.map_err(|text: String| {
            let mut hasher = DefaultHasher::new();
            (!is_timed).then(|| format!("{source:?} {target:?}")).hash(&mut hasher);
            Difference { text, fingerprint: hasher.finish() }
        })?;
        Ok(next.map(|next| self.step = next).is_some())
    }

    fn compare(&mut self, step: Step, source: &[Value], target: &[Value]) -> Next {
        let [ours, theirs] = [target, source].map(|it| it.first().unwrap_or(&Value::Null));
        match step {
            Step::Head => self.compare_heads(source, target),
            Step::Length => {
                let [ours, theirs] = [ours, theirs].map(|it| it.as_integer().unwrap_or(0));
                self.length = ours.max(theirs).unsigned_abs();
                let Dialect { has_field_ttls, is_paused, .. } = self.dialect;
                let may_be_longer = self.kind == Kind::Hash && has_field_ttls && is_paused;
                if ours > theirs || ours < theirs && !may_be_longer {
                    let text = format!("the length is {theirs} in Redis and {ours} in kvorum");
                    let may_be_sketch = self.kind == Kind::String && self.length <= PIECE_BYTES;
                    return if may_be_sketch { Ok(Some(Step::Sketch(text))) } else { Err(text) };
                }
                Ok(Some(match self.kind {
                    Kind::String | Kind::List | Kind::SortedSet => Step::Range(0),
                    Kind::Set | Kind::Hash => Step::Scan("0".into()),
                    Kind::Stream => Step::Entries("-".into()),
                    Kind::Array => Step::Values(0),
                    Kind::Opaque => return opaque::compare(source, target).map(|()| None),
                }))
            }
            Step::Sketch(text) => are_same_sketch(theirs, ours).then_some(None).ok_or(text),
            Step::Range(first) => {
                self.compare_ranges(first, theirs, ours)?;
                Ok(Some(first + self.piece()).filter(|next| *next < self.length).map(Step::Range))
            }
            Step::Scan(_) => self.compare_pages(theirs, ours),
            Step::LargeFields(mut fields, next) => match fields.pop() {
                Some(name) if theirs != ours => Err(format!("field {} differs", quoted(&name))),
                _ if fields.is_empty() => Ok(next.map(|next| *next)),
                _ => Ok(Some(Step::LargeFields(fields, next))),
            },
            Step::FieldTtls(fields, cursor) => {
                let time = |reply, at| elements(reply).get(at).and_then(Value::as_integer);
                for (at, name) in fields.iter().enumerate() {
                    if !are_close(time(theirs, at).unwrap_or(-1), time(ours, at).unwrap_or(-1)) {
                        return Err(format!("the TTL of field {} differs", quoted(name)));
                    }
                }
                Ok(cursor.map(Step::Scan))
            }
            Step::Entries(_) => {
                let (theirs, ours) = (elements(theirs), elements(ours));
                if let Some(at) = first_mismatch(theirs, ours) {
                    return Err(format!(
                        "entry {} differs",
                        id_of(theirs.get(at).or(ours.get(at)))
                    ));
                }
                let next = next_id(ours).filter(|_| ours.len() as u64 == self.piece());
                Ok(Some(next.map_or(Step::Groups, Step::Entries)))
            }
            Step::Values(_) if source.get(1).map(index) != target.get(1).map(index) => {
                Err("the cursor differs".into())
            }
            Step::Values(_) => self.compare_values(theirs, ours),
            Step::Groups => compare_groups(source, target),
            Step::Pending(groups, _) => compare_pending(groups, elements(theirs), elements(ours)),
        }
    }

    fn compare_heads(&mut self, source: &[Value], target: &[Value]) -> Next {
        let name = |side: &[Value]| {
            let name = side.first().and_then(Value::as_bytes).unwrap_or(b"none");
            name.escape_ascii().to_string()
        };
        let number = |side: &[Value], at| side.get(at).and_then(Value::as_integer).unwrap_or(-1);
        self.kind = match (&*name(source), &*name(target)) {
            ("none", "none") => return Ok(None),
            (_, "none") => return Err("missing in kvorum".into()),
            ("none", _) => return Err("missing in Redis".into()),
            ("string", "string") => Kind::String,
            ("list", "list") => Kind::List,
            ("set", "set") => Kind::Set,
            ("zset", "zset") => Kind::SortedSet,
            ("hash", "hash") => Kind::Hash,
            ("stream", "stream") => Kind::Stream,
            ("array", "array") => Kind::Array,
            ("ReJSON-RL", "ReJSON-RL") | ("MBbloom--", "MBbloom--") => Kind::Opaque,
            (theirs, ours) => {
                return Err(format!("the type is {theirs} in Redis and {ours} in kvorum"));
            }
        };
        self.size = number(target, 2).unsigned_abs();
        match (number(source, 1), number(target, 1)) {
            (theirs, ours) if are_close(theirs, ours) => Ok(Some(Step::Length)),
            (..0, _) => Err("it has a TTL only in kvorum".into()),
            (_, ..0) => Err("it has a TTL only in Redis".into()),
            (theirs, ours) => Err(format!("the TTL differs by {} ms", theirs.abs_diff(ours))),
        }
    }

    fn compare_ranges(&self, first: u64, theirs: &Value, ours: &Value) -> Result<(), String> {
        let (at, unit) = match self.kind {
            Kind::String if first == 0 && are_same_sketch(theirs, ours) => return Ok(()),
            Kind::String => {
                let [theirs, ours] = [theirs, ours].map(|it| it.as_bytes().unwrap_or_default());
                (first_mismatch(theirs, ours), "byte")
            }
            Kind::List => (first_mismatch(elements(theirs), elements(ours)), "index"),
            _ => {
                let mut ours = elements(ours).iter().map(score);
                let mut differs = |theirs: Option<f64>| {
                    theirs.zip(ours.next().flatten()).is_none_or(|(a, b)| !are_close_scores(a, b))
                };
                (scored(theirs).into_iter().position(|(_, score)| differs(score)), "rank")
            }
        };
        at.map_or(Ok(()), |at| Err(format!("the value differs at {unit} {}", first + at as u64)))
    }

    fn compare_values(&self, theirs: &Value, ours: &Value) -> Next {
        let [theirs, ours] = [theirs, ours].map(|page| {
            let pairs = elements(page).iter().map(elements);
            pairs.map(|pair| (pair.first().and_then(index), pair.get(1))).collect::<Vec<_>>()
        });
        if let Some(at) = first_mismatch(&theirs, &ours) {
            let indexes = [&theirs, &ours].into_iter().filter_map(|page| page.get(at)?.0);
            return Err(format!("the value differs at index {}", indexes.min().unwrap_or(0)));
        }
        let last = ours.last().and_then(|pair| pair.0).filter(|last| *last < ARRAY_INDEX_MAX);
        Ok(last.filter(|_| ours.len() as u64 == self.piece()).map(|last| Step::Values(last + 1)))
    }

    fn compare_pages(&self, theirs: &Value, ours: &Value) -> Next {
        let (cursor, page) = page(theirs.clone()).ok_or("Redis sent an invalid page")?;
        let mut ours = elements(ours).iter();
        if self.kind == Kind::Set {
            return match page.iter().find(|_| ours.next() != Some(&Value::Integer(1))) {
                Some(member) => Err(format!("member {} is missing in kvorum", quoted(member))),
                None => Ok(cursor.map(Step::Scan)),
            };
        }
        let is_large = |pair: &&[Vec<u8>; 2]| pair[1].len() > FIELD_BYTES_MAX;
        let large: Words =
            page.as_chunks::<2>().0.iter().filter(is_large).map(|it| it[0].clone()).collect();
        let mut pairs = page.as_chunks::<2>().0.iter().filter(|pair| !is_large(pair));
        if let Some(pair) = pairs.find(|it| ours.next().and_then(Value::as_bytes) != Some(&it[1])) {
            return Err(format!("field {} differs", quoted(&pair[0])));
        }
        let fields: Words = page.into_iter().step_by(2).collect();
        let next = match fields.is_empty() {
            true => cursor.map(Step::Scan),
            false => Some(Step::FieldTtls(fields, cursor)),
        };
        Ok(if large.is_empty() { next } else { Some(Step::LargeFields(large, next.map(Box::new))) })
    }
}

/// The next step, if any, or else the description of a difference.
type Next = Result<Option<Step>, String>;

fn compare_groups(source: &[Value], target: &[Value]) -> Next {
    let [theirs, ours] = [source, target].map(|it| field(it.first()?, "last-generated-id"));
    if theirs != ours {
        return Err("the last id differs".into());
    }
    let [theirs, ours] = [source, target].map(|side| {
        let groups = side.get(1).map_or(&[][..], elements).iter();
        let text = |group, name| field(group, name).and_then(Value::as_bytes).unwrap_or_default();
        groups.map(|it| (text(it, "name"), text(it, "last-delivered-id"))).collect::<Vec<_>>()
    });
    if let Some(group) =
        first_mismatch(&theirs, &ours).and_then(|at| theirs.get(at).or(ours.get(at)))
    {
        return Err(format!("consumer group {} differs", quoted(group.0)));
    }
    let groups: Words = ours.iter().map(|(name, _)| name.to_vec()).collect();
    Ok((!groups.is_empty()).then(|| Step::Pending(groups, "-".into())))
}

fn compare_pending(mut groups: Words, theirs: &[Value], ours: &[Value]) -> Next {
    let [theirs_untimed, ours_untimed] = [theirs, ours].map(|entries| {
        // The id and the consumer. When a consumer reads its pending entries again, Redis changes
        // their idle time and their number of deliveries, and replicates neither.
        entries.iter().map(|entry| [0, 1].map(|at| elements(entry).get(at))).collect::<Vec<_>>()
    });
    if let Some(at) = first_mismatch(&theirs_untimed, &ours_untimed) {
        let (id, group) =
            (id_of(theirs.get(at).or(ours.get(at))), groups.pop().unwrap_or_default());
        return Err(format!("pending entry {id} of consumer group {} differs", quoted(&group)));
    }
    let next = next_id(ours).filter(|_| ours.len() as u64 == PIECE_ELEMENTS_MAX);
    if next.is_none() {
        groups.pop();
    }
    Ok((!groups.is_empty()).then(|| Step::Pending(groups, next.unwrap_or("-".into()))))
}

/// Returns whether two replies of the `PTTL` family mean the same. Negative ones mean no TTL.
fn are_close(one: i64, other: i64) -> bool {
    if one < 0 || other < 0 { one == other } else { one.abs_diff(other) <= TTL_TOLERANCE_MS }
}

fn first_mismatch<T: PartialEq>(one: &[T], other: &[T]) -> Option<usize> {
    (one != other).then(|| one.iter().zip(other).take_while(|(one, other)| one == other).count())
}

/// Returns the members and scores of a reply in RESP2, which is flat, or in RESP3.
fn scored(reply: &Value) -> Vec<(Option<&[u8]>, Option<f64>)> {
    let flat = elements(reply).iter().flat_map(|element| match element {
        Value::Array(pair) => pair,
        element => std::slice::from_ref(element),
    });
    let flat: Vec<_> = flat.collect();
    flat.as_chunks::<2>().0.iter().map(|pair| (pair[0].as_bytes(), score(pair[1]))).collect()
}

/// Returns an index of an array, which is text if it exceeds the integers of RESP.
fn index(reply: &Value) -> Option<u64> {
    match reply {
        Value::Integer(index) => (*index).try_into().ok(),
        index => str::from_utf8(index.as_bytes()?).ok()?.parse().ok(),
    }
}

fn score(reply: &Value) -> Option<f64> {
    match reply {
        Value::Double(score) => Some(*score),
        score => str::from_utf8(score.as_bytes()?).ok()?.parse().ok(),
    }
}

/// Returns whether two scores are equal, or can be one distance. Two integers never can.
fn are_close_scores(one: f64, other: f64) -> bool {
    one == other
        || (0.0..DISTANCE_MAX).contains(&one) && (one - other).abs() <= one * DISTANCE_TOLERANCE
}

/// Returns whether two strings are HyperLogLogs with the same registers. Their encoding depends on
/// a setting of Redis, and their cached cardinality on reads.
fn are_same_sketch(one: &Value, other: &Value) -> bool {
    let [one, other] = [one, other].map(|it| hyperloglog_registers(it.as_bytes()?));
    one.is_some() && one == other
}

fn id_of(entry: Option<&Value>) -> String {
    let id = entry.and_then(|entry| elements(entry).first()?.as_bytes());
    id.unwrap_or_default().escape_ascii().to_string()
}

/// Returns the id after that of the last entry. Redis 5 has no exclusive ranges.
fn next_id(entries: &[Value]) -> Option<String> {
    let id = id_of(entries.last());
    let (time, sequence) = id.split_once('-')?;
    let id =
        u128::from(time.parse::<u64>().ok()?) << 64 | u128::from(sequence.parse::<u64>().ok()?);
    id.checked_add(1).map(|id| format!("{}-{}", id >> 64, id & u128::from(u64::MAX)))
}
