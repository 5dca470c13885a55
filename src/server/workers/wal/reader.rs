//! The thread that reads the log for lagging members, and snapshots for members that need compacted
//! entries. Neither the reactor nor the log writer waits for these reads.
//!
//! The core issues one [`Fetch`] and one [`SnapshotFetch`] per member at a time, each bounded in
//! bytes, so the queue is bounded too.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use kvorum_protocol::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use kvorum_protocol::{Batch, LogIndex, NodeId};
use mio::Waker;

use kvorum_core::{Fetch, SnapshotFetch, SnapshotPart};
use kvorum_storage::disk::Disk;
use kvorum_storage::snapshot::PartReader;
use kvorum_storage::wal::Fetcher;
use kvorum_storage::{OnDemand, ThreadOptions};

use crate::threads;

/// The reactor and the log writer go first on a busy machine, but a lagging member still catches
/// up. An idle thread closes its snapshots, so it outlasts the pauses of a slow transfer.
const THREAD: ThreadOptions =
    ThreadOptions { name: "kvorum-reader", niceness: 5, idle_max: Duration::from_secs(60) };

/// A read request.
#[derive(Debug)]
enum Request {
    Log(Fetch),
    Snapshot(SnapshotFetch),
}

/// The result of a read.
#[derive(Debug)]
pub enum Fetched {
    /// The answer to a [`Fetch`].
    Log {
        /// The member that needs the entries.
        member: NodeId,
        /// The first requested index.
        from: LogIndex,
        /// The batches. Empty after a read error, which is logged.
        batches: Vec<Batch>,
    },
    /// The answer to a [`SnapshotFetch`].
    Snapshot {
        /// The member that needs the snapshot.
        member: NodeId,
        /// The part. `None` after a read error, which is logged.
        part: Option<SnapshotPart>,
    },
}

/// The reactor's handle of the thread. Dropping it ends the thread after its current fetch, without
/// joining it, because the disk may be stuck.
#[derive(Debug)]
pub struct LogReader {
    requests: OnDemand<Request>,
    results: Receiver<Fetched>,
}

impl LogReader {
    /// Creates the handle. `disk` holds the log; `waker` interrupts the reactor's poll when there
    /// are results.
    ///
    /// # Errors
    /// None: the thread starts with the first request.
    pub fn start(disk: Arc<dyn Disk>, waker: Arc<Waker>) -> std::io::Result<LogReader> {
        let mut files = Files {
            fetcher: Fetcher::new(Arc::clone(&disk)),
            snapshots: PartReader::new(disk, SNAPSHOT_CHUNK_BYTES_MAX),
            failing: HashSet::new(),
        };
        Ok(LogReader::spawn(waker, move |request| files.read(request)))
    }

    /// Like `start`, with any read function.
    fn spawn(
        waker: Arc<Waker>,
        mut read: impl FnMut(Option<&Request>) -> Option<Fetched> + Send + 'static,
    ) -> LogReader {
        let (report, results) = threads::results(waker);
        let handle = move |it: Option<Request>| read(it.as_ref()).into_iter().for_each(&report);
        LogReader { requests: OnDemand::with_idle_call(THREAD, handle), results }
    }

    /// Queues a log read. Results arrive in order from [`take_results`](LogReader::take_results).
    pub fn submit(&mut self, fetch: Fetch) {
        self.requests.submit(Request::Log(fetch));
    }

    /// Queues the read of a snapshot part.
    pub fn submit_snapshot(&mut self, fetch: SnapshotFetch) {
        self.requests.submit(Request::Snapshot(fetch));
    }

    /// Returns the results since the last call.
    pub fn take_results(&mut self) -> impl Iterator<Item = Fetched> + '_ {
        self.results.try_iter()
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        self.requests.clear();
    }
}

/// The readers of the log and the snapshots.
struct Files {
    fetcher: Fetcher,
    snapshots: PartReader,
    /// Members whose last fetch failed, so that retries do not log the error again.
    failing: HashSet<NodeId>,
}

impl Files {
    /// Executes a request. `None` means that the idle timeout has passed.
    fn read(&mut self, request: Option<&Request>) -> Option<Fetched> {
        match request {
            None => {
                self.snapshots.rest();
                None
            }
            Some(Request::Log(fetch)) => Some(self.read_log(fetch)),
            Some(Request::Snapshot(fetch)) => Some(self.read_snapshot(fetch)),
        }
    }

    fn read_log(&mut self, fetch: &Fetch) -> Fetched {
        let Fetch { member, from, .. } = *fetch;
        let batches = self.fetcher.fetch(fetch).unwrap_or_else(|error| {
            self.log_failure(member, &|| format!("entries from index {from}: {error}"));
            Vec::new()
        });
        if !batches.is_empty() {
            self.failing.remove(&member);
        }
        Fetched::Log { member, from, batches }
    }

    fn read_snapshot(&mut self, fetch: &SnapshotFetch) -> Fetched {
        let SnapshotFetch { member, index, offset } = *fetch;
        let part = match self.snapshots.read(index, offset) {
            Ok(part) => {
                self.failing.remove(&member);
                Some(part)
            }
            Err(error) => {
                self.log_failure(member, &|| format!("a snapshot: {error}"));
                None
            }
        };
        Fetched::Snapshot { member, part }
    }

    fn log_failure(&mut self, member: NodeId, what: &dyn Fn() -> String) {
        if self.failing.insert(member) {
            log::error!("cannot send node {member} {}", what());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{RecvTimeoutError, channel};
    use std::time::Instant;

    use kvorum_protocol::{BatchBuilder, Command, LogTimeMs, Lsn, Op, Term};
    use mio::{Events, Poll, Token};

    use super::*;
    use kvorum_core::{Record, Recovery};
    use kvorum_storage::disk::FileDisk;
    use kvorum_storage::wal::{self, Identity, WalConfig};

    const PATIENCE: Duration = Duration::from_secs(60);

    fn fetch(from: u64) -> Fetch {
        Fetch {
            member: NodeId(3),
            from: LogIndex(from),
            end: LogIndex(from + 1),
            bytes_max: 1000,
            terms: vec![(LogIndex(1), Term(1))],
        }
    }

    fn wait(poll: &mut Poll) {
        let mut events = Events::with_capacity(1);
        poll.poll(&mut events, Some(PATIENCE)).unwrap();
        assert!(!events.is_empty(), "the reader answers");
    }

    #[test]
    fn a_fetch_is_answered_and_wakes_the_poll_also_when_it_fails() {
        let temp = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(temp.path(), true).unwrap());
        let config = WalConfig::new(Identity::random(NodeId(1), None));
        let (mut writer, _) = wal::open(Arc::clone(&disk), config, &mut Recovery::new(1)).unwrap();
        let mut builder = BatchBuilder::new(LogIndex(1));
        builder.push(&Command::new(Op::Noop));
        let batch = builder.seal(Term(1), LogTimeMs(1), 0).unwrap();
        writer.stage(Lsn(1), &Record::TermVote { term: Term(1), voted_for: None });
        writer.stage(Lsn(2), &Record::Batch(batch.clone()));
        writer.write().unwrap();
        writer.sync().unwrap();

        let mut poll = Poll::new().unwrap();
        let waker = Waker::new(poll.registry(), Token(0)).unwrap();
        let users = Arc::downgrade(&disk);
        let mut reader = LogReader::start(disk, Arc::new(waker)).unwrap();
        for (from, found) in [(1, vec![batch.clone()]), (2, vec![]), (1, vec![batch])] {
            reader.submit(fetch(from));
            let mut results = Vec::new();
            while results.is_empty() {
                wait(&mut poll);
                results.extend(reader.take_results());
            }
            let [Fetched::Log { member, from: answered, batches }] = &results[..] else { panic!() };
            assert_eq!((*member, *answered, batches), (NodeId(3), LogIndex(from), &found));
        }
        drop(reader);
        drop(writer);
        let deadline = Instant::now() + PATIENCE;
        while users.strong_count() > 0 {
            assert!(Instant::now() < deadline, "the thread does not end");
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_stuck_disk_does_not_block_the_caller() {
        let poll = Poll::new().unwrap();
        let waker = Arc::new(Waker::new(poll.registry(), Token(0)).unwrap());
        let (begun, begins) = channel();
        let (release, released) = channel::<()>();
        let mut reader = LogReader::spawn(waker, move |_| {
            begun.send(()).unwrap();
            let _ = released.recv_timeout(PATIENCE);
            Some(Fetched::Snapshot { member: NodeId(3), part: None })
        });
        reader.submit(fetch(1));
        reader.submit(fetch(2));
        begins.recv_timeout(PATIENCE).unwrap();
        drop(reader);
        release.send(()).expect("the disk is still stuck");
        let rest = begins.recv_timeout(PATIENCE);
        assert_eq!(rest, Err(RecvTimeoutError::Disconnected), "the second is not begun");
    }
}
