//! `GROUPBY` and its reducers.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_protocol::limits::{EXPRESSION_BYTES_MAX, QUERY_TERMS_MAX};

use super::{Row, sort_keys};
use crate::value::{SortKey, Value};
use crate::{Result, check_limit};

/// The memory of a group or a distinct value, beyond its values.
const ENTRY_BYTES: usize = 96;

/// The distinct values that are moved or freed at once.
const DRAINED_VALUES: usize = 32;

/// A reducer with its result so far.
#[derive(Clone)]
pub enum Reducer {
    Count(f64),
    Sum(f64),
    /// The sum and the count.
    Average(f64, f64),
    Min(Option<f64>),
    Max(Option<f64>),
    /// These two have the values, and the result into which those are drained at the end.
    DistinctCount(BTreeSet<Value<'static>>, f64),
    List(BTreeSet<Value<'static>>, Vec<Value<'static>>),
    /// The columns that order the rows, each with its direction, and the best value.
    First(Vec<(usize, bool)>, Option<(Vec<SortKey<'static>>, Value<'static>)>),
}

impl Reducer {
    /// Returns the memory that it has gained.
    fn add(&mut self, row: &[Value<'static>], column: usize) -> usize {
        let value = row.get(column).unwrap_or(&Value::Missing);
        match (self, value.number()) {
            (Reducer::Count(count), _) => *count += 1.0,
            (Reducer::Sum(sum), Some(number)) => *sum += number,
            (Reducer::Average(sum, count), Some(number)) => {
                *sum += number;
                *count += 1.0;
            }
            (Reducer::Min(least), Some(number)) => {
                *least = Some(number.min(least.unwrap_or(number)))
            }
            (Reducer::Max(most), Some(number)) => *most = Some(number.max(most.unwrap_or(number))),
            (Reducer::DistinctCount(seen, _) | Reducer::List(seen, _), _) => {
                let new =
                    value.elements().iter().filter(|it| it.exists() && seen.insert((*it).clone()));
                return new.map(|value| ENTRY_BYTES + value.bytes()).sum();
            }
            (Reducer::First(by, best), _) => {
                let key = sort_keys(by, row);
                if best.as_ref().is_none_or(|best| key < best.0) {
                    let bytes = |(key, value): &(Vec<SortKey<'_>>, Value<'_>)| {
                        key.iter().map(|it| it.value.bytes()).sum::<usize>() + value.bytes()
                    };
                    let before = best.as_ref().map_or(0, bytes);
                    return bytes(best.insert((key, present(value)))).saturating_sub(before);
                }
            }
            (_, None) => {}
        }
        0
    }

    /// Moves one distinct value to the result, if any remains.
    fn drain(&mut self) -> Option<()> {
        match self {
            Reducer::DistinctCount(seen, count) => seen.pop_first().map(|_| *count += 1.0),
            Reducer::List(seen, list) => seen.pop_first().map(|value| list.push(value)),
            _ => None,
        }
    }

    fn finish(self) -> Value<'static> {
        match self {
            Reducer::Count(sum) | Reducer::Sum(sum) => sum.into(),
            Reducer::Average(sum, count) => (sum / count.max(1.0)).into(),
            Reducer::Min(number) | Reducer::Max(number) => number.unwrap_or(0.0).into(),
            Reducer::DistinctCount(_, count) => count.into(),
            Reducer::List(_, list) => Value::List(list),
            Reducer::First(_, best) => best.map_or(Value::Null, |best| best.1),
        }
    }
}

fn present(value: &Value<'static>) -> Value<'static> {
    if value.exists() { value.clone() } else { Value::Null }
}

/// Adds a row to the reducers of a group, and returns the memory that they have gained.
fn reduce(group: &mut [Reducer], reducers: &[(Reducer, usize)], row: &[Value<'static>]) -> usize {
    group.iter_mut().zip(reducers).map(|(reducer, (_, column))| reducer.add(row, *column)).sum()
}

#[derive(Default)]
pub struct Grouping {
    pub keys: Vec<usize>,
    /// The initial state of each reducer, and its column.
    pub reducers: Vec<(Reducer, usize)>,
    groups: BTreeMap<Vec<Value<'static>>, Vec<Reducer>>,
}

impl Grouping {
    /// Adds a row to its group, or to one for each element of a list. Returns the bytes that it has
    /// read, and the memory that it has gained.
    pub(super) fn add(&mut self, row: &[Value<'static>]) -> Result<(usize, usize)> {
        let lists = || self.keys.iter().map(|column| row[*column].elements());
        let count = lists().fold(1, |count, list| list.len().max(1).saturating_mul(count));
        check_limit("groups for one row", count, QUERY_TERMS_MAX)?;
        let longest =
            |values: &[Value<'_>]| ENTRY_BYTES + values.iter().map(Value::bytes).max().unwrap_or(0);
        let size = |column: usize| row.get(column).map_or(0, Value::bytes);
        let inputs = self.reducers.iter().map(|(reducer, column)| match reducer {
            Reducer::Count(_) => ENTRY_BYTES,
            Reducer::First(by, _) => size(*column) + by.iter().map(|it| size(it.0)).sum::<usize>(),
            _ => size(*column),
        });
        let (read, mut gained) = (count * lists().map(longest).chain(inputs).sum::<usize>(), 0);
        check_limit("bytes to group for one row", read, EXPRESSION_BYTES_MAX)?;
        // This is the usual case, and needs no copy of the key.
        if let [column] = self.keys[..]
            && let key @ [_] = row[column].elements()
            && let Some(group) = self.groups.get_mut(key)
        {
            return Ok((read, reduce(group, &self.reducers, row)));
        }
        for mut number in 0..count {
            let key = Vec::from_iter(lists().map(|list| {
                let element = list.get(number % list.len().max(1));
                number /= list.len().max(1);
                element.map_or(Value::Null, present)
            }));
            let group = self.groups.entry(key).or_insert_with_key(|key| {
                gained += ENTRY_BYTES * (1 + self.reducers.len())
                    + key.iter().map(Value::bytes).sum::<usize>();
                self.reducers.iter().map(|(initial, _)| initial.clone()).collect()
            });
            gained += reduce(group, &self.reducers, row);
        }
        Ok((read, gained))
    }

    /// Drains the next group further. Once it is empty, returns a row of its keys and results.
    pub(super) fn take(&mut self, columns: usize) -> Option<Option<Row>> {
        let mut group = self.groups.first_entry()?;
        let drained = group.get_mut().iter_mut().flat_map(|it| std::iter::from_fn(|| it.drain()));
        if drained.take(DRAINED_VALUES).count() == DRAINED_VALUES {
            return Some(None);
        }
        let (mut values, reducers) = group.remove_entry();
        values.extend(reducers.into_iter().map(Reducer::finish));
        values.resize(columns, Value::Missing);
        Some(Some(Row { values, ..Row::default() }))
    }
}
