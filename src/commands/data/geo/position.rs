//! Positions on the Earth, their distances, and the grid that turns them into scores.
//!
//! Scores and distances are part of the replicated state, so every bit must be the same on all
//! nodes. IEEE 754 defines the results of arithmetic and square roots, and `libm` supplies the
//! other functions. Reordering an expression changes its rounding, and needs a cluster version.

use std::ops::Range;

use libm::{asin, cos, sin};

use crate::command_error::{Checked, CommandError};
use crate::data::string::numbers::NOT_A_FLOAT;
use crate::score;

/// The radius of the sphere that Redis takes the Earth for.
pub(super) const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

/// The bits per coordinate in a score. A double holds both coordinates exactly.
pub(super) const SCORE_PRECISION: u32 = 26;

const LONGITUDE: Axis = Axis { limit: 180.0 };

/// The latitudes of the Web Mercator projection.
const LATITUDE: Axis = Axis { limit: 85.051_128_78 };

/// The degrees from `-limit` to `limit`, divided into `2^precision` intervals.
#[derive(Clone, Copy)]
struct Axis {
    limit: f64,
}

impl Axis {
    /// Returns the interval of a coordinate. As in Redis, `limit` itself is after the last one.
    #[allow(clippy::cast_possible_truncation, reason = "it is at most 2^precision")]
    fn index(self, degrees: f64, precision: u32) -> u32 {
        ((degrees + self.limit) / (2.0 * self.limit) * f64::from(1 << precision)) as u32
    }

    fn interval(self, index: u32, precision: u32) -> Range<f64> {
        let edge = |index| index / f64::from(1 << precision) * (2.0 * self.limit) - self.limit;
        edge(f64::from(index))..edge(f64::from(index) + 1.0)
    }

    fn middle(self, index: u32) -> f64 {
        let Range { start, end } = self.interval(index, SCORE_PRECISION);
        ((start + end) / 2.0).min(self.limit)
    }
}

/// A position in degrees, within the limits of both axes.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Position {
    pub(super) fn parse(longitude: &[u8], latitude: &[u8]) -> Checked<Position> {
        let (longitude, latitude) =
            score::parse(longitude).zip(score::parse(latitude)).ok_or(NOT_A_FLOAT)?;
        if longitude.abs() > LONGITUDE.limit || latitude.abs() > LATITUDE.limit {
            return Err(CommandError::Coordinates(longitude, latitude));
        }
        Ok(Position { longitude, latitude })
    }

    /// Returns the middle of the cell that a score names. `ZADD` can store any score, and each
    /// yields a valid position.
    #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
    pub(super) fn from_score(score: f64) -> Position {
        let hash = score as u64;
        Position {
            longitude: LONGITUDE.middle(even_bits(hash >> 1)),
            latitude: LATITUDE.middle(even_bits(hash)),
        }
    }

    /// Returns the nearest position to a point that may be too close to a pole.
    pub(super) fn clamped(longitude: f64, latitude: f64) -> Position {
        Position { longitude, latitude: latitude.clamp(-LATITUDE.limit, LATITUDE.limit) }
    }

    pub(super) fn score(self) -> f64 {
        self.cell(SCORE_PRECISION).scores().start
    }

    pub(super) fn cell(self, precision: u32) -> Cell {
        let column = LONGITUDE.index(self.longitude, precision);
        Cell { column, row: LATITUDE.index(self.latitude, precision), precision }
    }

    /// Returns the standard geohash, whose latitudes reach the poles. Its last character is always
    /// `0`, because a score has too few bits for it.
    pub(super) fn geohash(self) -> [u8; 11] {
        let row = Axis { limit: 90.0 }.index(self.latitude, SCORE_PRECISION);
        let hash = Cell { row, ..self.cell(SCORE_PRECISION) }.hash();
        std::array::from_fn(|at| {
            let digit = if at < 10 { ((hash >> (47 - 5 * at)) & 31) as usize } else { 0 };
            b"0123456789bcdefghjkmnpqrstuvwxyz"[digit]
        })
    }

    /// Returns the great-circle distance in meters, by the haversine formula.
    pub(super) fn distance(self, other: Position) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let across = sin((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0);
        if across == 0.0 {
            return EARTH_RADIUS_M * (to - from).abs();
        }
        let along = sin((to - from) / 2.0);
        let haversine = along * along + cos(from) * cos(to) * across * across;
        // Rounding can exceed 1 for antipodes.
        2.0 * EARTH_RADIUS_M * asin(haversine.min(1.0).sqrt())
    }
}

/// A cell of the grid with `2^precision` columns and rows. Its positions have adjacent scores.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Cell {
    column: u32,
    row: u32,
    precision: u32,
}

impl Cell {
    /// Returns the cell that is `east` columns and `north` rows away. Both axes wrap around.
    pub(super) fn neighbor(self, east: i32, north: i32) -> Cell {
        let moved = |index: u32, by| match by {
            0 => index,
            _ => index.wrapping_add_signed(by) % (1 << self.precision),
        };
        Cell { column: moved(self.column, east), row: moved(self.row, north), ..self }
    }

    pub(super) fn longitudes(self) -> Range<f64> {
        LONGITUDE.interval(self.column, self.precision)
    }

    pub(super) fn latitudes(self) -> Range<f64> {
        LATITUDE.interval(self.row, self.precision)
    }

    pub(super) fn scores(self) -> Range<f64> {
        let (hash, shift) = (self.hash(), 2 * (SCORE_PRECISION - self.precision));
        (hash << shift) as f64..((hash + 1) << shift) as f64
    }

    /// Interleaves the bits of the column and the row.
    fn hash(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }
}

/// Mask `n` selects every other group of `2^n` bits.
const MASKS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0F0F_0F0F_0F0F_0F0F,
    0x00FF_00FF_00FF_00FF,
    0x0000_FFFF_0000_FFFF,
    0x0000_0000_FFFF_FFFF,
];

/// Moves bit `n` to bit `2n`.
fn spread(bits: u32) -> u64 {
    (0..5).rev().fold(bits.into(), |bits, n| (bits | bits << (1 << n)) & MASKS[n])
}

/// Moves bit `2n` to bit `n`, and drops the odd bits.
#[allow(clippy::cast_possible_truncation, reason = "the last mask has 32 bits")]
fn even_bits(bits: u64) -> u32 {
    (0..5).fold(bits & MASKS[0], |bits, n| (bits | bits >> (1 << n)) & MASKS[n + 1]) as u32
}
