//! The short codes of an `HNSW` field, from which a query estimates the distances of all vectors.
//!
//! The method is RaBitQ (Gao and Long, SIGMOD 2024). A vector's offset from a *centre* is rotated,
//! and only the signs are kept. With three factors, they give an estimate and its probable error.
//! A [`Shortlist`] orders the documents by the resulting lower bound.
//!
//! The error grows with the offset, so the centre must be near the data. A code is never computed
//! again, because its vector may be on the disk. Instead, a [`Cluster`] with a new centre starts
//! when the recent vectors have moved away from all others, and each vector joins the nearest.

mod rotation;
mod shortlist;

use rotation::Rotation;
pub use shortlist::Shortlist;

use crate::vector::{Metric, Space, Vector, dot, squared_distance};

/// With fewer dimensions, the codes are too coarse, and an exact distance is cheap.
const DIMENSIONS_MIN: usize = 32;

/// The codes that are estimated at once, and the blocks that are allocated together.
const LANES: usize = 32;
const CHUNK_BLOCKS: usize = 32;

/// The mean of this many vectors is compared with the centres.
const WINDOW: u16 = 64;

/// The mean becomes a centre if its offset accounts for this part of the vectors' squared offsets.
const DRIFT_MIN: f32 = 0.2;

/// Each cluster costs a query a few microseconds.
const CLUSTERS_MAX: usize = 64;

/// The part of a term by which a lower bound is lowered for rounding errors.
const ROUNDING: f32 = 1e-5;

/// The document of a free lane.
const FREE: u32 = u32::MAX;

/// The place of a code: its cluster, and its position there.
pub type Place = (u16, u32);

/// The codes of one field.
pub struct Codes {
    space: Space,
    rotation: Rotation,
    /// A cluster keeps its position.
    clusters: Vec<Option<Cluster>>,
    count: usize,
    /// The sums of the recent rotated vectors and of their squared offsets, and their number.
    window: (Vec<f32>, f32, u16),
}

/// The codes with one centre.
#[derive(Default)]
struct Cluster {
    /// Rotated.
    centre: Vec<f32>,
    chunks: Vec<Chunk>,
    free: Vec<u32>,
    end: u32,
}

#[derive(Default)]
struct Chunk {
    blocks: Vec<Block>,
    /// For each block, a row for each byte of a code.
    rows: Vec<[u8; LANES]>,
}

/// The distance of a lane is `base - scale * product`, plus a term of the query. `product` is that
/// of its signs and the query's offset. The standard error is `error` times that offset's length.
struct Block {
    documents: [u32; LANES],
    base: [f32; LANES],
    scale: [f32; LANES],
    error: [f32; LANES],
}

impl Codes {
    /// Whether the vectors of an `HNSW` field have codes.
    pub fn suit(space: Space) -> bool {
        space.dimensions >= DIMENSIONS_MIN
    }

    /// Returns the memory of one code.
    pub fn bytes_each(space: Space) -> usize {
        space.dimensions.div_ceil(8) + size_of::<Block>() / LANES
    }

    pub fn new(space: Space) -> Codes {
        let rotation = Rotation::new(space.dimensions);
        let window = (vec![0.0; rotation.dimensions()], 0.0, 0);
        Codes { space, rotation, clusters: Vec::new(), count: 0, window }
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the memory beyond that of the codes: the centres, the window and the rotation.
    pub fn own_bytes(&self) -> usize {
        (self.clusters.iter().flatten().count() + 5) * size_of_val(&self.window.0[..])
    }

    pub fn insert(&mut self, vector: &Vector, document: u32) -> Place {
        let mut offset = vector.with_singles(|it| self.rotation.apply(it.iter().copied()));
        let at = self.choose_cluster(&offset);
        let cluster = self.clusters[at].as_mut().expect("it has just been chosen");
        offset.iter_mut().zip(&cluster.centre).for_each(|(number, centre)| *number -= centre);
        let factors = factors(&offset, &cluster.centre, self.space.metric);
        self.count += 1;
        let position = cluster.insert(&offset, factors, document);
        (at.try_into().expect("clusters are few"), position)
    }

    pub fn remove(&mut self, (at, position): Place) {
        let slot = &mut self.clusters[usize::from(at)];
        let cluster = slot.as_mut().expect("the code is in use");
        let (chunk, block, lane) = split(position);
        let block = &mut cluster.chunks[chunk].blocks[block];
        block.documents[lane] = FREE;
        block.base[lane] = f32::INFINITY;
        cluster.free.push(position);
        slot.take_if(|it| it.free.len() == it.end as usize);
        self.count -= 1;
    }

    /// Returns the position and the squared distance of the nearest centre.
    fn nearest(&self, point: &[f32]) -> Option<(usize, f32)> {
        let all = self.clusters.iter().enumerate();
        all.filter_map(|(at, it)| Some((at, squared_distance(&it.as_ref()?.centre, point))))
            .min_by(|one, other| one.1.abs().total_cmp(&other.1.abs()))
    }

    /// Returns the cluster for a rotated vector. A new one gets the vector, so none is empty.
    fn choose_cluster(&mut self, point: &[f32]) -> usize {
        let Some((at, squared)) = self.nearest(point) else {
            return self.add_cluster(point.into());
        };
        let (sum, squares, count) = &mut self.window;
        sum.iter_mut().zip(point).for_each(|(sum, number)| *sum += number);
        *squares += squared;
        *count += 1;
        if *count < WINDOW {
            return at;
        }
        let (mut mean, squares, _) =
            std::mem::replace(&mut self.window, (vec![0.0; point.len()], 0.0, 0));
        mean.iter_mut().for_each(|sum| *sum /= f32::from(WINDOW));
        let drift_min = DRIFT_MIN * squares / f32::from(WINDOW);
        let has_drifted = self.nearest(&mean).is_some_and(|it| it.1 > drift_min || it.1.is_nan());
        let has_space = self.clusters.iter().flatten().count() < CLUSTERS_MAX;
        if has_drifted && has_space { self.add_cluster(mean) } else { at }
    }

    fn add_cluster(&mut self, mut centre: Vec<f32>) -> usize {
        if !dot(&centre, &centre).is_finite() {
            centre.fill(0.0);
        }
        let at = self.clusters.iter().position(Option::is_none).unwrap_or(self.clusters.len());
        self.clusters.resize_with(self.clusters.len().max(at + 1), || None);
        self.clusters[at] = Some(Cluster { centre, ..Cluster::default() });
        at
    }
}

/// Returns the chunk, the block and the lane of a position.
fn split(position: u32) -> (usize, usize, usize) {
    let (block, lane) = (position as usize / LANES, position as usize % LANES);
    (block / CHUNK_BLOCKS, block % CHUNK_BLOCKS, lane)
}

/// Returns the factor of the inner product in a distance. The cosine distance of unit vectors is
/// half their squared distance.
fn product_factor(metric: Metric) -> f32 {
    if metric == Metric::L2 { 2.0 } else { 1.0 }
}

/// Returns the factors of a [`Block`]. A vector that overflows them is always rescored.
fn factors(offset: &[f32], centre: &[f32], metric: Metric) -> [f32; 3] {
    let (count, factor) = (offset.len() as f32, product_factor(metric));
    let (squared, magnitudes) =
        (dot(offset, offset), offset.iter().map(|it| it.abs()).sum::<f32>());
    let base = if metric == Metric::Ip { -dot(offset, centre) } else { factor * squared / 2.0 };
    let ratio = if magnitudes > 0.0 { squared / magnitudes } else { 0.0 };
    let error = ((ratio * ratio * count - squared).max(0.0) / (count - 1.0)).sqrt();
    let all = [base - ROUNDING * base.abs(), factor * ratio, factor * error];
    if all.iter().all(|it| it.is_finite()) { all } else { [f32::NEG_INFINITY, 0.0, 0.0] }
}

impl Cluster {
    fn insert(&mut self, offset: &[f32], factors: [f32; 3], document: u32) -> u32 {
        let position = self.free.pop().unwrap_or(self.end);
        self.end = self.end.max(position + 1);
        let ((chunk, at, lane), bytes) = (split(position), offset.as_chunks::<8>().0);
        self.chunks.resize_with(self.chunks.len().max(chunk + 1), Chunk::default);
        let Chunk { blocks, rows } = &mut self.chunks[chunk];
        if at == blocks.len() {
            let (documents, base, zero) = ([FREE; LANES], [f32::INFINITY; LANES], [0.0; LANES]);
            blocks.push(Block { documents, base, scale: zero, error: zero });
            rows.resize(blocks.len() * bytes.len(), [0; LANES]);
        }
        for (row, numbers) in rows[at * bytes.len()..].iter_mut().zip(bytes) {
            row[lane] = numbers.iter().rev().fold(0, |bits, it| bits << 1 | u8::from(*it > 0.0));
        }
        let block = &mut blocks[at];
        block.documents[lane] = document;
        [block.base[lane], block.scale[lane], block.error[lane]] = factors;
        position
    }
}
