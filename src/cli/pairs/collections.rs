//! Joins the lines of a collection in an import, and checks that none is missing.

use kvorum_collections::Kind;

use super::json::{Import, ImportError};
use super::upload::Upload;
use crate::pair::{Content, Expiry, Pair};
use crate::part::Part;

/// A collection whose last line may be yet to come.
pub(super) struct Open<'a> {
    /// The latest part, which is stored once it is known whether another one follows.
    held: Held,
    /// The earlier parts, if any.
    upload: Option<Upload<'a>>,
}

/// A part with the other fields of its line.
pub(super) struct Held {
    pub(super) line: u64,
    pub(super) database: u8,
    pub(super) key: Vec<u8>,
    pub(super) part: Part,
    pub(super) expiry: Option<Expiry>,
}

impl Open<'_> {
    /// Returns whether the collection has this key.
    pub(super) fn is_at(&self, database: u8, key: &[u8]) -> bool {
        self.held.database == database && self.held.key == key
    }

    fn is_continued_by(&self, next: &Held) -> bool {
        self.is_at(next.database, &next.key) && self.held.part.is_continued_by(&next.part)
    }
}

impl<'a> Import<'a> {
    /// Stores a line with elements.
    pub(super) fn store_elements(&mut self, next: Held) -> Result<(), ImportError> {
        let Some(offset) = next.part.offset else {
            // A whole collection can come between the lines of another one.
            let open = self.extend(None, next)?;
            return self.close(open);
        };
        let open = match self.open.take() {
            Some(open) if offset > 0 && open.is_continued_by(&next) => Some(open),
            Some(open) if offset == 0 => self.close(open).map(|()| None)?,
            None if offset == 0 => None,
            _ => {
                let what = format!(
                    "offset {offset} does not continue the previous line with an offset; keep the \
                     lines of a collection complete and in order"
                );
                return Err(self.stop_at(next.line, what));
            }
        };
        let open = self.extend(open, next)?;
        if open.held.part.total == Some(open.held.part.end()) {
            return self.close(open);
        }
        self.open = Some(open);
        Ok(())
    }

    /// Adds a line to a collection, or starts one with it.
    fn extend(&mut self, mut open: Option<Open<'a>>, next: Held) -> Result<Open<'a>, ImportError> {
        for part in next.part.split(&next.key) {
            let upload = open.map(|open| self.upload(open, false)).transpose()?;
            open = Some(Open { held: Held { key: next.key.clone(), part, ..next }, upload });
        }
        Ok(open.expect("a line has at least one part"))
    }

    /// Stores the held part.
    fn upload(&mut self, open: Open<'a>, is_last: bool) -> Result<Upload<'a>, ImportError> {
        let Held { line, database, key, part, .. } = open.held;
        let mut upload = match open.upload {
            Some(upload) => upload,
            // An earlier line may have the same key.
            None => {
                self.flush()?;
                Upload::new(
                    self.client,
                    database,
                    key,
                    self.groups.map().is_some(),
                    self.keeps_existing,
                )
            }
        };
        if !self.is_dry_run {
            upload.write(&part, is_last).map_err(|what| self.stop_at(line, what))?;
        }
        Ok(upload)
    }

    /// Completes a collection that has no further lines.
    pub(super) fn close(&mut self, open: Open<'a>) -> Result<(), ImportError> {
        let Held { line, ref part, expiry, .. } = open.held;
        if let Some(total) = part.total.filter(|total| part.end() < *total) {
            let what = format!(
                "the collection ends after {} of {total} elements; the input is cut off, so export \
                 it again",
                part.end()
            );
            return Err(self.stop_at(line, what));
        }
        // One transaction suffices for one part, unless its commands can fail, as a stream's can.
        if open.upload.is_none() && part.kind() != Kind::Stream {
            let Held { database, key, part, .. } = open.held;
            return self
                .send(line, Pair { database, key, value: Content::Collection(part), expiry });
        }
        let is_stored = self.is_dry_run
            || self.upload(open, true)?.commit(expiry).map_err(|what| self.stop_at(line, what))?;
        self.count_one(is_stored);
        Ok(())
    }
}
