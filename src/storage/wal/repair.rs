//! Truncates the damaged log of a cluster member so that the leader can replicate the entries
//! again, without breaking the member's Raft promises.
//!
//! Other members rely on two promises: the member's votes, and the entries that it acknowledged as
//! durable. Entries can be fetched again, but the record of the promises cannot. A log may
//! therefore be truncated at the damage only if its *end* is intact. Nearly every group ends with a
//! [state](super::RecordView::State) record, from which reading can resume. This yields the term,
//! the vote and the *former end* of the log, which the repair record stores after the truncation
//! point. [`Log`](kvorum_core::raft::log) explains how a node with a former end votes so that no
//! committed entry is lost.
//!
//! This follows Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST
//! 2018): a replica that treats corruption like a crash loses data.
//!
//! # Crash safety
//! The plan is first written to the file `repair`, atomically and durably. While that file exists,
//! [`open`](super::open) executes the plan from the start: it removes the data after the truncation
//! point, appends the repair record, and removes the file last.

use std::io;

use kvorum_core::{EntryId, ReplayError};
use kvorum_protocol::{LogIndex, Lsn, MemberList, NodeId, Op, Term, batch};

use super::WalConfig;
use super::error::{Fault, RecordDefect, WalError};
use super::identity::{IDENTITY_NAME, Identity, with_checksum};
use super::layout::{HeaderBlock, SEGMENT_HEADER_BYTES, SegmentHeader, segment_name};
use super::reader::{
    VisitError, Visitor, Whole, check_gaps, io_error, is_spare, list_files, read, read_identity,
    read_whole_part,
};
use super::record::RecordView;
use super::scan::{FoundRecord, Next, Position, SegmentScan, intact_records};
use super::spare::{Preparation, prepare};
use super::state::LogState;
use super::writer::{start_header, start_segment};
use super::zeros::{Pace, write_zeros};
use crate::disk::{BLOCK_BYTES, Disk};

/// The name of the file that holds the repair plan.
pub(super) const REPAIR_NAME: &str = "repair";
pub(super) const REPAIR_TMP_NAME: &str = "repair.tmp";

/// A plan to repair a damaged log.
#[derive(Debug)]
pub struct Repair {
    /// The damage; `None` when the log itself has none.
    pub damage: Option<WalError>,
    /// The last entry that is kept; 0 when there is none.
    pub kept: LogIndex,
    /// The last list of members that is kept, unless an intact snapshot covers it.
    pub members: Option<MemberList>,
    /// The last intact list in the segments that are cut or dropped, unless an intact snapshot
    /// covers it.
    pub dropped_members: Option<MemberList>,
    plan: Plan,
}

/// The contents of the `repair` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    incarnation: u64,
    /// The last segment that is kept.
    sequence: u64,
    /// The truncation offset. With 0, the segment is recreated empty and the log restarts there.
    offset: u64,
    promise: Promise,
}

/// The Raft state that must survive a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Promise {
    term: Term,
    voted_for: Option<NodeId>,
    former_end: EntryId,
}

impl Promise {
    fn of(state: &LogState) -> Promise {
        let LogState { term, voted_for, end, former_end } = *state;
        // Take the maximum of both fields: a log that reaches both is missing nothing from either
        // end, and peers may remember the higher index.
        let former_end =
            EntryId { term: end.term.max(former_end.term), index: end.index.max(former_end.index) };
        Promise { term, voted_for, former_end }
    }

    /// Whether this promise was certainly made after `other`. Entries of the current term are never
    /// truncated, so within a term only a vote or such entries show the order.
    fn is_after(self, other: Promise) -> bool {
        let has_new_vote = self.voted_for.is_some() && other.voted_for.is_none();
        let has_new_entries =
            self.former_end.term == self.term && self.former_end.index > other.former_end.index;
        self.term > other.term || self.term == other.term && (has_new_vote || has_new_entries)
    }

    /// Accounts for a snapshot of which only the index `claimed` is known. The node may have
    /// acknowledged it in any term up to its current one.
    fn with_snapshot(self, claimed: LogIndex) -> Promise {
        if claimed <= self.former_end.index {
            return self;
        }
        Promise { former_end: EntryId { term: self.term, index: claimed }, ..self }
    }
}

impl Repair {
    /// Where the log ended before the damage.
    #[must_use]
    pub fn former_end(&self) -> EntryId {
        self.plan.promise.former_end
    }

    /// Durably records the plan, which the next [`open`](super::open) executes.
    ///
    /// # Errors
    /// The write failed. The plan may or may not be on disk.
    pub fn order(&self, disk: &dyn Disk) -> Result<(), WalError> {
        let written =
            disk.replace_file(REPAIR_TMP_NAME, REPAIR_NAME, self.plan.encode().as_bytes());
        written.map_err(|source| io_error(disk, "write", REPAIR_NAME, source))
    }
}

/// Checks the log for damage and plans a repair. Intact snapshots cover entries up to
/// `snapshot_index`. A possibly damaged snapshot covered entries up to `claimed`.
///
/// Returns `None` if the log is intact and reaches `claimed`.
///
/// # Errors
/// The log cannot be repaired, because the damaged part may hold a vote or an acknowledgement.
pub fn diagnose(
    disk: &dyn Disk,
    snapshot_index: LogIndex,
    claimed: LogIndex,
) -> Result<Option<Repair>, WalError> {
    let identity = read_identity(disk)?;
    let identity = identity.ok_or_else(|| WalError::Missing { path: disk.path(IDENTITY_NAME) })?;
    let sequences = list_files(disk)?.sequences;
    let gap = check_gaps(disk, &sequences).err();
    let first_missing = sequences.windows(2).position(|pair| pair[1] != pair[0] + 1);
    let first_run = &sequences[..first_missing.map_or(sequences.len(), |before| before + 1)];

    let mut kept = Kept { snapshot_index, members: None };
    let (whole, damage) = read_whole_part(disk, &identity, first_run, snapshot_index, &mut kept)?;
    let pending = Plan::pending(disk, &identity)?;
    // An interrupted repair may already have removed the end of the log, so use its plan.
    let promise = match pending {
        Some(Plan { promise, .. }) => promise,
        None => last_promise(disk, &identity, &sequences)?,
    };
    let damage = damage.or(gap);
    if damage.is_none() && pending.is_none() && promise.former_end.index >= claimed {
        return Ok(None);
    }
    let promise = promise.with_snapshot(claimed);
    let first = sequences.first().or(pending.as_ref().map(|plan| &plan.sequence));
    let begun = Whole {
        sequence: *first.expect("a log has a segment"),
        offset: 0,
        position: Position::default(),
    };
    let Whole { sequence, offset, position } = whole.unwrap_or(begun);
    let plan = Plan { incarnation: identity.incarnation, sequence, offset: offset as u64, promise };
    // Never move the truncation point past that of an interrupted repair.
    let plan = match pending {
        Some(earlier) if (earlier.sequence, earlier.offset) < (sequence, plan.offset) => {
            Plan { promise, ..earlier }
        }
        _ => plan,
    };
    let mut dropped = Kept { snapshot_index, members: None };
    for &sequence in sequences.iter().filter(|sequence| **sequence >= plan.sequence) {
        let contents = read(disk, sequence)
            .map_err(|source| io_error(disk, "read", &segment_name(sequence), source))?;
        // These records are not replayed, so an invalid one must not prevent the repair.
        intact_records(&contents, identity.incarnation, sequence)
            .for_each(|record| _ = dropped.see(&record));
    }
    let (members, dropped_members) = (kept.members, dropped.members);
    Ok(Some(Repair { damage, kept: position.state.end.index, members, dropped_members, plan }))
}

/// Returns the highest index that the log has held, according to its last segment.
///
/// # Errors
/// The end of that segment is damaged.
pub(super) fn last_index(
    disk: &dyn Disk,
    identity: &Identity,
    sequences: &[u64],
) -> Result<LogIndex, WalError> {
    Ok(last_promise(disk, identity, sequences)?.former_end.index)
}

/// Returns the last entry that the log of a stopped node has held.
///
/// # Errors
/// The end of the log is missing or damaged.
pub fn last_entry(disk: &dyn Disk, identity: &Identity) -> Result<EntryId, WalError> {
    Ok(last_promise(disk, identity, &list_files(disk)?.sequences)?.former_end)
}

/// Reads the node's promises from the last segment. Its end must be intact, but earlier damage is
/// tolerated.
fn last_promise(
    disk: &dyn Disk,
    identity: &Identity,
    sequences: &[u64],
) -> Result<Promise, WalError> {
    let mut next = None;
    for sequence in sequences.iter().rev() {
        let name = segment_name(*sequence);
        // A spare directly follows the active segment, so a gap means that the end is lost.
        if next.is_some_and(|next| next != *sequence + 1) {
            let path = disk.path(&segment_name(*sequence + 1));
            return Err(WalError::EndLost { path, offset: 0, fault: Fault::NoRecord });
        }
        next = Some(*sequence);
        let contents = read(disk, *sequence);
        let contents = contents.map_err(|source| io_error(disk, "read", &name, source))?;
        let lost = |fault| WalError::EndLost { path: disk.path(&name), offset: 0, fault };
        let header = match SegmentHeader::decode(&contents) {
            HeaderBlock::Valid(header) => header,
            HeaderBlock::Unused if is_spare(&contents, identity, *sequence) => continue,
            HeaderBlock::Version(found) => {
                return Err(WalError::Version { path: disk.path(&name), found });
            }
            HeaderBlock::Unused | HeaderBlock::Damaged => return Err(lost(Fault::SegmentHeader)),
        };
        if header.identity != *identity || header.sequence != *sequence {
            return Err(WalError::ForeignSegment { path: disk.path(&name) });
        }
        if header.segment_bytes < contents.len() as u64 {
            let (expected, found) = (header.segment_bytes, contents.len() as u64);
            return Err(lost(Fault::FileLength { expected, found }));
        }
        let last = last_position_in(disk, &contents, &header)?;
        return Ok(Promise::of(&last.state));
    }
    Err(WalError::Missing { path: disk.path(&segment_name(1)) })
}

fn last_position_in(
    disk: &dyn Disk,
    contents: &[u8],
    header: &SegmentHeader,
) -> Result<Position, WalError> {
    let path = || disk.path(&segment_name(header.sequence));
    let mut scan = SegmentScan::new(contents, header);
    let mut group = Vec::new();
    loop {
        let next = scan.next_group(&mut group).map_err(|odd| WalError::InvalidRecord {
            path: path(),
            offset: odd.offset as u64,
            lsn: odd.lsn,
            defect: odd.defect,
        })?;
        let Next::End(stop) = next else { continue };
        let remains = scan.remains();
        let lost = |fault| WalError::EndLost { path: path(), offset: stop.offset as u64, fault };
        let is_damaged = scan.is_damaged(&stop, &remains);
        if is_damaged && scan.resume_after(&remains) {
            continue;
        }
        if scan.is_sealed() {
            let path = disk.path(&segment_name(header.sequence.saturating_add(1)));
            return Err(WalError::EndLost { path, offset: 0, fault: Fault::NoRecord });
        }
        let (expected, found) = (header.segment_bytes, contents.len() as u64);
        if found < expected && !scan.ends_within_file() {
            return Err(lost(Fault::FileLength { expected, found }));
        }
        return match is_damaged {
            true if scan.lacks_only_state(&stop, &remains) => Ok(stop.position),
            true => Err(lost(stop.fault)),
            false => Ok(*scan.position()),
        };
    }
}

/// A visitor that finds the member list, and the end of what the snapshots let a repair keep.
struct Kept {
    /// Intact snapshots cover all entries up to this index.
    snapshot_index: LogIndex,
    /// The last member list after that index.
    members: Option<MemberList>,
}

impl Kept {
    fn see(&mut self, record: &RecordView<'_>) -> Result<(), ReplayError> {
        match record {
            // A list is always alone in its batch.
            RecordView::Batch { header, bytes }
                if header.count == 1 && header.first_index > self.snapshot_index =>
            {
                for (_, command) in batch::entries(header.first_index, bytes) {
                    if let Op::Membership(list) = command.op {
                        let list = MemberList::decode(list).map_err(ReplayError::Members)?;
                        self.members = Some(list);
                    }
                }
                Ok(())
            }
            RecordView::Install { end } if end.index > self.snapshot_index => {
                Err(ReplayError::SnapshotMissing(end.index))
            }
            _ => Ok(()),
        }
    }
}

impl Visitor for Kept {
    fn segment(&mut self, _: &SegmentHeader) -> io::Result<()> {
        Ok(())
    }

    fn record(&mut self, found: &FoundRecord<'_>) -> Result<(), VisitError> {
        self.see(&found.record).map_err(VisitError::Replay)
    }

    fn progress(&mut self, _: u64, _: u64) {}
}

impl Plan {
    /// Reads the pending repair plan, if any.
    ///
    /// # Errors
    /// The file is unreadable, corrupt, or from another directory or an earlier repair.
    pub fn pending(disk: &dyn Disk, identity: &Identity) -> Result<Option<Plan>, WalError> {
        let bytes = match disk.read(REPAIR_NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(|source| io_error(disk, "read", REPAIR_NAME, source))?,
        };
        let plan = Plan::decode(&bytes);
        let plan = plan.filter(|plan| plan.incarnation == identity.incarnation);
        let plan = plan.ok_or_else(|| WalError::PlanDamaged { path: disk.path(REPAIR_NAME) })?;
        match last_promise(disk, identity, &list_files(disk)?.sequences) {
            Ok(promise) if promise.is_after(plan.promise) => {
                Err(WalError::PlanOutdated { path: disk.path(REPAIR_NAME) })
            }
            _ => Ok(Some(plan)),
        }
    }

    /// Removes all data after the truncation point. Idempotent.
    ///
    /// # Errors
    /// Any I/O error. The call must then be repeated.
    pub fn cut(
        &self,
        disk: &dyn Disk,
        config: &WalConfig,
        identity: &Identity,
    ) -> Result<(), WalError> {
        let keeps = |sequence: &u64| *sequence <= self.sequence - u64::from(self.offset == 0);
        // A crash may leave any of these segments, since the next start repeats the removal.
        for sequence in list_files(disk)?.sequences.iter().rev().filter(|found| !keeps(found)) {
            let name = segment_name(*sequence);
            disk.remove(&name).map_err(|source| io_error(disk, "remove", &name, source))?;
        }
        let name = segment_name(self.sequence);
        let made = match self.offset {
            0 => self.begin_again(disk, config, identity),
            _ => self.wipe(disk, &name),
        };
        made.and_then(|()| disk.sync_dir()).map_err(|source| io_error(disk, "write", &name, source))
    }

    /// Restarts the log with an empty segment that has the first segment's sequence number.
    fn begin_again(
        &self,
        disk: &dyn Disk,
        config: &WalConfig,
        identity: &Identity,
    ) -> io::Result<()> {
        // A long segment would lower the disk limit, so it is as short as that of a new log.
        let bytes = config.segment_bytes(1);
        let spare = prepare(disk, &mut Preparation::new(self.sequence, bytes), Pace::Full)?;
        start_segment(&*spare.file, &start_header(identity, &spare, &Position::default()))
    }

    /// Zeroes the segment after the truncation point, so that no old data is read as a record, and
    /// removes its seal.
    fn wipe(&self, disk: &dyn Disk, name: &str) -> io::Result<()> {
        let contents = disk.read(name)?;
        let segment_bytes = contents.len().next_multiple_of(BLOCK_BYTES) as u64;
        let (header, seal) = (SegmentHeader::decode(&contents), SegmentHeader::seal(&contents));
        drop(contents);
        if segment_bytes < self.offset {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let file = disk.open(name)?;
        if let (HeaderBlock::Valid(header), Some(_)) = (header, seal) {
            file.write_at(0, header.block(None).as_slice())?;
        }
        let tail = self.offset.max(SEGMENT_HEADER_BYTES as u64)..segment_bytes;
        write_zeros(&*file, tail, Pace::Full)?;
        file.sync()
    }

    /// Returns the state after the repair, for a truncated log that ends with `state`.
    pub fn state_after(&self, state: &LogState) -> LogState {
        let Promise { term, voted_for, former_end } = self.promise;
        LogState { term, voted_for, end: state.end, former_end }
    }

    /// Returns the error for a repair record that the state machine rejected.
    pub fn refused(&self, disk: &dyn Disk, lsn: Lsn, error: ReplayError) -> WalError {
        let (path, offset) = (disk.path(&segment_name(self.sequence)), self.offset);
        WalError::InvalidRecord { path, offset, lsn, defect: RecordDefect::Replay(error) }
    }

    /// Completes the repair by removing the plan.
    ///
    /// # Errors
    /// Any I/O error. The next start then repeats the repair.
    pub fn finish(disk: &dyn Disk) -> Result<(), WalError> {
        let removed = disk.remove(REPAIR_NAME).and_then(|()| disk.sync_dir());
        removed.map_err(|source| io_error(disk, "remove", REPAIR_NAME, source))
    }

    /// Encodes the file as readable text with a checksum.
    fn encode(&self) -> String {
        let Plan { incarnation, sequence, offset, promise } = self;
        let Promise { term, voted_for, former_end } = promise;
        let vote = voted_for.map_or(0, |node| node.0);
        let EntryId { term: last_term, index: last } = former_end;
        with_checksum(format!(
            "kvorum repair 1\nincarnation {incarnation:016x}\nsegment {sequence}\n\
             offset {offset}\nterm {term}\nvote {vote}\nlast_term {last_term}\nlast {last}\n"
        ))
    }

    fn decode(bytes: &[u8]) -> Option<Plan> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut words = text.split_whitespace();
        let mut field = |name: &str| words.by_ref().find(|word| *word == name).and(words.next());
        let plan = Plan {
            incarnation: u64::from_str_radix(field("incarnation")?, 16).ok()?,
            sequence: field("segment")?.parse().ok().filter(|sequence| *sequence > 0)?,
            offset: field("offset")?.parse().ok()?,
            promise: Promise {
                term: Term(field("term")?.parse().ok()?),
                voted_for: Some(NodeId(field("vote")?.parse().ok()?)).filter(|node| node.0 != 0),
                former_end: EntryId {
                    term: Term(field("last_term")?.parse().ok()?),
                    index: LogIndex(field("last")?.parse().ok()?),
                },
            },
        };
        // The encoding is canonical, so re-encoding verifies every byte, including the checksum.
        (plan.encode().as_bytes() == bytes).then_some(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_round_trips_and_damage_is_detected() {
        let plan = Plan {
            incarnation: 0x1c,
            sequence: 7,
            offset: 8192,
            promise: Promise {
                term: Term(5),
                voted_for: Some(NodeId(2)),
                former_end: EntryId { term: Term(4), index: LogIndex(1234) },
            },
        };
        let none = Plan { promise: Promise { voted_for: None, ..plan.promise }, ..plan };
        assert_eq!(Plan::decode(none.encode().as_bytes()), Some(none));
        let text = plan.encode();
        assert_eq!(Plan::decode(text.as_bytes()), Some(plan));
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Plan::decode(&bytes), None, "bit {bit}");
        }
        for length in 0..text.len() {
            assert_eq!(Plan::decode(&text.as_bytes()[..length]), None);
        }
    }
}
