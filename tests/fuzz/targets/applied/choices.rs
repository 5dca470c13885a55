//! Turns the fuzzer's input into choices.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Each choice takes a byte of the input. After its end they come from a generator that the input
/// seeds, so that a short input makes a whole log too.
pub struct Choices<'a> {
    input: &'a [u8],
    rng: SmallRng,
}

impl<'a> Choices<'a> {
    pub fn new(input: &'a [u8]) -> Choices<'a> {
        Choices { input, rng: SmallRng::seed_from_u64(crc32fast::hash(input).into()) }
    }

    pub fn byte(&mut self) -> u8 {
        self.input.split_off_first().copied().unwrap_or_else(|| self.rng.random())
    }

    /// Returns a number below `end`.
    pub fn below(&mut self, end: usize) -> usize {
        let high = if end > 64 { usize::from(self.byte()) << 8 } else { 0 };
        (high | usize::from(self.byte())) % end
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == count - 1
    }

    pub fn pick<'t, T>(&mut self, items: &'t [T]) -> &'t T {
        &items[self.below(items.len())]
    }

    /// Picks one of the lines of a text.
    pub fn line(&mut self, text: &'static str) -> &'static str {
        text.lines().nth(self.below(text.lines().count())).expect("it was counted").trim()
    }

    /// Picks one of the words of a text.
    pub fn word(&mut self, text: &'static str) -> &'static str {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        words[self.below(words.len())]
    }
}
