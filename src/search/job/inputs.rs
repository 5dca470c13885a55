//! The input of a grouping, in eight bytes for each match and each of its values.
//!
//! A job needs them once one of its matches has changed, because a group cannot forget a value. A
//! changed document gets another row, and only its last one counts.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use crate::pipeline::Row;
use crate::value::{Float, Value};

/// The memory of a distinct value beyond its own.
const DISTINCT_BYTES: usize = 48;

/// Rows whose equal values are stored once.
#[derive(Default)]
pub(super) struct Inputs {
    /// The values of each row, and then its document. A cell is a [`Float`], or the number of a
    /// distinct value. Only a version is that low, and counts as a distinct value then.
    cells: Vec<u64>,
    numbers: BTreeMap<Value<'static>, u32>,
    /// The count of the cells of each distinct value. The value moves here for the output.
    distinct: Vec<(usize, Value<'static>)>,
    value_bytes: usize,
}

impl Inputs {
    /// Estimates the memory.
    pub fn bytes(&self) -> usize {
        size_of::<u64>() * self.cells.capacity() + self.value_bytes
    }

    /// Adds the row of a document.
    pub fn push(&mut self, id: u32, row: Row) {
        for value in row.values {
            if let Value::Number(Float(bits @ 0x1_0000_0000..)) = value {
                self.cells.push(bits);
                continue;
            }
            let number = *self.numbers.entry(value).or_insert_with_key(|value| {
                self.value_bytes += DISTINCT_BYTES + value.bytes();
                self.distinct.push(Default::default());
                u32::try_from(self.distinct.len() - 1).expect("the memory of a search is limited")
            });
            self.distinct[number as usize].0 += 1;
            self.cells.push(number.into());
        }
        self.cells.push(id.into());
    }

    /// After the last row, takes a step of the output, which may yield a row of this `width`.
    /// Documents that are not in `matches` yield none, and the others are removed from it.
    pub fn pop(&mut self, width: usize, matches: &mut RoaringBitmap) -> Option<Option<Row>> {
        if let Some((value, number)) = self.numbers.pop_first() {
            self.distinct[number as usize].1 = value;
            return Some(None);
        }
        let id = u32::try_from(self.cells.pop()?).expect("a row ends with its document");
        let values = self.cells.drain(self.cells.len() - width..).map(|cell| {
            let Ok(number) = u32::try_from(cell) else { return Value::Number(Float(cell)) };
            let (uses, value) = &mut self.distinct[number as usize];
            *uses -= 1;
            if *uses > 0 {
                return value.clone();
            }
            self.value_bytes -= value.bytes();
            std::mem::take(value)
        });
        let row = Row { values: values.collect(), ..Row::default() };
        Some(matches.remove(id).then_some(row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_row_of_a_match_counts() {
        let (mut inputs, text) =
            (Inputs::default(), |it: &str| Value::from(it.as_bytes().to_vec()));
        let rows = [
            (0, [text("a"), f64::NEG_INFINITY.into()]),
            (1, [text("a"), 1.0.into()]),
            (2, [text("b"), 2.0.into()]),
            (1, [Value::Missing, (-f64::NAN).into()]),
        ];
        for (id, values) in &rows {
            inputs.push(*id, Row { values: values.to_vec(), ..Row::default() });
        }
        let mut matches = RoaringBitmap::from([0, 1]);
        let found = std::iter::from_fn(|| inputs.pop(2, &mut matches)).flatten();
        assert_eq!(Vec::from_iter(found.map(|it| it.values)), [3, 0].map(|at| rows[at].1.clone()));
    }
}
