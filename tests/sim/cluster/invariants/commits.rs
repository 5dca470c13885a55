//! Committed entries never change and are the same on all nodes (Raft paper, figure 3: leader
//! completeness, state machine safety).

use std::ops::Range;

use kvorum_core::SessionBounds;
use kvorum_protocol::{Batch, BatchHeader, Command, LogIndex, MemberList, Op, Term};

use super::effects::Effects;
use crate::world::image::{LogImage, list_in};
use crate::world::{Checked, Place, ensure};

/// All batches that any node has committed, in order.
pub struct Ledger {
    committed: Vec<Committed>,
    effects: Effects,
    /// The last member list among them.
    members: Option<MemberList>,
    sessions: SessionBounds,
}

struct Committed {
    batch: Batch,
    /// The term of the first node that committed it.
    in_term: Term,
}

impl Ledger {
    pub fn new(sessions: SessionBounds) -> Ledger {
        Ledger { committed: Vec::new(), effects: Effects::new(sessions), members: None, sessions }
    }

    /// Records that a node has committed the entries after the start of the range, up to its end.
    /// They must equal those committed earlier, or be durable on a majority of the voters.
    pub fn commits(
        &mut self,
        place: Place,
        indexes: Range<LogIndex>,
        term: Term,
        log: &LogImage,
        voters: &[&LogImage],
    ) -> Checked {
        for batch in log.range(indexes.start.next(), indexes.end.next()) {
            let header = batch.header();
            match self.batch_at(header.first_index) {
                Some(committed) => {
                    ensure(
                        committed.header() == header,
                        "a committed entry never changes",
                        || {
                            let committed = committed.header();
                            format!("n{} commits {header:?}, committed is {committed:?}", place + 1)
                        },
                    )?;
                }
                None => {
                    is_on_a_majority(place, header, voters)?;
                    self.effects.committed(batch);
                    self.members = list_in(batch).or(self.members.take());
                    self.committed.push(Committed { batch: batch.clone(), in_term: term });
                }
            }
        }
        Ok(())
    }

    /// A leader commits earlier entries only through an entry of its own term (Raft paper, section
    /// 5.4.2 and figure 8).
    pub fn ends_with_own_term(&self, place: Place, term: Term) -> Checked {
        let Some(last) = self.committed.last().map(|committed| committed.batch.header()) else {
            return Ok(());
        };
        ensure(last.term == term, "a leader decides by its own entries", || {
            format!("n{} leads term {term} and commits {last:?}", place + 1)
        })
    }

    /// Leader completeness: a leader has everything that was committed in an earlier term.
    pub fn is_complete_in(&self, place: Place, term: Term, log: &LogImage) -> Checked {
        let mut earlier = self.committed.iter().rev().filter(|committed| committed.in_term < term);
        let Some(committed) = earlier.next() else { return Ok(()) };
        let header = committed.batch.header();
        ensure(log.holds(header), "a leader has all committed entries", || {
            format!("n{} leads term {term} and lacks {header:?}", place + 1)
        })
    }

    /// No node truncates a committed batch.
    pub fn stays(&self, place: Place, voided: &[Batch]) -> Checked {
        for batch in voided {
            let header = batch.header();
            let is_committed =
                self.batch_at(header.first_index).is_some_and(|b| b.header() == header);
            ensure(!is_committed, "a committed entry never changes", || {
                format!("n{} truncates {header:?}, which is committed", place + 1)
            })?;
        }
        Ok(())
    }

    /// The last member list that is committed.
    pub fn members(&self) -> Option<&MemberList> {
        self.members.as_ref()
    }

    /// Whether an entry of this term is committed.
    pub fn has_committed_in(&self, term: Term) -> bool {
        self.committed.iter().rev().any(|committed| committed.batch.header().term == term)
    }

    pub fn batch_at(&self, index: LogIndex) -> Option<&Batch> {
        let at = self
            .committed
            .partition_point(|committed| committed.batch.header().last_index() < index);
        let batch = &self.committed.get(at)?.batch;
        (batch.header().first_index <= index).then_some(batch)
    }

    /// The committed batches up to an index.
    pub fn batches_up_to(&self, index: LogIndex) -> Vec<Batch> {
        let batches = self.committed.iter().map(|committed| &committed.batch);
        batches.take_while(|batch| batch.header().last_index() <= index).cloned().collect()
    }

    /// Returns the model at an index.
    pub fn effects_up_to(&self, index: LogIndex) -> Effects {
        let mut effects = Effects::new(self.sessions);
        self.batches_up_to(index).iter().for_each(|batch| effects.committed(batch));
        effects
    }

    /// The committed command at an index.
    pub fn command_at(&self, index: LogIndex) -> Option<Command<'_>> {
        let batch = self.batch_at(index)?;
        batch.entries().find(|(at, _)| *at == index).map(|(_, command)| command)
    }

    /// Returns the committed commands of a database as text.
    pub fn calls_in(&self, database: u8) -> impl Iterator<Item = (LogIndex, String)> {
        let entries = self.committed.iter().flat_map(|committed| committed.batch.entries());
        entries.filter_map(move |(index, command)| match command.op {
            Op::Call(call) if !call.is_etcd() && call.database() == database => {
                Some((index, Vec::from_iter(call.iter().map(String::from_utf8_lossy)).join(" ")))
            }
            _ => None,
        })
    }

    /// Returns the model at the last entry.
    pub fn effects(&self) -> &Effects {
        &self.effects
    }

    /// Index of the last committed entry.
    pub fn end(&self) -> LogIndex {
        self.committed.last().map_or(LogIndex(0), |committed| committed.batch.header().last_index())
    }
}

/// The first member list is committed because all write the same one.
fn is_on_a_majority(place: Place, header: &BatchHeader, voters: &[&LogImage]) -> Checked {
    if header.term == Term(0) {
        return Ok(());
    }
    let holders = voters.iter().filter(|voter| voter.has_held(header)).count();
    ensure(holders > voters.len() / 2, "a committed entry is durable on a majority", || {
        format!("n{} commits {header:?}, which {holders} voters hold durably", place + 1)
    })
}
