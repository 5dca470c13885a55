//! Loads a snapshot into an empty state in parallel. Each thread fills a range of the store's
//! buckets.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use kvorum_core::state::State;
use kvorum_core::state::consul::Registry;
use kvorum_core::state::database_limits::load_database_limits;
use kvorum_core::state::settings;
use kvorum_core::state::store::tier::{self, Tier, Tiering};
use kvorum_core::state::store::{BucketLoader, HashSecret, LinkedItem, Loaded};
use kvorum_core::{SessionBounds, SnapshotHead};
use kvorum_protocol::{ClusterId, DecodeError, LogIndex};
use kvorum_values::LinkedSegments;

use super::error::SnapshotError;
use super::incremental::{DamagedKeys, Links, Portion};
use super::layout::{CHUNK_HEADER_BYTES, ChunkHeader, Fault, Kind};
use super::reader::{corrupt, read_head};
use super::sequence::{ChunkLocation, Sequence};
use super::{SnapshotInfo, io_error, read_unaligned};
use crate::disk::{Contents, Disk, ReadFile};

/// The minimum encoded size of an item.
const ITEM_BYTES_MIN: u64 = 12;

/// Reads and fully verifies a snapshot, and builds its state on `threads` threads. `secret` seeds
/// the hash table, and `bounds` are the cluster's session limits.
///
/// # Errors
/// The first fault in the file, or a cluster ID other than `cluster` (if given).
pub fn load(
    disk: &dyn Disk,
    info: &SnapshotInfo,
    cluster: Option<ClusterId>,
    threads: usize,
    secret: impl Into<HashSecret>,
    bounds: SessionBounds,
) -> Result<(SnapshotHead, State), SnapshotError> {
    load_with(disk, info, cluster, threads, secret, bounds, LoadOptions::default())
}

/// The options of [`load_with`].
#[derive(Default)]
pub struct LoadOptions<'a> {
    /// Each thread calls this before it reads a chunk or its header.
    pub on_chunk: Option<&'a (dyn Fn() + Sync)>,
    /// Keeps the state within a limit. One thread loads it then, which reads the file only once.
    pub tiering: Option<Tiering>,
    /// Leaves out these keys of an incremental snapshot, and so does not check the state hash.
    pub omitted: Option<&'a DamagedKeys>,
    /// Reads one chunk at a time. Otherwise the whole file is mapped, which is faster, or copied
    /// into memory if the disk is not locked.
    pub reads_chunks: bool,
}

/// Like [`load`], with options.
///
/// # Errors
/// Those of [`load`].
pub fn load_with(
    disk: &dyn Disk,
    info: &SnapshotInfo,
    cluster: Option<ClusterId>,
    threads: usize,
    secret: impl Into<HashSecret>,
    bounds: SessionBounds,
    LoadOptions { on_chunk, tiering, omitted, reads_chunks }: LoadOptions<'_>,
) -> Result<(SnapshotHead, State), SnapshotError> {
    let (name, on_chunk) = (info.name(), on_chunk.unwrap_or(&|| {}));
    let io = |source| io_error(disk, "read", &name, source);
    let is_sequential = tiering.is_some() || info.is_incremental();
    let (mut values, threads) = (None, if is_sequential { 1 } else { threads });
    let (file_bytes, file) = if is_sequential || reads_chunks {
        let file = disk.open_to_read(&name).map_err(io)?;
        if info.is_incremental() {
            let links = Links::read(disk, &name, &*file)?;
            values = Some(
                match tiering.as_ref().filter(|it| it.files.can_link() && omitted.is_none()) {
                    Some(tiering) => Values::Adopted(links.adopt(disk, &name, &tiering.files)?),
                    None => Values::Copied(links.open(disk, &name)?, links.full_bytes),
                },
            );
        }
        (file.bytes().map_err(io)?, File::Open(file.into()))
    } else {
        disk.read(&name).map(|it| (it.len() as u64, File::Whole(it))).map_err(io)?
    };
    let (is_streamed, file, values) = (threads == 1, &file, values.as_ref());
    let source =
        Source { disk, name: &name, file, file_bytes, values, omitted, is_streamed, on_chunk };
    let Outline { head, locations, last } = source.outline(cluster)?;
    if head.end.index != info.index {
        let (found, expected) = (head.end.index, info.index);
        return Err(SnapshotError::OtherIndex { path: disk.path(&name), found, expected });
    }
    let mut state = State::with_metadata(head.metadata, secret, bounds);
    tier::enable(&mut state.store, tiering);
    tier::set_format(&state.store, head.metadata.rules());
    // Advance the clock first, so that expired keys do not reappear.
    state.store.clock.advance(head.end.index, head.end.time);
    source.load_sessions(&head, &locations, &mut state)?;
    source.load_items(&head, &locations, threads, &mut state)?;
    if let Some(Values::Adopted(segments)) = values {
        let foreign = |damage| SnapshotError::Values { path: disk.path(&name), damage };
        segments.verify_origin().map_err(foreign)?;
    }
    if state.hash() != head.state_hash && omitted.is_none() {
        return Err(corrupt(disk, &name, &last, Fault::StateHash));
    }
    if !state.index_etcd() {
        let fault = Fault::Body(DecodeError::Invalid("etcd keyspace"));
        return Err(corrupt(disk, &name, &last, fault));
    }
    state.store.registry = Registry::load(&state.store).ok_or_else(|| {
        let fault = Fault::Body(DecodeError::Invalid("record of Consul's API"));
        corrupt(disk, &name, &last, fault)
    })?;
    load_database_limits(&mut state.store);
    settings::load(&mut state.store);
    state.store.reload_indexes();
    if !state.store.load_record() {
        let fault = Fault::Body(DecodeError::Invalid("record of the shards"));
        return Err(corrupt(disk, &name, &last, fault));
    }
    // This comes last, because loading the record counts as a change of the slots.
    state.store.tombstones.iter_mut().for_each(|it| it.clone_from(&head.tombstones));
    state.store.keep_changes(LogIndex(0));
    Ok((head, state))
}

/// The structure of a file, according to its chunk headers.
struct Outline {
    head: SnapshotHead,
    /// The chunks between the first and the last.
    locations: Vec<ChunkLocation>,
    last: ChunkLocation,
}

enum File {
    Whole(Contents),
    /// A file that may exceed the memory. Not every disk can map it.
    Open(Mutex<Box<dyn ReadFile>>),
}

/// The linked values of an incremental snapshot.
enum Values {
    /// They stay in their files, unread.
    Adopted(LinkedSegments),
    /// They are read, as from a full snapshot of this length.
    Copied(LinkedSegments, u64),
}

struct Source<'a> {
    disk: &'a dyn Disk,
    name: &'a str,
    file: &'a File,
    file_bytes: u64,
    values: Option<&'a Values>,
    omitted: Option<&'a DamagedKeys>,
    /// Whether a single thread reads the file in one pass, so that pages can be released after use.
    is_streamed: bool,
    on_chunk: &'a (dyn Fn() + Sync),
}

/// The chunk at which a thread failed, and the error.
type Stop = (ChunkLocation, SnapshotError);

impl<'a> Source<'a> {
    /// Reads all headers, and the first and the last chunk.
    fn outline(&self, cluster: Option<ClusterId>) -> Result<Outline, SnapshotError> {
        let new = if self.values.is_some() { Sequence::of_key_file } else { Sequence::new };
        let mut sequence = new(self.file_bytes);
        let first = self.next_location(&mut sequence)?;
        let (_, head) = read_head(self.disk, self.name, &first, &self.bytes(&first)?, cluster)?;
        let mut locations = Vec::new();
        while !sequence.has_ended() {
            locations.push(self.next_location(&mut sequence)?);
        }
        let last = locations.pop().expect("a complete sequence has an end chunk");
        let bytes = self.bytes(&last)?;
        let body = self.body(&last, &bytes)?;
        let totals = sequence.check_totals(body, head.keys);
        totals.map_err(|fault| corrupt(self.disk, self.name, &last, fault))?;
        // Validate the key count, because the table is sized from it before any key is read.
        if head.keys > sequence.totals().bytes / ITEM_BYTES_MIN {
            return Err(corrupt(self.disk, self.name, &first, Fault::Count("keys")));
        }
        Ok(Outline { head, locations, last })
    }

    fn next_location(&self, sequence: &mut Sequence) -> Result<ChunkLocation, SnapshotError> {
        let (chunk, offset) = (sequence.chunk(), sequence.offset());
        let fault = |fault| match fault {
            Fault::NoChunk | Fault::Cut if offset == 0 => {
                SnapshotError::NotSnapshot { path: self.disk.path(self.name) }
            }
            fault => {
                let path = self.disk.path(self.name);
                SnapshotError::Corrupt { path, chunk, offset, fault }
            }
        };
        sequence.expect_header().map_err(fault)?;
        let header = self.read(offset, CHUNK_HEADER_BYTES)?;
        sequence.next(header.first_chunk().expect("the header is complete")).map_err(fault)
    }

    /// All bytes of a chunk.
    fn bytes(&self, location: &ChunkLocation) -> Result<Cow<'a, [u8]>, SnapshotError> {
        self.read(location.offset, location.bytes())
    }

    /// The body of a chunk, checked.
    fn body<'b>(
        &self,
        location: &ChunkLocation,
        bytes: &'b [u8],
    ) -> Result<&'b [u8], SnapshotError> {
        location.body(bytes).map_err(|fault| corrupt(self.disk, self.name, location, fault))
    }

    fn read(&self, offset: u64, len: usize) -> Result<Cow<'a, [u8]>, SnapshotError> {
        (self.on_chunk)();
        let start = usize::try_from(offset).expect("the offset is inside the file");
        let read = match self.file {
            File::Whole(contents) => {
                if self.is_streamed {
                    contents.release();
                }
                contents.read_ahead_of(start..start + len).map(|()| contents[start..][..len].into())
            }
            File::Open(file) => {
                read_unaligned(&**file.lock().unwrap_or_else(PoisonError::into_inner), offset, len)
                    .map(Cow::Owned)
            }
        };
        let path = || self.disk.path(self.name);
        read.map_err(|source| SnapshotError::Io { action: "read", path: path(), source })
    }

    fn load_sessions(
        &self,
        head: &SnapshotHead,
        locations: &[ChunkLocation],
        state: &mut State,
    ) -> Result<(), SnapshotError> {
        let mut ids = HashSet::new();
        for location in locations.iter().filter(|location| location.header.kind == Kind::Sessions) {
            let bytes = self.bytes(location)?;
            let loaded =
                location.sessions(self.body(location, &bytes)?, head.end.index, |id, session| {
                    if !ids.insert(id) {
                        return Err(Fault::Duplicate);
                    }
                    state.sessions.load(id, session);
                    Ok(())
                });
            loaded.map_err(|fault| corrupt(self.disk, self.name, location, fault))?;
        }
        Ok(())
    }

    fn load_items(
        &self,
        head: &SnapshotHead,
        locations: &[ChunkLocation],
        threads: usize,
        state: &mut State,
    ) -> Result<(), SnapshotError> {
        let keys = usize::try_from(head.keys).unwrap_or(usize::MAX);
        // The items that must stay in memory may come last, so none stays unless all fit.
        let tiering = Tier::of(&state.store).map(Tier::settings);
        let bytes =
            if let Some(Values::Copied(_, bytes)) = self.values { *bytes } else { self.file_bytes };
        let spills =
            tiering.is_some_and(|it| it.spills_everything || bytes > it.resident_max as u64 / 2);
        let mut loaders = state.store.loaders(threads, keys);
        loaders.iter_mut().for_each(|loader| loader.spills = spills);
        // The first fault stops all threads, since the load has failed.
        let stopped = AtomicBool::new(false);
        let results: Vec<Result<Loaded, Stop>> = thread::scope(|scope| {
            let load = |loader| self.load_buckets(loader, head, locations, &stopped);
            let running: Vec<_> =
                loaders.into_iter().map(|loader| scope.spawn(move || load(loader))).collect();
            let joined = running.into_iter().map(thread::ScopedJoinHandle::join);
            joined
                .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
        let mut first: Option<Stop> = None;
        for result in results {
            match result {
                Ok(loaded) => state.store.take_in(loaded),
                Err(stop) => {
                    let is_first = first.as_ref().is_none_or(|(at, _)| stop.0.chunk < at.chunk);
                    first = if is_first { Some(stop) } else { first };
                }
            }
        }
        first.map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Fills one loader's buckets with their items from all chunks.
    fn load_buckets(
        &self,
        mut loader: BucketLoader<'_>,
        head: &SnapshotHead,
        locations: &[ChunkLocation],
        stopped: &AtomicBool,
    ) -> Result<Loaded, Stop> {
        for location in locations {
            if !matches!(location.header.kind, Kind::Items | Kind::Strays | Kind::Linked) {
                continue;
            }
            if stopped.load(Ordering::Relaxed) {
                break;
            }
            let loaded = self.load_chunk(location, &mut loader, head);
            loaded.map_err(|error| {
                stopped.store(true, Ordering::Relaxed);
                (*location, error)
            })?;
        }
        Ok(loader.finish())
    }

    fn load_chunk(
        &self,
        location: &ChunkLocation,
        loader: &mut BucketLoader<'_>,
        head: &SnapshotHead,
    ) -> Result<(), SnapshotError> {
        let bytes = self.bytes(location)?;
        let (mut body, path) = (self.body(location, &bytes)?, self.disk.path(self.name));
        let corrupt = |fault| location.corrupt(&path, fault);
        let mut load = |location: &ChunkLocation, body: &[u8]| {
            location.items(body, head.end.index, |item| {
                loader.insert_own(&item).then_some(()).ok_or(Fault::Duplicate)
            })
        };
        let mut keys = 0;
        match self.values.filter(|_| location.header.kind == Kind::Linked) {
            None => return load(location, body).map_err(corrupt),
            Some(Values::Copied(segments, _)) => {
                while !body.is_empty() {
                    (self.on_chunk)();
                    let mut portion = Portion::take(&mut body).map_err(corrupt)?;
                    keys += portion.keys();
                    self.omitted.inspect(|omitted| portion.omit(omitted));
                    let header = ChunkHeader { items: portion.keys(), ..location.header };
                    let expanded = portion.expand(segments, &path)?;
                    load(&ChunkLocation { header, ..*location }, &expanded).map_err(corrupt)?;
                }
            }
            Some(Values::Adopted(segments)) => {
                while !body.is_empty() {
                    let (LinkedItem { item, link, .. }, rest) =
                        LinkedItem::decode(body).map_err(|it| corrupt(Fault::Body(it)))?;
                    let record = link
                        .map(|link| segments.record(link.place, || link.owner(&item)))
                        .transpose();
                    let record = record
                        .map_err(|damage| SnapshotError::Values { path: path.clone(), damage })?;
                    let is_new = match link.zip(record) {
                        _ if item.version > head.end.index => return Err(corrupt(Fault::TooNew)),
                        Some((link, record)) => loader.insert_linked(&item, link, record),
                        None => loader.insert_own(&item),
                    };
                    is_new.then_some(()).ok_or_else(|| corrupt(Fault::Duplicate))?;
                    keys += u32::from(item.is_key());
                    body = rest;
                }
            }
        }
        (keys == location.header.items).then_some(()).ok_or_else(|| corrupt(Fault::Count("keys")))
    }
}
