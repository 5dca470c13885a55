//! Joins the lines of a collection in an import, and checks that none is missing.

use kvorum_client::Client;
use kvorum_collections::Kind;
use kvorum_formats::json::{Content, DeferredMetadata, EntryIds, Expiry, Pair, Part};

use super::{Import, ImportError};
use crate::target::{self, Staging};
use crate::{Notify, unix_time_ms};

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

impl Held {
    fn has_key_expired(&self) -> bool {
        self.expiry.is_some_and(|it| it.has_passed(unix_time_ms()))
    }

    /// Returns whether storing the part could only delete an existing key.
    fn has_expired(&self) -> bool {
        self.has_key_expired() || self.part.has_expired(unix_time_ms())
    }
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
        let has_expired = open.held.has_expired();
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
        if has_expired {
            return Ok(upload);
        }
        upload.has_live_part = true;
        upload.orphans += part.count_orphans(&mut upload.entry_ids);
        if !self.is_dry_run {
            upload.write(&part, is_last, self.notify).map_err(|what| self.stop_at(line, what))?;
        }
        Ok(upload)
    }

    /// Completes a collection that has no further lines.
    pub(super) fn close(&mut self, open: Open<'a>) -> Result<(), ImportError> {
        let Held { line, ref part, expiry, .. } = open.held;
        if let Some(total) = part.total.filter(|total| part.end() < *total) {
            let what = format!("the collection ends after {} of {total} elements", part.end());
            return self.cut_off(Some(line), &what);
        }
        let has_live_part = open.upload.as_ref().is_some_and(|it| it.has_live_part);
        if open.held.has_key_expired() || !has_live_part && open.held.has_expired() {
            self.rest.expired += 1;
            return Ok(());
        }
        // One transaction suffices for one part, unless its commands can fail, as a stream's can.
        if open.upload.is_none() && part.kind() != Kind::Stream {
            let Held { database, key, part, .. } = open.held;
            return self
                .send(line, Pair { database, key, value: Content::Collection(part), expiry });
        }
        let upload = self.upload(open, true)?;
        let orphans = upload.orphans;
        let is_stored =
            self.is_dry_run || upload.commit(expiry).map_err(|what| self.stop_at(line, what))?;
        self.rest.lost_pending += if is_stored { orphans } else { 0 };
        self.count_one(is_stored);
        Ok(())
    }
}

/// A collection that is being stored. Dropping it before [`Upload::commit`] deletes its parts.
pub(super) struct Upload<'a> {
    upload: target::Upload<'a>,
    metadata: DeferredMetadata,
    /// Whether a part had not expired.
    has_live_part: bool,
    entry_ids: EntryIds,
    /// The number of pending entries without an entry.
    orphans: u64,
}

impl<'a> Upload<'a> {
    pub(super) fn new(
        client: &'a Client,
        database: u8,
        key: Vec<u8>,
        is_sharded: bool,
        keeps_existing: bool,
    ) -> Upload<'a> {
        let upload = target::Upload::new(client, database, key, Staging::Unique, is_sharded);
        let upload = upload.keeping_existing(keeps_existing);
        let (metadata, entry_ids) = Default::default();
        Upload { upload, metadata, has_live_part: false, entry_ids, orphans: 0 }
    }

    /// Stores the next part. Returns an error message on failure.
    pub(super) fn write(
        &mut self,
        part: &Part,
        is_last: bool,
        notify: Notify<'_>,
    ) -> Result<(), String> {
        let (is_first, before) = (self.upload.is_new(), self.metadata.clone());
        let written = self.upload.write(part.is_lasting(), &mut |key, mut add| {
            // A part that is refused may be built again, for another key.
            self.metadata = before.clone();
            if is_first {
                part.create(key, &mut add);
            }
            part.commands(key, &mut self.metadata, &mut add);
            if is_last {
                self.metadata.flush(key, &mut add);
            }
        });
        if let Some(warning) = written.map_err(|error| error.to_string())? {
            notify(&warning);
        }
        Ok(())
    }

    /// Gives the collection its name and its expiry time. Returns false if an existing key is
    /// kept instead, and an error message on failure.
    pub(super) fn commit(self, expiry: Option<Expiry>) -> Result<bool, String> {
        let committed = self.upload.commit(|key, mut add| {
            if let Some(expiry) = expiry {
                expiry.set(key, &mut add);
            }
        });
        committed.map_err(|error| error.to_string())
    }
}
