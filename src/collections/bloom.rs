//! Scalable Bloom filters, with the bits of RedisBloom.
//!
//! A filter is a header and its *layers*, each of which is a header and a bit array. Items go into
//! the last layer. When that is full, a larger one with half its error rate follows. The headers
//! are those of `BF.SCANDUMP`: the fields of [`Header`] and [`Layer`] in order, little-endian.

use std::f64::consts::LN_2;

use kvorum_protocol::limits::{BLOOM_HASHES_MAX, BLOOM_LAYERS_MAX, VALUE_BYTES_MAX};

use crate::Invalid;

/// RedisBloom's value for the square of ln 2, which differs from the exact one in its last bits.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// The options: sizes that are not rounded to a power of two, 64-bit hashes, and a single layer.
const UNROUNDED: u32 = 1;
const WIDE_HASHES: u32 = 4;
const NON_SCALING: u32 = 8;

/// Defines a struct, and its encoding as consecutive little-endian fields.
macro_rules! header {
    ($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $field:ident: $type:ty,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, Default, PartialEq)]
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl $name {
            /// The length of the encoding.
            pub const BYTES: usize = 0 $(+ size_of::<$type>())*;

            /// Removes a header from the front of `bytes`.
            #[inline]
            pub fn take(bytes: &mut &[u8]) -> Option<Self> {
                let mut own = bytes.split_off(..Self::BYTES)?;
                $(let $field = own.split_off(..size_of::<$type>())?.try_into().ok()?;)*
                Some(Self { $($field: <$type>::from_le_bytes($field),)* })
            }

            /// Returns the encoding.
            #[inline]
            pub fn encode(&self) -> [u8; Self::BYTES] {
                let (mut bytes, mut at) = ([0; Self::BYTES], 0);
                for field in [$(&self.$field.to_le_bytes()[..]),*] {
                    bytes[at..at + field.len()].copy_from_slice(field);
                    at += field.len();
                }
                bytes
            }
        }
    };
}

header! {
    /// The header of a filter.
    Header {
        /// The number of items that have set a bit.
        items: u64,
        /// The number of layers.
        layers: u32,
        /// RedisBloom's flags.
        options: u32,
        /// The factor between the capacities of consecutive layers.
        expansion: u32,
    }
}

header! {
    /// The header of a layer.
    Layer {
        /// The length of the bit array.
        bytes: u64,
        /// The number of its bits that are in use.
        bits: u64,
        /// The number of items in this layer.
        items: u64,
        /// The rate of false positives at the capacity.
        error: f64,
        /// Follows from the error rate.
        bits_per_item: f64,
        /// The number of bits that an item sets.
        hashes: u32,
        /// The number of items at which it is full.
        capacity: u64,
        /// The logarithm of `bits` in a filter with rounded sizes, or else 0.
        exponent: u8,
    }
}

impl Header {
    /// Returns the header of a filter with one empty layer.
    pub fn new(expansion: u32, scales: bool) -> Header {
        let options = UNROUNDED | WIDE_HASHES | if scales { 0 } else { NON_SCALING };
        Header { items: 0, layers: 1, options, expansion }
    }

    /// Whether it can get further layers.
    pub fn scales(&self) -> bool {
        self.options & NON_SCALING == 0
    }
}

impl Layer {
    /// Returns an empty layer, or `None` if it exceeds a limit.
    #[allow(clippy::cast_possible_truncation, reason = "the casts saturate, and are checked")]
    pub fn new(capacity: u64, error: f64) -> Option<Layer> {
        // The logarithm of the C library can differ between nodes.
        let bits_per_item = -libm::log(error) / LN_2_SQUARED;
        let bits =
            ((capacity as f64 * bits_per_item) as u64).max(1).checked_next_multiple_of(64)?;
        let (hashes, bytes) = ((LN_2 * bits_per_item).ceil() as u32, bits / 8);
        Some(Layer { bytes, bits, items: 0, error, bits_per_item, hashes, capacity, exponent: 0 })
            .filter(Layer::is_valid)
    }

    fn is_valid(&self) -> bool {
        self.bytes <= VALUE_BYTES_MAX as u64
            && (1..=8 * self.bytes).contains(&self.bits)
            && (1..=BLOOM_HASHES_MAX).contains(&self.hashes)
            && (self.exponent == 0 || 1_u64.checked_shl(self.exponent.into()) == Some(self.bits))
            && self.capacity > 0
            && self.error > 0.0
            && self.error < 1.0
    }

    /// Returns the length of the bit array.
    #[inline]
    pub fn array_bytes(&self) -> usize {
        usize::try_from(self.bytes).unwrap_or(usize::MAX)
    }

    /// Returns the offset and the mask of each bit for an item with these two hashes.
    #[inline]
    pub fn places(self, [first, step]: [u64; 2]) -> impl Iterator<Item = (usize, u8)> {
        (0..u64::from(self.hashes)).map(move |number| {
            let bit = first.wrapping_add(step.wrapping_mul(number)) % self.bits;
            (usize::try_from(bit / 8).expect("a layer is in memory"), 1 << (bit % 8))
        })
    }
}

/// The bytes of a filter, which come from [`Bloom::empty`] or have passed [`crate::check_packed`].
#[derive(Clone, Copy, Debug)]
pub struct Bloom<'a>(pub &'a [u8]);

impl<'a> Bloom<'a> {
    /// Returns a filter with these headers, and no bit set.
    ///
    /// # Errors
    /// The headers are invalid or exceed a limit. Nothing is allocated then.
    pub fn empty(header: Header, layers: &[Layer]) -> Result<Vec<u8>, Invalid> {
        let mut bytes = Vec::with_capacity(checked_len(header, layers.iter().copied())?);
        bytes.extend(header.encode());
        for layer in layers {
            bytes.extend(layer.encode());
            bytes.resize(bytes.len() + layer.array_bytes(), 0);
        }
        Ok(bytes)
    }

    pub(crate) fn check(self) -> Result<(), Invalid> {
        let len = checked_len(self.header(), self.layers().map(|(layer, _)| layer))?;
        if len == self.0.len() { Ok(()) } else { Err(Invalid::LENGTH) }
    }

    /// Returns the header.
    #[inline]
    pub fn header(mut self) -> Header {
        Header::take(&mut self.0).unwrap_or_default()
    }

    /// Returns each layer with its bit array.
    #[inline]
    pub fn layers(self) -> impl Iterator<Item = (Layer, &'a [u8])> {
        let mut rest = self.0.get(Header::BYTES..).unwrap_or_default();
        std::iter::from_fn(move || {
            let layer = Layer::take(&mut rest)?;
            Some((layer, rest.split_off(..layer.array_bytes())?))
        })
    }

    /// Whether an item with these hashes may have been added.
    #[inline]
    pub fn contains(self, hashes: [u64; 2]) -> bool {
        self.layers()
            .any(|(layer, bits)| layer.places(hashes).all(|(at, mask)| bits[at] & mask != 0))
    }

    /// Returns the layers that can follow the `last` one, until the filter would exceed a limit.
    pub fn next_layers(self, mut last: Layer) -> impl Iterator<Item = Layer> + use<> {
        let (Header { expansion, layers, .. }, mut len) = (self.header(), self.0.len());
        (layers..BLOOM_LAYERS_MAX).map_while(move |_| {
            last = Layer::new(last.capacity.checked_mul(expansion.into())?, last.error / 2.0)?;
            len += Layer::BYTES + last.array_bytes();
            (len <= VALUE_BYTES_MAX).then_some(last)
        })
    }
}

/// Validates the headers of a filter, and returns its length.
fn checked_len(header: Header, layers: impl Iterator<Item = Layer>) -> Result<usize, Invalid> {
    let (mut len, mut count) = (Header::BYTES, 0);
    for layer in layers {
        len = layer.array_bytes().saturating_add(len + Layer::BYTES);
        count += 1;
        if len > VALUE_BYTES_MAX || count > BLOOM_LAYERS_MAX || !layer.is_valid() {
            return Err(Invalid::LIMIT);
        }
    }
    let is_valid = count > 0 && count == header.layers && header.options & WIDE_HASHES != 0;
    if is_valid { Ok(len) } else { Err(Invalid::FLAG) }
}
