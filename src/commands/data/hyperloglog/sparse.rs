//! The sparse encoding of the registers: a sequence of runs with one rank each.
//!
//! | bits | run |
//! |---|---|
//! | `00llllll` | `l + 1` registers of rank 0 |
//! | `01llllll llllllll` | `l + 1` registers of rank 0 |
//! | `1rrrrrll` | `l + 1` registers of rank `r + 1` |

use std::ops::Range;

use super::registers::{REGISTERS, Registers};

/// The highest rank of a run.
pub(super) const RANK_MAX: u8 = 32;

/// The longest run whose rank is not 0.
const RANKED_LEN_MAX: usize = 4;

/// Consecutive registers with the same rank.
#[derive(Clone, Copy)]
struct Run {
    rank: u8,
    len: usize,
}

impl Run {
    /// Returns the run at offset `at` and its size in bytes, unless the input ends first.
    fn decode(runs: &[u8], at: usize) -> Option<(Run, usize)> {
        let first = *runs.get(at)?;
        let low = usize::from(first & 0x3F);
        Some(match first >> 6 {
            0 => (Run { rank: 0, len: low + 1 }, 1),
            1 => (Run { rank: 0, len: (low << 8 | usize::from(*runs.get(at + 1)?)) + 1 }, 2),
            _ => (Run { rank: (first >> 2 & 0x1F) + 1, len: (low & 3) + 1 }, 1),
        })
    }

    /// Returns the run's bytes. An empty run has none.
    fn encode(self) -> impl Iterator<Item = u8> {
        let [low, high, ..] = self.len.saturating_sub(1).to_le_bytes();
        let (bytes, size) = match self {
            Run { len: 0, .. } => ([0, 0], 0),
            Run { rank: 0, len: ..=64 } => ([low, 0], 1),
            Run { rank: 0, .. } => ([0x40 | high, low], 2),
            Run { rank, .. } => ([0x80 | (rank - 1) << 2 | low, 0], 1),
        };
        bytes.into_iter().take(size)
    }
}

/// Raises each register to its rank in `runs`. Returns `None` unless the runs cover exactly all.
pub(super) fn merge(runs: &[u8], registers: &mut Registers) -> Option<()> {
    let (mut at, mut rest) = (0, &mut registers[..]);
    while at < runs.len() {
        let (run, size) = Run::decode(runs, at)?;
        let covered = rest.split_off_mut(..run.len)?;
        if run.rank > 0 {
            covered.iter_mut().for_each(|rank| *rank = run.rank.max(*rank));
        }
        at += size;
    }
    rest.is_empty().then_some(())
}

/// Returns the runs of an empty HyperLogLog.
pub(super) fn empty() -> impl Iterator<Item = u8> {
    Run { rank: 0, len: REGISTERS }.encode()
}

/// A register, and the run that holds it.
pub(super) struct Place {
    run: Run,
    /// The number of registers that precede it in the run.
    before: usize,
    /// The bytes of the run.
    bytes: Range<usize>,
    /// The offset of the previous run, or of this one if it is the first.
    previous: usize,
}

impl Place {
    /// Finds a register in the runs that begin at offset `at`. Returns `None` if they end first.
    pub(super) fn find(value: &[u8], mut at: usize, index: usize) -> Option<Place> {
        let (mut previous, mut before) = (at, index);
        loop {
            let (run, size) = Run::decode(value, at)?;
            if before < run.len {
                return Some(Place { run, before, bytes: at..at + size, previous });
            }
            previous = at;
            at += size;
            before -= run.len;
        }
    }

    pub(super) fn rank(&self) -> u8 {
        self.run.rank
    }

    /// Returns the bytes that [`Place::set`] adds before it joins any runs.
    pub(super) fn growth(&self) -> usize {
        self.split(1).count().saturating_sub(self.bytes.len())
    }

    /// Gives the register a rank from 1 to [`RANK_MAX`].
    pub(super) fn set(self, value: &mut Vec<u8>, rank: u8) {
        value.splice(self.bytes.clone(), self.split(rank));
        // Five steps cover the previous run, the three parts and the next run. Redis takes no more,
        // so more joins would produce other bytes.
        let mut at = self.previous;
        for _ in 0..5 {
            let Some((run, size)) = Run::decode(value, at) else { break };
            let next = Run::decode(value, at + size).filter(|(next, _)| next.rank == run.rank);
            match next.map(|(next, _)| run.len + next.len) {
                Some(len @ ..=RANKED_LEN_MAX) if run.rank > 0 => {
                    value.splice(at..at + 2, Run { len, ..run }.encode());
                }
                _ => at += size,
            }
        }
    }

    /// Returns the bytes of the run, split around the register with its new rank.
    fn split(&self, rank: u8) -> impl Iterator<Item = u8> + use<> {
        let before = Run { len: self.before, ..self.run };
        let after = Run { len: self.run.len - self.before - 1, ..self.run };
        [before, Run { rank, len: 1 }, after].into_iter().flat_map(Run::encode)
    }
}
