//! Merges the rows of the two searches of `FT.HYBRID`, and combines their scores.

use std::collections::BTreeMap;

use super::Row;
use crate::value::Value;
use crate::vector::Metric;

#[derive(Clone, Copy)]
pub enum Method {
    /// `RRF`: the sum of the reciprocal ranks, each raised by a constant.
    Ranks { constant: f64 },
    /// `LINEAR`: the weighted sum of the text's score and the vector's similarity.
    Scores { weights: [f64; 2] },
}

/// The columns of a fusion. A row of the text search has `text`, and one of the vector search has
/// its distance in `vector`, which becomes a similarity.
#[derive(Clone, Copy)]
pub struct FusionColumns {
    pub key: usize,
    pub text: usize,
    pub vector: usize,
    pub combined: usize,
}

impl FusionColumns {
    /// Whether a column has one of the scores, which no field of a document may replace.
    pub fn is_score(self, column: usize) -> bool {
        [self.text, self.vector, self.combined].contains(&column)
    }
}

pub struct Fusion {
    method: Method,
    metric: Metric,
    columns: FusionColumns,
    /// The rows of each search so far.
    ranks: [f64; 2],
    rows: BTreeMap<Value<'static>, Row>,
}

impl Fusion {
    pub fn new(method: Method, metric: Metric, columns: FusionColumns) -> Fusion {
        Fusion { method, metric, columns, ranks: [0.0; 2], rows: BTreeMap::new() }
    }

    /// Adds the next row of either search, and returns the memory that it has gained.
    pub(super) fn add(&mut self, row: Row) -> usize {
        let FusionColumns { key, text, vector, combined, .. } = self.columns;
        let (search, column, score) = match (row.values[vector].number(), self.metric) {
            (None, _) => (0, text, row.values[text].number().unwrap_or(0.0)),
            (Some(distance), Metric::L2) => (1, vector, 1.0 / (1.0 + distance)),
            (Some(distance), Metric::Cosine | Metric::Ip) => (1, vector, 1.0 - distance / 2.0),
        };
        self.ranks[search] += 1.0;
        let part = match self.method {
            Method::Ranks { constant } => 1.0 / (constant + self.ranks[search]),
            Method::Scores { weights } => weights[search] * score,
        };
        let mut gained = 0;
        let row = self.rows.entry(row.values[key].clone()).or_insert_with(|| {
            gained = row.bytes();
            row
        });
        row.values[column] = score.into();
        row.values[combined] = (row.values[combined].number().unwrap_or(0.0) + part).into();
        gained
    }

    pub(super) fn take(&mut self) -> Option<Row> {
        self.rows.pop_first().map(|(_, row)| row)
    }
}
