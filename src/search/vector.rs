//! Vectors and their distances. Sums have a fixed number of lanes, so every CPU computes the same.

use std::ops::{Add, Mul, Sub};

use half::{bf16, f16};
use kvorum_collections::{prefetch, vectorized};

use crate::Result;

/// Enough independent sums to keep the adders of AVX2 and NEON busy.
const LANES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    Float16,
    Bfloat16,
    Float32,
    Float64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    Cosine,
    L2,
    Ip,
}

/// The form of a field's vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub element: Element,
    pub dimensions: usize,
    pub metric: Metric,
}

/// For the cosine, it has the length 1.
#[derive(Clone, Debug)]
pub enum Vector {
    Single(Box<[f32]>),
    Double(Box<[f64]>),
}

impl Space {
    /// Converts little-endian elements.
    pub fn decode(self, blob: &[u8]) -> Result<Vector> {
        fn convert<const N: usize>(blob: &[u8], one: impl Fn([u8; N]) -> f64) -> Vec<f64> {
            blob.as_chunks().0.iter().copied().map(one).collect()
        }
        type Convert = fn(&[u8]) -> Vec<f64>;
        let (width, convert): (usize, Convert) = match self.element {
            Element::Float16 => (2, |blob| convert(blob, |it| f16::from_le_bytes(it).into())),
            Element::Bfloat16 => (2, |blob| convert(blob, |it| bf16::from_le_bytes(it).into())),
            Element::Float32 => (4, |blob| convert(blob, |it| f32::from_le_bytes(it).into())),
            Element::Float64 => (8, |blob| convert(blob, f64::from_le_bytes)),
        };
        let (found, expected) = (blob.len(), width * self.dimensions);
        if found != expected {
            fail!("vector blob size ({found}) does not match index's expected size ({expected}).");
        }
        self.vector(convert(blob))
    }

    /// Rounds numbers to the type of the elements.
    #[allow(clippy::cast_possible_truncation, reason = "it rounds, and the result is checked")]
    pub fn vector(self, mut numbers: Vec<f64>) -> Result<Vector> {
        if numbers.len() != self.dimensions {
            fail!("Invalid vector length. Expected {}, got {}", self.dimensions, numbers.len());
        }
        for number in &mut numbers {
            *number = match self.element {
                Element::Float16 => f16::from_f64(*number).into(),
                Element::Bfloat16 => bf16::from_f64(*number).into(),
                Element::Float32 => (*number as f32).into(),
                Element::Float64 => *number,
            };
        }
        let length = sum(&numbers, &numbers, |one, other| one * other).sqrt();
        if !length.is_finite() {
            fail!("vector has an element that is NaN or infinite.");
        }
        let divisor = if self.metric == Metric::Cosine && length > 0.0 { length } else { 1.0 };
        let scaled = numbers.iter().map(|number| number / divisor);
        Ok(match self.element {
            Element::Float64 => Vector::Double(scaled.collect()),
            _ => Vector::Single(scaled.map(|number| number as f32).collect()),
        })
    }
}

impl Vector {
    pub fn bytes(&self) -> usize {
        match self {
            Vector::Single(numbers) => size_of_val(&**numbers),
            Vector::Double(numbers) => size_of_val(&**numbers),
        }
    }

    /// Passes its elements to `work`, in single precision.
    #[allow(clippy::cast_possible_truncation, reason = "it rounds")]
    pub fn with_singles<T>(&self, work: impl FnOnce(&[f32]) -> T) -> T {
        match self {
            Vector::Single(numbers) => work(numbers),
            Vector::Double(numbers) => work(&Vec::from_iter(numbers.iter().map(|it| *it as f32))),
        }
    }

    /// Returns the distance to a vector of the same space. That of `L2` is squared.
    pub fn distance(&self, other: &Vector, metric: Metric) -> f64 {
        match (self, other) {
            (Vector::Single(one), Vector::Single(other)) => distance(one, other, metric).into(),
            (Vector::Double(one), Vector::Double(other)) => distance(one, other, metric),
            _ => unreachable!("a field has one type"),
        }
    }
}

pub fn dot(one: &[f32], other: &[f32]) -> f32 {
    sum(one, other, |one, other| one * other)
}

pub fn squared_distance(one: &[f32], other: &[f32]) -> f32 {
    distance(one, other, Metric::L2)
}

trait Real: Copy + From<u8> + Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> {}
impl Real for f32 {}
impl Real for f64 {}

fn distance<T: Real>(one: &[T], other: &[T], metric: Metric) -> T {
    vectorized(
        #[inline(always)]
        || match metric {
            Metric::L2 => sum(one, other, |one, other| (one - other) * (one - other)),
            Metric::Cosine | Metric::Ip => T::from(1) - sum(one, other, |one, other| one * other),
        },
    )
}

#[inline(always)]
fn sum<T: Real>(one: &[T], other: &[T], term: impl Fn(T, T) -> T) -> T {
    /// The next stored vector is usually there, and the hardware does not prefetch across pages.
    const AHEAD_BYTES: usize = 2048;
    let ((ones, one_rest), (others, other_rest)) =
        (one.as_chunks::<LANES>(), other.as_chunks::<LANES>());
    let mut lanes = [T::from(0); LANES];
    for (one, other) in ones.iter().zip(others) {
        for line in (0..size_of_val(one)).step_by(64) {
            prefetch(one.as_ptr().cast::<u8>().wrapping_add(AHEAD_BYTES + line));
        }
        // The loop of an adapter such as `for_each` may not be inlined, and then lacks AVX2.
        for at in 0..LANES {
            lanes[at] = lanes[at] + term(one[at], other[at]);
        }
    }
    let rest = one_rest.iter().zip(other_rest).map(|(one, other)| term(*one, *other));
    lanes.into_iter().chain(rest).fold(T::from(0), T::add)
}
