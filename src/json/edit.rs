//! Changes a document. All changes are collected first, so that a command fails as a whole.

use std::cmp::Reverse;
use std::ops::Range;

use kvorum_protocol::limits::VALUE_BYTES_MAX;

use crate::value::{Json, Type};
use crate::{Error, Result, Work};

/// Replacements of parts of a document's text. One that lies within another has no effect.
#[derive(Debug)]
pub struct Edits<'a> {
    document: &'a [u8],
    /// A range of the document, and the range of its replacement in `texts`.
    edits: Vec<(Range<usize>, Range<usize>)>,
    texts: Vec<u8>,
}

impl<'a> Edits<'a> {
    /// Starts without any change.
    pub fn new(document: Json<'a>) -> Edits<'a> {
        Edits { document: document.text(), edits: Vec::new(), texts: Vec::new() }
    }

    /// Whether nothing has changed.
    pub fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    /// Returns the place of a slice of the document.
    pub fn range_of(&self, part: &[u8]) -> Range<usize> {
        let start = part.as_ptr().addr() - self.document.as_ptr().addr();
        start..start + part.len()
    }

    /// Replaces a slice of the document, which may be empty, by the concatenation of `texts`.
    ///
    /// # Errors
    /// The new texts exceed the limit of a document.
    pub fn replace(&mut self, part: &[u8], texts: &[&[u8]]) -> Result {
        let start = self.texts.len();
        texts.iter().for_each(|text| self.texts.extend_from_slice(text));
        self.edits.push((self.range_of(part), start..self.texts.len()));
        if self.texts.len() > VALUE_BYTES_MAX { Err(Error::TooLarge) } else { Ok(()) }
    }

    /// Adds characters to a string, elements to an array, or members to an object.
    ///
    /// # Errors
    /// Those of `replace`.
    pub fn append(&mut self, value: Json<'_>, text: &[u8]) -> Result {
        let inner = value.inner();
        let comma: &[u8] = if value.is_container() && !inner.is_empty() { b"," } else { b"" };
        self.replace(&inner[inner.len()..], &[comma, text])
    }

    /// Removes the elements or members from the start of `first` to the end of `last`.
    pub fn remove(&mut self, first: Json<'_>, last: Json<'_>) {
        self.edits.push((self.range_of(first.text()).start..self.range_of(last.text()).end, 0..0));
    }

    /// Returns the new text, and the number of changes that have had an effect.
    ///
    /// # Errors
    /// The text exceeds the limit of a document.
    pub fn finish(mut self) -> Result<(Vec<u8>, usize)> {
        self.edits.sort_by_key(|(old, _)| (old.start, Reverse(old.end)));
        let mut out = Vec::with_capacity(self.document.len() + self.texts.len());
        let (mut copied, mut count) = (0, 0);
        for (old, new) in self.edits {
            let Some(kept) = self.document.get(copied..old.start) else { continue };
            out.extend_from_slice(kept);
            copied = old.end;
            count += 1;
            // A removal takes one comma with it.
            if new.is_empty() && !old.is_empty() && out.pop_if(|byte| *byte == b',').is_none() {
                copied += usize::from(self.document.get(copied) == Some(&b','));
            }
            out.extend_from_slice(&self.texts[new]);
        }
        out.extend_from_slice(&self.document[copied..]);
        if out.len() > VALUE_BYTES_MAX { Err(Error::TooLarge) } else { Ok((out, count)) }
    }
}

/// Appends the result of a merge patch (RFC 7396).
///
/// # Errors
/// The work is used up.
pub fn merge(target: Json<'_>, patch: Json<'_>, work: &mut Work, out: &mut Vec<u8>) -> Result {
    work.spend(target.text().len() + 2 * patch.text().len())?;
    if patch.kind() != Type::Object {
        out.extend_from_slice(patch.text());
        return Ok(());
    }
    let mut changes = patch.by_name(work)?;
    let existing = target.members().take_while(|_| target.kind() == Type::Object);
    let existing = existing.map(|(name, value)| (name, Some(value)));
    out.push(b'{');
    for (name, old) in existing.chain(patch.members().map(|(name, _)| (name, None))) {
        let change = changes.remove(&name);
        let Some(value) = change.or(old).filter(|_| change != Some(Json::NULL)) else { continue };
        out.extend_from_slice(name.text());
        out.push(b':');
        match change {
            Some(_) => merge(old.unwrap_or(Json::NULL), value, work, out)?,
            None => out.extend_from_slice(value.text()),
        }
        out.push(b',');
    }
    out.pop_if(|byte| *byte == b',');
    out.push(b'}');
    Ok(())
}
