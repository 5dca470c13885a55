//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`: libraries in Redis's RDB format.
//!
//! ```text
//! for each library   u8 245, a string: its code
//! at the end         u16 version of the format, u64 CRC-64 of all before it
//! ```
//!
//! A string is length-prefixed, and may be LZF-compressed.

/// The opcode before each library.
const LIBRARY: u8 = 245;

/// The RDB version of Redis 7.0, which rejects later versions.
const VERSION: u16 = 10;

const FOOT_BYTES: usize = 10;

const WRONG: &str = "ERR DUMP payload version or checksum are wrong";
const CANNOT_READ: &str = "ERR failed loading functions from payload";

/// The code of each library in a dump.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Dump(pub(crate) Vec<Vec<u8>>);

/// Encodes a dump.
pub(crate) fn written(codes: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in codes {
        out.extend_from_slice(&[LIBRARY, 0x80]);
        let length = u32::try_from(code.len()).expect("code is a value");
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&code);
    }
    out.extend_from_slice(&VERSION.to_le_bytes());
    let sum = crc64(&out);
    out.extend_from_slice(&sum.to_le_bytes());
    out
}

impl Dump {
    /// Decodes a dump of this or an earlier version.
    ///
    /// # Errors
    /// Redis's error text for an invalid payload.
    pub(crate) fn read(bytes: &[u8]) -> Result<Dump, &'static str> {
        let body = bytes.len().checked_sub(FOOT_BYTES).ok_or(WRONG)?;
        let (summed, sum) = bytes.split_at(body + 2);
        let version = u16::from_le_bytes([bytes[body], bytes[body + 1]]);
        if version > VERSION || crc64(summed).to_le_bytes() != sum {
            return Err(WRONG);
        }
        let (mut rest, mut codes) = (&bytes[..body], Vec::new());
        while let Some((&kind, after)) = rest.split_first() {
            if kind != LIBRARY {
                return Err("ERR given type is not a function");
            }
            let code;
            (code, rest) = string(after).ok_or(CANNOT_READ)?;
            codes.push(code);
        }
        Ok(Dump(codes))
    }
}

fn string(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    match *bytes.first()? {
        0xc3 => {
            let (packed, rest) = length(&bytes[1..])?;
            let (plain, rest) = length(rest)?;
            let (packed, rest) = rest.split_at_checked(packed)?;
            Some((unpacked(packed, plain)?, rest))
        }
        // An integer-encoded string cannot be code.
        0xc0.. => None,
        _ => {
            let (length, rest) = length(bytes)?;
            let (text, rest) = rest.split_at_checked(length)?;
            Some((text.to_vec(), rest))
        }
    }
}

/// A length in 6, 14, 32 or 64 bits.
fn length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (&first, rest) = bytes.split_first()?;
    match first {
        0..0x40 => Some((first.into(), rest)),
        0x40..0x80 => {
            let (second, rest) = rest.split_first()?;
            Some((usize::from(first & 0x3f) << 8 | usize::from(*second), rest))
        }
        0x80 => {
            let (length, rest) = rest.split_first_chunk()?;
            Some((u32::from_be_bytes(*length) as usize, rest))
        }
        0x81 => {
            let (length, rest) = rest.split_first_chunk()?;
            Some((usize::try_from(u64::from_be_bytes(*length)).ok()?, rest))
        }
        _ => None,
    }
}

/// Decompresses LZF: literal runs and back references.
fn unpacked(mut packed: &[u8], length: usize) -> Option<Vec<u8>> {
    // Do not preallocate: `length` is untrusted.
    let mut out = Vec::new();
    while let Some((&control, rest)) = packed.split_first() {
        let control = usize::from(control);
        if control < 32 {
            let (text, rest) = rest.split_at_checked(control + 1)?;
            out.extend_from_slice(text);
            packed = rest;
        } else {
            let (more, rest) = if control >> 5 == 7 { rest.split_first()? } else { (&0, rest) };
            let (low, rest) = rest.split_first()?;
            let count = (control >> 5) + usize::from(*more) + 2;
            let start = out.len().checked_sub(((control & 31) << 8 | usize::from(*low)) + 1)?;
            // A back reference may overlap its own output.
            (start..start + count).for_each(|at| out.push(out[at]));
            packed = rest;
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}

/// CRC-64 with the polynomial of Jones, as Redis has it.
fn crc64(bytes: &[u8]) -> u64 {
    const TABLE: [u64; 256] = {
        // The polynomial, its lowest bit first.
        const POLYNOMIAL: u64 = 0xad93_d235_94c9_35a9_u64.reverse_bits();
        let (mut table, mut byte) = ([0; 256], 0);
        while byte < 256 {
            let (mut sum, mut bit) = (byte as u64, 0);
            while bit < 8 {
                sum = if sum & 1 == 1 { sum >> 1 ^ POLYNOMIAL } else { sum >> 1 };
                bit += 1;
            }
            table[byte] = sum;
            byte += 1;
        }
        table
    };
    bytes.iter().fold(0, |sum, byte| TABLE[usize::from(sum.to_le_bytes()[0] ^ byte)] ^ sum >> 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_that_of_redis() {
        assert_eq!(crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn a_dump_survives_and_no_part_of_it_passes() {
        let codes = vec![b"#!lua name=a\n".to_vec(), vec![b'x'; 100_000]];
        let bytes = written(codes.clone().into_iter());
        assert_eq!(Dump::read(&bytes), Ok(Dump(codes)));
        for length in (0..200).chain([bytes.len() - 1]) {
            assert!(Dump::read(&bytes[..length]).is_err());
        }
    }

    #[test]
    fn packed_text_is_unpacked() {
        assert_eq!(unpacked(&[2, b'a', b'b', b'c', 0x60, 2], 8).unwrap(), b"abcabcab");
        assert_eq!(unpacked(&[0, b'a', 0xe0, 1, 0], 11).unwrap(), b"aaaaaaaaaaa");
        assert_eq!(unpacked(&[0, b'a', 0x60, 9], 6), None, "before the start");
        assert_eq!(unpacked(&[5, b'a'], 6), None);
    }
}
