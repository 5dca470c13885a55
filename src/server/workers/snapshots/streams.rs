//! Sends converted snapshots to clients: exports, and backups for older releases.
//!
//! A stream belongs to one connection. It waits for a snapshot of at least the state at its start,
//! which makes it a point-in-time view. A thread of its own then converts the file, one part per
//! request, so the reactor only passes finished parts on.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use kvorum_commands::ExportOptions;
use kvorum_core::{Instant, ReplyTo};
use kvorum_protocol::facts::SnapshotFacts;
use kvorum_protocol::limits::{EXPORT_IDLE_MAX, EXPORTS_MAX, SNAPSHOT_CHUNK_BYTES_MAX};
use kvorum_protocol::resp::{Reply, encode_bulk};
use kvorum_protocol::{ErrorCode, LogIndex, Response, SnapshotRead};
use kvorum_storage::disk::Disk;
use kvorum_storage::snapshot::{Downgrade, Export, Extras, SnapshotError, snapshot_name};
use mio::Waker;

use super::EVICTED;
use super::reads::lower_priority;
use crate::threads;

/// The output format of a stream.
#[derive(Clone, Copy, Debug)]
pub enum Format {
    /// JSON lines, read with `EXPORT NEXT`.
    Export { options: ExportOptions, may_read_libraries: bool, may_read_indexes: bool },
    /// A snapshot of this older cluster version, read in order with `SNAPSHOT_READ`.
    Downgrade(u16),
}

/// The reply to a request about a stream.
#[derive(Clone, Debug)]
pub enum StreamReply {
    /// The stream is ready, with the snapshot of this index.
    Begun(LogIndex),
    /// A part of an export, as a RESP bulk string, or its extras.
    Lines(Vec<u8>),
    /// A part of a downgraded snapshot.
    Part {
        /// The snapshot's index.
        index: LogIndex,
        /// The length of the whole file.
        total_bytes: u64,
        /// The part.
        bytes: Vec<u8>,
    },
    /// The export is complete.
    End,
    /// The request failed.
    Failed(ErrorCode, String),
}

impl StreamReply {
    /// Returns the response for the client.
    pub fn response(&self, version: LogIndex) -> Response<'_> {
        match self {
            StreamReply::Begun(index) => Response::Number(index.0),
            StreamReply::Lines(reply) => Response::Reply { version, reply },
            StreamReply::Part { index, total_bytes, bytes } => {
                Response::SnapshotPart { index: *index, total_bytes: *total_bytes, bytes }
            }
            StreamReply::End => Response::Reply { version, reply: b"_\r\n" },
            StreamReply::Failed(code, message) => Response::Error { code: *code, message },
        }
    }
}

/// A request for the next part: the `SNAPSHOT_READ`, or `None` for `EXPORT NEXT`.
type Job = (ReplyTo, Option<SnapshotRead>);
type Done = (ReplyTo, StreamReply);

enum Stream {
    /// The snapshot must cover `applied`.
    AwaitsSnapshot { to: ReplyTo, format: Format, applied: LogIndex },
    /// Dropping `jobs` ends the thread after it has answered them all.
    Running { jobs: Sender<Job>, used_at: Instant, index: LogIndex },
    /// Its snapshot is closed, and the next request fails.
    Evicted,
}

/// The streams of a node, by connection.
pub struct Streams {
    disk: Arc<dyn Disk>,
    waker: Arc<Waker>,
    streams: HashMap<u64, Stream>,
    /// Each thread holds a clone, so the count includes threads whose connection has closed.
    done: Arc<Sender<Done>>,
    results: Receiver<Done>,
    /// Replies that need no thread.
    refusals: Vec<Done>,
}

impl Streams {
    /// Reads from this disk; `waker` interrupts the reactor's poll when there are results.
    pub fn new(disk: Arc<dyn Disk>, waker: Arc<Waker>) -> Streams {
        let (done, results) = channel();
        let (streams, refusals) = (HashMap::new(), Vec::new());
        Streams { disk, waker, streams, done: Arc::new(done), results, refusals }
    }

    /// Begins a stream of at least the state at `applied`. Returns whether it needs a snapshot.
    pub fn begin(&mut self, to: ReplyTo, format: Format, applied: LogIndex) -> bool {
        let is_waiting = |stream: &&Stream| matches!(stream, Stream::AwaitsSnapshot { .. });
        let threads = Arc::strong_count(&self.done) - 1;
        if self.streams.contains_key(&to.connection) {
            self.refuse(to, ErrorCode::BadRequest, "this connection has an export in progress");
        } else if threads + self.streams.values().filter(is_waiting).count() >= EXPORTS_MAX {
            let message = format!("{EXPORTS_MAX} exports are in progress; try again later");
            self.refuse(to, ErrorCode::Busy, &message);
        } else {
            self.streams.insert(to.connection, Stream::AwaitsSnapshot { to, format, applied });
            return true;
        }
        false
    }

    /// Requests the next part of a connection's stream.
    pub fn next(&mut self, to: ReplyTo, read: Option<SnapshotRead>, now: Instant) {
        if let Some(Stream::Evicted) = self.streams.get(&to.connection) {
            self.streams.remove(&to.connection);
            return self.refuse(to, ErrorCode::DiskFull, EVICTED);
        }
        let Some(Stream::Running { jobs, used_at, .. }) = self.streams.get_mut(&to.connection)
        else {
            let minutes = EXPORT_IDLE_MAX.as_secs() / 60;
            let message = format!(
                "this connection has no export, or did not read it for {minutes} minutes; send \
                 EXPORT BEGIN and wait for its reply"
            );
            return self.refuse(to, ErrorCode::BadRequest, &message);
        };
        *used_at = now;
        jobs.send((to, read)).expect("the thread runs until the stream is dropped");
    }

    /// Ends the streams of snapshots before the `newest` one.
    pub fn evict(&mut self, newest: LogIndex) {
        for stream in self.streams.values_mut() {
            if matches!(stream, Stream::Running { index, .. } if *index < newest) {
                log::warn!("{EVICTED}");
                *stream = Stream::Evicted;
            }
        }
    }

    /// Starts the streams whose snapshot is durable, drops those that are finished or abandoned,
    /// and returns the replies that are ready.
    pub fn step(
        &mut self,
        now: Instant,
        snapshots: &SnapshotFacts,
        mut is_connected: impl FnMut(u64) -> bool,
    ) -> Vec<Done> {
        let mut done: Vec<Done> = self.results.try_iter().collect();
        for (to, reply) in &done {
            if matches!(reply, StreamReply::End | StreamReply::Failed(..)) {
                // A late reply of an earlier stream must not drop an unanswered request.
                if matches!(self.streams.get(&to.connection), Some(Stream::Running { .. })) {
                    self.streams.remove(&to.connection);
                }
            }
        }
        for (connection, stream) in std::mem::take(&mut self.streams) {
            let stream = match stream {
                Stream::AwaitsSnapshot { to, format, applied } if applied <= snapshots.index => {
                    self.start(to, format, snapshots.index, now)
                }
                Stream::AwaitsSnapshot { to, .. } if !snapshots.in_progress => {
                    let message =
                        "this node cannot write a snapshot; see its log, or try another node";
                    self.refuse(to, ErrorCode::Busy, message);
                    None
                }
                Stream::Running { used_at, .. } if now.since(used_at) > EXPORT_IDLE_MAX => None,
                Stream::Running { .. } | Stream::Evicted if !is_connected(connection) => None,
                stream => Some(stream),
            };
            self.streams.extend(stream.map(|stream| (connection, stream)));
        }
        done.append(&mut self.refusals);
        done
    }

    fn start(
        &mut self,
        to: ReplyTo,
        format: Format,
        index: LogIndex,
        now: Instant,
    ) -> Option<Stream> {
        let (jobs, received) = channel();
        let (disk, waker) = (Arc::clone(&self.disk), Arc::clone(&self.waker));
        let done = Arc::clone(&self.done);
        let run = move || {
            lower_priority();
            let reply = |to, reply| {
                // The reactor is gone when the process exits.
                let _ = done.send((to, reply));
                if let Err(error) = waker.wake() {
                    log::error!("cannot wake the reactor: {error}");
                }
            };
            let name = snapshot_name(index);
            let mut converter = Converter::open(&*disk, &name, format, index);
            reply(to, converter.as_ref().map_or_else(Clone::clone, |_| StreamReply::Begun(index)));
            for (to, read) in received {
                let part = converter.as_mut().map_err(|failure| failure.clone());
                let part = part.and_then(|converter| converter.next(read));
                // After a failure, no later part may look like the continuation of the stream.
                reply(
                    to,
                    part.unwrap_or_else(|failure| {
                        converter = Err(failure.clone());
                        failure
                    }),
                );
            }
        };
        match threads::spawn("kvorum-export", run) {
            Ok(_) => Some(Stream::Running { jobs, used_at: now, index }),
            Err(error) => {
                let message = format!("cannot start a thread: {error}; try again later");
                self.refuse(to, ErrorCode::Busy, &message);
                None
            }
        }
    }

    fn refuse(&mut self, to: ReplyTo, code: ErrorCode, message: &str) {
        self.refusals.push((to, StreamReply::Failed(code, message.to_owned())));
    }
}

fn failed(error: SnapshotError) -> StreamReply {
    log::error!("cannot read a snapshot for a client: {error}");
    StreamReply::Failed(ErrorCode::Busy, format!("{error}; try another node"))
}

/// Encodes an array of the counts, the two records, and the key and the code of each library.
fn encode_extras(extras: &Extras) -> Vec<u8> {
    let Extras { leased, etcd, consul, users, withheld, consul_database, indexes, libraries } =
        extras;
    let counts = [leased, etcd, consul, users, withheld];
    let libraries = libraries.as_flattened();
    let mut out = Vec::new();
    let mut reply = Reply::neutral(&mut out, usize::MAX);
    reply.array(counts.len() + 2 + libraries.len());
    counts.into_iter().for_each(|count| reply.unsigned(*count));
    reply.bulk(&consul_database.map(|it| it.encode()).unwrap_or_default());
    std::iter::once(indexes).chain(libraries).for_each(|bytes| reply.bulk(bytes));
    out
}

fn has_newer_types() -> StreamReply {
    let message = "the data includes collections, streams, etcd keys, Memcached items or Consul \
                   data that this kvorum command line cannot read; upgrade the command line";
    StreamReply::Failed(ErrorCode::BadRequest, message.to_owned())
}

#[expect(clippy::large_enum_variant, reason = "each stream has one")]
enum Source<'a> {
    Export(Export<'a>),
    Downgrade(Downgrade<'a>),
}

/// Cuts the output of a source into parts.
struct Converter<'a> {
    source: Source<'a>,
    index: LogIndex,
    /// Output, of which the first `taken` bytes are sent.
    buffer: Vec<u8>,
    taken: usize,
    /// The number of bytes sent in all.
    offset: u64,
    /// The extras of an export, if they are requested and not sent yet.
    extras: Option<Extras>,
}

impl<'a> Converter<'a> {
    fn open(
        disk: &'a dyn Disk,
        name: &'a str,
        format: Format,
        index: LogIndex,
    ) -> Result<Converter<'a>, StreamReply> {
        let mut extras = None;
        let source = match format {
            Format::Export { options, may_read_libraries, may_read_indexes } => {
                let mut export = Export::open(disk, name, options, None).map_err(failed)?;
                extras = options.includes_extras.then(|| std::mem::take(&mut export.extras));
                if let Some(Extras { withheld, libraries, indexes, .. }) = &mut extras {
                    if !may_read_libraries {
                        *withheld += std::mem::take(libraries).len() as u64;
                    }
                    if !may_read_indexes {
                        *withheld += u64::from(!std::mem::take(indexes).is_empty());
                    }
                }
                Source::Export(export)
            }
            Format::Downgrade(version) => {
                let source = Downgrade::open(disk, name, version).map_err(failed)?;
                Source::Downgrade(source.ok_or_else(has_newer_types)?)
            }
        };
        Ok(Converter { source, index, buffer: Vec::new(), taken: 0, offset: 0, extras })
    }

    fn next(&mut self, read: Option<SnapshotRead>) -> Result<StreamReply, StreamReply> {
        if let Some(extras) = self.extras.take_if(|_| read.is_none()) {
            return Ok(StreamReply::Lines(encode_extras(&extras)));
        }
        let index = self.index;
        match (&self.source, read) {
            (Source::Export(_), None) => Ok(match self.take(usize::MAX).map_err(failed)? {
                [] => self.end_export(),
                lines => {
                    let mut reply = Vec::new();
                    encode_bulk(&mut reply, lines);
                    StreamReply::Lines(reply)
                }
            }),
            (Source::Downgrade(source), Some(read))
                if read.offset == self.offset && read.offset < source.total_bytes() =>
            {
                let total_bytes = source.total_bytes();
                let bytes = self.take(read.bytes_max as usize).map_err(failed)?.to_vec();
                Ok(StreamReply::Part { index, total_bytes, bytes })
            }
            _ => {
                let message = "this is not the next part of the connection's stream".to_owned();
                Err(StreamReply::Failed(ErrorCode::BadRequest, message))
            }
        }
    }

    /// Ends an export. Without `EXTRAS`, an empty part comes first if it has omitted Consul's
    /// records, and two empty lines if it has omitted search indexes.
    fn end_export(&mut self) -> StreamReply {
        let Source::Export(export) = &mut self.source else { return StreamReply::End };
        if !std::mem::take(&mut export.extras.indexes).is_empty() {
            return StreamReply::Lines(b"$2\r\n\n\n\r\n".into());
        }
        if std::mem::take(&mut export.extras.consul) > 0 {
            return StreamReply::Lines(b"$0\r\n\r\n".into());
        }
        StreamReply::End
    }

    /// Returns the next bytes. Only the last part is shorter than the limits allow.
    fn take(&mut self, bytes_max: usize) -> Result<&[u8], SnapshotError> {
        let bytes_max = bytes_max.min(SNAPSHOT_CHUNK_BYTES_MAX);
        while self.buffer.len() - self.taken < bytes_max {
            self.buffer.drain(..std::mem::take(&mut self.taken));
            let has_more = match &mut self.source {
                Source::Export(source) => source.append_next(&mut self.buffer)?,
                Source::Downgrade(source) => source.append_next(&mut self.buffer)?,
            };
            if !has_more {
                break;
            }
        }
        let rest = &self.buffer[self.taken..];
        let part = &rest[..rest.len().min(bytes_max)];
        self.taken += part.len();
        self.offset += part.len() as u64;
        Ok(part)
    }
}
