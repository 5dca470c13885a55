//! Builds a stream from untrusted parts.

use super::{
    Activity, ConsumerKey, Fields, GroupKey, Metadata, NAME_BYTES_MAX, Pending, Progress, Stream,
    StreamId,
};
use crate::Invalid;

/// Builds a stream and validates each part. Discard the builder after an error.
#[derive(Debug, Default)]
pub struct StreamBuilder(Stream);

impl StreamBuilder {
    /// Adds the next entry.
    ///
    /// # Errors
    ///
    /// Those of [`Stream::append`].
    pub fn entry<'f>(&mut self, id: StreamId, fields: impl Fields<'f>) -> Result<(), Invalid> {
        self.0.append(id, fields)
    }

    /// Adds a group.
    ///
    /// # Errors
    ///
    /// Fails if the name is taken or too long.
    pub fn group(&mut self, name: &[u8], progress: Progress) -> Result<GroupKey, Invalid> {
        check_name(name, self.0.group(name).is_some())?;
        Ok(self.0.put_group(name, progress))
    }

    /// Adds a consumer to a group of this builder.
    ///
    /// # Errors
    ///
    /// Fails if the name is taken or too long.
    pub fn consumer(
        &mut self,
        group: GroupKey,
        name: &[u8],
        activity: Activity,
    ) -> Result<ConsumerKey, Invalid> {
        check_name(name, self.0.consumer(group, name).is_some())?;
        Ok(self.0.put_consumer(group, name, activity))
    }

    /// Adds a pending entry, in any order.
    ///
    /// # Errors
    ///
    /// Fails if its id is already pending in the group, or if its consumer does not exist.
    pub fn pending(&mut self, pending: Pending) -> Result<(), Invalid> {
        self.0.load_pending(pending)
    }

    /// Returns the stream.
    ///
    /// # Errors
    ///
    /// Those of [`Stream::set_metadata`].
    pub fn finish(mut self, metadata: Metadata) -> Result<Stream, Invalid> {
        self.0.set_metadata(metadata)?;
        Ok(self.0)
    }
}

fn check_name(name: &[u8], is_taken: bool) -> Result<(), Invalid> {
    match is_taken {
        true => Err(Invalid::DUPLICATE),
        false if name.len() > NAME_BYTES_MAX => Err(Invalid::LIMIT),
        false => Ok(()),
    }
}
