//! The scorers, with the formulas of Redis.

use crate::index::{Document, Index};
use crate::{Result, unsupported};

/// The parameters of BM25 in Redis 7.4, which keeps them as `f32`.
const K1: f32 = 1.2;
const B: f32 = 0.5;

/// `B` in Redis 8.
const NEWER_B: f32 = 0.75;

/// The divisor of a score in `BM25STD.TANH`.
const TANH_FACTOR: f64 = 4.0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scorer {
    TfIdf,
    /// `TFIDF.DOCNORM`, which divides by the length of the document.
    TfIdfByLength,
    /// Redis's first `BM25`, which ignores the length of the document.
    Bm25,
    Bm25Std,
    Bm25StdTanh,
    DisMax,
    DocScore,
}

impl Scorer {
    pub fn parse(name: &str) -> Result<Scorer> {
        Ok(match name {
            "TFIDF" => Scorer::TfIdf,
            "TFIDF.DOCNORM" => Scorer::TfIdfByLength,
            "BM25" => Scorer::Bm25,
            "BM25STD" => Scorer::Bm25Std,
            "BM25STD.TANH" => Scorer::Bm25StdTanh,
            "DISMAX" => Scorer::DisMax,
            "DOCSCORE" => Scorer::DocScore,
            other => return unsupported(&format!("the scorer {other}")),
        })
    }

    /// Whether its scores are divided by the distance between the words.
    pub fn counts_distance(self) -> bool {
        matches!(self, Scorer::TfIdf | Scorer::TfIdfByLength | Scorer::Bm25)
    }

    fn is_standard(self) -> bool {
        matches!(self, Scorer::Bm25Std | Scorer::Bm25StdTanh)
    }
}

/// A scorer, and the statistics of the index at the start of a job.
pub struct Scoring {
    pub scorer: Scorer,
    /// Whether the command is `FT.HYBRID`, which only Redis 8 has, and so follows its formulas.
    is_hybrid: bool,
    documents: f64,
    average_length: f64,
}

impl Scoring {
    pub fn new(scorer: Scorer, is_hybrid: bool, index: &Index) -> Scoring {
        let documents = index.count() as f64;
        let average_length = index.length.max(1) as f64 / documents.max(1.0);
        Scoring { scorer, is_hybrid, documents, average_length }
    }

    /// Returns the inverse document frequency of a word or a tag that `count` documents have.
    pub(super) fn rarity(&self, count: u64, is_word: bool) -> f64 {
        let count = count as f64;
        match self.scorer {
            Scorer::DisMax => 1.0,
            scorer if !scorer.is_standard() => {
                (1.0 + (self.documents + 1.0) / count).log2().floor()
            }
            _ if self.is_hybrid && !is_word => 0.0,
            _ => (1.0 + ((self.documents - count).max(0.0) + 0.5) / (count + 0.5)).ln(),
        }
    }

    /// Returns the weight of a term with this frequency.
    #[inline]
    pub(super) fn weight(&self, frequency: f64, document: &Document) -> f64 {
        let b = if self.is_hybrid && self.scorer.is_standard() { NEWER_B } else { B };
        let saturated = |length: f64| {
            frequency / (frequency + f64::from(K1) * (f64::from(1.0 - b) + f64::from(b) * length))
        };
        match self.scorer {
            Scorer::Bm25 => saturated(self.average_length),
            Scorer::Bm25Std | Scorer::Bm25StdTanh => {
                f64::from(K1 + 1.0) * saturated(f64::from(document.length) / self.average_length)
            }
            _ => frequency,
        }
    }

    /// Returns the weight of a range or a circle.
    #[inline]
    pub(super) fn number_weight(&self, document: &Document) -> f64 {
        if self.scorer.is_standard() { 0.0 } else { self.weight(1.0, document) }
    }

    /// Returns the score of a document from the sum over its terms, and the index's `SCORE`.
    #[inline]
    pub(super) fn total(&self, sum: f64, factor: f64, document: &Document) -> f64 {
        match (self.scorer, sum * factor) {
            (Scorer::TfIdf, sum) if self.is_hybrid => {
                sum / f64::from(document.highest_frequency().max(1))
            }
            (Scorer::TfIdf, sum) if sum > 0.0 => sum / f64::from(document.frequency_max),
            (Scorer::TfIdfByLength, sum) => sum / f64::from(document.length.max(1)),
            (Scorer::Bm25StdTanh, sum) => (sum / TANH_FACTOR).tanh(),
            (Scorer::DisMax, _) => sum,
            (Scorer::DocScore, _) => factor,
            (_, sum) => sum,
        }
    }
}
