//! A node's log and its archiver on in-memory disks. Entry N stores the key `N`, and each batch has
//! two entries and is one second after the previous one.

use std::sync::Arc;
use std::time::Duration;

use kvorum_core::state::store::HashSecret;
use kvorum_core::{LogEnd, Record, Recovery};
use kvorum_protocol::{
    Batch, BatchBuilder, ClusterId, Command, LogIndex, LogTimeMs, Lsn, MemberList, NodeId, Op, Term,
};
use kvorum_storage::archive::{
    ArchiveConfig, ArchiveError, ArchiveSizes, Archiver, Catalog, Feed, Order, Point, Progress,
};
use kvorum_storage::snapshot;
use kvorum_storage::wal::{self, Identity, WalConfig, Writer};

use crate::support::memory_disk::MemoryDisk;

const IDENTITY: Identity = Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: 1 };

/// A segment holds three batches.
const SIZES: ArchiveSizes =
    ArchiveSizes { write_bytes: 1, segment_bytes: 4000, base_log_bytes_min: 1 << 20 };

/// A node, as its archiver sees it.
pub struct Node {
    pub disk: MemoryDisk,
    writer: Writer,
    lsn: Lsn,
    term: Term,
    batches: Vec<Batch>,
    /// The number of committed batches.
    committed: usize,
    pub floor: LogIndex,
    pub now_ms: u64,
    /// The wall clock and the log time are this far ahead of the monotonic clock.
    pub ahead_ms: u64,
    pub progress: Progress,
}

pub fn members() -> MemberList {
    MemberList::lone(NodeId(1), "a:1").unwrap()
}

impl Node {
    pub fn new() -> Node {
        let disk = MemoryDisk::new();
        let config = WalConfig {
            segment_bytes_min: 256 << 10,
            batch_bytes_max: 4 << 10,
            reserve_bytes: 4 << 10,
            prepare_in_background: false,
            ..WalConfig::new(IDENTITY)
        };
        let (writer, _) = wal::open(disk.handle(), config, &mut ()).unwrap();
        let mut node = Node {
            disk,
            writer,
            lsn: Lsn(0),
            term: Term(0),
            batches: Vec::new(),
            committed: 0,
            floor: LogIndex(0),
            now_ms: 0,
            ahead_ms: 0,
            progress: Progress::default(),
        };
        node.change_leader();
        node
    }

    fn end_of(&self, batches: usize) -> LogEnd {
        self.batches[..batches].last().map(|last| LogEnd::of(last.header())).unwrap_or_default()
    }

    fn record(&mut self, record: Record) {
        self.lsn = self.lsn.next();
        self.writer.stage_all(&[(self.lsn, record)], self.end_of(self.committed).index);
        self.writer.write().unwrap();
        self.writer.sync().unwrap();
    }

    /// Starts a new term, whose leader truncates the uncommitted entries.
    pub fn change_leader(&mut self) {
        self.term = Term(self.term.0 + 1);
        self.record(Record::TermVote { term: self.term, voted_for: None });
        if self.batches.len() > self.committed {
            self.batches.truncate(self.committed);
            self.record(Record::Truncate { end: self.end_of(self.committed) });
        }
    }

    /// Appends a batch without committing it. Its keys start with `prefix`.
    pub fn append(&mut self, prefix: &str) {
        self.now_ms += 1000;
        let end = self.end_of(self.batches.len());
        let mut builder = BatchBuilder::new(end.index.next());
        for _ in 0..2 {
            let key = format!("{prefix}{}", builder.next_index());
            builder.push(&Command::new(Op::Set { key: key.as_bytes(), value: &[b'v'; 700] }));
        }
        self.seal(builder);
    }

    /// Appends and commits a batch without entries.
    pub fn skip(&mut self, count: u32) {
        let mut builder = BatchBuilder::new(self.end_of(self.batches.len()).index.next());
        builder.skip(count);
        self.seal(builder);
        self.committed = self.batches.len();
    }

    fn seal(&mut self, mut builder: BatchBuilder) {
        let prev_crc = self.end_of(self.batches.len()).crc;
        let batch =
            builder.seal(self.term, LogTimeMs(self.now_ms + self.ahead_ms), prev_crc).unwrap();
        self.batches.push(batch.clone());
        self.record(Record::Batch(batch));
    }

    /// Appends and commits batches.
    pub fn write(&mut self, batches: usize) {
        for _ in 0..batches {
            self.append("");
            self.committed = self.batches.len();
        }
    }

    /// Replaces the node's snapshot with one of the committed state, and returns its index.
    pub fn snapshot(&mut self) -> LogIndex {
        for older in snapshot::list(&self.disk).unwrap() {
            snapshot::remove(&self.disk, &older).unwrap();
        }
        let mut recovery = Recovery::new(1);
        for batch in &self.batches[..self.committed] {
            recovery.batch(Lsn(1), batch.header(), batch.bytes()).unwrap();
        }
        let mut remains = recovery.into_remains(members());
        let (disk, cluster) = (self.disk.handle(), IDENTITY.cluster);
        snapshot::write(disk, cluster, &remains.head, &mut remains.state, |_| {}).unwrap().index
    }

    /// Starts an archiver with a retention period in seconds.
    pub fn archiver(&self, archive: &MemoryDisk, retention_s: u64) -> Archiver {
        self.archiver_with(archive, retention_s, SIZES.base_log_bytes_min)
    }

    pub fn archiver_with(&self, archive: &MemoryDisk, retention_s: u64, base: u64) -> Archiver {
        let (retention, archive) = (Duration::from_secs(retention_s), archive.handle());
        let sizes = ArchiveSizes { base_log_bytes_min: base, ..SIZES };
        let config = ArchiveConfig { identity: IDENTITY, retention, sizes };
        Archiver::new(config, self.disk.handle(), Box::new(move || Ok(Arc::clone(&archive))))
    }

    /// Runs the archiver until it is idle, and takes a snapshot if it asks for one.
    pub fn archive(&mut self, archiver: &mut Archiver) {
        while archiver.step(self) {}
        if self.progress.wants_snapshot_after.is_some() {
            self.snapshot();
            while archiver.step(self) {}
        }
    }
}

impl Feed for Node {
    fn order(&mut self) -> Order {
        let headers = self.batches[..self.committed].iter().map(Batch::header);
        Order {
            floor: self.floor,
            committed: self.end_of(self.committed),
            durable: self.end_of(self.batches.len()).index,
            terms: headers.map(|header| (header.first_index, header.term)).collect(),
            now_ms: self.now_ms,
            wall_ms: self.now_ms + self.ahead_ms,
            ..Order::default()
        }
    }

    fn report(&mut self, progress: &Progress) {
        self.progress = progress.clone();
    }
}

pub fn catalog(disks: &[&MemoryDisk]) -> Catalog {
    Catalog::of_disks(disks.iter().map(|disk| disk.handle()))
}

/// Returns the first and the last version of each range.
pub fn ranges(disks: &[&MemoryDisk]) -> Vec<(u64, u64)> {
    catalog(disks).coverage().iter().map(|range| (range.first.0.0, range.last.0.0)).collect()
}

pub fn at(version: u64) -> Point {
    Point::Version(LogIndex(version))
}

/// Restores a point, checks that the state has exactly the keys up to its version, and returns the
/// version.
pub fn restore(disks: &[&MemoryDisk], point: Point) -> Result<u64, ArchiveError> {
    let catalog = catalog(disks);
    let range = catalog.select(point, None)?;
    let remains = range.rebuild(point, members(), HashSecret(2), 1, None, &mut |_| {})?.remains;
    let (store, last) = (&remains.state.store, remains.head.end.index.0);
    assert_eq!(store.keys() as u64, last);
    for version in 1..=last {
        let found = store.get(version.to_string().as_bytes());
        assert_eq!(found.map(|(version, _)| version), Some(LogIndex(version)));
    }
    Ok(last)
}
