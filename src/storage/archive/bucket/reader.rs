//! Lists the timelines in a bucket, and downloads their objects on demand.

use std::path::PathBuf;
use std::sync::Arc;

use kvorum_bucket::{Address, Bucket, Download};

use super::names::{SegmentName, base_of, path_of, precedes, timeline_of};
use crate::archive::error::ArchiveError;
use crate::archive::inventory::Base;
use crate::archive::point::{Span, Timeline};
use crate::disk::SingleFile;

/// How a reader reaches buckets.
pub trait Buckets: Send + Sync {
    /// Returns a client for an address.
    ///
    /// # Errors
    /// The settings are unusable.
    fn open(&self, address: &Address) -> Result<Bucket, ArchiveError>;

    /// Saves a download in a temporary file, for random access.
    ///
    /// # Errors
    /// The download or the file has failed.
    fn save(&self, address: &Address, download: Download) -> Result<SingleFile, ArchiveError>;
}

/// An object of a timeline.
#[derive(Clone)]
pub(in crate::archive) struct Remote {
    directory: Arc<Directory>,
    name: Box<str>,
    pub bytes: u64,
}

struct Directory {
    buckets: Arc<dyn Buckets>,
    bucket: Bucket,
    address: Address,
    timeline: Timeline,
}

/// The objects of timelines, according to their names.
#[derive(Default)]
pub(in crate::archive) struct Listing {
    pub segments: Vec<(Remote, Span)>,
    pub bases: Vec<(Remote, Base)>,
}

/// Lists an archive, or the directory of one timeline. If two copies of a store have written to a
/// directory at once, its address stands for the longer history, whose writer has stayed there.
pub(in crate::archive) fn find(
    buckets: &Arc<dyn Buckets>,
    address: &Address,
) -> Result<Listing, ArchiveError> {
    let (bucket, mut listing) = (buckets.open(address)?, Listing::default());
    let is_timeline = timeline_of(address.name()).is_some();
    let directories = match is_timeline {
        true => vec![address.clone()],
        false => bucket.directories(address, "")?.iter().map(|name| address.join(name)).collect(),
    };
    for address in directories {
        let Some(timeline) = timeline_of(address.name()) else { continue };
        let objects = bucket.list(&address, "", None, usize::MAX)?;
        let (buckets, bucket) = (Arc::clone(buckets), bucket.clone());
        let directory = Arc::new(Directory { buckets, bucket, address, timeline });
        let mut wanted = None;
        for object in objects {
            let base = base_of(&object, &directory.address, timeline.cluster);
            let span = SegmentName::decode(&object.name).map(|it| it.span);
            let (name, bytes) = (object.name.into(), object.bytes);
            let remote = Remote { directory: Arc::clone(&directory), name, bytes };
            if let Some(span) = span.filter(|it| wanted.is_none_or(|end| precedes(&it.end, &end))) {
                listing.segments.push((remote, span));
                wanted = is_timeline.then_some(span.start);
            } else if let Some(base) = base {
                listing.bases.push((remote, base));
            }
        }
    }
    Ok(listing)
}

impl Remote {
    pub fn timeline(&self) -> Timeline {
        self.directory.timeline
    }

    pub fn path(&self) -> PathBuf {
        path_of(&self.address())
    }

    fn address(&self) -> Address {
        self.directory.address.join(&self.name)
    }

    /// Reads segments in parallel.
    pub fn get_all(objects: &[&Remote]) -> impl Iterator<Item = Result<Vec<u8>, ArchiveError>> {
        let requests = objects.iter().map(|it| (&it.directory.bucket, it.address(), it.bytes));
        Bucket::get_all(requests).into_iter().map(|result| Ok(result?))
    }

    /// Opens a base to read it once, in order.
    pub fn stream(&self) -> Result<SingleFile, ArchiveError> {
        let download = self.directory.bucket.download(&self.address())?;
        Ok(SingleFile::of_stream(self.path(), download.size(), download))
    }

    /// Downloads a base.
    pub fn save(&self) -> Result<SingleFile, ArchiveError> {
        let Directory { buckets, bucket, .. } = &*self.directory;
        buckets.save(&self.address(), bucket.download(&self.address())?)
    }
}
