//! Yields documents in the order of the lower bounds of their distances, while those may still be
//! near enough. The job tests each one exactly, so it needs no knowledge of filters.
//!
//! A *round* scans all codes, and keeps the lowest bounds. If these run out, a larger round
//! follows, and after the largest one all remaining documents. The index may change meanwhile,
//! because a job tests the changed documents anyway.

use kvorum_collections::{sum_nibbles, vectorized};
use roaring::RoaringBitmap;

use super::{Block, CHUNK_BLOCKS, Codes, FREE, LANES, ROUNDING, product_factor};
use crate::vector::{Metric, Vector, dot};

/// A bound lies this many standard errors below the estimate. Few neighbors of a `KNN` are as far
/// as the last one, so it needs less than a radius.
const NEIGHBOR_ERRORS: f32 = 1.9;
const RADIUS_ERRORS: f32 = 3.5;

/// The size of the first round beyond the wanted documents, the growth, and the largest size.
const FIRST_ROUND: usize = 256;
const ROUND_FACTOR: usize = 8;
const ROUND_MAX: usize = 32_768;

/// A smaller set of candidates is tested exactly. So is this part of the codes, which is faster.
const EXACT_DOCUMENTS_MAX: u64 = 1000;
const EXACT_PART: u64 = 64;

/// The limits of [`sum_nibbles`].
const ROWS_MAX: usize = 256;
const ENTRY_MAX: f32 = 127.0;

pub struct Shortlist {
    /// The rotated vector of the query.
    point: Vec<f32>,
    errors: f32,
    /// The documents that may match, less those that it has yielded.
    candidates: RoaringBitmap,
    size: usize,
    /// The bounds and the documents of this round; after its scan, in descending order.
    best: Vec<(f32, u32)>,
    /// The other candidates have no lower bound than this.
    cutoff: f32,
    /// The next cluster and block of the scan, until it has ended.
    next: Option<(usize, usize)>,
    estimator: Option<Estimator>,
}

/// The query's offset from a centre, prepared for the blocks of that cluster.
struct Estimator {
    /// For each four dimensions, the quantized product with each combination of signs.
    tables: Vec<[u8; 32]>,
    /// The product is `first` plus `step` times the sum of the entries.
    first: f32,
    step: f32,
    base: f32,
    /// The length of the offset, times the standard errors.
    spread: f32,
}

impl Shortlist {
    /// Whether codes help to find this many of the candidates.
    pub fn suits(codes: &Codes, candidates: u64, wanted: usize) -> bool {
        candidates > EXACT_DOCUMENTS_MAX.max(codes.count as u64 / EXACT_PART)
            && wanted <= ROUND_MAX / ROUND_FACTOR
            && (wanted as u64) < candidates / 4
    }

    /// Its first round is sized for about `wanted` documents.
    pub fn new(
        codes: &Codes,
        vector: &Vector,
        candidates: RoaringBitmap,
        wanted: usize,
        has_radius: bool,
    ) -> Shortlist {
        Shortlist {
            point: vector.with_singles(|it| codes.rotation.apply(it.iter().copied())),
            errors: if has_radius { RADIUS_ERRORS } else { NEIGHBOR_ERRORS },
            candidates,
            size: FIRST_ROUND + ROUND_FACTOR * wanted,
            best: Vec::new(),
            cutoff: f32::INFINITY,
            next: Some((0, 0)),
            estimator: None,
        }
    }

    /// Estimates the memory.
    pub fn bytes(&self) -> usize {
        size_of::<(f32, u32)>() * self.best.capacity() + 2 * size_of_val(&self.point[..])
    }

    /// Adds up to `count` documents that may be within a distance to `found`, or does about `work`
    /// of a scan. Returns the work, or `None` if no further document may be that near.
    pub fn advance(
        &mut self,
        codes: Option<&Codes>,
        distance: f64,
        (found, count): (&mut Vec<u32>, usize),
        work: usize,
    ) -> Option<usize> {
        if self.next.is_some() {
            return Some(self.scan(codes?, work));
        }
        while found.len() < count
            && let Some((_, id)) = self.best.pop_if(|(bound, _)| f64::from(*bound) <= distance)
        {
            found.extend(self.candidates.remove(id).then_some(id));
        }
        if !found.is_empty() {
            found.reverse();
            return Some(1);
        }
        let may_have_more = self.cutoff < f32::INFINITY && f64::from(self.cutoff) <= distance;
        if !self.best.is_empty() || !may_have_more || self.candidates.is_empty() {
            return None;
        }
        if self.size < ROUND_MAX {
            self.size = ROUND_MAX.min(self.size * ROUND_FACTOR);
            self.cutoff = f32::INFINITY;
            self.next = Some((0, 0));
        } else {
            found.extend(self.candidates.iter().take(count));
            self.candidates.remove_smallest(found.len() as u64);
        }
        Some(1)
    }

    /// Returns the work, in units of about 20 ns.
    fn scan(&mut self, codes: &Codes, work_max: usize) -> usize {
        let (mut work, width) = (0, self.point.len() / 8);
        while let Some((at, block)) = self.next.filter(|_| work < work_max) {
            let Some(cluster) = codes.clusters.get(at) else {
                self.trim();
                self.best.sort_unstable_by(|one, other| other.0.total_cmp(&one.0));
                self.next = None;
                return work + self.best.len();
            };
            let chunk = cluster.as_ref().and_then(|it| it.chunks.get(block / CHUNK_BLOCKS));
            let Some((cluster, chunk)) = cluster.as_ref().zip(chunk) else {
                self.next = Some((at + 1, 0));
                self.estimator = None;
                work += 1;
                continue;
            };
            let estimator = self.estimator.take().unwrap_or_else(|| {
                work += 4 * width;
                Estimator::new(&self.point, &cluster.centre, codes.space.metric, self.errors)
            });
            vectorized(
                #[inline(always)]
                || {
                    for (block, rows) in chunk.blocks.iter().zip(chunk.rows.chunks_exact(width)) {
                        let (bounds, mut lanes) = (estimator.bounds(block, rows), 0_u32);
                        for (lane, bound) in bounds.iter().enumerate() {
                            lanes |= u32::from(*bound < self.cutoff) << lane;
                        }
                        if lanes != 0 {
                            work += self.keep(block, &bounds, lanes);
                        }
                    }
                },
            );
            work += 1 + chunk.rows.len() / 8;
            self.next = Some((at, block + CHUNK_BLOCKS));
            self.estimator = Some(estimator);
        }
        work
    }

    /// Returns the work.
    fn keep(&mut self, block: &Block, bounds: &[f32; LANES], mut lanes: u32) -> usize {
        let work = lanes.count_ones() as usize;
        while lanes != 0 {
            let lane = lanes.trailing_zeros() as usize;
            let id = block.documents[lane];
            if id != FREE && self.candidates.contains(id) {
                self.best.push((bounds[lane], id));
            }
            lanes &= lanes - 1;
        }
        if self.best.len() >= 2 * self.size {
            self.trim();
        }
        work
    }

    fn trim(&mut self) {
        if self.best.len() > self.size {
            let order = |one: &(f32, u32), other: &(f32, u32)| one.0.total_cmp(&other.0);
            self.cutoff = self.best.select_nth_unstable_by(self.size, order).1.0;
            self.best.truncate(self.size);
        }
    }
}

impl Estimator {
    #[allow(clippy::cast_possible_truncation, reason = "the entries are scaled to fit")]
    fn new(point: &[f32], centre: &[f32], metric: Metric, errors: f32) -> Estimator {
        let offset = Vec::from_iter(point.iter().zip(centre).map(|(it, centre)| it - centre));
        let magnitude = |four: &[f32; 4]| four.iter().map(|it| it.abs()).sum::<f32>();
        let fours = offset.as_chunks::<4>().0;
        let step = 2.0 * fours.iter().map(magnitude).fold(f32::MIN_POSITIVE, f32::max) / ENTRY_MAX;
        let mut tables = vec![[0; 32]; fours.len() / 2];
        for (table, four) in tables.as_flattened_mut().as_chunks_mut::<16>().0.iter_mut().zip(fours)
        {
            // Each entry counts from the lowest product, and adds 0.5 so that the cast rounds.
            let mut entries = [0.5 + (magnitude(four) - four.iter().sum::<f32>()) / step; 16];
            for signs in 1..16_usize {
                let added = 2.0 * four[signs.trailing_zeros() as usize] / step;
                entries[signs] = entries[signs & (signs - 1)] + added;
            }
            *table = entries.map(|it| (it as u8).min(ENTRY_MAX as u8));
        }
        let squared = dot(&offset, &offset);
        let base = match metric {
            Metric::Ip => 1.0 - dot(point, centre),
            _ => product_factor(metric) * squared / 2.0,
        };
        Estimator {
            tables,
            first: -fours.iter().map(magnitude).sum::<f32>(),
            step,
            base: base - ROUNDING * (1.0 + base.abs()) * f32::from(metric != Metric::L2),
            spread: errors * squared.sqrt(),
        }
    }

    /// Returns the lower bounds. One that cannot be computed is the lowest.
    #[inline(always)]
    fn bounds(&self, block: &Block, rows: &[[u8; LANES]]) -> [f32; LANES] {
        let mut sums = [0.0; LANES];
        for (rows, tables) in rows.chunks(ROWS_MAX).zip(self.tables.chunks(ROWS_MAX)) {
            let part = sum_nibbles(rows, tables);
            for lane in 0..LANES {
                sums[lane] += f32::from(part[lane]);
            }
        }
        for (lane, sum) in sums.iter_mut().enumerate() {
            let product = self.first + self.step * *sum;
            let estimate = self.base + block.base[lane] - block.scale[lane] * product;
            *sum = (estimate - block.error[lane] * self.spread).max(f32::NEG_INFINITY);
        }
        sums
    }
}
