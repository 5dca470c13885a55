//! `INCREX`, which increments a number within bounds and sets its TTL.

use kvorum_protocol::Class;
use kvorum_protocol::cluster_version::RELEASE_0_1_5;
use kvorum_protocol::resp::{Arguments, Reply, Version, parse_integer};

use super::COUNTER;
use super::extended::Extended;
use super::numbers::NOT_A_FLOAT;
use super::options::{EX, EXAT, Lifetime, PX, PXAT, lifetime};
use crate::command_error::Checked;
use crate::command_error::CommandError::{self, Words};
use crate::data::collection::charge;
use crate::data::keys::delete_one;
use crate::keyspace::KeyspaceMut;
use crate::spec::{
    Answered, CommandSpec, Handler, KEY, Kind, argument, optional, row, token, word,
};
use crate::words::{Unit, is};

pub(crate) const ROWS: &[CommandSpec] = &[row("increx", -2, Handler::Write(increx), COUNTER)
    .summary("Adds to a number within bounds and sets its TTL; an absent key counts as 0.")
    .since("8.8.0")
    .arguments(&[
        KEY,
        optional(argument(
            "increment",
            Kind::OneOf(&[
                token("BYFLOAT", "float", Kind::Double),
                token("BYINT", "integer", Kind::Integer),
            ]),
        )),
        optional(word("saturate", "SATURATE")),
        optional(token("LBOUND", "lowerbound", Kind::String)),
        optional(token("UBOUND", "upperbound", Kind::String)),
        lifetime(&[EX, PX, EXAT, PXAT, word("persist", "PERSIST")]),
        optional(word("enx", "ENX")),
    ])
    .cluster_version(RELEASE_0_1_5)];

/// The arithmetic of `BYINT` or `BYFLOAT`.
trait Number: Copy + PartialOrd + From<i64> {
    const EVENT: &str;
    /// The errors for an invalid `LBOUND` and `UBOUND`.
    const INVALID_BOUNDS: [&str; 2];

    fn limits() -> [Self; 2];

    /// Parses an argument, and charges a script for the work.
    fn parse(word: &[u8], reply: &mut Reply<'_>) -> Checked<Option<Self>>;

    /// Parses the value of a key.
    fn stored(value: &[u8], reply: &mut Reply<'_>) -> Checked<Self>;

    /// Returns a sum that is beyond the limits if it overflows.
    fn add(self, other: Self) -> Self;

    /// Returns the increment that leads from `before` to this number.
    fn since(self, before: Self) -> Checked<Self>;

    fn text(self) -> String;

    fn put(text: &str, reply: &mut Reply<'_>);
}

impl Number for i128 {
    const EVENT: &str = "incrby";
    const INVALID_BOUNDS: [&str; 2] = [
        "ERR LBOUND is not an integer or out of range",
        "ERR UBOUND is not an integer or out of range",
    ];

    fn limits() -> [Self; 2] {
        [i64::MIN.into(), i64::MAX.into()]
    }

    fn parse(word: &[u8], _: &mut Reply<'_>) -> Checked<Option<Self>> {
        Ok(parse_integer(word).map(Self::from))
    }

    fn stored(value: &[u8], reply: &mut Reply<'_>) -> Checked<Self> {
        Self::parse(value, reply)?.ok_or(CommandError::NotAnInteger)
    }

    fn add(self, other: Self) -> Self {
        self + other
    }

    fn since(self, before: Self) -> Checked<Self> {
        let increment = i64::try_from(self - before);
        increment.map(Self::from).map_err(|_| Words("ERR applied increment would overflow"))
    }

    fn text(self) -> String {
        self.to_string()
    }

    fn put(text: &str, reply: &mut Reply<'_>) {
        put_line(b':', text, reply);
    }
}

impl Number for Extended {
    const EVENT: &str = "incrbyfloat";
    const INVALID_BOUNDS: [&str; 2] =
        ["ERR LBOUND is not a valid float", "ERR UBOUND is not a valid float"];

    fn limits() -> [Self; 2] {
        [Self::largest().negated(), Self::largest()]
    }

    fn parse(word: &[u8], reply: &mut Reply<'_>) -> Checked<Option<Self>> {
        charge(reply, 0, Self::work(word)).map(|()| Self::read(word))
    }

    fn stored(value: &[u8], reply: &mut Reply<'_>) -> Checked<Self> {
        let number = Self::parse(value, reply)?.ok_or(NOT_A_FLOAT)?;
        number.is_finite().then_some(number).ok_or(Words("ERR value cannot be Infinity"))
    }

    fn add(self, other: Self) -> Self {
        self.sum(other)
    }

    fn since(self, before: Self) -> Checked<Self> {
        self.plus(before.negated()).ok_or(Words("ERR applied increment would be Infinity"))
    }

    fn text(self) -> String {
        self.print()
    }

    fn put(text: &str, reply: &mut Reply<'_>) {
        match reply.version {
            Version::Resp2 => reply.bulk(text.as_bytes()),
            Version::Resp3 => put_line(b',', text, reply),
        }
    }
}

fn put_line(marker: u8, text: &str, reply: &mut Reply<'_>) {
    reply.out.push(marker);
    reply.out.extend_from_slice(text.as_bytes());
    reply.out.extend_from_slice(b"\r\n");
}

#[derive(Clone, Copy)]
enum Increment {
    Integer(i128),
    Float(Extended),
}

#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    /// `LBOUND` and `UBOUND`, whose type follows from the increment.
    bounds: [Option<&'a [u8]>; 2],
    /// `SATURATE`: a sum beyond a bound becomes that bound.
    saturates: bool,
    lifetime: Option<Lifetime<'a>>,
    /// `ENX`: a key that has a TTL keeps it.
    keeps_ttl: bool,
}

impl<'a> Options<'a> {
    fn parse(args: Arguments<'a>, reply: &mut Reply<'_>) -> Checked<Options<'a>> {
        let (mut it, mut words) = (Options::default(), args.from(2));
        while let Some(word) = words.next() {
            let mut next = || words.next().ok_or(CommandError::Syntax);
            let bound = ["LBOUND", "UBOUND"].iter().position(|name| is(word, name));
            if is(word, "BYINT") && it.increment.is_none() {
                let number = i128::parse(next()?, reply)?;
                let error = Words("ERR Increment is not an integer or out of range");
                it.increment = Some(Increment::Integer(number.ok_or(error)?));
            } else if is(word, "BYFLOAT") && it.increment.is_none() {
                let number = Extended::parse(next()?, reply)?;
                let number = number.ok_or(Words("ERR Increment is not a valid float"))?;
                if !number.is_finite() {
                    return Err(Words("ERR BYFLOAT increment cannot be Infinity"));
                }
                it.increment = Some(Increment::Float(number));
            } else if let Some(at) = bound.filter(|at| it.bounds[*at].is_none()) {
                it.bounds[at] = Some(next()?);
            } else if is(word, "SATURATE") && !it.saturates {
                it.saturates = true;
            } else if is(word, "ENX") && !it.keeps_ttl && it.lifetime != Some(Lifetime::Endless) {
                it.keeps_ttl = true;
            } else if is(word, "PERSIST") && !it.keeps_ttl && it.lifetime.is_none() {
                it.lifetime = Some(Lifetime::Endless);
            } else if let (None, Some(unit)) = (it.lifetime, Unit::of_option(word)) {
                it.lifetime = Some(Lifetime::Until(unit, next()?));
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(it)
    }

    fn bounds<N: Number>(&self, reply: &mut Reply<'_>) -> Checked<[N; 2]> {
        let mut bounds = N::limits();
        for (at, word) in self.bounds.into_iter().enumerate() {
            if let Some(word) = word {
                bounds[at] = N::parse(word, reply)?.ok_or(Words(N::INVALID_BOUNDS[at]))?;
            }
        }
        let is_ordered = bounds[0] <= bounds[1];
        is_ordered.then_some(bounds).ok_or(Words("ERR LBOUND can't be greater than UBOUND"))
    }
}

fn increx<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let options = Options::parse(args, reply)?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(increment) => add(args.get(1), increment, &options, keys, reply),
        Increment::Float(increment) => add(args.get(1), increment, &options, keys, reply),
    }
}

fn add<'a, N: Number>(
    key: &[u8],
    increment: N,
    options: &Options<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let [lower, upper] = options.bounds::<N>(reply)?;
    let lifetime = options.lifetime.unwrap_or(Lifetime::Kept);
    if options.keeps_ttl && !lifetime.is_given() {
        return Err(Words("ERR ENX flag requires an expiration"));
    }
    let found = keys.find(key);
    let old_deadline = found.and_then(|found| found.deadline);
    let deadline = lifetime.deadline("increx", keys.time(), old_deadline)?;
    let before = found.map_or(Ok(N::from(0)), |found| N::stored(found.string()?, reply))?;
    let sum = before.add(increment);
    // An overflow is out of bounds even if the bound is infinite.
    let [least, greatest] = N::limits();
    let after = match (sum < lower || sum < least, sum > upper || sum > greatest) {
        (false, false) => Some(sum),
        (is_low, _) => options.saturates.then_some(if is_low { lower } else { upper }),
    };
    let texts = [after.unwrap_or(before), after.unwrap_or(before).since(before)?].map(N::text);
    charge(reply, texts[0].len() + texts[1].len(), 0)?;
    reply.array(2);
    texts.iter().for_each(|text| N::put(text, reply));
    if after.is_none() {
        return Ok(());
    }
    let is_kept = options.keeps_ttl && old_deadline.is_some();
    let sets_ttl = lifetime.is_given() && !is_kept;
    if sets_ttl && deadline.is_some_and(|deadline| deadline <= keys.expiry_time()) {
        delete_one(keys, key);
        return Ok(());
    }
    keys.set(key, texts[0].as_bytes(), if is_kept { old_deadline } else { deadline });
    keys.notify(Class::String, N::EVENT, key);
    if sets_ttl {
        keys.notify(Class::Generic, "expire", key);
    } else if lifetime == Lifetime::Endless && old_deadline.is_some() {
        keys.notify(Class::Generic, "persist", key);
    }
    Ok(())
}
