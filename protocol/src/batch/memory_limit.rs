//! The memory limit that the leader records in a batch, so that all nodes find the memory full at
//! the same entry.
//!
//! ```text
//! bits 0..2: action, 0 for no limit    bits 2..8: exponent    bits 8..32: mantissa
//! ```

/// The field's offset in the batch header.
pub(super) const OFFSET: usize = 44;

const MANTISSA_BITS: u32 = 24;

/// The policy for a command that needs memory when the data has reached the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// The command is refused.
    Refuse = 1,
    /// Keys with a TTL are evicted first.
    EvictVolatile = 2,
    /// Any keys are evicted first.
    EvictAny = 3,
}

/// The limit for the entries of one batch. The default is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit(pub(super) u32);

impl MemoryLimit {
    /// A limit of `bytes`, rounded down to 24 significant bits.
    #[must_use]
    pub fn new(bytes: u64, when_full: WhenFull) -> MemoryLimit {
        let exponent = (u64::BITS - bytes.leading_zeros()).saturating_sub(MANTISSA_BITS);
        let mantissa = u32::try_from(bytes >> exponent).expect("it has 24 bits");
        MemoryLimit(mantissa << 8 | exponent << 2 | when_full as u32)
    }

    /// Reads the field from an encoded batch.
    #[inline]
    #[must_use]
    pub fn of(batch: &[u8]) -> MemoryLimit {
        let field = batch.get(OFFSET..).and_then(<[u8]>::first_chunk);
        MemoryLimit(field.map_or(0, |field| u32::from_le_bytes(*field)))
    }

    /// Returns the action and the limit in bytes, or `None` without a limit.
    #[inline]
    #[must_use]
    pub fn get(self) -> Option<(WhenFull, u64)> {
        let when_full = match self.0 & 3 {
            0 => return None,
            1 => WhenFull::Refuse,
            2 => WhenFull::EvictVolatile,
            _ => WhenFull::EvictAny,
        };
        Some((when_full, u64::from(self.0 >> 8).saturating_mul(1 << (self.0 >> 2 & 63))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_keeps_24_significant_bits() {
        assert_eq!(MemoryLimit::default().get(), None);
        for when_full in [WhenFull::Refuse, WhenFull::EvictVolatile, WhenFull::EvictAny] {
            for bytes in [0, 1, 2500, (1 << 24) - 1, 1 << 24, (5 << 40) + 12345, u64::MAX] {
                let (action, kept) = MemoryLimit::new(bytes, when_full).get().unwrap();
                assert_eq!(action, when_full);
                assert!(kept <= bytes && bytes - kept <= bytes >> 23, "{bytes}: {kept}");
            }
        }
        assert_eq!(MemoryLimit(u32::MAX).get(), Some((WhenFull::EvictAny, u64::MAX)));
    }
}
