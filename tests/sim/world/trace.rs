//! An event trace, one line per event, for debugging and for comparing runs.
//!
//! Tracing costs nothing when it is off. Runs are deterministic, so a failing seed is rerun with
//! tracing on.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use kvorum_core::Record;
use kvorum_protocol::peer::{Append, Message, SnapshotChunk};

use super::time::{MICROSECOND, Time};

/// The last lines, and a hash of all.
#[derive(Default)]
pub struct Trace {
    /// `None` if tracing is off.
    written: Option<Written>,
}

struct Written {
    lines_max: usize,
    lines: VecDeque<String>,
    hasher: DefaultHasher,
}

impl Trace {
    /// Creates a trace that keeps the last lines.
    pub fn of_lines(lines_max: usize) -> Trace {
        let written = Written { lines_max, lines: VecDeque::new(), hasher: DefaultHasher::new() };
        Trace { written: Some(written) }
    }

    pub fn line(&mut self, at: Time, source: impl fmt::Display, what: impl FnOnce() -> String) {
        let Some(written) = &mut self.written else { return };
        let (ms, us) = (at / 1_000_000, at / MICROSECOND % 1000);
        // Some values are long.
        let line = format!("{ms:>7}.{us:03} {source:<5} {:.300}", what());
        line.hash(&mut written.hasher);
        if written.lines.len() == written.lines_max {
            written.lines.pop_front();
        }
        written.lines.push_back(line);
    }

    /// The last lines.
    pub fn text(&self) -> String {
        let lines = self.written.iter().flat_map(|written| &written.lines);
        lines.map(|line| format!("{line}\n")).collect()
    }

    /// Two runs with the same hash went through the same events.
    pub fn hash(&self) -> u64 {
        self.written.as_ref().map_or(0, |written| written.hasher.finish())
    }
}

/// A client in a trace.
pub struct Client(pub u32);

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("c{}", self.0))
    }
}

/// Formats a message.
pub fn words(message: &Message) -> String {
    match message {
        Message::PreVoteRequest { term, last, last_term } => {
            format!("PRE_VOTE_REQUEST term={term} last={last}@{last_term}")
        }
        Message::PreVoteReply { term, granted } => {
            format!("PRE_VOTE_REPLY term={term} granted={granted}")
        }
        Message::VoteRequest { term, last, last_term, is_transfer } => {
            format!("VOTE_REQUEST term={term} last={last}@{last_term} transfer={is_transfer}")
        }
        Message::VoteReply { term, granted } => format!("VOTE_REPLY term={term} granted={granted}"),
        Message::Append(Append { term, prev, prev_term, commit, batches, .. }) => {
            let batches: Vec<String> = batches
                .iter()
                .map(|batch| {
                    let header = batch.header();
                    format!("{}..{}@{}", header.first_index, header.last_index(), header.term)
                })
                .collect();
            let batches = batches.join(" ");
            format!("APPEND term={term} prev={prev}@{prev_term} commit={commit} [{batches}]")
        }
        Message::AppendReject { term, prev, hint, hint_term, is_repaired } => {
            let repaired = if *is_repaired { " repaired" } else { "" };
            format!("APPEND_REJECT term={term} prev={prev} hint={hint}@{hint_term}{repaired}")
        }
        Message::Heartbeat { term, commit, round } => {
            format!("HEARTBEAT term={term} commit={commit} round={round}")
        }
        Message::Ack { term, round, matched, durable } => {
            format!("ACK term={term} round={round} matched={matched} durable={durable}")
        }
        Message::Clock { term, wall_ms } => format!("CLOCK term={term} wall_ms={wall_ms}"),
        Message::TimeoutNow { term } => format!("TIMEOUT_NOW term={term}"),
        Message::ReadIndexRequest { term, id } => format!("READ_INDEX_REQUEST term={term} id={id}"),
        Message::ReadIndexReply { term, id, index, .. } => {
            format!("READ_INDEX_REPLY term={term} id={id} index={index}")
        }
        Message::Forward(forward) => {
            let (term, first, count) = (forward.term, forward.first, forward.commands.len());
            format!("FORWARD term={term} first={first} writes={count}")
        }
        Message::ForwardReport(report) => format!("{report:?}"),
        Message::Usage { term, step, .. } => format!("USAGE term={term} {step:?}"),
        Message::DurableRequest { term, id } => format!("DURABLE_REQUEST term={term} id={id}"),
        Message::DurableReply { term, id, last, last_term } => {
            format!("DURABLE_REPLY term={term} id={id} last={last}@{last_term}")
        }
        Message::SnapshotChunk(chunk) => {
            let SnapshotChunk { term, index, index_term, total_bytes, file, offset, bytes } = chunk;
            let end = offset + bytes.len() as u64;
            format!(
                "SNAPSHOT_CHUNK term={term} index={index}@{index_term} file={file:08x} \
                 {offset}..{end}/{total_bytes}"
            )
        }
        Message::SnapshotAck { term, index, file, offset } => {
            format!("SNAPSHOT_ACK term={term} index={index} file={file:08x} offset={offset}")
        }
        Message::StateHashRequest { term, index } => {
            format!("STATE_HASH_REQUEST term={term} index={index}")
        }
        Message::StateHashReply { term, index, hash } => {
            format!("STATE_HASH_REPLY term={term} index={index} hash={hash:016x}")
        }
        Message::StateDiffers { term, index, hash, is_majority } => {
            format!("STATE_DIFFERS term={term} index={index} hash={hash:016x} {is_majority}")
        }
        Message::Lease(_) | Message::Grant(_) | Message::Durability(_) | Message::Time { .. } => {
            format!("{message:?}")
        }
    }
}

pub fn words_of_record(record: &Record) -> String {
    match record {
        Record::Batch(batch) => {
            let header = batch.header();
            format!("BATCH {}..{} term={}", header.first_index, header.last_index(), header.term)
        }
        Record::TermVote { term, voted_for } => format!("TERM {term} vote={voted_for:?}"),
        Record::Truncate { end } => format!("TRUNCATE to {}", end.index),
        Record::Install { end } => format!("INSTALL up to {}", end.index),
    }
}
