//! LZF decompression.
//!
//! The input is a sequence of runs. The upper three bits of a run's first byte tell them apart:
//!
//! | bytes | run |
//! |---|---|
//! | `000lllll`, then the bytes | `l + 1` literal bytes |
//! | `lllooooo oooooooo` | `l + 2` bytes of the output, from `o + 1` bytes before its end |
//! | `111ooooo llllllll oooooooo` | the same with `l + 9` bytes |

use super::cursor::Cursor;
use super::{Error, Result, ensure};

/// The longest run takes 3 bytes, and yields 264.
const RATIO_MAX: usize = 88;

/// Decompresses a string, which must have exactly `len` bytes.
pub(super) fn decompress(compressed: &[u8], len: usize) -> Result<Vec<u8>> {
    // `len` is only a claim, so the input bounds the allocation.
    let mut out = Vec::with_capacity(len.min(compressed.len().saturating_mul(RATIO_MAX)));
    let mut input = Cursor(compressed);
    while let Ok(first) = input.byte() {
        let (high, low) = (usize::from(first >> 5), usize::from(first & 0x1f));
        if high == 0 {
            out.extend_from_slice(input.take(low + 1)?);
        } else {
            let count = high + 2 + if high == 7 { input.byte()?.into() } else { 0 };
            let distance = (low << 8 | usize::from(input.byte()?)) + 1;
            let start = out.len().checked_sub(distance).ok_or(Error::Malformed)?;
            // A run that overlaps its own output repeats it.
            let end = out.len() + count;
            while out.len() < end {
                out.extend_from_within(start..out.len().min(start + end - out.len()));
            }
        }
        ensure(out.len() <= len)?;
    }
    ensure(out.len() == len)?;
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_may_overlap_but_not_leave_the_output() {
        assert_eq!(decompress(b"\x02abc\x60\x02", 8).unwrap(), b"abcabcab");
        assert_eq!(decompress(b"\x00a\xe0\x01\x00", 11).unwrap(), b"aaaaaaaaaaa");
        for (input, len) in [(&b"\x00a\x60\x09"[..], 6), (b"\x05a", 6), (b"\x00a", 0), (b"", 1)] {
            assert_eq!(decompress(input, len), Err(Error::Malformed));
        }
    }
}
