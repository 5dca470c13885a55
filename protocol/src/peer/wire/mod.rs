//! Encoding and decoding of peer messages. Messages are untrusted, so the decoder checks every Raft
//! invariant that is visible in a single message, such as consecutive entries.

use bytes::Bytes;

use super::durability::Durability;
use super::forward::{Forward, ForwardReport};
use super::frame::{
    self, APPEND_HEAD_BYTES, FRAME_HEAD_BYTES, SNAPSHOT_HEAD_BYTES, USAGE_HEAD_BYTES, kind,
};
use super::grant::Grant;
use super::message::{Append, LeaderTime, Lease, Message, SnapshotChunk, UsageStep};
use crate::batch::{BATCH_HEADER_BYTES, Batch};
use crate::error::DecodeError;
use crate::limits::{LOG_INDEX_MAX, PEER_FRAME_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX, TERM_MAX};
use crate::types::{LogIndex, LogTimeMs, Term};

/// The only flag bit. Depending on the kind: `granted`, `is_transfer`, `is_repaired`,
/// `is_majority`, `is_promise`, or the presence of a log time.
const FLAG: u8 = 1;

/// A frame received after the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// For the core.
    Message(Message),
    /// The sender's durable state. The receiver records it to detect later data loss at the sender.
    Durable {
        /// The highest persisted term.
        term: Term,
        /// The sender's log never ends before this index again in this term. A leader sends its
        /// last durable index, and other nodes send 0.
        last: LogIndex,
    },
}

/// Appends the frame of `message` to `out`, except for its batches. The caller must send the
/// returned batches next, in order.
///
/// # Panics
/// If the batches of an Append exceed [`PEER_FRAME_BYTES_MAX`].
pub fn encode<'a>(message: &'a Message, out: &mut Vec<u8>) -> &'a [Batch] {
    let put = |out: &mut Vec<u8>, kind, flag: bool, fields: &[u64]| {
        put(out, kind, flag.into(), fields, 0)
    };
    match *message {
        Message::PreVoteRequest { term, last, last_term } => {
            put(out, kind::PRE_VOTE_REQUEST, false, &[term.0, last.0, last_term.0]);
        }
        Message::PreVoteReply { term, granted } => {
            put(out, kind::PRE_VOTE_REPLY, granted, &[term.0]);
        }
        Message::VoteRequest { term, last, last_term, is_transfer } => {
            put(out, kind::VOTE_REQUEST, is_transfer, &[term.0, last.0, last_term.0]);
        }
        Message::VoteReply { term, granted } => put(out, kind::VOTE_REPLY, granted, &[term.0]),
        Message::Append(ref append) => return encode_append(append, out),
        Message::AppendReject { term, prev, hint, hint_term, is_repaired } => {
            put(out, kind::APPEND_REJECT, is_repaired, &[term.0, prev.0, hint.0, hint_term.0]);
        }
        Message::Heartbeat { term, commit, round } => {
            put(out, kind::HEARTBEAT, false, &[term.0, commit.0, round]);
        }
        Message::Ack { term, round, matched, durable } => {
            put(out, kind::ACK, false, &[term.0, round, matched.0, durable.0]);
        }
        Message::Clock { term, wall_ms } => put(out, kind::CLOCK, false, &[term.0, wall_ms]),
        Message::TimeoutNow { term } => put(out, kind::TIMEOUT_NOW, false, &[term.0]),
        Message::ReadIndexRequest { term, id } => {
            put(out, kind::READ_INDEX_REQUEST, false, &[term.0, id]);
        }
        Message::ReadIndexReply { term, id, index, time: Some(time) } => {
            let fields = [term.0, id, index.0, time.log.0, time.monotonic_ns];
            put(out, kind::READ_INDEX_REPLY, true, &fields);
        }
        Message::ReadIndexReply { term, id, index, time: None } => {
            put(out, kind::READ_INDEX_REPLY, false, &[term.0, id, index.0]);
        }
        Message::Forward(ref forward) => forward.encode(out),
        Message::ForwardReport(ref report) => report.encode(out),
        Message::Usage { term, step, ref records } => {
            let step = match step {
                UsageStep::Report => [0; 4],
                UsageStep::Request { first } => [1, first, 0, 0],
                UsageStep::Reply { first, end } => [2, first, end, 0],
            };
            let start = frame::begin(out, kind::USAGE, FLAG);
            out.extend_from_slice(&term.0.to_le_bytes());
            out.extend_from_slice(step.map(u16::to_le_bytes).as_flattened());
            out.extend_from_slice(records);
            frame::finish(out, start, 0);
        }
        Message::DurableRequest { term, id } => {
            put(out, kind::DURABLE_REQUEST, false, &[term.0, id]);
        }
        Message::DurableReply { term, id, last, last_term } => {
            put(out, kind::DURABLE_REPLY, false, &[term.0, id, last.0, last_term.0]);
        }
        Message::SnapshotChunk(ref chunk) => encode_chunk(chunk, out),
        Message::SnapshotAck { term, index, file, offset } => {
            put(out, kind::SNAPSHOT_ACK, false, &[term.0, index.0, file, offset]);
        }
        Message::StateHashRequest { term, index } => {
            put(out, kind::STATE_HASH_REQUEST, false, &[term.0, index.0]);
        }
        Message::StateHashReply { term, index, hash } => {
            put(out, kind::STATE_HASH_REPLY, false, &[term.0, index.0, hash]);
        }
        Message::StateDiffers { term, index, hash, is_majority } => {
            put(out, kind::STATE_DIFFERS, is_majority, &[term.0, index.0, hash]);
        }
        Message::Lease(Lease { is_promise, term, monotonic_ns, wall_ms, duration_ms }) => {
            put(out, kind::LEASE, is_promise, &[term.0, monotonic_ns, wall_ms, duration_ms]);
        }
        Message::Grant(frame) => frame.encode(out),
        Message::Durability(frame) => frame.encode(out),
        Message::Time { term, time } => {
            put(out, kind::TIME, false, &[term.0, time.log.0, time.monotonic_ns]);
        }
    }
    &[]
}

/// Appends the frame of [`Frame::Durable`] to `out`.
pub fn encode_durable(term: Term, last: LogIndex, out: &mut Vec<u8>) {
    put(out, kind::DURABLE, 0, &[term.0, last.0], 0);
}

/// A probe's field for a checksum that the leader does not know.
const NO_CRC: u64 = u64::MAX;

fn encode_append<'a>(append: &'a Append, out: &mut Vec<u8>) -> &'a [Batch] {
    let Append { term, prev, prev_term, prev_crc, term_crc, commit, batches } = append;
    if prev_crc.or(*term_crc).is_some() {
        assert!(batches.is_empty(), "a probe has no batches");
        let [prev_crc, term_crc] = [prev_crc, term_crc].map(|it| it.map_or(NO_CRC, u64::from));
        put(out, kind::PROBE, 0, &[term.0, prev.0, prev_term.0, commit.0, prev_crc, term_crc], 0);
        return &[];
    }
    let trailing_bytes = batches.iter().map(|batch| batch.bytes().len()).sum();
    assert!(
        APPEND_HEAD_BYTES + trailing_bytes <= PEER_FRAME_BYTES_MAX,
        "an Append is over its limit"
    );
    put(out, kind::APPEND, 0, &[term.0, prev.0, prev_term.0, commit.0], trailing_bytes);
    batches
}

fn encode_chunk(chunk: &SnapshotChunk, out: &mut Vec<u8>) {
    let SnapshotChunk { term, index, index_term, total_bytes, file, offset, bytes } = chunk;
    assert!(bytes.len() <= SNAPSHOT_CHUNK_BYTES_MAX, "a part of a snapshot is over its limit");
    let start = frame::begin(out, kind::SNAPSHOT_CHUNK, 0);
    for field in [term.0, index.0, index_term.0, *total_bytes, *file, *offset] {
        out.extend_from_slice(&field.to_le_bytes());
    }
    out.extend_from_slice(bytes);
    frame::finish(out, start, 0);
}

pub(super) fn put(out: &mut Vec<u8>, kind: u8, flags: u8, fields: &[u64], trailing_bytes: usize) {
    let start = frame::begin(out, kind, flags);
    fields.iter().for_each(|field| out.extend_from_slice(&field.to_le_bytes()));
    frame::finish(out, start, trailing_bytes);
}

/// Decodes one complete frame of the [`Open`](frame::Phase::Open) phase. The batches of an Append
/// share its bytes.
///
/// # Errors
/// The frame is not one that [`encode`] writes for a correct node's message.
pub fn decode(bytes: &Bytes) -> Result<Frame, DecodeError> {
    let (kind, flags, body) = frame::open(bytes)?;
    let has_flag = matches!(
        kind,
        kind::PRE_VOTE_REPLY
            | kind::VOTE_REQUEST
            | kind::VOTE_REPLY
            | kind::APPEND_REJECT
            | kind::READ_INDEX_REPLY
            | kind::STATE_DIFFERS
            | kind::LEASE
            | kind::USAGE
    );
    if !matches!(kind, kind::DURABILITY | kind::GRANT) && flags > u8::from(has_flag) {
        return Err(DecodeError::Invalid("frame flags"));
    }
    let flag = flags == FLAG;
    let message = match kind {
        kind::PRE_VOTE_REQUEST => {
            let [candidate, last, last_term] = fields(body)?;
            let (last, last_term) = position(last, last_term, candidate)?;
            Message::PreVoteRequest { term: leader_term(candidate)?, last, last_term }
        }
        kind::PRE_VOTE_REPLY => {
            let [own] = fields(body)?;
            Message::PreVoteReply { term: term(own)?, granted: flag }
        }
        kind::VOTE_REQUEST => {
            let [candidate, last, last_term] = fields(body)?;
            let (last, last_term) = position(last, last_term, candidate)?;
            Message::VoteRequest {
                term: leader_term(candidate)?,
                last,
                last_term,
                is_transfer: flag,
            }
        }
        kind::VOTE_REPLY => {
            let [own] = fields(body)?;
            Message::VoteReply { term: term(own)?, granted: flag }
        }
        kind::APPEND => Message::Append(decode_append(bytes)?),
        kind::PROBE => {
            let [_, _, _, _, prev_crc, term_crc] = fields(body)?;
            let crc = |field| (field != NO_CRC).then(|| u32::try_from(field)).transpose();
            let (prev_crc, term_crc) = match (crc(prev_crc), crc(term_crc)) {
                (Ok(prev), Ok(term)) if prev.or(term).is_some() => (prev, term),
                _ => return Err(DecodeError::Invalid("checksum")),
            };
            let append = decode_append(&bytes.slice(..APPEND_HEAD_BYTES))?;
            Message::Append(Append { prev_crc, term_crc, ..append })
        }
        kind::APPEND_REJECT => {
            let [own, prev, hint, hint_term] = fields(body)?;
            let (hint, hint_term) = position(hint, hint_term, own)?;
            let prev = index(prev)?;
            if hint > prev {
                return Err(DecodeError::Invalid("hint"));
            }
            let term = term(own)?;
            Message::AppendReject { term, prev, hint, hint_term, is_repaired: flag }
        }
        kind::HEARTBEAT => {
            let [leader, commit, round] = fields(body)?;
            Message::Heartbeat { term: leader_term(leader)?, commit: index(commit)?, round }
        }
        kind::ACK => {
            let [own, round, matched, durable] = fields(body)?;
            let (matched, durable) = (index(matched)?, index(durable)?);
            if durable > matched {
                return Err(DecodeError::Invalid("durable index"));
            }
            Message::Ack { term: term(own)?, round, matched, durable }
        }
        kind::CLOCK => {
            let [own, wall_ms] = fields(body)?;
            Message::Clock { term: term(own)?, wall_ms }
        }
        kind::TIMEOUT_NOW => {
            let [leader] = fields(body)?;
            Message::TimeoutNow { term: leader_term(leader)? }
        }
        kind::READ_INDEX_REQUEST => {
            let [own, id] = fields(body)?;
            Message::ReadIndexRequest { term: term(own)?, id }
        }
        kind::READ_INDEX_REPLY if flag => {
            let [leader, id, read, log, monotonic_ns] = fields(body)?;
            let time = Some(LeaderTime { log: LogTimeMs(log), monotonic_ns });
            Message::ReadIndexReply { term: leader_term(leader)?, id, index: index(read)?, time }
        }
        kind::READ_INDEX_REPLY => {
            let [leader, id, read] = fields(body)?;
            Message::ReadIndexReply {
                term: leader_term(leader)?,
                id,
                index: index(read)?,
                time: None,
            }
        }
        kind::FORWARD => Message::Forward(Forward::decode(bytes)?),
        kind::FORWARD_REPORT => Message::ForwardReport(ForwardReport::decode(bytes)?),
        kind::USAGE if flag => {
            let [own, step] = fields(body.get(..16).ok_or(DecodeError::Truncated)?)?;
            let part = |at: u32| u16::try_from(step >> (16 * at) & 0xffff).expect("16 bits");
            let step = match [0, 1, 2, 3].map(part) {
                [0, 0, 0, 0] => UsageStep::Report,
                [1, first, 0, 0] => UsageStep::Request { first },
                [2, first, end, 0] => UsageStep::Reply { first, end },
                _ => return Err(DecodeError::Invalid("step of a USAGE frame")),
            };
            Message::Usage { term: term(own)?, step, records: bytes.slice(USAGE_HEAD_BYTES..) }
        }
        // The reports of release 0.1.5 have too few bits of a hash to find its key.
        kind::USAGE => {
            let [own] = fields(body.get(..8).ok_or(DecodeError::Truncated)?)?;
            Message::Usage { term: term(own)?, step: UsageStep::Report, records: Bytes::new() }
        }
        kind::DURABLE_REQUEST => {
            let [own, id] = fields(body)?;
            Message::DurableRequest { term: term(own)?, id }
        }
        kind::DURABLE_REPLY => {
            let [own, id, last, last_term] = fields(body)?;
            let (last, last_term) = position(last, last_term, own)?;
            Message::DurableReply { term: term(own)?, id, last, last_term }
        }
        kind::SNAPSHOT_CHUNK => Message::SnapshotChunk(decode_chunk(bytes)?),
        kind::SNAPSHOT_ACK => {
            let [own, covered, file, offset] = fields(body)?;
            Message::SnapshotAck { term: term(own)?, index: index(covered)?, file, offset }
        }
        kind::STATE_HASH_REQUEST => {
            let [leader, at] = fields(body)?;
            Message::StateHashRequest { term: leader_term(leader)?, index: index(at)? }
        }
        kind::STATE_HASH_REPLY => {
            let [own, at, hash] = fields(body)?;
            Message::StateHashReply { term: term(own)?, index: index(at)?, hash }
        }
        kind::STATE_DIFFERS => {
            let [leader, at, hash] = fields(body)?;
            let (term, index) = (leader_term(leader)?, index(at)?);
            Message::StateDiffers { term, index, hash, is_majority: flag }
        }
        kind::LEASE => {
            let [leader, monotonic_ns, wall_ms, duration_ms] = fields(body)?;
            let term = leader_term(leader)?;
            Message::Lease(Lease { is_promise: flag, term, monotonic_ns, wall_ms, duration_ms })
        }
        kind::GRANT => Message::Grant(Grant::decode(flags, body)?),
        kind::DURABILITY => Message::Durability(Durability::decode(flags, body)?),
        kind::TIME => {
            let [leader, log, monotonic_ns] = fields(body)?;
            let time = LeaderTime { log: LogTimeMs(log), monotonic_ns };
            Message::Time { term: leader_term(leader)?, time }
        }
        kind::DURABLE => {
            let [own, last] = fields(body)?;
            return Ok(Frame::Durable { term: term(own)?, last: index(last)? });
        }
        _ => return Err(DecodeError::UnknownOpcode(kind)),
    };
    Ok(Frame::Message(message))
}

fn decode_append(frame: &Bytes) -> Result<Append, DecodeError> {
    let [leader, prev, prev_term, commit] =
        fields(frame.get(FRAME_HEAD_BYTES..APPEND_HEAD_BYTES).ok_or(DecodeError::Truncated)?)?;
    let (prev, prev_term) = position(prev, prev_term, leader)?;
    let mut append = Append {
        term: leader_term(leader)?,
        prev,
        prev_term,
        prev_crc: None,
        term_crc: None,
        commit: index(commit)?,
        batches: Vec::new(),
    };
    let mut at = APPEND_HEAD_BYTES;
    while at < frame.len() {
        let end = at + batch_bytes(&frame[at..])?;
        let batch = Batch::decode(frame.slice(at..end))?;
        check_follows(&append, &batch)?;
        append.batches.push(batch);
        at = end;
    }
    Ok(append)
}

fn decode_chunk(frame: &Bytes) -> Result<SnapshotChunk, DecodeError> {
    let head = frame.get(FRAME_HEAD_BYTES..SNAPSHOT_HEAD_BYTES).ok_or(DecodeError::Truncated)?;
    let [leader, covered, covered_term, total_bytes, file, offset] = fields(head)?;
    let bytes = frame.slice(SNAPSHOT_HEAD_BYTES..);
    let end = offset.checked_add(bytes.len() as u64);
    if bytes.is_empty() || end.is_none_or(|end| end > total_bytes) {
        return Err(DecodeError::Invalid("part of a snapshot"));
    }
    let (index, index_term) = position(covered, covered_term, leader)?;
    let term = leader_term(leader)?;
    Ok(SnapshotChunk { term, index, index_term, total_bytes, file, offset, bytes })
}

/// Returns the declared length of the batch at the start of `bytes`, if the batch is complete.
fn batch_bytes(bytes: &[u8]) -> Result<usize, DecodeError> {
    let head = bytes.first_chunk::<BATCH_HEADER_BYTES>().ok_or(DecodeError::Truncated)?;
    let length = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
    match length {
        ..BATCH_HEADER_BYTES => Err(DecodeError::Invalid("batch length")),
        _ if length > bytes.len() => Err(DecodeError::Truncated),
        _ => Ok(length),
    }
}

/// Checks that a batch continues the previous one, or `prev`, in index, term and checksum chain.
fn check_follows(append: &Append, batch: &Batch) -> Result<(), DecodeError> {
    let header = batch.header();
    let (end, end_term) = match append.batches.last().map(Batch::header) {
        None => (append.prev, append.prev_term),
        Some(before) => {
            if header.prev_crc != before.crc {
                return Err(DecodeError::Invalid("batch chain"));
            }
            (before.last_index(), before.term)
        }
    };
    if header.first_index != end.next() || header.last_index().0 > LOG_INDEX_MAX {
        return Err(DecodeError::Invalid("batch index"));
    }
    if header.term < end_term || header.term > append.term {
        return Err(DecodeError::Invalid("batch term"));
    }
    Ok(())
}

#[inline]
pub(super) fn fields<const N: usize>(body: &[u8]) -> Result<[u64; N], DecodeError> {
    if body.len() != N * 8 {
        return Err(DecodeError::Invalid("frame length"));
    }
    let mut fields = [0; N];
    for (field, bytes) in fields.iter_mut().zip(body.as_chunks().0) {
        *field = u64::from_le_bytes(*bytes);
    }
    Ok(fields)
}

#[inline]
fn term(number: u64) -> Result<Term, DecodeError> {
    if number <= TERM_MAX { Ok(Term(number)) } else { Err(DecodeError::Invalid("term")) }
}

/// Validates the term of a leader or candidate, which cannot be 0.
#[inline]
pub(super) fn leader_term(number: u64) -> Result<Term, DecodeError> {
    if number > 0 { term(number) } else { Err(DecodeError::Invalid("term")) }
}

#[inline]
pub(super) fn index(number: u64) -> Result<LogIndex, DecodeError> {
    if number <= LOG_INDEX_MAX {
        Ok(LogIndex(number))
    } else {
        Err(DecodeError::Invalid("log index"))
    }
}

/// Validates an index and its term, which cannot exceed the sender's term `sender_term`.
#[inline]
fn position(at: u64, at_term: u64, sender_term: u64) -> Result<(LogIndex, Term), DecodeError> {
    if at_term > sender_term || at == 0 && at_term != 0 {
        return Err(DecodeError::Invalid("entry term"));
    }
    Ok((index(at)?, term(at_term)?))
}

#[cfg(test)]
mod tests;
