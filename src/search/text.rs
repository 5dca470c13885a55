//! Divides text into words, and matches words with patterns.

use std::borrow::Cow;

use rust_stemmers::{Algorithm, Stemmer};

use crate::words::{Scanner, unescape};

/// As in Redis, a shorter word of a document has no stem.
pub const STEMMED_BYTES_MIN: usize = 4;

/// A longer word has no stem, and matches no fuzzy term or wildcard.
const WORD_BYTES_MAX: usize = 1024;

/// Converts to lower case. Invalid UTF-8 changes only in its ASCII letters.
pub fn fold(text: &[u8]) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return text.into();
    }
    let lower = |text: &str| String::from_iter(text.chars().flat_map(char::to_lowercase)).into();
    str::from_utf8(text).map_or_else(|_| text.to_ascii_lowercase(), lower).into()
}

/// Returns the words in lower case. As in Redis, a backslash escapes a separator, and line breaks
/// are dropped instead of separating words.
pub fn words(text: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let separates =
        |byte: u8| byte.is_ascii_punctuation() && byte != b'_' || matches!(byte, b' ' | b'\t');
    let mut scanner = Scanner { text, at: 0 };
    let spans = std::iter::from_fn(move || {
        let span = (scanner.at < text.len()).then(|| scanner.span(|byte| !separates(byte)));
        scanner.at += 1;
        span
    });
    let words = spans.map(|span| {
        if !span.iter().any(|byte| *byte == b'\\' || byte.is_ascii_control()) {
            return fold(span);
        }
        let mut word = unescape(&fold(span));
        word.retain(|byte| !byte.is_ascii_control());
        word.into()
    });
    words.filter(|word| !word.is_empty())
}

/// Returns the English stem, if it differs from the word.
pub fn stem(word: &[u8]) -> Option<Vec<u8>> {
    let word = str::from_utf8(word).ok().filter(|word| word.len() <= WORD_BYTES_MAX)?;
    let stem = Stemmer::create(Algorithm::English).stem(word);
    (stem != word).then(|| stem.into_owned().into())
}

/// Matches several words or tags.
#[derive(Clone, Debug)]
pub struct Pattern {
    pub text: Vec<u8>,
    pub form: Form,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Prefix,
    Suffix,
    Infix,
    /// `*` matches any bytes, and `?` one character.
    Wildcard,
    /// Within this Levenshtein distance.
    Fuzzy(usize),
}

impl Pattern {
    /// Returns the start of all matches.
    pub fn prefix(&self) -> &[u8] {
        match self.form {
            Form::Prefix | Form::Fuzzy(0) => &self.text,
            Form::Wildcard => self.text.split(|it| b"*?\\".contains(it)).next().unwrap_or_default(),
            _ => &[],
        }
    }

    /// Estimates the work of `matches`, in units of a simple test.
    pub fn cost(&self, word: &[u8]) -> usize {
        let pairs = self.text.len() * word.len().min(WORD_BYTES_MAX);
        match self.form {
            Form::Wildcard => 2 + pairs / 16,
            Form::Fuzzy(_) => 24 + pairs / 4,
            _ => 1 + word.len() / 64,
        }
    }

    pub fn matches(&self, word: &[u8]) -> bool {
        match self.form {
            Form::Prefix => word.starts_with(&self.text),
            Form::Suffix => word.ends_with(&self.text),
            Form::Infix => memchr::memmem::find(word, &self.text).is_some(),
            _ if word.len() > WORD_BYTES_MAX => false,
            Form::Wildcard => matches_wildcard(&self.text, word),
            Form::Fuzzy(distance) => {
                let [one, other] = [&self.text, word]
                    .map(|it| Vec::from_iter(String::from_utf8_lossy(it).chars()));
                one.len().abs_diff(other.len()) <= distance
                    && strsim::generic_levenshtein(&one, &other) <= distance
            }
        }
    }
}

fn matches_wildcard<'a>(mut pattern: &'a [u8], mut word: &'a [u8]) -> bool {
    let after_first = |text: &'a [u8]| {
        &text[1 + text[1..].iter().take_while(|byte| **byte & 0xc0 == 0x80).count()..]
    };
    // The pattern after the last star, and the part of the word at which it was tried.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        (pattern, word) = match (pattern, word, retry) {
            ([], [], _) => return true,
            ([b'*', rest @ ..], ..) => *retry.insert((rest, word)),
            ([b'?', rest @ ..], [_, ..], _) => (rest, after_first(word)),
            ([b'\\', wanted, rest @ ..], [byte, tail @ ..], _) if wanted == byte => (rest, tail),
            ([wanted, rest @ ..], [byte, tail @ ..], _) if wanted == byte && *byte != b'\\' => {
                (rest, tail)
            }
            (.., Some((rest, tried @ [_, ..]))) => *retry.insert((rest, after_first(tried))),
            _ => return false,
        };
    }
}
