//! Divides text into words, and matches words with patterns.

use std::borrow::Cow;

use rust_stemmers::{Algorithm, Stemmer};

use crate::words::unescape;
use crate::{Result, shown, unsupported};

/// As in Redis, a shorter word of a document has no stem.
pub const STEMMED_BYTES_MIN: usize = 4;

/// A longer word has no stem, and matches no fuzzy term or wildcard.
const WORD_BYTES_MAX: usize = 1024;

/// Converts to lower case. Invalid UTF-8 changes only in its ASCII letters.
pub fn lower(text: &[u8]) -> Cow<'_, [u8]> {
    lower_with(text, |letter| letter)
}

/// Like [`lower`], and gives the Greek sigma one form, as its capital has. This is for words; tags
/// and sort keys appear in replies, so they keep their spelling.
pub fn fold(text: &[u8]) -> Cow<'_, [u8]> {
    lower_with(text, |letter| if letter == 'ς' { 'σ' } else { letter })
}

fn lower_with(text: &[u8], map: impl Fn(char) -> char) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return text.into();
    }
    let lower =
        |text: &str| String::from_iter(text.chars().flat_map(char::to_lowercase).map(&map)).into();
    str::from_utf8(text).map_or_else(|_| text.to_ascii_lowercase(), lower).into()
}

/// Returns the length of the space, quote, dash or other punctuation beyond ASCII with which a text
/// starts, if any.
#[inline]
fn typographic_separator(text: &[u8]) -> Option<usize> {
    let len = match *text.first()? {
        0xc2 => 2,
        0xe1..=0xe3 | 0xef => 3,
        _ => return None,
    };
    let character = str::from_utf8(text.get(..len)?).ok()?.chars().next()?;
    let is_general = matches!(character, '\u{2010}'..='\u{2027}' | '\u{2030}'..='\u{205e}');
    let is_cjk = matches!(character, '、'..='〃' | '〈'..='】' | '〔'..='〟');
    let is_other = "«»¡¿−！（），．：；？\u{200b}\u{feff}".contains(character);
    (character.is_whitespace() || is_general || is_cjk || is_other).then_some(len)
}

/// Divides a text at typographic separators, and at the bytes that `separates` selects. A backslash
/// escapes either.
#[inline]
pub fn spans(mut text: &[u8], separates: impl Fn(u8) -> bool) -> impl Iterator<Item = &[u8]> {
    let all = std::iter::from_fn(move || {
        text.first()?;
        let mut end = 0;
        let separator_len = loop {
            end += match text[end..] {
                [] => break 0,
                [b'\\', _, ..] => 2,
                [byte, ..] if separates(byte) => break 1,
                [..0x80, ..] => 1,
                _ => match typographic_separator(&text[end..]) {
                    Some(len) => break len,
                    None => 1,
                },
            };
        };
        let span = &text[..end];
        text = &text[end + separator_len..];
        Some(span)
    });
    all.filter(|span| !span.is_empty())
}

/// Returns the words in lower case. As in Redis, other control characters than spaces are dropped.
pub fn words(text: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    spelled_words(text).map(|(_, word)| word)
}

/// Like [`words`], and each follows its part of the text.
#[inline]
pub fn spelled_words(text: &[u8]) -> impl Iterator<Item = (&[u8], Cow<'_, [u8]>)> {
    let separates = |byte: u8| {
        byte.is_ascii_punctuation() && byte != b'_' || matches!(byte, b' ' | b'\t'..=b'\r')
    };
    let words = spans(text, separates).map(|span| {
        if !span.iter().any(|byte| *byte == b'\\' || byte.is_ascii_control()) {
            return (span, fold(span));
        }
        let mut word = unescape(&fold(span));
        word.retain(|byte| !byte.is_ascii_control());
        (span, word.into())
    });
    words.filter(|(_, word)| !word.is_empty())
}

/// A language of the stemmer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Language(Algorithm);

impl Language {
    pub const ENGLISH: Language = Language(Algorithm::English);

    pub fn parse(name: &[u8]) -> Result<Language> {
        use Algorithm::*;
        const ALL: [Algorithm; 18] = [
            Arabic, Danish, Dutch, English, Finnish, French, German, Greek, Hungarian, Italian,
            Norwegian, Portuguese, Romanian, Russian, Spanish, Swedish, Tamil, Turkish,
        ];
        let mut all = ALL.into_iter().map(Language);
        match all.find(|it| it.name().as_bytes().eq_ignore_ascii_case(name)) {
            Some(language) => Ok(language),
            None => unsupported(&format!("the LANGUAGE {}", shown(name))),
        }
    }

    pub fn name(self) -> String {
        format!("{:?}", self.0).to_lowercase()
    }

    /// Returns the stem, if it differs from the word. Some Greek words consist only of endings, and
    /// would all share the empty stem.
    pub fn stem(self, word: &[u8]) -> Option<Vec<u8>> {
        let word = str::from_utf8(word).ok().filter(|word| word.len() <= WORD_BYTES_MAX)?;
        let stem = Stemmer::create(self.0).stem(word);
        (!stem.is_empty() && stem != word).then(|| stem.into_owned().into())
    }
}

/// Matches several words or tags.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: Vec<u8>,
    form: Form,
    /// The characters of a fuzzy term.
    characters: Vec<char>,
}

/// The result of testing a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Match,
    Mismatch,
    /// No later word with the same first bytes matches, unless it continues with the character or
    /// a higher one. Has the number of those bytes.
    DeadEnd(usize, Option<char>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Prefix,
    Suffix,
    Infix,
    /// `*` matches any bytes, and `?` one character.
    Wildcard,
    /// Within this Levenshtein distance, which is at most 3.
    Fuzzy(usize),
}

impl Pattern {
    pub fn new(text: Vec<u8>, form: Form) -> Pattern {
        let characters = match form {
            Form::Fuzzy(_) => String::from_utf8_lossy(&text).chars().collect(),
            _ => Vec::new(),
        };
        Pattern { text, form, characters }
    }

    /// Returns the start of all matches.
    pub fn prefix(&self) -> &[u8] {
        match self.form {
            Form::Prefix | Form::Fuzzy(0) => &self.text,
            Form::Wildcard => self.text.split(|it| b"*?\\".contains(it)).next().unwrap_or_default(),
            _ => &[],
        }
    }

    /// Estimates the work of [`test`](Pattern::test), in units of a simple test.
    pub fn cost(&self, word: &[u8]) -> usize {
        let len = word.len().min(WORD_BYTES_MAX);
        match self.form {
            Form::Wildcard => 2 + self.text.len() * len / 16,
            Form::Fuzzy(_) => 2 + len.min(self.text.len()) / 2,
            _ => 1 + word.len() / 64,
        }
    }

    pub fn test(&self, word: &[u8]) -> Verdict {
        let is_match = match self.form {
            Form::Prefix => word.starts_with(&self.text),
            Form::Suffix => word.ends_with(&self.text),
            Form::Infix => memchr::memmem::find(word, &self.text).is_some(),
            _ if word.len() > WORD_BYTES_MAX => false,
            Form::Wildcard => matches_wildcard(&self.text, word),
            Form::Fuzzy(edits) => match String::from_utf8_lossy(word) {
                // Invalid bytes match this character, but do not have its place in the dictionary.
                Cow::Borrowed(word) if !self.characters.contains(&char::REPLACEMENT_CHARACTER) => {
                    return compare_fuzzy(&self.characters, word, edits);
                }
                word => compare_fuzzy(&self.characters, &word, edits) == Verdict::Match,
            },
        };
        if is_match { Verdict::Match } else { Verdict::Mismatch }
    }
}

/// Computes the Levenshtein distance within the band that `edits` allows. Unlike a library, it
/// stops at the first dead end, which lets a scan of the dictionary skip most words.
fn compare_fuzzy(wanted: &[char], word: &str, edits: usize) -> Verdict {
    const FAR: usize = 4;
    // After `read` characters, `band[at]` is their distance to `wanted[..read + at - edits]`.
    let (mut band, mut read) = ([FAR; 8], 0);
    (0..=edits.min(wanted.len())).for_each(|len| band[edits + len] = len);
    for (offset, character) in word.char_indices() {
        read += 1;
        let (mut before, mut least) = (FAR, FAR);
        for at in 0..=2 * edits {
            band[at] = match (read + at).checked_sub(edits) {
                Some(0) => read,
                Some(len) if len <= wanted.len() => {
                    let replaced = band[at] + usize::from(wanted[len - 1] != character);
                    replaced.min(band[at + 1].min(before) + 1)
                }
                _ => FAR,
            };
            before = band[at];
            least = least.min(band[at]);
        }
        if least > edits {
            // Only a character that the band has compared could have done better.
            let compared = wanted.iter().take(read + edits).skip(read.saturating_sub(edits + 1));
            return Verdict::DeadEnd(offset, compared.copied().filter(|it| *it > character).min());
        }
    }
    match (wanted.len() + edits).checked_sub(read).and_then(|at| band.get(at)) {
        Some(distance) if *distance <= edits => Verdict::Match,
        _ => Verdict::Mismatch,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_and_typographic_marks_separate_words() {
        let text = "A\r\nb “c”—d\u{a0}e’f…«g»、é\u{1}h i\\—j\\";
        let found = Vec::from_iter(words(text.as_bytes())).join(&b' ');
        assert_eq!(String::from_utf8(found).unwrap(), "a b c d e f g éh i\\—j");
    }

    #[test]
    fn a_fuzzy_term_has_the_levenshtein_distance() {
        let word = |number: u32| {
            let digits = std::iter::successors(Some(number), |it| Some(it.checked_sub(1)? / 3));
            String::from_iter(
                digits.filter(|it| *it > 0).map(|it| ['a', 'b', 'é'][it as usize % 3]),
            )
        };
        let all = Vec::from_iter((0..364).map(word));
        for (wanted, edits) in all.iter().step_by(7).flat_map(|it| (0..4).map(move |n| (it, n))) {
            let pattern = Pattern::new(wanted.clone().into(), Form::Fuzzy(edits));
            let is_near = |word: &String| strsim::levenshtein(wanted, word) <= edits;
            let near = Vec::from_iter(all.iter().filter(|it| is_near(it)));
            for word in &all {
                match pattern.test(word.as_bytes()) {
                    Verdict::DeadEnd(len, next) => {
                        let end = format!("{}{}", &word[..len], next.unwrap_or(char::MAX));
                        assert!(!near.iter().any(|it| (word..&end).contains(it)), "{wanted} {word}")
                    }
                    verdict => {
                        assert_eq!(verdict == Verdict::Match, is_near(word), "{wanted} {word}")
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod stemmer_tests {
    use super::Language;

    /// A panic of the stemmer would end every node that indexes the document.
    #[test]
    fn no_stemmer_panics_on_chains_of_endings() {
        const ENDINGS: [(&str, &str); 5] = [
            (
                "danish dutch english finnish french german hungarian italian norwegian portuguese \
                 romanian spanish swedish turkish",
                "a e i o u y s n t r l é ä ö ü ı ă ő ß ç ' en er ing \
                 heid ment ação ssa ler nak lor",
            ),
            ("greek", "α β ρ ε ι ο σ ς θ ά βαρ οντα ετε αμε ιζα ηθ ουν αγαμε εστε ηκα"),
            ("russian", "а е и ё н с ь й ся ая ость вши ейш нн ами"),
            ("arabic", "ا و ف ب ل ك ن ت ة ه أ آ ـ ّ ال لل ها ات ون است ﻻ"),
            ("tamil", "அ எ வ க ம ன ய ் ு ி ை ா கள் ில் ும் க்க ந்த வெ"),
        ];
        for (names, endings) in ENDINGS {
            let endings = Vec::from_iter(endings.split(' '));
            for name in names.split(' ') {
                let (language, mut stems) = (Language::parse(name.as_bytes()).unwrap(), 0);
                for number in 0..5000_u64 {
                    let choices = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
                    let chosen = choices.iter().take(2 + usize::from(choices[7] % 6));
                    let word = String::from_iter(
                        chosen.map(|it| endings[usize::from(*it) % endings.len()]),
                    );
                    stems += usize::from(language.stem(word.as_bytes()).is_some());
                }
                assert!(stems > 100, "{name} has stemmed only {stems} words");
            }
        }
    }
}
