//! Dumps a log as text, or verifies it. Neither writes nor locks anything, so both work on a
//! running node's directory and on a copy.

use std::fmt;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use kvorum_core::ReplayError;
use kvorum_core::state::consul::{Registration, Update};
use kvorum_protocol::command::{Call, Reason};
use kvorum_protocol::limits::CONSUL;
use kvorum_protocol::membership::{MemberList, Role};
use kvorum_protocol::shards::{Envelope, Message as _, Step};
use kvorum_protocol::text::Escaped;
use kvorum_protocol::{
    Batch, BatchHeader, Command, LogIndex, Lsn, NodeId, Op, SessionSequence, Term, batch,
};

use super::error::{Fault, WalError};
use super::identity::IDENTITY_NAME;
use super::layout::{RecordHeader, SegmentHeader, segment_name};
use super::reader::{ReadLog, VisitError, Visitor, io_error, list, read_identity, read_segments};
use super::record::{RecordView, repeats};
use super::scan::FoundRecord;
use crate::disk::{BLOCK_BYTES, Disk, FileDisk};
use crate::snapshot;

/// Longer keys and values are shortened to this many bytes.
const SHOWN_BYTES: usize = 64;

/// The number of read attempts before a log is reported as damaged. On a running node, one attempt
/// may see a partly written record or a recycled segment.
const READ_ATTEMPTS: usize = 3;

/// A summary of a log's contents.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Segments in use.
    pub segments: usize,
    /// The number of records, excluding marks.
    pub records: u64,
    /// The number of batch records.
    pub batches: u64,
    /// The number of entries in all batches.
    pub entries: u64,
    /// The last record.
    pub last_lsn: Lsn,
    /// The current term.
    pub term: Term,
    /// The candidate voted for in the current term.
    pub voted_for: Option<NodeId>,
    /// The last entry.
    pub last_index: LogIndex,
    /// Its term.
    pub last_term: Term,
    /// Highest index known to be committed.
    pub commit: LogIndex,
    /// How the log ends.
    pub tail: Tail,
}

/// How a log ends.
#[derive(Clone, Debug)]
pub struct Tail {
    /// The last segment.
    pub path: PathBuf,
    /// Where in it the log ends.
    pub offset: u64,
    /// The fault of an incomplete record at the end, if any. Its write is in progress, or was
    /// interrupted by a crash, or it is damaged in a way that looks the same. Recovery cuts it.
    pub torn: Option<Fault>,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { segments, records, batches, entries, last_lsn, .. } = self;
        write!(
            f,
            "segments={segments} records={records} batches={batches} entries={entries} \
             lsn={last_lsn} term={} vote={} last_term={} last={} commit={} end={}:{}",
            self.term,
            Vote(self.voted_for),
            self.last_term,
            self.last_index,
            self.commit,
            self.tail.path.display(),
            self.tail.offset
        )?;
        match self.tail.torn {
            None => Ok(()),
            Some(fault) => {
                write!(f, " torn ({fault}; being written now, interrupted by a crash, or damaged)")
            }
        }
    }
}

/// Prints each record of the log in `directory` on one line, each batch followed by its entries,
/// and then the summary.
///
/// # Errors
/// The log is damaged. The records before the damage are still printed.
pub fn dump(directory: &Path, out: &mut dyn Write) -> Result<Summary, WalError> {
    print_all(directory, Dumper { entries: true, ..Dumper::to(out) })
}

/// Like [`dump`], but prints only the records, not the entries of batches.
///
/// # Errors
/// As [`dump`].
pub fn outline(directory: &Path, out: &mut dyn Write) -> Result<Summary, WalError> {
    print_all(directory, Dumper { entries: false, ..Dumper::to(out) })
}

fn print_all(directory: &Path, mut dumper: Dumper<'_>) -> Result<Summary, WalError> {
    let summary = match look(directory, &mut dumper) {
        Ok(summary) => summary,
        Err(error @ WalError::Output { .. }) => return Err(error),
        // The read may just have raced with the node that writes this log.
        Err(_) => {
            let summary = read_with_retries(directory, false)?;
            let note = "the log changed while it was read, so the output above is incomplete";
            dumper.line(&note)?;
            summary
        }
    };
    dumper.line(&summary)?;
    Ok(summary)
}

fn output_error(source: io::Error) -> WalError {
    WalError::Output { source }
}

/// Checks every byte of the log in `directory`, and prints the summary.
///
/// # Errors
/// The log is damaged or unreadable, or the snapshot that it continues is missing.
pub fn verify(directory: &Path, out: &mut dyn Write) -> Result<Summary, WalError> {
    let summary = read_with_retries(directory, true)?;
    writeln!(out, "{summary}").map_err(output_error)?;
    Ok(summary)
}

fn read_with_retries(directory: &Path, needs_snapshot: bool) -> Result<Summary, WalError> {
    let mut looks_left = READ_ATTEMPTS;
    loop {
        looks_left -= 1;
        match look(directory, &mut Dumper { needs_snapshot, ..Dumper::default() }) {
            Err(_) if looks_left > 0 => {}
            outcome => return outcome,
        }
    }
}

fn look(directory: &Path, dumper: &mut Dumper<'_>) -> Result<Summary, WalError> {
    let disk = FileDisk::open_read_only(directory);
    let files = list(&disk)?;
    let identity = read_identity(&disk)?;
    if identity.is_none() && files.sequences.is_empty() {
        return Err(WalError::NoLog { directory: directory.to_owned() });
    }
    let identity = identity.ok_or_else(|| WalError::Missing { path: disk.path(IDENTITY_NAME) })?;
    dumper.snapshot_index = match dumper.needs_snapshot {
        true => snapshot::newest_index(&disk).map_err(|it| io_error(&disk, "list", "", it))?,
        false => LogIndex(u64::MAX),
    };
    let log = read_segments(&disk, &identity, &files.sequences, dumper.snapshot_index, dumper)?;
    Ok(summary(&disk, &log, &dumper.count))
}

fn summary(disk: &FileDisk, log: &ReadLog, count: &Count) -> Summary {
    let ReadLog { sealed, last, .. } = log;
    let state = &last.position.state;
    Summary {
        segments: sealed.len() + 1,
        records: count.records,
        batches: count.batches,
        entries: count.entries,
        last_lsn: last.position.lsn,
        term: state.term,
        voted_for: state.voted_for,
        last_index: state.end.index,
        last_term: state.end.term,
        commit: last.position.commit,
        tail: Tail {
            path: disk.path(&segment_name(last.header.sequence)),
            offset: last.end as u64,
            torn: (!last.torn.blocks.is_empty()).then_some(last.stop.fault),
        },
    }
}

#[derive(Default)]
struct Count {
    records: u64,
    batches: u64,
    entries: u64,
}

#[derive(Default)]
struct Dumper<'a> {
    /// `None` when nothing is printed.
    out: Option<&'a mut dyn Write>,
    /// Whether the entries of batches are printed.
    entries: bool,
    /// Whether a snapshot must cover the entries that the log lacks, and the index that it covers.
    needs_snapshot: bool,
    snapshot_index: LogIndex,
    count: Count,
    /// The index of the last entry before the next record.
    last_index: LogIndex,
}

impl<'a> Dumper<'a> {
    fn to(out: &'a mut dyn Write) -> Dumper<'a> {
        Dumper { out: Some(out), ..Dumper::default() }
    }

    fn line(&mut self, line: &dyn fmt::Display) -> Result<(), WalError> {
        match &mut self.out {
            Some(out) => writeln!(out, "{line}").map_err(output_error),
            None => Ok(()),
        }
    }
}

impl Visitor for Dumper<'_> {
    fn segment(&mut self, header: &SegmentHeader) -> io::Result<()> {
        let SegmentHeader { identity, sequence, segment_bytes, first_lsn, state, .. } = header;
        self.last_index = state.end.index;
        let Some(out) = &mut self.out else { return Ok(()) };
        writeln!(
            out,
            "{} bytes={segment_bytes} cluster={:016x} node={} lsn={first_lsn} term={} vote={} \
             last_term={} last={} commit={}",
            segment_name(*sequence),
            identity.cluster.0,
            identity.node,
            state.term,
            Vote(state.voted_for),
            state.end.term,
            state.end.index,
            header.commit
        )
    }

    fn record(&mut self, found: &FoundRecord<'_>) -> Result<(), VisitError> {
        // A group's closing state record only repeats the result of the preceding records.
        let is_repetition = repeats(found.header.kind);
        let is_shown = !is_repetition || found.offset.is_multiple_of(BLOCK_BYTES);
        if let Some(out) = self.out.as_mut().filter(|_| is_shown) {
            print(out, found, self.last_index, self.entries).map_err(VisitError::Output)?;
        }
        self.count.records += u64::from(!is_repetition);
        match &found.record {
            RecordView::Batch { header, bytes } => {
                self.count.batches += 1;
                self.count.entries +=
                    if batch::is_gap(bytes) { 0 } else { u64::from(header.count) };
                self.last_index = header.last_index();
            }
            RecordView::Install { end } if end.index > self.snapshot_index => {
                return Err(VisitError::Replay(ReplayError::SnapshotMissing(end.index)));
            }
            RecordView::Truncate { end } | RecordView::Install { end } => {
                self.last_index = end.index;
            }
            RecordView::TermVote { .. }
            | RecordView::Repair { .. }
            | RecordView::State { .. }
            | RecordView::Mark => {}
        }
        Ok(())
    }

    fn progress(&mut self, _: u64, _: u64) {}
}

/// Prints a batch of an archive as [`dump`] or, if it `is_brief`, as [`outline`] does.
///
/// # Errors
/// Those of `out`.
pub fn print_batch(batch: &Batch, is_brief: bool, out: &mut dyn Write) -> io::Result<()> {
    print_batch_line(out, batch.header(), batch.bytes())?;
    writeln!(out)?;
    if is_brief { Ok(()) } else { print_entries(out, batch.header(), batch.bytes()) }
}

fn print_batch_line(out: &mut dyn Write, header: &BatchHeader, bytes: &[u8]) -> io::Result<()> {
    let BatchHeader { first_index, term, log_time, crc, prev_crc, .. } = header;
    write!(
        out,
        "{} term={term} index={first_index}..{} time={log_time} bytes={} prev={prev_crc:08x} \
         crc={crc:08x}",
        if batch::is_gap(bytes) { "GAP" } else { "BATCH" },
        header.last_index(),
        bytes.len()
    )
}

fn print_entries(out: &mut dyn Write, header: &BatchHeader, bytes: &[u8]) -> io::Result<()> {
    let mut entries = batch::entries(header.first_index, bytes);
    entries.try_for_each(|(index, command)| print_entry(out, index, &command))
}

/// Prints a record. `last_index` is the end of the log before it.
fn print(
    out: &mut dyn Write,
    found: &FoundRecord<'_>,
    last_index: LogIndex,
    entries: bool,
) -> io::Result<()> {
    let RecordHeader { lsn, commit, synced, .. } = &found.header;
    write!(out, "lsn={lsn} offset={} ", found.offset)?;
    match &found.record {
        RecordView::Batch { header, bytes } => {
            print_batch_line(out, header, bytes)?;
            writeln!(out, " commit={commit}")?;
            if entries { print_entries(out, header, bytes) } else { Ok(()) }
        }
        RecordView::TermVote { term, voted_for } => {
            writeln!(out, "TERM term={term} vote={} commit={commit}", Vote(*voted_for))
        }
        RecordView::Truncate { end } => writeln!(
            out,
            "TRUNCATE index={}..{last_index} last_term={} last={} crc={:08x} commit={commit}",
            end.index.next(),
            end.term,
            end.index,
            end.crc
        ),
        RecordView::Install { end } => writeln!(
            out,
            "INSTALL last_term={} last={} crc={:08x} commit={commit}",
            end.term, end.index, end.crc
        ),
        RecordView::Repair { state } => writeln!(
            out,
            "REPAIR term={} vote={} last_term={} last={last_index} former_last_term={} \
             former_last={} commit={commit}",
            state.term,
            Vote(state.voted_for),
            state.end.term,
            state.former_end.term,
            state.former_end.index
        ),
        RecordView::State { .. } | RecordView::Mark => {
            writeln!(out, "MARK synced={synced} commit={commit}")
        }
    }
}

fn print_call(out: &mut dyn Write, call: &Call<'_>) -> io::Result<()> {
    write!(out, "CALL")?;
    if !matches!(call.database(), 0 | CONSUL) {
        write!(out, " database={}", call.database())?;
    }
    if let Some(names) = catalog_names(*call) {
        let mut words = call.iter().take(2).chain(names.iter().map(String::as_bytes));
        return words.try_for_each(|word| write!(out, " {}", Word(word)));
    }
    if !call.iter().next().is_some_and(|name| name.eq_ignore_ascii_case(b"SHARD")) {
        return call.iter().try_for_each(|argument| write!(out, " {}", Word(argument)));
    }
    // A step can hold the store's secret or password hashes, so only its name is printed.
    call.iter().take(2).try_for_each(|argument| write!(out, " {}", Word(argument)))?;
    let envelope = call.iter().nth(2).and_then(|envelope| Envelope::decode(envelope).ok());
    envelope.and_then(|it| it.step).map_or(Ok(()), |step| write!(out, " {}", step_name(&step)))
}

/// Returns the kind of update, the node or the client's address, and the ids in a call of
/// `CATALOG`. The rest of its message is binary, and a check may have credentials.
#[must_use]
pub fn catalog_names(call: Call<'_>) -> Option<Vec<String>> {
    let mut words = call.iter();
    words.next().filter(|name| name.eq_ignore_ascii_case(b"CATALOG"))?;
    let (subcommand, message) = (words.next()?, words.next()?);
    let mut names = if subcommand.eq_ignore_ascii_case(b"REGISTER") {
        let it = Registration::decode(message).unwrap_or_default();
        let names = [it.caller, it.node.name, it.service.unwrap_or_default().id];
        names.into_iter().chain(it.checks.into_iter().map(|check| check.id)).collect()
    } else {
        let it = Update::decode(message).ok()?;
        vec![format!("{:?}", it.action()), it.caller, it.node, it.id]
    };
    names.retain(|name| !name.is_empty());
    Some(names)
}

fn step_name(step: &Step) -> &'static str {
    match step {
        Step::Reserve(_) => "reserve",
        Step::Join(_) => "join",
        Step::Plan(_) => "plan",
        Step::Cancel(_) => "cancel",
        Step::Remove(_) => "remove",
        Step::Hold(_) => "hold",
        Step::Announce(_) => "announce",
        Step::Open(_) => "open",
        Step::Piece(_) => "piece",
        Step::Take(_) => "take",
        Step::Drop(_) => "drop",
        Step::Publish(_) => "publish",
        Step::Fence(_) => "fence",
        Step::Lift(_) => "lift",
        Step::Give(_) => "give",
        Step::Abort(_) => "abort",
        Step::Purge(_) => "purge",
        Step::Finish(_) => "finish",
    }
}

fn print_entry(out: &mut dyn Write, index: LogIndex, command: &Command<'_>) -> io::Result<()> {
    write!(out, "  {index} ")?;
    match command.op {
        Op::Noop => write!(out, "NOOP")?,
        Op::Set { key, value } => write!(out, "SET {} {}", Word(key), Value(value))?,
        Op::Delete { key } => write!(out, "DELETE {}", Word(key))?,
        Op::SetMany(pairs) => {
            write!(out, "SET_MANY {}", pairs.len())?;
            for (key, value) in pairs.iter() {
                write!(out, " {} {}", Word(key), Word(value))?;
            }
        }
        Op::DeleteMany(keys) => {
            write!(out, "DELETE_MANY {}", keys.len())?;
            for key in keys.iter() {
                write!(out, " {}", Word(key))?;
            }
        }
        Op::Call(call) => print_call(out, &call)?,
        Op::Transaction(transaction) => {
            write!(out, "TRANSACTION checks={}", transaction.checks().count())?;
            for call in transaction.calls(true) {
                write!(out, " ; ")?;
                print_call(out, &call)?;
            }
        }
        Op::Remove(removal) => {
            let why = if removal.reason() == Reason::Ended { "ended" } else { "evicted" };
            write!(out, "REMOVE {why}")?;
            for removed in removal.iter() {
                match (removed.rewinds_to(), removed.skipped_revisions()) {
                    (Some(time), _) => write!(out, " rewind_time={time}")?,
                    (_, Some(count)) => write!(out, " skip_revisions={count}")?,
                    _ => write!(out, " {}", Word(removed.key))?,
                }
            }
        }
        // Never print the secret that this entry also holds.
        Op::Raise { version, .. } => write!(out, "RAISE cluster_version={version}")?,
        Op::OpenSession { window } => write!(out, "OPEN_SESSION window={window}")?,
        Op::Membership(bytes) => {
            write!(out, "MEMBERSHIP")?;
            match MemberList::decode(bytes) {
                Ok(list) => {
                    for member in list.members() {
                        let role = if member.role == Role::Voter { "voter" } else { "learner" };
                        write!(out, " {role}={member}")?;
                    }
                }
                Err(error) => write!(out, " ({error}) {}", Value(bytes))?,
            }
        }
    }
    if let Some(session) = command.session.filter(|it| *it != SessionSequence::ACKNOWLEDGED) {
        write!(out, " session={} sequence={}", session.session, session.sequence)?;
    }
    writeln!(out)
}

struct Vote(Option<NodeId>);

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(node) => node.fmt(f),
            None => f.write_str("none"),
        }
    }
}

/// The rest of a line, as the text protocol escapes it, shortened.
struct Value<'a>(&'a [u8]);

impl fmt::Display for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.0.len().min(SHOWN_BYTES);
        Escaped(&self.0[..shown]).fmt(f)?;
        match self.0.len() - shown {
            0 => Ok(()),
            more => write!(f, "...(+{more})"),
        }
    }
}

/// One word: spaces are escaped too, and an empty one is visible.
struct Word<'a>(&'a [u8]);

impl fmt::Display for Word<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("\"\"");
        }
        f.write_str(&Value(self.0).to_string().replace(' ', "\\x20"))
    }
}
