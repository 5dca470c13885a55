//! Stores a collection that takes several requests.

use kvorum_migrate::target::{self, Staging};

use crate::pair::Expiry;
use crate::part::{DeferredMetadata, Part};
use kvorum_client::Client;

/// A collection that is being stored. Dropping it before [`Upload::commit`] deletes its parts.
pub(super) struct Upload<'a> {
    upload: target::Upload<'a>,
    metadata: DeferredMetadata,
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
        Upload { upload, metadata: DeferredMetadata::default() }
    }

    /// Stores the next part. Returns an error message on failure.
    pub(super) fn write(&mut self, part: &Part, is_last: bool) -> Result<(), String> {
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
            super::warn(warning);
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
