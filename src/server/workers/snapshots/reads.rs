//! The thread that reads snapshots for clients, so that the reactor never waits for it.
//!
//! Clients request parts, and only the open file is kept between requests. At most [`READS_MAX`]
//! parts are in memory between the disk and a connection; further requests wait in a queue.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use kvorum_core::{ReplyTo, SnapshotPart};
use kvorum_protocol::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use kvorum_protocol::{ErrorCode, LogIndex, Response, SnapshotRead};
use kvorum_storage::disk::Disk;
use kvorum_storage::snapshot::{PartReader, SnapshotError};
use mio::Waker;

use super::{EVICTED, ExportRequest};
use crate::threads;

/// The most reads in flight.
const READS_MAX: usize = 4;

/// The thread's `nice(1)` value: backups are less urgent than requests.
const NICENESS: i32 = 5;

/// Cached open snapshots are closed after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A client's snapshot request.
#[derive(Clone, Copy, Debug)]
pub enum SnapshotRequest {
    /// Take a snapshot of at least the current state.
    Take(ReplyTo),
    /// Take a snapshot in the background, without a reply.
    Save,
    /// Read a part of a snapshot.
    Read(ReplyTo, SnapshotRead),
    /// Begin an export of at least the current state.
    BeginStream(ReplyTo, ExportRequest),
    /// Read the export's next part.
    ReadStream(ReplyTo),
}

/// The result of a read.
#[derive(Debug)]
pub enum Found {
    /// The part, not longer than asked for.
    Part(SnapshotPart),
    /// The snapshot does not exist.
    Gone,
    /// The read failed.
    Failed {
        /// The error code.
        code: ErrorCode,
        /// The error message.
        message: String,
    },
}

impl Found {
    /// Returns the response for the client.
    pub fn response(&self) -> Response<'_> {
        match self {
            Found::Part(part) => Response::SnapshotPart {
                index: part.index,
                total_bytes: part.total_bytes,
                bytes: &part.bytes,
            },
            Found::Gone => Response::NotFound,
            Found::Failed { code, message } => Response::Error { code: *code, message },
        }
    }
}

/// A read, or `None` to close the removed snapshots.
type Job = Option<(ReplyTo, SnapshotRead)>;
type Done = (ReplyTo, Found);

/// The reactor's handle. The thread starts with the first request, since most nodes never get one.
pub struct SnapshotReads {
    disk: Arc<dyn Disk>,
    waker: Arc<Waker>,
    thread: Option<(Sender<Job>, Receiver<Done>)>,
    waiting: VecDeque<(ReplyTo, SnapshotRead)>,
    running: usize,
}

impl SnapshotReads {
    /// Reads from this disk; `waker` interrupts the reactor's poll when there are results.
    pub fn new(disk: Arc<dyn Disk>, waker: Arc<Waker>) -> SnapshotReads {
        SnapshotReads { disk, waker, thread: None, waiting: VecDeque::new(), running: 0 }
    }

    /// Queues a read, whose result goes to `to`.
    pub fn submit(&mut self, to: ReplyTo, read: SnapshotRead) {
        self.waiting.push_back((to, read));
    }

    /// Ends the backups of snapshots that have been removed.
    pub fn evict(&self) {
        if let Some((jobs, _)) = &self.thread {
            jobs.send(None).expect("the thread runs until this is dropped");
        }
    }

    /// Returns the results since the last call, and passes the next requests to the thread.
    pub fn take_results(&mut self) -> Vec<Done> {
        let mut done: Vec<Done> = match &self.thread {
            Some((_, results)) => results.try_iter().collect(),
            None => Vec::new(),
        };
        self.running -= done.len();
        while self.running < READS_MAX
            && let Some(job) = self.waiting.pop_front()
        {
            match self.jobs() {
                Ok(jobs) => {
                    jobs.send(Some(job)).expect("the thread runs until this is dropped");
                    self.running += 1;
                }
                Err(error) => {
                    let message = format!(
                        "cannot start a thread to read the snapshot: {error}; try again later"
                    );
                    done.push((job.0, Found::Failed { code: ErrorCode::Busy, message }));
                }
            }
        }
        done
    }

    fn jobs(&mut self) -> io::Result<&Sender<Job>> {
        if self.thread.is_none() {
            self.thread = Some(start(Arc::clone(&self.disk), Arc::clone(&self.waker))?);
        }
        let (jobs, _) = self.thread.as_ref().expect("just started");
        Ok(jobs)
    }
}

fn start(disk: Arc<dyn Disk>, waker: Arc<Waker>) -> io::Result<(Sender<Job>, Receiver<Done>)> {
    let (jobs, waiting) = channel::<Job>();
    let (done, results) = channel();
    let run = move || {
        lower_priority();
        let mut reader = PartReader::new(disk, SNAPSHOT_CHUNK_BYTES_MAX);
        loop {
            let (to, read) = match waiting.recv_timeout(IDLE_TIMEOUT) {
                Ok(Some(job)) => job,
                Ok(None) => {
                    if reader.close_removed() {
                        log::warn!("{EVICTED}");
                    }
                    continue;
                }
                Err(RecvTimeoutError::Timeout) => {
                    reader.rest();
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => break,
            };
            if done.send((to, find(&mut reader, read))).is_err() {
                break;
            }
            if let Err(error) = waker.wake() {
                log::error!("cannot wake the reactor: {error}");
            }
        }
    };
    threads::spawn("kvorum-backup", run)?;
    Ok((jobs, results))
}

/// Lowers the priority of the calling thread, if the system allows it.
pub fn lower_priority() {
    if let Err(error) = rustix::process::nice(NICENESS) {
        log::debug!("cannot lower the priority of a background thread: {error}");
    }
}

fn find(reader: &mut PartReader, read: SnapshotRead) -> Found {
    let index = (read.index > LogIndex(0)).then_some(read.index);
    match reader.read(index, read.offset) {
        Ok(mut part) => {
            let bytes_max = usize::try_from(read.bytes_max).unwrap_or(usize::MAX);
            part.bytes.truncate(bytes_max);
            Found::Part(part)
        }
        Err(SnapshotError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
            Found::Gone
        }
        Err(SnapshotError::Io { source, .. }) if source.kind() == ErrorKind::UnexpectedEof => {
            let message = "the snapshot ends before this offset".to_owned();
            Found::Failed { code: ErrorCode::BadRequest, message }
        }
        Err(error) => {
            log::error!("cannot read a snapshot for a client: {error}");
            let message = format!("{error}; try another node");
            Found::Failed { code: ErrorCode::Busy, message }
        }
    }
}
