//! Unions, intersections and differences of sorted sets. A set counts as a sorted set whose scores
//! are all 1.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_collections::{CollectionRef, Element, Lookup, Set};
use kvorum_protocol::resp::{Arguments, Reply};

use super::range::RANGE;
use super::{Layout, WITHSCORES, collect, put_members, stored};
use crate::command_error::{Checked, CommandError};
use crate::data::budget::Budget;
use crate::data::collection;
use crate::data::collection::find;
use crate::data::list::{DESTINATION, ranks};
use crate::keyspace::{Keyspace, KeyspaceMut, Value};
use crate::score;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, row, token, word,
};
use crate::words::{integer, is};

const NUMKEYS: Argument = argument("numkeys", Kind::Integer);
const WEIGHTS: Argument = optional(many(token("WEIGHTS", "weight", Kind::Double)));
const AGGREGATE: Argument = optional(token(
    "AGGREGATE",
    "aggregate",
    Kind::OneOf(&[
        word("sum", "SUM"),
        word("min", "MIN"),
        word("max", "MAX"),
        word("count", "COUNT"),
    ]),
));

const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::MovableKeys],
    keys: &[KeySpec::counted(1, KeyUse::Read)],
    since: "6.2.0",
    complexity: "O(N log N) where N is the number of members of all inputs",
    arguments: &[NUMKEYS, many(KEY), WEIGHTS, AGGREGATE, WITHSCORES],
    ..RANGE
};

const STORE: About = About {
    flags: &[Flag::Write, Flag::DenyOom, Flag::MovableKeys],
    categories: &["@write", "@sortedset", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::Overwrite), KeySpec::counted(2, KeyUse::Read)],
    since: "2.0.0",
    arguments: &[DESTINATION, NUMKEYS, many(KEY), WEIGHTS, AGGREGATE],
    ..READ
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row(
        "zunion",
        -3,
        Handler::Read(|args, keys, reply| read(args, keys, reply, Operation::Union)),
        READ,
    )
    .summary("Returns the union of sorted sets."),
    row(
        "zinter",
        -3,
        Handler::Read(|args, keys, reply| read(args, keys, reply, Operation::Intersection)),
        READ,
    )
    .summary("Returns the intersection of sorted sets."),
    row(
        "zdiff",
        -3,
        Handler::Read(|args, keys, reply| read(args, keys, reply, Operation::Difference)),
        READ,
    )
    .summary("Returns the members of the first sorted set that are in none of the others.")
    .arguments(&[NUMKEYS, many(KEY), WITHSCORES]),
    row("zintercard", -3, Handler::Read(zintercard), READ)
        .summary("Counts the members of the intersection of sorted sets.")
        .since("7.0.0")
        .arguments(&[NUMKEYS, many(KEY), optional(token("LIMIT", "limit", Kind::Integer))]),
    row(
        "zunionstore",
        -4,
        Handler::Write(|args, keys, reply| store(args, keys, reply, Operation::Union)),
        STORE,
    )
    .summary("Stores the union of sorted sets."),
    row(
        "zinterstore",
        -4,
        Handler::Write(|args, keys, reply| store(args, keys, reply, Operation::Intersection)),
        STORE,
    )
    .summary("Stores the intersection of sorted sets."),
    row(
        "zdiffstore",
        -4,
        Handler::Write(|args, keys, reply| store(args, keys, reply, Operation::Difference)),
        STORE,
    )
    .summary("Stores the members of the first sorted set that are in none of the others.")
    .since("6.2.0")
    .arguments(&[DESTINATION, NUMKEYS, many(KEY)]),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Reply,
    Store,
    Count,
}

impl Operation {
    /// Returns the error for a command without input keys.
    fn no_keys(self, output: Output) -> CommandError<'static> {
        let end: &[u8] = match (self, output) {
            (_, Output::Count) => b"zintercard' command",
            (Operation::Union, Output::Reply) => b"zunion' command",
            (Operation::Union, Output::Store) => b"zunionstore' command",
            (Operation::Intersection, Output::Reply) => b"zinter' command",
            (Operation::Intersection, Output::Store) => b"zinterstore' command",
            (Operation::Difference, Output::Reply) => b"zdiff' command",
            (Operation::Difference, Output::Store) => b"zdiffstore' command",
        };
        CommandError::Quoted("ERR at least 1 input key is needed for '", end)
    }
}

/// How the scores of one member are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights.
    Count,
}

impl Aggregate {
    fn parse(word: &[u8]) -> Checked<Aggregate> {
        match word {
            _ if is(word, "SUM") => Ok(Aggregate::Sum),
            _ if is(word, "MIN") => Ok(Aggregate::Min),
            _ if is(word, "MAX") => Ok(Aggregate::Max),
            _ if is(word, "COUNT") => Ok(Aggregate::Count),
            _ => Err(CommandError::Syntax),
        }
    }

    fn apply(self, total: f64, score: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => zero_if_nan(total + score),
            Aggregate::Min if score < total => score,
            Aggregate::Max if score > total => score,
            Aggregate::Min | Aggregate::Max => total,
        }
    }
}

/// Redis takes `inf * 0` and `inf - inf` as 0.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// One input key.
#[derive(Clone, Copy)]
struct Input<'k> {
    /// A set or a sorted set.
    set: CollectionRef<'k>,
    len: usize,
    bytes: usize,
    weight: f64,
    /// Every score counts as 1.
    is_counted: bool,
}

impl<'k> Input<'k> {
    fn find(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<Input<'k>> {
        let found = find(keys, key)?;
        let set = found.unwrap_or(Set::default().into());
        if set.sorted_set().is_none() && set.set().is_none() {
            return Err(CommandError::WrongType);
        }
        let (len, bytes) = found.map_or((0, 0), |it| (it.len(), Value::Collection(it).size()));
        Ok(Input { set, len, bytes, weight: 1.0, is_counted: false })
    }

    /// Returns the members with their weighted scores.
    fn members(self) -> impl Iterator<Item = (&'k [u8], f64)> {
        self.set.elements().map(move |it| (it.name(), zero_if_nan(self.weighted(it))))
    }

    /// Returns the weighted score of a member, which can be NaN.
    fn weighted(&self, member: Element<'_>) -> f64 {
        if self.is_counted { self.weight } else { member.score().unwrap_or(1.0) * self.weight }
    }

    /// Announces the work of looking up each member `times` times.
    fn spend(&self, budget: &mut Budget, reply: &mut Reply<'_>, times: usize) -> Checked {
        budget.spend(reply, self.len.saturating_mul(times), self.bytes.saturating_mul(times))
    }
}

/// The inputs and options of a command.
struct Query<'k> {
    operation: Operation,
    /// Never empty.
    inputs: Vec<Input<'k>>,
    aggregate: Aggregate,
    layout: Layout,
    limit: usize,
}

impl<'k> Query<'k> {
    /// Parses `numkeys key [key ...]` and the options. Redis checks the keys' types first.
    fn parse(
        args: Arguments<'_>,
        keys: &'k dyn Keyspace,
        operation: Operation,
        output: Output,
    ) -> Checked<Query<'k>> {
        let count = match integer(args.get(0))? {
            ..1 => return Err(operation.no_keys(output)),
            count => ranks::magnitude(count),
        };
        if count >= args.len() {
            return Err(CommandError::Syntax);
        }
        let mut words = args.from(1);
        let inputs = words.by_ref().take(count).map(|key| Input::find(keys, key));
        let mut inputs = inputs.collect::<Checked<Vec<_>>>()?;
        let (mut aggregate, mut layout, mut limit) = (Aggregate::Sum, Layout::Members, 0);
        let has_scores = operation != Operation::Difference && output != Output::Count;
        while let Some(word) = words.next() {
            if has_scores && is(word, "WEIGHTS") && words.len() >= count {
                for (input, weight) in inputs.iter_mut().zip(&mut words) {
                    input.weight = score::parse(weight)
                        .ok_or(CommandError::Words("ERR weight value is not a float"))?;
                }
            } else if has_scores && is(word, "AGGREGATE") {
                aggregate = Aggregate::parse(words.next().ok_or(CommandError::Syntax)?)?;
            } else if output == Output::Reply && is(word, "WITHSCORES") {
                layout = Layout::Pairs;
            } else if output == Output::Count && is(word, "LIMIT") {
                let word = words.next().ok_or(CommandError::Syntax)?;
                limit = ranks::count(word, 0, "ERR LIMIT can't be negative")?;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        for input in &mut inputs {
            input.is_counted = aggregate == Aggregate::Count;
        }
        if operation != Operation::Difference {
            // Redis also starts with the smallest input, and the order affects how sums round.
            inputs.sort_by_key(|input| input.len);
        }
        Ok(Query { operation, inputs, aggregate, layout, limit: ranks::limit(limit) })
    }

    /// Returns the result in the order of a sorted set.
    fn run(&self, reply: &mut Reply<'_>) -> Checked<Vec<(&'k [u8], f64)>> {
        let mut members = match self.operation {
            Operation::Union => self.union(reply)?,
            Operation::Intersection => self.intersection(reply)?.collect(),
            Operation::Difference => self.difference(reply)?,
        };
        members.sort_unstable_by(|(one, its), (other, others)| {
            stored(*its).total_cmp(&stored(*others)).then_with(|| one.cmp(other))
        });
        Ok(members)
    }

    fn union(&self, reply: &mut Reply<'_>) -> Checked<Vec<(&'k [u8], f64)>> {
        let mut budget = Budget::default();
        self.inputs.iter().try_for_each(|input| input.spend(&mut budget, reply, 1))?;
        let mut totals = BTreeMap::new();
        for (member, score) in self.inputs.iter().flat_map(|input| input.members()) {
            let add = |total: &mut f64| *total = self.aggregate.apply(*total, score);
            totals.entry(member).and_modify(add).or_insert(score);
        }
        Ok(totals.into_iter().collect())
    }

    fn intersection(
        &self,
        reply: &mut Reply<'_>,
    ) -> Checked<impl Iterator<Item = (&'k [u8], f64)> + use<'k, '_>> {
        let (smallest, others) = (self.inputs[0], &self.inputs[1..]);
        smallest.spend(&mut Budget::default(), reply, self.inputs.len())?;
        let lookups = Lookup::each(others.iter().map(|it| it.set), smallest.len.min(self.limit));
        Ok(smallest.members().filter_map(move |(member, mut total)| {
            for (other, lookup) in others.iter().zip(&lookups) {
                total = self.aggregate.apply(total, other.weighted(lookup.get(member)?));
            }
            Some((member, total))
        }))
    }

    /// Merges the inputs that are smaller than the first, so that many small ones cost little.
    fn difference(&self, reply: &mut Reply<'_>) -> Checked<Vec<(&'k [u8], f64)>> {
        let (first, mut budget) = (self.inputs[0], Budget::default());
        let (small, large): (Vec<&Input<'_>>, Vec<_>) =
            self.inputs[1..].iter().partition(|other| other.len < first.len);
        first.spend(&mut budget, reply, 1 + large.len())?;
        small.iter().try_for_each(|other| other.spend(&mut budget, reply, 1))?;
        let excluded: BTreeSet<&[u8]> =
            small.iter().flat_map(|other| other.members()).map(|(member, _)| member).collect();
        let large = Lookup::each(large.iter().map(|other| other.set), first.len);
        let is_kept = |member: &[u8]| {
            !excluded.contains(member) && large.iter().all(|other| other.get(member).is_none())
        };
        Ok(first.members().filter(|(member, _)| is_kept(member)).collect())
    }
}

/// `ZUNION`, `ZINTER` and `ZDIFF`.
fn read(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    operation: Operation,
) -> Checked {
    let query = Query::parse(args.rest(1), keys, operation, Output::Reply)?;
    let members = query.run(reply)?;
    put_members(reply, query.layout, members.len(), members.into_iter())
}

/// `ZUNIONSTORE`, `ZINTERSTORE` and `ZDIFFSTORE`.
fn store(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    operation: Operation,
) -> Checked {
    let members = Query::parse(args.rest(2), keys, operation, Output::Store)?.run(reply)?;
    let result = collect(members.into_iter());
    let event = match operation {
        Operation::Union => "zunionstore",
        Operation::Intersection => "zinterstore",
        Operation::Difference => "zdiffstore",
    };
    reply.unsigned(collection::store(keys, args.get(1), result, event) as u64);
    Ok(())
}

fn zintercard(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let query = Query::parse(args.rest(1), keys, Operation::Intersection, Output::Count)?;
    let count = query.intersection(reply)?.take(query.limit).count();
    reply.unsigned(count as u64);
    Ok(())
}
