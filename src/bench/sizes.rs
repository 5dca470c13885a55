//! Value sizes: a single length, or several weighted lengths.

use std::fmt;
use std::num::NonZeroU16;
use std::str::FromStr;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The longest value that can be asked for.
const VALUE_BYTES_MAX: u32 = 64 << 20;

/// The lengths of values, as on the command line: `100`, or `100:90,10000:9,1000000:1`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueSizes {
    /// At least one.
    sizes: Vec<Size>,
}

/// One length, and how many keys have it, relative to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) bytes: u32,
    pub(crate) weight: NonZeroU16,
}

impl ValueSizes {
    /// All lengths, in the order of the command line.
    pub(crate) fn all(&self) -> &[Size] {
        &self.sizes
    }

    /// Returns the index in [`all`](ValueSizes::all) of this key's value size. It depends only on
    /// the key, so a later run with another seed can still verify stored values.
    #[inline]
    pub(crate) fn index_of(&self, key: u32) -> usize {
        if self.sizes.len() == 1 {
            return 0;
        }
        let random = SmallRng::seed_from_u64(key.into()).random::<u32>();
        let mut rest = (u64::from(random) * self.weights()) >> 32;
        let is_it = |size: &Size| {
            let weight = u64::from(size.weight.get());
            let is_it = rest < weight;
            rest = rest.saturating_sub(weight);
            is_it
        };
        self.sizes.iter().position(is_it).expect("the draw is below the sum of the weights")
    }

    /// The mean length of the values of many keys.
    pub(crate) fn mean(&self) -> u64 {
        let bytes = |size: &Size| u64::from(size.bytes) * u64::from(size.weight.get());
        self.sizes.iter().map(bytes).sum::<u64>() / self.weights()
    }

    fn weights(&self) -> u64 {
        self.sizes.iter().map(|size| u64::from(size.weight.get())).sum()
    }
}

impl FromStr for ValueSizes {
    type Err = String;

    fn from_str(words: &str) -> Result<ValueSizes, String> {
        let sizes = words.split(',').map(size).collect::<Result<_, _>>()?;
        Ok(ValueSizes { sizes })
    }
}

/// A length with its weight, which is 1 where there is none.
fn size(word: &str) -> Result<Size, String> {
    let (bytes, weight) = word.split_once(':').unwrap_or((word, "1"));
    let bytes = bytes.parse().ok().filter(|bytes| *bytes <= VALUE_BYTES_MAX);
    let bytes = bytes.ok_or_else(|| {
        format!("'{word}' does not begin with a length from 0 to {VALUE_BYTES_MAX} bytes")
    })?;
    let weight = weight.parse().map_err(|_| {
        format!("'{word}' does not end with a weight from 1 to {}", NonZeroU16::MAX)
    })?;
    Ok(Size { bytes, weight })
}

impl fmt::Display for ValueSizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [only] = &self.sizes[..] {
            return only.bytes.fmt(f);
        }
        for (at, Size { bytes, weight }) in self.sizes.iter().enumerate() {
            let comma = if at > 0 { "," } else { "" };
            write!(f, "{comma}{bytes}:{weight}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_and_printed_in_one_format() {
        for words in ["100", "0", "100:90,10000:9,1000000:1"] {
            assert_eq!(words.parse::<ValueSizes>().unwrap().to_string(), words);
        }
        assert_eq!("1,2:3".parse::<ValueSizes>().unwrap().to_string(), "1:1,2:3");
        for (words, expected) in [
            ("", "''"),
            ("x", "'x'"),
            ("-1", "'-1'"),
            ("67108865", "from 0 to 67108864 bytes"),
            ("100:90,", "''"),
            ("100:90,7:", "'7:' does not end with a weight"),
            ("100:0", "from 1 to 65535"),
            ("100:1:1", "'100:1:1'"),
        ] {
            let error = words.parse::<ValueSizes>().unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn each_size_has_its_share_of_the_keys() {
        let sizes: ValueSizes = "100:90,10000:9,1000000:1".parse().unwrap();
        let mut counts = [0; 3];
        for key in 0..100_000 {
            counts[sizes.index_of(key)] += 1;
        }
        let [small, middle, large] = counts;
        assert!((89_500..90_500).contains(&small), "{counts:?}");
        assert!((8_700..9_300).contains(&middle), "{counts:?}");
        assert!((900..1_100).contains(&large), "{counts:?}");
        assert_eq!(sizes.mean(), 10_990);
    }
}
