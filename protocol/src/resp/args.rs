//! The arguments of one command, as ranges into the input buffer.

use crate::command::Call;

/// The capacity that `trim` retains.
const KEPT_ARGS: usize = 16 << 10;

/// The positions of the last decoded command's arguments. All connections of an event loop can
/// share this scratch space, because it is only read until the next `decode`.
#[derive(Debug, Default)]
pub struct Args {
    /// Start and length of each argument, in `unquoted` or in the decoder's input.
    ranges: Vec<(u32, u32)>,
    /// The concatenated words of an inline command, without their quotes.
    unquoted: Vec<u8>,
    /// Whether the ranges are of `unquoted`.
    inline: bool,
}

impl Args {
    /// Empty scratch space; it grows with the largest command seen since the last
    /// [`trim`](Args::trim).
    #[must_use]
    pub fn new() -> Args {
        Args::default()
    }

    /// The arguments, given the same input that the decoder was given.
    ///
    /// # Panics
    /// When `input` is shorter than what the decoder saw.
    #[inline]
    #[must_use]
    pub fn of<'a>(&'a self, input: &'a [u8]) -> Arguments<'a> {
        let bytes = if self.inline { &self.unquoted } else { input };
        Arguments { bytes, ranges: &self.ranges }
    }

    /// Loads the arguments of a call.
    #[inline(always)]
    pub fn load<'a>(&'a mut self, call: Call<'a>) -> Arguments<'a> {
        self.clear();
        call.ranges().for_each(|(start, length)| self.push(start, length));
        self.of(call.as_bytes())
    }

    /// Clears the arguments and releases the capacity that only large commands need.
    #[inline]
    pub fn trim(&mut self) {
        self.clear();
        self.ranges.shrink_to(KEPT_ARGS);
        self.unquoted.shrink_to(KEPT_ARGS);
    }

    /// Clears the arguments.
    #[inline]
    pub fn clear(&mut self) {
        self.ranges.clear();
        self.unquoted.clear();
        self.inline = false;
    }

    /// Appends a copy of an argument, so that [`of`](Args::of) needs no input.
    ///
    /// # Panics
    /// If the existing arguments refer to an input buffer.
    pub fn add(&mut self, word: &[u8]) {
        assert!(self.inline || self.ranges.is_empty(), "all arguments come from one place");
        self.inline = true;
        self.push_range(self.unquoted.len(), word.len());
        self.unquoted.extend_from_slice(word);
    }

    /// Notes an argument of the input.
    #[inline]
    pub(super) fn push(&mut self, start: usize, length: usize) {
        self.push_range(start, length);
    }

    #[inline]
    fn push_range(&mut self, start: usize, length: usize) {
        self.ranges.push((offset(start), offset(length)));
    }

    /// Adds one word of an inline command, which `write` appends to the given buffer.
    pub(super) fn push_word<E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.inline = true;
        let start = self.unquoted.len();
        write(&mut self.unquoted)?;
        self.push_range(start, self.unquoted.len() - start);
        Ok(())
    }
}

/// `limits.rs` asserts that every request length fits in a `u32`.
#[inline]
fn offset(at: usize) -> u32 {
    u32::try_from(at).expect("requests are bounded far below 4 GiB")
}

/// The arguments of one command, the first being its name.
#[derive(Clone, Copy, Debug)]
pub struct Arguments<'a> {
    bytes: &'a [u8],
    ranges: &'a [(u32, u32)],
}

impl<'a> Arguments<'a> {
    /// Returns the number of arguments, including the name.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Returns whether there are no arguments, not even a name.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The argument at `index`.
    ///
    /// # Panics
    /// When there is none: a command's arity is checked before its arguments are asked for.
    #[inline]
    #[must_use]
    pub fn get(&self, index: usize) -> &'a [u8] {
        self.slice(self.ranges[index])
    }

    /// The arguments from `first` on.
    ///
    /// # Panics
    /// When there are fewer than `first`.
    #[inline]
    pub fn from(&self, first: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let this = *self;
        self.ranges[first..].iter().map(move |range| this.slice(*range))
    }

    /// The arguments from `first` on, as those of a command of their own.
    ///
    /// # Panics
    /// When there are fewer than `first`.
    #[must_use]
    pub fn rest(self, first: usize) -> Arguments<'a> {
        Arguments { ranges: &self.ranges[first..], ..self }
    }

    /// The arguments from `first` on, two by two; one that is left over at the end is not given.
    ///
    /// # Panics
    /// When there are fewer than `first`.
    pub fn pairs_from(
        &self,
        first: usize,
    ) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let this = *self;
        self.ranges[first..]
            .as_chunks()
            .0
            .iter()
            .map(move |[key, value]| (this.slice(*key), this.slice(*value)))
    }

    #[inline(always)]
    fn slice(&self, (start, length): (u32, u32)) -> &'a [u8] {
        &self.bytes[start as usize..][..length as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffer_of_a_large_command_is_freed() {
        let mut args = Args::new();
        (0..1_000_000).for_each(|at| args.push(at, 0));
        args.trim();
        assert!(args.ranges.capacity() <= 2 * KEPT_ARGS && args.of(&[]).is_empty());
    }
}
