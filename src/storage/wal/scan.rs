//! Scans one segment group by group, until the expected record is missing or invalid. Used by
//! recovery, `dump` and `verify`.

use kvorum_protocol::{DecodeError, LogIndex, Lsn};

use super::error::{Fault, RecordDefect};
use super::layout::{
    FLAG_END_OF_GROUP, HeaderFault, RECORD_ALIGNMENT, RECORD_HEADER_BYTES, RecordHeader,
    SEGMENT_HEADER_BYTES, SegmentHeader, record_bytes, u32_at,
};
use super::record::{BodyFault, KIND_STATE, RecordView, STATE_BYTES, decode_body, repeats};
use super::state::LogState;
use super::tail::Remains;
use crate::disk::BLOCK_BYTES;

/// A position between two records, with the log state at that position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The last record.
    pub lsn: Lsn,
    /// Its header checksum, which the next one names.
    pub chain: u32,
    /// Highest index known to be committed.
    pub commit: LogIndex,
    /// Term, vote, and end of the replicated log.
    pub state: LogState,
}

impl Position {
    /// The point before the first record of a segment.
    #[must_use]
    pub fn at_start_of(header: &SegmentHeader) -> Position {
        Position {
            lsn: Lsn(header.first_lsn.0.saturating_sub(1)),
            chain: header.prev,
            commit: header.commit,
            state: header.state,
        }
    }
}

/// A position in the record chain: the values that the segment's next record must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The segment.
    pub sequence: u64,
    /// The incarnation of the data directory.
    pub incarnation: u64,
    /// The last record.
    pub lsn: Lsn,
    /// Its header checksum.
    pub chain: u32,
}

impl Link {
    /// Decodes the header at the start of `bytes` and checks that it continues the chain. Returns
    /// it with its checksum. Does not check the body.
    ///
    /// # Errors
    /// The header is absent, corrupt or not the next one.
    #[inline]
    pub fn next(&self, bytes: &[u8]) -> Result<(RecordHeader, u32), Fault> {
        let (header, crc) = match RecordHeader::decode(bytes) {
            Ok(decoded) => decoded,
            Err(HeaderFault::NoRecord) => return Err(Fault::NoRecord),
            Err(HeaderFault::Checksum) => return Err(Fault::HeaderChecksum),
        };
        if (header.segment, header.incarnation) != (self.sequence, self.incarnation) {
            return Err(Fault::OtherSegment);
        }
        let lsn = if repeats(header.kind) { self.lsn } else { self.lsn.next() };
        if header.lsn != lsn || header.prev != self.chain {
            return Err(Fault::Chain);
        }
        Ok((header, crc))
    }
}

/// A decoded record and its location.
pub struct FoundRecord<'v> {
    /// The offset in the segment.
    pub offset: usize,
    /// Its header.
    pub header: RecordHeader,
    /// The decoded body.
    pub record: RecordView<'v>,
}

/// The result of reading the next group.
pub enum Next {
    /// A whole group.
    Group,
    /// No usable group: the end of the log, a torn write or damage. The whole group at
    /// [`SegmentScan::offset`] is ignored.
    End(Stop),
}

/// Where and why reading stopped.
#[derive(Clone, Copy, Debug)]
pub struct Stop {
    /// The offset in the segment.
    pub offset: usize,
    /// The expected record.
    pub lsn: Lsn,
    /// The index of the next entry.
    pub index: LogIndex,
    /// The fault.
    pub fault: Fault,
    /// The position before the expected record, which may lie within the incomplete group.
    pub position: Position,
}

/// A record with valid checksums that cannot be interpreted.
#[derive(Clone, Copy, Debug)]
pub struct InvalidRecord {
    /// The offset in the segment.
    pub offset: usize,
    /// The record.
    pub lsn: Lsn,
    /// The reason.
    pub defect: RecordDefect,
}

/// Reads one segment from its start.
pub struct SegmentScan<'v> {
    segment: &'v [u8],
    header: SegmentHeader,
    /// Where the next group should start; a multiple of the block.
    offset: usize,
    /// Everything before this offset is known to have been durable.
    synced: usize,
    position: Position,
    ends_with_mark: bool,
    /// [`RecordHeader::is_over_zeros`] of the last group.
    is_over_zeros: bool,
    has_repair: bool,
}

impl<'v> SegmentScan<'v> {
    /// Starts a scan after the segment header.
    #[must_use]
    pub fn new(segment: &'v [u8], header: &SegmentHeader) -> SegmentScan<'v> {
        SegmentScan {
            segment,
            header: header.clone(),
            offset: SEGMENT_HEADER_BYTES,
            // Even the header is not known to be durable until the first record shows it.
            synced: 0,
            position: Position::at_start_of(header),
            ends_with_mark: false,
            is_over_zeros: false,
            has_repair: false,
        }
    }

    /// Skips damage by resuming after the first state record among the `remains`. Returns false if
    /// there is none, which ends the scan.
    ///
    /// The skipped records are unknown. Later records are validated against that state as usual.
    pub fn resume_after(&mut self, remains: &Remains) -> bool {
        let found = remains.headers.iter().find_map(|&(at, header)| {
            let RecordHeader { kind, lsn, commit, body_crc, .. } = header;
            let (state, crc) = self.state_at(at).filter(|_| kind == KIND_STATE)?;
            let position = Position { lsn, chain: header.encode().1, commit, state };
            (crc == body_crc && lsn >= self.position.lsn).then_some((at, position))
        });
        let Some((at, position)) = found else { return false };
        self.offset = (at + record_bytes(STATE_BYTES)).next_multiple_of(BLOCK_BYTES);
        self.position = position;
        true
    }

    /// Returns whether reading has stopped at the state record that closes the last group, so that
    /// all other records were read.
    #[must_use]
    pub fn lacks_only_state(&self, stop: &Stop, remains: &Remains) -> bool {
        let is_state =
            |(at, header): &(usize, RecordHeader)| *at == stop.offset && header.kind == KIND_STATE;
        remains.end() <= (stop.offset + 1).next_multiple_of(BLOCK_BYTES)
            && (remains.headers.iter().any(is_state)
                || self.state_at(stop.offset).is_some_and(|it| it.0 == stop.position.state))
    }

    /// Decodes the body of the record at `offset` as a state, and returns it with its checksum.
    fn state_at(&self, offset: usize) -> Option<(LogState, u32)> {
        let body = self.segment.get(offset + RECORD_HEADER_BYTES..)?.get(..STATE_BYTES)?;
        let crc = u32_at(body, 0);
        match decode_body(KIND_STATE, crc, body) {
            Ok(RecordView::State { state }) => Some((state, crc)),
            _ => None,
        }
    }

    /// Where the next group should start.
    #[must_use]
    pub fn offset(&self) -> usize {
        self.offset
    }

    /// Everything before this offset is known to have been durable.
    #[must_use]
    pub fn synced(&self) -> usize {
        self.synced
    }

    /// Returns the log state after the groups read so far.
    #[must_use]
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Whether the last record is a mark, or there is none in this segment.
    #[must_use]
    pub fn ends_with_mark(&self) -> bool {
        self.ends_with_mark || self.offset == SEGMENT_HEADER_BYTES
    }

    /// Reads the next group into `group`, replacing its contents. A group is atomic, because it was
    /// written and synced as a unit.
    ///
    /// # Errors
    /// A record has valid checksums but cannot be interpreted.
    pub fn next_group(&mut self, group: &mut Vec<FoundRecord<'v>>) -> Result<Next, InvalidRecord> {
        group.clear();
        let mut position = self.position;
        let mut offset = self.offset;
        loop {
            let found = match self.read(offset, &position) {
                Ok((found, crc)) => {
                    position.chain = crc;
                    found
                }
                Err(Unreadable::Stop(fault)) => {
                    let (lsn, index) = (position.lsn.next(), position.state.end.index.next());
                    return Ok(Next::End(Stop { offset, lsn, index, fault, position }));
                }
                Err(Unreadable::Odd(lsn, defect)) => {
                    return Err(InvalidRecord { offset, lsn, defect });
                }
            };
            let RecordHeader { lsn, commit, body_bytes, flags, synced, .. } = found.header;
            self.has_repair |= matches!(found.record, RecordView::Repair { .. });
            let followed = match &found.record {
                RecordView::Batch { header, .. } => position.state.batch(header),
                RecordView::TermVote { term, voted_for } => {
                    position.state.term_vote(*term, *voted_for)
                }
                RecordView::Truncate { end } => position.state.truncate(*end, position.commit),
                RecordView::Install { end } => position.state.install(*end, position.commit),
                RecordView::Repair { state } => position.state.repair(state),
                RecordView::State { state } => position.state.check(state),
                RecordView::Mark => Ok(()),
            };
            let followed = followed.and_then(|()| position.state.check_commit(commit));
            followed.map_err(|error| InvalidRecord {
                offset,
                lsn,
                defect: RecordDefect::Order(error),
            })?;
            position.lsn = lsn;
            position.commit = position.commit.max(commit);
            group.push(found);
            offset += record_bytes(body_bytes as usize);
            if flags == FLAG_END_OF_GROUP {
                self.synced = self.synced.max(usize::try_from(synced).unwrap_or(0));
                self.offset = offset.next_multiple_of(BLOCK_BYTES);
                self.position = position;
                // A mark's header proves that all earlier records are durable.
                self.ends_with_mark = group.len() == 1 && repeats(group[0].header.kind);
                self.is_over_zeros = group[0].header.is_over_zeros;
                return Ok(Next::Group);
            }
        }
    }

    #[inline]
    fn read(&self, offset: usize, before: &Position) -> Result<(FoundRecord<'v>, u32), Unreadable> {
        let rest = self.segment.get(offset..).unwrap_or_default();
        let link = Link {
            sequence: self.header.sequence,
            incarnation: self.header.identity.incarnation,
            lsn: before.lsn,
            chain: before.chain,
        };
        let (header, crc) = link.next(rest).map_err(Unreadable::Stop)?;
        let lsn = header.lsn;
        // Validate `synced` despite the checksum, because recovery rewrites from that offset.
        if header.synced > offset as u64 || !header.synced.is_multiple_of(BLOCK_BYTES as u64) {
            let error = DecodeError::Invalid("the synced offset of a record");
            return Err(Unreadable::Odd(lsn, RecordDefect::Body(error)));
        }
        if header.flags & !FLAG_END_OF_GROUP != 0 {
            return Err(Unreadable::Odd(lsn, RecordDefect::Flags(header.flags)));
        }
        let body = rest.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + header.body_bytes as usize);
        let body = body.ok_or(Unreadable::Stop(Fault::Length))?;
        let record =
            decode_body(header.kind, header.body_crc, body).map_err(|fault| match fault {
                BodyFault::Checksum => Unreadable::Stop(Fault::BodyChecksum),
                BodyFault::Kind(kind) => Unreadable::Odd(lsn, RecordDefect::Kind(kind)),
                BodyFault::Content(error) => Unreadable::Odd(lsn, RecordDefect::Body(error)),
            })?;
        Ok((FoundRecord { offset, header, record }, crc))
    }

    /// After the last group, returns the traces of further records.
    #[must_use]
    pub fn remains(&self) -> Remains {
        let SegmentHeader { identity, sequence, .. } = self.header;
        let mut remains = Remains::find(self.segment, self.offset, identity.incarnation, sequence);
        remains.add_data_at(self.segment, self.offset, self.is_over_zeros);
        remains
    }

    /// After the last group, returns whether the log is corrupt at [`offset`](SegmentScan::offset).
    /// Otherwise it ends there, or a write may be torn.
    #[must_use]
    pub fn is_damaged(&self, stop: &Stop, remains: &Remains) -> bool {
        remains.show_damage(self.segment, &self.header, self.offset, stop)
    }

    /// After the last group, returns whether the log continues in the next segment.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        // Releases up to 0.1.5 leave the seal when they repair a segment, and then append to it.
        SegmentHeader::seal(self.segment)
            .is_some_and(|chain| chain == self.position.chain || !self.has_repair)
    }

    /// After the last group, returns whether the next block is complete and starts no group. Groups
    /// are contiguous, so the log then ends here even if the file was truncated.
    #[must_use]
    pub fn ends_within_file(&self) -> bool {
        let SegmentHeader { identity, sequence, .. } = self.header;
        let next = self.segment.get(self.offset..self.offset + BLOCK_BYTES);
        next.is_some_and(|block| !RecordHeader::claims(block, identity.incarnation, sequence))
    }
}

/// Returns each record of a damaged segment whose own checksums match, whatever precedes it.
pub fn intact_records(
    segment: &[u8],
    incarnation: u64,
    sequence: u64,
) -> impl Iterator<Item = RecordView<'_>> {
    let mut offset = SEGMENT_HEADER_BYTES;
    std::iter::from_fn(move || {
        loop {
            let rest = segment.get(offset..)?;
            let Ok((header, _)) = RecordHeader::decode(rest) else {
                offset += RECORD_ALIGNMENT;
                continue;
            };
            let is_own = (header.segment, header.incarnation) == (sequence, incarnation);
            let body_bytes = header.body_bytes as usize;
            offset += if is_own { record_bytes(body_bytes) } else { RECORD_ALIGNMENT };
            if is_own
                && let Some(body) = rest[RECORD_HEADER_BYTES..].get(..body_bytes)
                && let Ok(record) = decode_body(header.kind, header.body_crc, body)
            {
                return Some(record);
            }
        }
    })
}

enum Unreadable {
    Stop(Fault),
    Odd(Lsn, RecordDefect),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::AlignedBuffer;
    use crate::wal::Identity;
    use crate::wal::record::{KIND_MARK, encode_body};
    use crate::wal::state::Discontinuity;
    use kvorum_core::Record;
    use kvorum_protocol::{ClusterId, NodeId, Term};

    fn segment_header() -> SegmentHeader {
        SegmentHeader {
            identity: Identity { cluster: ClusterId(1), node: NodeId(1), incarnation: 7 },
            sequence: 3,
            segment_bytes: 16384,
            first_lsn: Lsn(10),
            prev: 99,
            commit: LogIndex(0),
            state: LogState::default(),
            is_early: false,
        }
    }

    /// Puts a vote in its own group at `block`, its header as `change` leaves it; returns its crc.
    fn put(segment: &mut [u8], block: usize, prev: u32, change: impl Fn(&mut RecordHeader)) -> u32 {
        let mut body = AlignedBuffer::new();
        let term = Term(block as u64);
        let vote = Record::TermVote { term, voted_for: Some(NodeId(1)) };
        let (kind, body_crc) = encode_body(&vote, &mut body);
        let mut header = RecordHeader {
            prev,
            body_bytes: 16,
            body_crc,
            kind,
            flags: FLAG_END_OF_GROUP,
            is_over_zeros: false,
            incarnation: 7,
            segment: 3,
            lsn: Lsn(9 + block as u64),
            synced: (block * BLOCK_BYTES) as u64,
            commit: LogIndex(0),
        };
        change(&mut header);
        let (bytes, crc) = header.encode();
        let at = block * BLOCK_BYTES;
        segment[at..at + RECORD_HEADER_BYTES].copy_from_slice(&bytes);
        segment[at + RECORD_HEADER_BYTES..][..16].copy_from_slice(body.as_slice());
        crc
    }

    /// Reads one good group and then one whose header is as `change` leaves it.
    fn second(change: impl Fn(&mut RecordHeader)) -> Result<Fault, RecordDefect> {
        let mut segment = vec![0; 16384];
        let crc = put(&mut segment, 1, 99, |_| {});
        put(&mut segment, 2, crc, change);
        let mut scan = SegmentScan::new(&segment, &segment_header());
        let mut group = Vec::new();
        assert!(matches!(scan.next_group(&mut group), Ok(Next::Group)));
        assert_eq!((group.len(), scan.position().lsn, scan.synced()), (1, Lsn(10), 4096));
        match scan.next_group(&mut group) {
            Ok(Next::Group) => panic!("was read"),
            Ok(Next::End(stop)) => {
                assert_eq!((stop.offset, stop.lsn, scan.offset()), (8192, Lsn(11), 8192));
                Ok(stop.fault)
            }
            Err(odd) => {
                assert_eq!((odd.offset, odd.lsn), (8192, Lsn(11)));
                Err(odd.defect)
            }
        }
    }

    #[test]
    fn only_the_very_next_record_of_this_segment_is_read() {
        assert_eq!(second(|header| header.prev += 1), Ok(Fault::Chain));
        assert_eq!(second(|header| header.lsn = Lsn(12)), Ok(Fault::Chain));
        assert_eq!(second(|header| header.lsn = Lsn(10)), Ok(Fault::Chain));
        assert_eq!(second(|header| header.segment = 2), Ok(Fault::OtherSegment));
        assert_eq!(second(|header| header.incarnation = 8), Ok(Fault::OtherSegment));
        assert_eq!(second(|header| header.body_crc += 1), Ok(Fault::BodyChecksum));
        // The group goes on, but nothing comes.
        let mut segment = vec![0; 16384];
        put(&mut segment, 1, 99, |header| header.flags = 0);
        let mut scan = SegmentScan::new(&segment, &segment_header());
        let next = scan.next_group(&mut Vec::new()).unwrap_or_else(|odd| panic!("{odd:?}"));
        assert!(matches!(next, Next::End(Stop { fault: Fault::NoRecord, .. })));
        assert_eq!(scan.offset(), 4096, "the group counts as a whole or not at all");
    }

    #[test]
    fn lengths_are_bounded_by_the_segment() {
        for body_bytes in [8193, 1 << 20, u32::MAX] {
            assert_eq!(second(|header| header.body_bytes = body_bytes), Ok(Fault::Length));
        }
        assert_eq!(second(|header| header.body_bytes = 17), Ok(Fault::BodyChecksum));
        assert_eq!(second(|header| header.body_bytes = 0), Ok(Fault::BodyChecksum));
    }

    #[test]
    fn no_record_refers_to_later_records() {
        let odd = RecordDefect::Body(DecodeError::Invalid("the synced offset of a record"));
        for synced in [8, 8192 + 8, 12288, u64::MAX] {
            assert_eq!(second(|header| header.synced = synced), Err(odd));
        }
    }

    #[test]
    fn a_record_of_another_version_is_not_mistaken_for_a_torn_tail() {
        assert_eq!(second(|header| header.kind = 99), Err(RecordDefect::Kind(99)));
        assert_eq!(second(|header| header.flags = 3), Err(RecordDefect::Flags(3)));
        assert!(matches!(second(|header| header.kind = 3), Err(RecordDefect::Body(_))));
        let beyond = Discontinuity::Commit { commit: LogIndex(1), last: LogIndex(0) };
        assert_eq!(second(|header| header.commit = LogIndex(1)), Err(RecordDefect::Order(beyond)));
        // Without its own lsn, a mark could hide a record.
        assert_eq!(second(|header| header.kind = KIND_MARK), Ok(Fault::Chain));
    }
}
