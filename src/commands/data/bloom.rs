//! The Bloom filter commands of RedisBloom. A write patches only the bytes that change.

use std::cmp::Reverse;

use kvorum_collections::bloom::{Bloom, Header, Layer};
use kvorum_collections::{Collection, CollectionRef, Kind, prefetch};
use kvorum_protocol::cluster_version::RELEASE_0_1_4;
use kvorum_protocol::limits::{BLOOM_LAYERS_MAX, VALUE_BYTES_MAX};
use kvorum_protocol::resp::{Arguments, Reply, parse_integer};

use super::budget::Budget;
use super::collection::{self, charge, put_element};
use super::hyperloglog::murmur_hash_64a;
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words, WrongArity, WrongType};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::score;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    self, ABOUT, About, Argument, CommandSpec, Handler, KEY, argument, many, optional, row, token,
    word,
};
use crate::words::is;

const SEED: u64 = 0xc6a4_a793_5bd1_e995;

/// The size of a chunk of `BF.SCANDUMP`, which `BF.LOADCHUNK` must be able to take as an argument.
const CHUNK_BYTES: usize = 1 << 20;

/// The work of testing one bit, in bytes that could be copied in the same time.
const PROBE_WORK: usize = 16;

const NOT_FOUND: CommandError<'static> = Words("ERR not found");
const BAD_DATA: CommandError<'static> = Words("ERR received bad data");
const TOO_LARGE: CommandError<'static> = Words(
    "ERR the filter would exceed the limit of 67108864 bytes or 1024 layers; use several filters, \
     or a higher error rate",
);
const _: () = assert!(VALUE_BYTES_MAX == 67_108_864 && BLOOM_LAYERS_MAX == 1024);

const ITEM: Argument = argument("item", spec::Kind::String);
const ITERATOR: Argument = argument("iterator", spec::Kind::Integer);
const EXPANSION: Argument = optional(token("EXPANSION", "expansion", spec::Kind::Integer));
const NONSCALING: Argument = optional(word("nonscaling", "NONSCALING"));

const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@read", "@bloom", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    since: "8.0.0",
    group: "bf",
    complexity: "O(K) for each item, where K is the number of hash functions",
    arguments: &[KEY, ITEM],
    cluster_version: RELEASE_0_1_4,
    ..ABOUT
};

const WRITE: About = About {
    flags: &[Flag::Write, Flag::DenyOom],
    categories: &["@write", "@bloom", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::ReadUpdate)],
    ..READ
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("bf.reserve", -4, Handler::Write(reserve), WRITE)
        .summary("Creates a Bloom filter.")
        .complexity("O(N) where N is the capacity")
        .arguments(&[
            KEY,
            argument("error_rate", spec::Kind::Double),
            argument("capacity", spec::Kind::Integer),
            EXPANSION,
            NONSCALING,
        ]),
    row("bf.add", 3, Handler::Write(add), WRITE).summary("Adds an item to a Bloom filter."),
    row("bf.madd", -3, Handler::Write(madd), WRITE)
        .summary("Adds items to a Bloom filter.")
        .arguments(&[KEY, many(ITEM)]),
    row("bf.insert", -4, Handler::Write(insert), WRITE)
        .summary("Adds items to a Bloom filter, which it can create with options.")
        .arguments(&[
            KEY,
            optional(token("CAPACITY", "capacity", spec::Kind::Integer)),
            optional(token("ERROR", "error", spec::Kind::Double)),
            EXPANSION,
            optional(word("nocreate", "NOCREATE")),
            NONSCALING,
            word("items", "ITEMS"),
            many(ITEM),
        ]),
    row("bf.exists", 3, Handler::Read(exists), READ)
        .summary("Returns whether a Bloom filter may have an item."),
    row("bf.mexists", -3, Handler::Read(mexists), READ)
        .summary("Returns whether a Bloom filter may have each of several items.")
        .arguments(&[KEY, many(ITEM)]),
    row("bf.card", 2, Handler::Read(card), READ)
        .summary("Returns the number of items in a Bloom filter.")
        .complexity("O(1)")
        .arguments(&[KEY]),
    row("bf.info", -2, Handler::Read(info), READ)
        .summary("Returns the capacity and the size of a Bloom filter.")
        .complexity("O(1)")
        .arguments(&[KEY, optional(argument("attribute", spec::Kind::String))]),
    row("bf.debug", 2, Handler::Read(debug), READ)
        .summary("Describes the layers of a Bloom filter.")
        .complexity("O(N) where N is the number of layers")
        .arguments(&[KEY]),
    row("bf.scandump", 3, Handler::Read(scandump), READ)
        .summary("Returns the next chunk of a Bloom filter.")
        .complexity("O(N) where N is the size of the chunk")
        .arguments(&[KEY, ITERATOR]),
    row("bf.loadchunk", 4, Handler::Write(loadchunk), WRITE)
        .summary("Stores a chunk from BF.SCANDUMP.")
        .complexity("O(N) where N is the size of the chunk")
        .arguments(&[KEY, ITERATOR, argument("data", spec::Kind::String)]),
];

fn find<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<Option<Bloom<'k>>> {
    match collection::find(keys, key)? {
        Some(CollectionRef::Packed(Kind::Bloom, bytes)) => Ok(Some(Bloom(bytes))),
        other => other.map_or(Ok(None), |_| Err(WrongType)),
    }
}

fn hash(item: &[u8]) -> [u64; 2] {
    let first = murmur_hash_64a(item, SEED);
    [first, murmur_hash_64a(item, first)]
}

/// Charges for testing all bits of `count` items, and checks that `new` ones fit within the limits.
/// A limit that is reached midway would be an error within the reply, which clients and imports
/// overlook.
fn admit(filter: Bloom<'_>, count: usize, new: usize, reply: &mut Reply<'_>) -> Checked {
    let (mut probes, mut last) = (0, Layer::default());
    for (layer, _) in filter.layers() {
        probes += layer.hashes as usize;
        last = layer;
    }
    let mut left = (new as u64).saturating_sub(last.capacity.saturating_sub(last.items));
    let mut next = filter.next_layers(last);
    while left > 0 && filter.header().scales() {
        let layer = next.next().ok_or(TOO_LARGE)?;
        probes += layer.hashes as usize;
        left = left.saturating_sub(layer.capacity);
    }
    Budget::default().spend(reply, 0, count.saturating_mul(probes * PROBE_WORK))
}

fn put_boolean(reply: &mut Reply<'_>, is_true: bool) {
    reply.out.extend_from_slice(if is_true { b"#t\r\n" } else { b"#f\r\n" });
}

/// The parameters of a new filter.
struct Options {
    error: f64,
    capacity: i64,
    expansion: Option<i64>,
    scales: bool,
}

impl Options {
    const DEFAULT: Options = Options { error: 0.01, capacity: 100, expansion: None, scales: true };

    /// Returns the capacity and the expansion, if all parameters are in range.
    fn check(&self) -> Checked<(u64, u32)> {
        let expansion = u32::try_from(self.expansion.unwrap_or(2));
        match (u64::try_from(self.capacity), expansion) {
            _ if self.error <= 0.0 || self.error >= 1.0 => {
                Err(Words("ERR (0 < error rate range < 1) "))
            }
            (Ok(capacity @ 1..), Ok(expansion)) => Ok((capacity, expansion)),
            (Ok(1..), _) => Err(Words("ERR expansion should be greater or equal to 1")),
            _ => Err(Words("ERR (capacity should be larger than 0)")),
        }
    }

    /// Prepares a filter for `count` items. Creates it unless it exists, and returns whether it
    /// has.
    fn create(
        &self,
        keys: &mut dyn KeyspaceMut,
        key: &[u8],
        count: usize,
        reply: &mut Reply<'_>,
    ) -> Checked<bool> {
        let (capacity, expansion) = self.check()?;
        if let Some(filter) = find(keys, key)? {
            return admit(filter, count, count, reply).map(|()| false);
        }
        // As in Redis 8, an expansion of 0 means NONSCALING.
        let scales = self.scales && expansion > 0;
        let layer = Layer::new(capacity, if scales { self.error / 2.0 } else { self.error });
        let bytes = layer.and_then(|it| Bloom::empty(Header::new(expansion, scales), &[it]).ok());
        store(keys, key, bytes.ok_or(TOO_LARGE)?, count, reply).map(|()| true)
    }
}

/// Stores a new filter if it can take `count` items.
fn store(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    bytes: Vec<u8>,
    count: usize,
    reply: &mut Reply<'_>,
) -> Checked {
    charge(reply, 0, bytes.len())?;
    admit(Bloom(&bytes), count, count, reply)?;
    keys.put(key, Collection::Packed(Kind::Bloom, bytes), None);
    Ok(())
}

fn reserve(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let error = score::parse(args.get(2)).ok_or(Words("ERR bad error rate"))?;
    Options { error, ..Options::DEFAULT }.check()?;
    let capacity = parse_integer(args.get(3)).ok_or(Words("ERR bad capacity"))?;
    let (mut options, mut words) = (Options { error, capacity, ..Options::DEFAULT }, args.from(4));
    options.check()?;
    // Redis ignores other words.
    while let Some(word) = words.next() {
        options.scales &= !is(word, "NONSCALING");
        if is(word, "EXPANSION") {
            let number = parse_integer(words.next().ok_or(Words("ERR no expansion"))?);
            options.expansion = Some(number.ok_or(Words("ERR bad expansion"))?);
        }
    }
    if !options.scales && options.expansion > Some(0) {
        return Err(Words("Nonscaling filters cannot expand"));
    }
    options
        .create(keys, args.get(1), 0, reply)?
        .then(|| reply.simple("OK"))
        .ok_or(Words("ERR item exists"))
}

/// Adds an item to a filter that exists, and replies whether it is new.
fn add_one(keys: &mut dyn KeyspaceMut, key: &[u8], item: &[u8], reply: &mut Reply<'_>) -> Checked {
    let found = keys.find(key).ok_or(NOT_FOUND)?;
    let (filter, deadline) = (Bloom(found.value.get().bytes()), found.deadline);
    let (hashes, mut header) = (hash(item), filter.header());
    let (mut layer, mut bits) = filter.layers().last().ok_or(NOT_FOUND)?;
    layer.places(hashes).for_each(|(at, _)| prefetch(bits.as_ptr().wrapping_add(at)));
    if filter.contains(hashes) {
        put_boolean(reply, false);
        return Ok(());
    }
    let (mut start, mut bytes) = (filter.0.len() - bits.len(), Vec::with_capacity(16));
    if layer.items >= layer.capacity {
        header.scales().then_some(()).ok_or(Words("ERR non scaling filter is full"))?;
        layer = filter.next_layers(layer).next().ok_or(TOO_LARGE)?;
        bits = &[];
        header.layers += 1;
        start = filter.0.len() + Layer::BYTES;
        // This extends the value.
        bytes.push((layer.array_bytes() - 1, [0]));
    }
    bytes.extend(layer.places(hashes).map(|(at, mask)| (at, [bits.get(at).unwrap_or(&0) | mask])));
    // The highest offset comes first, so that the value grows only once.
    bytes.sort_unstable_by_key(|(at, _)| Reverse(*at));
    bytes.dedup_by(|(at, [byte]), (other, [kept])| (at == other).then(|| *kept |= *byte).is_some());
    header.items = header.items.saturating_add(1);
    layer.items += 1;
    let (header, layer) = (header.encode(), layer.encode());
    let patches = bytes.iter().map(|(at, byte)| (start + at, &byte[..]));
    let patches = Vec::from_iter(patches.chain([(0, &header[..]), (start - Layer::BYTES, &layer)]));
    keys.patch_all(key, &patches, deadline);
    put_boolean(reply, true);
    Ok(())
}

/// Adds the arguments from `first` on. As in Redis, a non-scaling filter that becomes full ends the
/// reply with an error, and keeps the earlier items.
fn add_all(
    options: &Options,
    args: Arguments<'_>,
    first: usize,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    options.create(keys, args.get(1), args.len() - first, reply)?;
    let (start, mut count) = (reply.out.len(), 0);
    let mut items = args.from(first).inspect(|_| count += 1);
    if let Err(error) = items.try_for_each(|item| add_one(keys, args.get(1), item, reply)) {
        error.write(reply);
    }
    let elements = reply.out.split_off(start);
    reply.array(count);
    reply.out.extend(elements);
    Ok(())
}

fn add(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    Options::DEFAULT.create(keys, args.get(1), 1, reply)?;
    add_one(keys, args.get(1), args.get(2), reply)
}

fn madd(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    add_all(&Options::DEFAULT, args, 2, keys, reply)
}

fn insert(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (mut options, mut creates, mut words) = (Options::DEFAULT, true, args.from(2));
    let mut next = || words.next().ok_or(WrongArity("bf.insert"));
    loop {
        match next()? {
            word if is(word, "ITEMS") => break,
            word if is(word, "NOCREATE") => creates = false,
            word if is(word, "NONSCALING") => options.scales = false,
            word if is(word, "ERROR") => {
                options.error = score::parse(next()?).ok_or(Words("Bad error rate"))?
            }
            word if is(word, "CAPACITY") => {
                options.capacity = parse_integer(next()?).ok_or(Words("Bad capacity"))?
            }
            word if is(word, "EXPANSION") => {
                options.expansion = Some(parse_integer(next()?).ok_or(Words("Bad expansion"))?)
            }
            _ => return Err(Words("Unknown argument received")),
        }
    }
    next()?;
    options.check().map_err(|_| Words("Bad argument received"))?;
    if !creates && find(keys, args.get(1))?.is_none() {
        return Err(NOT_FOUND);
    }
    add_all(&options, args, args.len() - 1 - words.count(), keys, reply)
}

fn exists(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    // As in Redis, a key of another type has no items.
    let filter = find(keys, args.get(1)).ok().flatten().unwrap_or(Bloom(&[]));
    admit(filter, args.len() - 2, 0, reply)?;
    args.from(2).for_each(|item| put_boolean(reply, filter.contains(hash(item))));
    Ok(())
}

fn mexists(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.array(args.len() - 2);
    exists(args, keys, reply)
}

/// Appends a number from a header, which a client may have loaded with any value.
fn put_count(reply: &mut Reply<'_>, count: u64) {
    reply.signed(count.try_into().unwrap_or(i64::MAX));
}

fn card(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    find(keys, args.get(1)).map(|filter| put_count(reply, filter.map_or(0, |it| it.header().items)))
}

fn info(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let filter = find(keys, args.get(1))?.ok_or(NOT_FOUND)?;
    let sum = |of: fn(Layer) -> u64| filter.layers().map(|it| of(it.0)).reduce(u64::saturating_add);
    let header = filter.header();
    let all = [
        ("CAPACITY", "Capacity", sum(|layer| layer.capacity)),
        // These are the sizes of Redis's headers.
        ("SIZE", "Size", sum(|layer| 64 + layer.bytes).map(|bytes| 32 + bytes)),
        ("FILTERS", "Number of filters", Some(header.layers.into())),
        ("ITEMS", "Number of items inserted", Some(header.items)),
        ("EXPANSION", "Expansion rate", header.scales().then_some(header.expansion.into())),
    ];
    let chosen = Vec::from_iter(all.iter().filter(|it| args.from(2).all(|word| is(word, it.0))));
    let put = |reply: &mut Reply<'_>, value| match value {
        Some(count) => put_count(reply, count),
        None => reply.null(),
    };
    chosen.first().ok_or(Words("Invalid information value"))?;
    (chosen.len() == 1).then(|| reply.alternatives());
    reply.map(chosen.len());
    for (_, name, value) in &chosen {
        reply.simple(name);
        put(reply, *value);
    }
    if let [(.., value)] = chosen[..] {
        reply.array(1);
        put(reply, *value);
    }
    Ok(())
}

fn debug(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let filter = find(keys, args.get(1))?.ok_or(NOT_FOUND)?;
    reply.array(1 + filter.layers().count());
    put_element(reply, format!("size:{}", filter.header().items).as_bytes())?;
    filter.layers().try_for_each(
        |(Layer { bytes, bits, hashes, capacity, items, error, .. }, _)| {
            let line = format!(
                "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} \
             size:{items} ratio:{error:?}"
            );
            put_element(reply, line.as_bytes())
        },
    )
}

/// Finds an offset in the concatenated bit arrays. Returns its offset in the filter, and the rest
/// of its array.
fn locate(filter: Bloom<'_>, offset: usize) -> Option<(usize, &[u8])> {
    let mut passed = 0;
    filter.layers().zip(1..).find_map(|((_, bits), count)| {
        passed += bits.len();
        let left = passed.checked_sub(offset).filter(|left| *left > 0)?;
        Some((Header::BYTES + count * Layer::BYTES + offset, &bits[bits.len() - left..]))
    })
}

/// An iterator is one more than the offset after its chunk, and 1 for the headers.
fn iterator(word: &[u8]) -> Option<usize> {
    parse_integer(word)?.try_into().ok()
}

fn scandump(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let filter = find(keys, args.get(1))?.ok_or(NOT_FOUND)?;
    let iterator = iterator(args.get(2)).ok_or(Words("Second argument must be numeric"))?;
    reply.array(2);
    let Some(offset) = iterator.checked_sub(1) else {
        let layers = filter.layers().flat_map(|(layer, _)| layer.encode());
        reply.unsigned(1);
        return put_element(
            reply,
            &Vec::from_iter(filter.header().encode().into_iter().chain(layers)),
        );
    };
    let chunk = locate(filter, offset).and_then(|(_, rest)| rest.chunks(CHUNK_BYTES).next());
    reply.unsigned(chunk.map_or(0, |chunk| iterator + chunk.len()) as u64);
    put_element(reply, chunk.unwrap_or_default())
}

fn loadchunk(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let iterator = iterator(args.get(2)).ok_or(Words("ERR Second argument must be numeric"))?;
    let (key, mut data) = (args.get(1), args.get(3));
    if let Some(filter) = find(keys, key)? {
        let place = locate(filter, iterator.checked_sub(1 + data.len()).ok_or(BAD_DATA)?);
        let (at, rest) = place.ok_or(Words("ERR invalid offset - no link found"))?;
        rest.get(..data.len()).ok_or(Words("ERR invalid chunk - Too big for current filter"))?;
        keys.patch(key, at, data);
    } else {
        (iterator == 1).then_some(()).ok_or(NOT_FOUND)?;
        let header = Header::take(&mut data).ok_or(BAD_DATA)?;
        let layers = Vec::from_iter(std::iter::from_fn(|| Layer::take(&mut data)));
        let bytes = data.is_empty().then(|| Bloom::empty(header, &layers).ok()).flatten();
        let is_large =
            layers.iter().map(Layer::array_bytes).fold(0, usize::saturating_add) > VALUE_BYTES_MAX;
        store(keys, key, bytes.ok_or(if is_large { TOO_LARGE } else { BAD_DATA })?, 0, reply)?;
    }
    reply.simple("OK");
    Ok(())
}
