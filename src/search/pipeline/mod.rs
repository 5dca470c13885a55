//! The steps through which the rows of a result pass, one row at a time.

mod expression;
mod functions;
mod fusion;
mod group;

use std::collections::BTreeMap;
use std::ops::Range;

pub use expression::Expression;
pub use fusion::{Fusion, FusionColumns, Method};
pub use group::{Grouping, Reducer};
use kvorum_protocol::limits::SEARCH_BYTES_MAX;

use crate::value::{SortKey, Value};
use crate::{Result, check_limit};

/// The values of a document or a group.
#[derive(Default)]
pub struct Row {
    pub values: Vec<Value<'static>>,
    /// The number of the document's other fields, and their encoded names and values.
    pub rest: (usize, Vec<u8>),
}

impl Row {
    /// Estimates the memory, with that of its entry in a map.
    pub fn bytes(&self) -> usize {
        2 * size_of::<Row>()
            + self.rest.1.len()
            + self.values.iter().map(Value::bytes).sum::<usize>()
    }
}

pub fn check_memory(bytes: usize) -> Result {
    check_limit("bytes of results; load fewer fields or documents", bytes, SEARCH_BYTES_MAX)
}

pub enum Step {
    Apply(Expression, usize),
    Filter(Expression),
    /// Also has the number of columns after it.
    Group(Grouping, usize),
    Fuse(Fusion),
    Sort(Sorting),
    /// Also has the number of rows that have reached it.
    Limit(Range<usize>, usize),
}

impl Step {
    /// Whether it keeps nothing from one row to the next.
    pub fn is_of_one_row(&self) -> bool {
        matches!(self, Step::Apply(..) | Step::Filter(_))
    }

    /// Runs a step [of one row](Step::is_of_one_row), and returns whether the row passes it.
    fn run(&self, row: &mut Row, bytes: &mut usize) -> Result<bool> {
        match self {
            Step::Apply(expression, column) => {
                row.values[*column] = expression.evaluate(&row.values, bytes)?;
                Ok(true)
            }
            Step::Filter(test) => test.test(&row.values, bytes),
            _ => Ok(true),
        }
    }
}

#[derive(Default)]
pub struct Sorting {
    /// Each column, and whether it is descending.
    pub keys: Vec<(usize, bool)>,
    pub rows_max: usize,
    /// Equal rows keep their order.
    rows: BTreeMap<(Vec<SortKey<'static>>, usize), Row>,
    count: usize,
}

/// Returns the values of some columns, each with its direction.
fn sort_keys(columns: &[(usize, bool)], row: &[Value<'static>]) -> Vec<SortKey<'static>> {
    let key =
        |&(at, is_descending): &(usize, bool)| SortKey { value: row[at].clone(), is_descending };
    columns.iter().map(key).collect()
}

/// Returns the memory of a row with the copies of its sort keys.
fn sorted_bytes(keys: &[(usize, bool)], row: &Row) -> usize {
    row.bytes() + keys.iter().map(|(at, _)| row.values[*at].bytes()).sum::<usize>()
}

#[derive(Default)]
pub struct Pipeline {
    pub steps: Vec<Step>,
    /// The memory of the rows and groups that the steps hold.
    pub bytes: usize,
    /// The bytes that have been processed.
    pub work: usize,
    /// The rows that a limit has dropped since the last grouping, which count as results.
    pub dropped: usize,
}

impl Pipeline {
    /// Runs the steps before the first one that keeps rows. Unless a filter drops the row, returns
    /// the keys by which that step sorts it. Adds the bytes that it has processed to `bytes`.
    pub fn rank(&self, mut row: Row, bytes: &mut usize) -> Result<Option<Vec<SortKey<'static>>>> {
        for step in &self.steps {
            match step {
                Step::Sort(sorting) => return Ok(Some(sort_keys(&sorting.keys, &row.values))),
                _ if !step.is_of_one_row() => break,
                _ if step.run(&mut row, bytes)? => {}
                _ => return Ok(None),
            }
        }
        Ok(Some(Vec::new()))
    }

    /// Passes a row through the steps from `first` on. Returns it unless one of them keeps it.
    pub fn push(&mut self, mut row: Row, first: usize) -> Result<Option<Row>> {
        let (last_group, mut bytes) =
            (self.steps.iter().rposition(|it| matches!(it, Step::Group(..))), 0);
        self.work += row.bytes();
        for (at, step) in self.steps.iter_mut().enumerate().skip(first) {
            let (before, counts) = (bytes, usize::from(Some(at) > last_group));
            let passes = match step {
                Step::Apply(..) | Step::Filter(_) => step.run(&mut row, &mut bytes)?,
                Step::Limit(range, count) => {
                    let passes = range.contains(&std::mem::replace(count, *count + 1));
                    self.dropped += if passes { 0 } else { counts };
                    passes
                }
                Step::Group(grouping, _) => {
                    let (read, gained) = grouping.add(&row.values)?;
                    self.work += read;
                    self.bytes += gained;
                    return check_memory(self.bytes).map(|()| None);
                }
                Step::Fuse(fusion) => {
                    self.bytes += fusion.add(row);
                    return check_memory(self.bytes).map(|()| None);
                }
                Step::Sort(Sorting { keys, rows_max, rows, count }) => {
                    self.bytes += sorted_bytes(keys, &row);
                    *count += 1;
                    rows.insert((sort_keys(keys, &row.values), *count), row);
                    if let Some((_, last)) =
                        (rows.len() > *rows_max).then(|| rows.pop_last()).flatten()
                    {
                        self.bytes -= sorted_bytes(keys, &last);
                        self.dropped += counts;
                    }
                    return check_memory(self.bytes).map(|()| None);
                }
            };
            self.work += size_of::<Step>() + bytes - before;
            if !passes {
                return Ok(None);
            }
        }
        Ok(Some(row))
    }

    /// After the last input, takes a row from the first step that has any. Also returns the step
    /// at which the row continues. A large group needs several calls before it has a row.
    pub fn take(&mut self) -> Option<(Option<Row>, usize)> {
        self.steps.iter_mut().zip(1..).find_map(|(step, next)| match step {
            Step::Sort(sorting) => sorting.rows.pop_first().map(|(_, row)| {
                self.bytes -= sorted_bytes(&sorting.keys, &row);
                (Some(row), next)
            }),
            Step::Fuse(fusion) => fusion.take().map(|row| {
                self.bytes = self.bytes.saturating_sub(row.bytes());
                (Some(row), next)
            }),
            Step::Group(grouping, columns) => grouping.take(*columns).map(|row| (row, next)),
            _ => None,
        })
    }
}
