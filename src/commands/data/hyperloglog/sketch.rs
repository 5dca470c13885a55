//! A HyperLogLog as a string value, in Redis's format.
//!
//! | bytes | contents |
//! |---|---|
//! | 0 to 3 | `HYLL` |
//! | 4 | the encoding: 0 for [dense], 1 for [sparse](super::sparse) |
//! | 5 to 7 | unused |
//! | 8 to 15 | Redis's cached estimate, little-endian; stale if its highest bit is set |
//! | from 16 | the registers |
//!
//! Clients can store any string, so every access checks what it reads.

use std::borrow::Cow;

use super::dense::{self, pack, unpack};
use super::registers::{REGISTERS, Registers};
use super::sparse::{self, Place};
use crate::command_error::{Checked, CommandError};

const MAGIC: &[u8] = b"HYLL";
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;

/// The bit in the header's last byte that marks the cached estimate as stale.
const STALE: u8 = 0x80;

/// A sparse value becomes dense rather than grow beyond this size. It is the default of Redis's
/// `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3000;

/// A longer sparse value has more runs than registers.
const VALID_SPARSE_BYTES_MAX: usize = HEADER_BYTES + 2 * REGISTERS;

const NOT_A_SKETCH: CommandError<'static> =
    CommandError::Words("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: CommandError<'static> =
    CommandError::Words("INVALIDOBJ Corrupted HLL object detected");

/// A value with a valid header. It is copied at its first change.
pub(super) struct Sketch<'k>(Cow<'k, [u8]>);

impl<'k> Sketch<'k> {
    pub(super) fn empty() -> Sketch<'k> {
        let mut value = MAGIC.to_vec();
        value.push(SPARSE);
        value.resize(HEADER_BYTES, 0);
        value.extend(sparse::empty());
        Sketch(Cow::Owned(value))
    }

    pub(super) fn parse(value: &'k [u8]) -> Checked<Sketch<'k>> {
        let is_valid = match value.get(ENCODING_AT) {
            Some(&DENSE) => value.len() == DENSE_BYTES,
            Some(&SPARSE) => value.len() >= HEADER_BYTES,
            _ => false,
        };
        (is_valid && value.starts_with(MAGIC)).then(|| Sketch(value.into())).ok_or(NOT_A_SKETCH)
    }

    /// Returns whether the value differs from the stored one, or there is none.
    pub(super) fn is_changed(&self) -> bool {
        matches!(self.0, Cow::Owned(_))
    }

    /// Returns the value to store.
    pub(super) fn into_value(self) -> Vec<u8> {
        let mut value = self.0.into_owned();
        value[HEADER_BYTES - 1] |= STALE;
        value
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_dense(&self) -> bool {
        self.0[ENCODING_AT] == DENSE
    }

    /// Returns the estimate that Redis has cached in the value, unless it is stale.
    pub(super) fn cached_estimate(&self) -> Option<i64> {
        let estimate = i64::from_le_bytes(*self.0[..HEADER_BYTES].last_chunk()?);
        (estimate >= 0).then_some(estimate)
    }

    /// Raises each of `registers` to its rank in this sketch.
    pub(super) fn merge_into(&self, registers: &mut Registers) -> Checked {
        let body = &self.0[HEADER_BYTES..];
        if !self.is_dense() {
            return sparse::merge(body, registers).ok_or(CORRUPT);
        }
        dense::merge(body, registers);
        Ok(())
    }

    /// Raises a register to `rank`, if it is lower.
    pub(super) fn raise(&mut self, index: usize, rank: u8) -> Checked {
        if !self.is_dense() && rank <= sparse::RANK_MAX {
            let place = Place::find(&self.0, HEADER_BYTES, index);
            let place = place.filter(|_| self.len() <= VALID_SPARSE_BYTES_MAX).ok_or(CORRUPT)?;
            if place.rank() >= rank {
                return Ok(());
            }
            if place.growth() <= SPARSE_BYTES_MAX.saturating_sub(self.len()) {
                place.set(self.0.to_mut(), rank);
                return Ok(());
            }
        }
        if !self.is_dense() {
            self.set_dense(&*self.registers()?);
        }
        let mut ranks = unpack(self.0[HEADER_BYTES..].as_chunks().0[index / 4]);
        if ranks[index % 4] < rank {
            ranks[index % 4] = rank;
            self.0.to_mut()[HEADER_BYTES..].as_chunks_mut().0[index / 4] = pack(ranks);
        }
        Ok(())
    }

    pub(super) fn registers(&self) -> Checked<Box<Registers>> {
        let mut registers = Box::new([0; REGISTERS]);
        self.merge_into(&mut registers)?;
        Ok(registers)
    }

    /// Replaces all registers, and changes to the dense encoding.
    pub(super) fn set_dense(&mut self, registers: &Registers) {
        let mut value = vec![0; DENSE_BYTES];
        value[..HEADER_BYTES].copy_from_slice(&self.0[..HEADER_BYTES]);
        value[ENCODING_AT] = DENSE;
        dense::encode(registers, &mut value[HEADER_BYTES..]);
        self.0 = Cow::Owned(value);
    }
}
