//! The messages with which a member forwards its clients' writes to the leader.

use bytes::Bytes;

use super::frame::{self, FRAME_HEAD_BYTES, kind};
use super::wire::{fields, index, leader_term};
use crate::command::SessionSequence;
use crate::error::DecodeError;
use crate::limits::{LOG_INDEX_MAX, MEMBERS_MAX};
use crate::types::{LogIndex, NodeId, Term};

/// Bytes of a [`Forward`] before its commands.
const FORWARD_HEAD_BYTES: usize = FRAME_HEAD_BYTES + 3 * 8;

/// Bytes of a [`ForwardReport`] before its members, and of each member.
const REPORT_HEAD_BYTES: usize = FRAME_HEAD_BYTES + 6 * 8;
const MEMBER_BYTES: usize = 2 * 8;

/// The most bytes of a [`ForwardReport`].
pub(super) const REPORT_BYTES_MAX: usize = REPORT_HEAD_BYTES + MEMBERS_MAX * MEMBER_BYTES;

/// Writes for the leader of `term`, which appends them in order. Without commands it is a probe,
/// which asks for a [`ForwardReport`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The sender's term.
    pub term: Term,
    /// The sending process: a random id of at least [`SessionSequence::FORWARDED`].
    pub origin: u64,
    /// The sequence number of the first command. An origin counts from 0 in each term.
    pub first: u64,
    /// Encoded [`Command`](crate::Command)s without a session.
    pub commands: Vec<Bytes>,
}

/// The leader's progress with the writes of one origin. Sent for a probe, and after a refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardReport {
    /// The leader's term.
    pub term: Term,
    /// From the [`Forward`].
    pub origin: u64,
    /// The sequence number from which to resend, if the probe has revealed a gap.
    pub resend_from: Option<u64>,
    /// Every write below this sequence number is appended or refused.
    pub processed: u64,
    /// The index of the last one that is appended, or 0.
    pub last_index: LogIndex,
    /// The reason for the latest refusal; `PEER.md` lists the codes.
    pub refusal: u8,
    /// The last index that is durable on each member.
    pub durable: Vec<(NodeId, LogIndex)>,
}

impl Forward {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let start = frame::begin(out, kind::FORWARD, 0);
        put(out, [self.term.0, self.origin, self.first]);
        for command in &self.commands {
            let length = u32::try_from(command.len()).expect("it fits in a log entry");
            out.extend_from_slice(&length.to_le_bytes());
            out.extend_from_slice(command);
        }
        frame::finish(out, start, 0);
    }

    pub(super) fn decode(frame: &Bytes) -> Result<Forward, DecodeError> {
        let (head, mut rest) = split_head(frame, FORWARD_HEAD_BYTES)?;
        let [term, origin, first] = fields(head)?;
        let mut commands = Vec::new();
        while !rest.is_empty() {
            let (length, body) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
            let length = u32::from_le_bytes(*length) as usize;
            // A command has at least its header.
            let command = body.get(..length.max(4)).filter(|command| command.len() == length);
            commands.push(frame.slice_ref(command.ok_or(DecodeError::Truncated)?));
            rest = &body[length..];
        }
        let (term, origin, first) = (leader_term(term)?, check_origin(origin)?, sequence(first)?);
        Ok(Forward { term, origin, first, commands })
    }
}

impl ForwardReport {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let start = frame::begin(out, kind::FORWARD_REPORT, 0);
        put(out, [self.term.0, self.origin, self.resend_from.unwrap_or(u64::MAX)]);
        put(out, [self.processed, self.last_index.0, self.refusal.into()]);
        self.durable.iter().for_each(|(id, index)| put(out, [id.0.into(), index.0]));
        frame::finish(out, start, 0);
    }

    pub(super) fn decode(frame: &[u8]) -> Result<ForwardReport, DecodeError> {
        let (head, members) = split_head(frame, REPORT_HEAD_BYTES)?;
        let [term, origin, resend_from, processed, last_index, refusal] = fields(head)?;
        let member = |bytes| {
            let [id, durable] = fields(bytes)?;
            let id = u16::try_from(id).map_err(|_| DecodeError::Invalid("node id"))?;
            Ok((NodeId(id), index(durable)?))
        };
        Ok(ForwardReport {
            term: leader_term(term)?,
            origin: check_origin(origin)?,
            resend_from: (resend_from < u64::MAX).then(|| sequence(resend_from)).transpose()?,
            processed: sequence(processed)?,
            last_index: index(last_index)?,
            refusal: refusal.try_into().map_err(|_| DecodeError::Invalid("refusal"))?,
            durable: members
                .chunks(MEMBER_BYTES)
                .map(member)
                .collect::<Result<_, DecodeError>>()?,
        })
    }
}

fn put<const N: usize>(out: &mut Vec<u8>, fields: [u64; N]) {
    fields.iter().for_each(|field| out.extend_from_slice(&field.to_le_bytes()));
}

/// Returns the fields before offset `end` of a frame, and the rest.
fn split_head(frame: &[u8], end: usize) -> Result<(&[u8], &[u8]), DecodeError> {
    let (head, rest) = frame.split_at_checked(end).ok_or(DecodeError::Truncated)?;
    Ok((&head[FRAME_HEAD_BYTES..], rest))
}

fn check_origin(origin: u64) -> Result<u64, DecodeError> {
    (origin >= SessionSequence::FORWARDED).then_some(origin).ok_or(DecodeError::Invalid("origin"))
}

fn sequence(number: u64) -> Result<u64, DecodeError> {
    (number <= LOG_INDEX_MAX).then_some(number).ok_or(DecodeError::Invalid("sequence number"))
}
