//! `HIGHLIGHT` and `SUMMARIZE`, which rewrite the text fields of a result.

use std::cmp::Reverse;
use std::ops::Range;

use hashbrown::HashMap;
use kvorum_protocol::limits::{DOCUMENT_TESTS_MAX, REPLY_BYTES_MAX};

use crate::query::{Mask, Sought};
use crate::schema::{Field, Flag, Schema};
use crate::text::{STEMMED_BYTES_MIN, spelled_words};
use crate::words::{Words, property};
use crate::{Result, check_limit, shown};

/// The cost of stemming a word and recording it.
const DISTINCT_WORD_TESTS: usize = 32;

#[derive(Default)]
pub struct Markup {
    pub sought: Sought,
    highlight: Option<Highlight>,
    summary: Option<Summary>,
}

struct Highlight {
    fields: Mask,
    /// The texts before and after a word.
    tags: [Vec<u8>; 2],
}

struct Summary {
    fields: Mask,
    fragments: usize,
    /// The words of a fragment, with its matches in the middle.
    context: usize,
    separator: Vec<u8>,
}

/// The place of a word in a text, and whether the query seeks it.
type Word = (Range<usize>, bool);

fn fields(words: &mut Words<'_>, schema: &Schema) -> Result<Mask> {
    if !words.takes("FIELDS") {
        return Ok(Mask::MAX);
    }
    words.list("FIELDS")?.0.iter().try_fold(0, |all, name| match schema.field(property(name)) {
        Some(field) => Ok(all | field.mask()),
        None => fail!("No such property `{}`", shown(name)),
    })
}

impl Markup {
    /// Parses the arguments of `HIGHLIGHT`.
    pub fn highlight(&mut self, words: &mut Words<'_>, schema: &Schema) -> Result {
        let fields = fields(words, schema)?;
        let tags = match words.takes("TAGS") {
            true => [words.value("TAGS")?.into(), words.value("TAGS")?.into()],
            false => [b"<b>".into(), b"</b>".into()],
        };
        self.highlight = Some(Highlight { fields, tags });
        Ok(())
    }

    /// Parses the arguments of `SUMMARIZE`.
    pub fn summarize(&mut self, words: &mut Words<'_>, schema: &Schema) -> Result {
        let (fields, separator) = (fields(words, schema)?, b"... ".into());
        let summary = self.summary.insert(Summary { fields, fragments: 3, context: 20, separator });
        loop {
            if words.takes("FRAGS") {
                summary.fragments = words.count("FRAGS")?;
            } else if words.takes("LEN") {
                summary.context = words.count("LEN")?;
            } else if words.takes("SEPARATOR") {
                summary.separator = words.value("SEPARATOR")?.into();
            } else {
                return Ok(());
            }
        }
    }

    /// Returns the new text of a field, if an option applies to it. Adds its tests to `work`.
    pub fn apply(
        &self,
        schema: &Schema,
        field: &Field,
        text: &[u8],
        work: &mut usize,
    ) -> Result<Option<Vec<u8>>> {
        let tags = self.highlight.as_ref().filter(|it| it.fields & field.mask() != 0);
        let summary = self.summary.as_ref().filter(|it| it.fields & field.mask() != 0);
        if tags.is_none() && summary.is_none() {
            return Ok(None);
        }
        // Stemming is slow and the text is marked in one step, so each word is tested once.
        let (mut words, mut is_sought) = (Vec::new(), HashMap::new());
        for (spelling, word) in spelled_words(text) {
            let is_sought = *is_sought.entry(word).or_insert_with_key(|word| {
                let has_stem = !field.has(Flag::NoStem) && word.len() >= STEMMED_BYTES_MIN;
                let stem = || has_stem.then(|| schema.language.stem(word)).flatten();
                *work += DISTINCT_WORD_TESTS;
                self.sought.has(word, stem, field.mask(), work)
            });
            let start = spelling.as_ptr().addr() - text.as_ptr().addr();
            words.push((start..start + spelling.len(), is_sought));
            *work += 2;
            check_limit("tests to highlight or summarize one document", *work, DOCUMENT_TESTS_MAX)?;
        }
        let mut out = Output { text, tags: tags.map(|it| &it.tags), bytes: Vec::new() };
        let Some(summary) = summary else {
            out.put(0..text.len(), &words, false)?;
            return Ok(Some(out.bytes));
        };
        let fragments = summary.choose(&words);
        for words in fragments.iter().map(|range| &words[range.clone()]) {
            out.put(words[0].0.start..words[words.len() - 1].0.end, words, true)?;
            out.bytes.extend(&summary.separator);
        }
        // As in Redis, a text without a match is cut.
        let start = &words[..words.len().min(summary.context.saturating_mul(summary.fragments))];
        if let Some((last, _)) = start.last().filter(|_| fragments.is_empty()) {
            out.put(0..if start.len() < words.len() { last.end } else { text.len() }, start, true)?;
        }
        Ok(Some(out.bytes))
    }
}

impl Summary {
    /// Returns the ranges of words that have the most matches, in the order of the text.
    fn choose(&self, words: &[Word]) -> Vec<Range<usize>> {
        let mut runs: Vec<(Range<usize>, usize)> = Vec::new();
        for at in (0..words.len()).filter(|at| words[*at].1) {
            match runs.last_mut().filter(|(run, _)| at - run.start <= self.context) {
                Some((run, matches)) => {
                    run.end = at + 1;
                    *matches += 1;
                }
                None => runs.push((at..at + 1, 1)),
            }
        }
        runs.sort_by_key(|(_, matches)| Reverse(*matches));
        runs.truncate(self.fragments);
        runs.sort_by_key(|(run, _)| run.start);
        let mut end = 0;
        let widened = runs.iter().enumerate().map(|(at, (run, _))| {
            let limit = runs.get(at + 1).map_or(words.len(), |(next, _)| next.start);
            let side = self.context.saturating_sub(run.len()).div_ceil(2);
            let start = run.start.saturating_sub(side).max(end);
            end = run.end.saturating_add(side).min(limit);
            start..end
        });
        widened.collect()
    }
}

struct Output<'a> {
    text: &'a [u8],
    tags: Option<&'a [Vec<u8>; 2]>,
    bytes: Vec<u8>,
}

impl Output<'_> {
    /// Appends a part of the text that has these words. `is_compact` makes each run of whitespace
    /// one space.
    fn put(&mut self, mut part: Range<usize>, words: &[Word], is_compact: bool) -> Result {
        let copy = |out: &mut Vec<u8>, range: Range<usize>| {
            for run in
                self.text[range].chunk_by(|a, b| a.is_ascii_whitespace() == b.is_ascii_whitespace())
            {
                out.extend_from_slice(if is_compact && run[0].is_ascii_whitespace() {
                    b" "
                } else {
                    run
                });
            }
        };
        if let Some([before, after]) = self.tags {
            for (word, _) in words.iter().filter(|it| it.1) {
                copy(&mut self.bytes, std::mem::replace(&mut part.start, word.end)..word.start);
                self.bytes.extend([before, &self.text[word.clone()], after].concat());
                check_limit("bytes of a highlighted text", self.bytes.len(), REPLY_BYTES_MAX)?;
            }
        }
        copy(&mut self.bytes, part);
        check_limit("bytes of a summary", self.bytes.len(), REPLY_BYTES_MAX)
    }
}
