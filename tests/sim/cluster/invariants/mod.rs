//! Safety invariants. An observer with access to all logs and disks checks them after every step.
//!
//! A failing run prints the invariant's name. The file that checks an invariant cites its source.

mod clocks;
mod commits;
mod counting;
mod effects;
mod elections;
mod etcd;
mod hashes;
mod keys;
mod locks;
mod matching;
mod membership;
mod messages;
mod monotonic;
mod promises;
mod watches;

use kvorum_core::state::State;
use kvorum_core::{Fetch, LogEnd, MemberProgress, NodeStatus, RaftRole, Record, SnapshotHead};
use kvorum_protocol::peer::Message;
use kvorum_protocol::{Batch, LogIndex, Lsn, MemberList, Op, Term};
use kvorum_storage::LogTail;

use super::options::Options;
use crate::world::image::LogImage;
use crate::world::{Checked, Place, ensure, id_of, place_of};

pub use commits::Ledger;
pub use etcd::EtcdModel;
pub use promises::{Promises, Write};
pub use watches::{Change, Mirror};

/// Selects the logs of the voters in a log's last member list.
fn voters<'a>(log: &LogImage, all: &'a [LogImage]) -> Vec<&'a LogImage> {
    let list = log.list().into_iter();
    list.flat_map(|(_, list)| list.voters()).map(|voter| &all[place_of(voter.id)]).collect()
}

/// The observer.
pub struct Invariants {
    /// Each node's log, including the records that are not yet durable.
    sealed: Vec<LogImage>,
    /// The part of it that is certain to survive.
    durable: Vec<LogImage>,
    /// Whether each log was repaired since its node last started.
    repairs: Vec<bool>,
    elections: elections::Elections,
    matching: matching::Matching,
    counting: counting::Counting,
    monotonic: Vec<monotonic::Life>,
    /// The index up to which each log was compared with the ledger.
    committed: Vec<LogIndex>,
    members: membership::Members,
    ledger: Ledger,
    hashes: hashes::Hashes,
    pub promises: Promises,
    pub clocks: clocks::Clocks,
}

impl Invariants {
    pub fn new(nodes: usize, options: &Options) -> Invariants {
        let sessions = options.sessions.bounds;
        Invariants {
            sealed: vec![LogImage::default(); nodes],
            durable: vec![LogImage::default(); nodes],
            repairs: vec![false; nodes],
            elections: elections::Elections::default(),
            matching: matching::Matching::default(),
            counting: counting::Counting::default(),
            monotonic: vec![monotonic::Life::default(); nodes],
            committed: vec![LogIndex(0); nodes],
            members: membership::Members::new(nodes),
            ledger: Ledger::new(sessions),
            hashes: hashes::Hashes::default(),
            promises: Promises::default(),
            clocks: clocks::Clocks::new(nodes, options.faults.drift),
        }
    }

    // Events

    /// A node makes a record.
    pub fn seals(&mut self, place: Place, lsn: Lsn, record: &Record) -> Checked {
        if let Record::Batch(batch) = record {
            let is_new = self.matching.appends(batch)?;
            clocks::never_goes_back(place, batch, &self.sealed[place])?;
            if is_new {
                self.clocks.gives(place, batch.header(), &self.sealed[place])?;
                self.promises.logged(batch)?;
                self.members.changes(place, batch, &self.sealed[place], &self.ledger)?;
            }
            self.members.has(place, batch.header().last_index());
        }
        let voided = self.sealed[place].apply(lsn, record);
        self.ledger.stays(place, &voided)?;
        self.promises.voided(&voided);
        Ok(())
    }

    /// Records of a node are durable.
    pub fn syncs(&mut self, place: Place, records: &[(Lsn, Record)]) {
        for (lsn, record) in records {
            self.durable[place].apply(*lsn, record);
        }
    }

    /// Checks the durable tail that a node reports. Its peers use that to detect data loss.
    pub fn reports_tail(&self, place: Place, tail: &LogTail) -> Checked {
        let durable = &self.durable[place];
        ensure(durable.ends_like(tail), "a node reports its durable tail", || {
            let (term, last) = (durable.term, durable.end());
            format!("n{} reports {tail:?}, durable are term {term}, index {last}", place + 1)
        })
    }

    /// Checks the log from which a node restarts.
    pub fn recovers(
        &mut self,
        place: Place,
        mut image: LogImage,
        snapshot: Option<&LogEnd>,
    ) -> Checked {
        // A snapshot may have become durable since the last record, or have been so before.
        let log_end = image.end();
        if let Some(end) = snapshot {
            image.install(end, self.ledger.batches_up_to(end.index));
        }
        if std::mem::take(&mut self.repairs[place]) {
            self.is_repaired(place, &mut image)?;
            return self.restarts_with(place, image);
        }
        let durable = &self.durable[place];
        image.lost.clone_from(&durable.lost);
        let ends = [log_end, image.end()];
        let is_same = image.lsn != durable.lsn || ends.contains(&durable.end());
        let is_overtaken = snapshot.is_some_and(|end| durable.is_overtaken_by(end));
        ensure(is_same || is_overtaken, "durable records survive a crash", || {
            format!("the log ended at {}, now it does at {}", durable.end(), image.end())
        })?;
        let is_there = image.lsn >= durable.lsn;
        ensure(is_there, "durable records survive a crash", || {
            format!("records up to {} were durable, {} came back", durable.lsn, image.lsn)
        })?;
        self.restarts_with(place, image)
    }

    /// Records that a leader whose log had this end has accepted a membership change.
    pub fn accepts_change(&mut self, place: Place, end: LogIndex) {
        self.members.accepts_change(place, end);
    }

    /// Records that a damaged log was truncated.
    pub fn repairs(&mut self, place: Place) {
        self.repairs[place] = true;
    }

    /// A repair forgets neither term nor vote, nor where the log ended.
    fn is_repaired(&mut self, place: Place, image: &mut LogImage) -> Checked {
        let (sealed, durable) = (&self.sealed[place], &self.durable[place]);
        let has_vote = durable.voted_for.is_none() || image.voted_for == durable.voted_for;
        let has_promise = image.term > durable.term || image.term == durable.term && has_vote;
        ensure(has_promise, "a repair forgets no vote", || {
            let before = (durable.term, durable.voted_for);
            format!("n{}: {before:?}, now {:?}", place + 1, (image.term, image.voted_for))
        })?;
        // Unless a truncation was on its way.
        let is_last = durable.last_batch().is_none_or(|last| sealed.holds(last.header()));
        let former_end = image.former_end.max(image.last());
        ensure(!is_last || former_end >= durable.last(), "a repair forgets no entry", || {
            format!("n{}: {:?}, now {former_end:?}", place + 1, durable.last())
        })?;
        let lost = image.loses(durable);
        self.promises.voided(&lost);
        Ok(())
    }

    /// Whether a node has lost more to a repair than it has got back.
    pub fn lacks_former_end(&self, place: Place) -> bool {
        self.repairs[place] || self.durable[place].lacks_former_end()
    }

    fn restarts_with(&mut self, place: Place, image: LogImage) -> Checked {
        self.elections.restarts(place, image.term)?;
        self.sealed[place] = image.clone();
        self.durable[place] = image;
        self.monotonic[place] = monotonic::Life::default();
        self.committed[place] = LogIndex(0);
        Ok(())
    }

    /// A snapshot has the state of the model at its index.
    pub fn is_state_at(&self, place: Place, head: &SnapshotHead, state: &State) -> Checked {
        let index = head.end.index;
        let last = self.ledger.batch_at(index).map(|batch| LogEnd::of(batch.header()));
        ensure(last == Some(head.end), "a snapshot ends where a committed batch does", || {
            format!("n{}: {:?}, committed is {last:?}", place + 1, head.end)
        })?;
        let effects = self.ledger.effects_up_to(index);
        let differs = effects.differ_from(&state.store);
        ensure(differs.is_none(), "a snapshot holds the state at its index", || {
            format!("n{}: index {index}: {differs:?}", place + 1)
        })?;
        effects.etcd().is_equal_to(state.etcd())?;
        ensure(effects.are_sessions(&state.sessions), "a snapshot holds the sessions", || {
            format!("n{}: index {index}: {:?}", place + 1, state.sessions.in_order())
        })
    }

    /// A node has put a leader's snapshot, durably, in the place of its log.
    pub fn installs(&mut self, place: Place, end: &LogEnd) -> Checked {
        let committed = self.ledger.batches_up_to(end.index);
        self.members.has(place, end.index);
        self.durable[place].install(end, committed.clone());
        let voided = self.sealed[place].install(end, committed);
        self.ledger.stays(place, &voided)?;
        self.promises.voided(&voided);
        Ok(())
    }

    /// A message leaves.
    pub fn sends(&mut self, from: Place, to: Place, message: &Message) -> Checked {
        self.elections.sends(from, to, message)?;
        let (sealed, on_disk) = (&self.sealed[from], &self.durable[from]);
        messages::is_backed_by_the_disk(from, to, message, sealed, on_disk)?;
        if let Message::Ack { term, matched, durable, .. } = message {
            self.counting.acknowledges(from, *term, *durable);
            let leader = self.elections.leader_of(*term);
            if let Some(leader) = leader.filter(|leader| self.monotonic[*leader].leads(*term)) {
                messages::acknowledges_the_leaders_entries(
                    from,
                    *matched,
                    sealed,
                    &self.sealed[leader],
                )?;
            }
        }
        Ok(())
    }

    /// Checks the status of a node.
    pub fn shows(&mut self, place: Place, status: &NodeStatus) -> Checked {
        let before = self.monotonic[place];
        self.monotonic[place].advance(place, status)?;
        if let RaftRole::Leader { .. } = status.role
            && !before.leads(status.term)
        {
            ensure(self.durable[place].term == status.term, "a leader's term is durable", || {
                format!("n{}: {status:?}", place + 1)
            })?;
            self.elections.elects(place, status.term)?;
            self.ledger.is_complete_in(place, status.term, &self.sealed[place])?;
        }
        // A follower may commit an entry before it has created its record.
        let log = &self.sealed[place];
        let to = status.committed.min(log.end());
        let from = std::mem::replace(&mut self.committed[place], to);
        if from < to {
            let is_leader = matches!(status.role, RaftRole::Leader { .. });
            let durable = match self.ledger.members().filter(|_| !is_leader) {
                // A follower is the first to commit only what was announced to it under that list.
                Some(list) => list.voters().map(|it| &self.durable[place_of(it.id)]).collect(),
                None => voters(log, &self.durable),
            };
            let known = self.ledger.end();
            self.ledger.commits(place, from..to, status.term, log, &durable)?;
            if known < self.ledger.end() && is_leader {
                self.ledger.ends_with_own_term(place, status.term)?;
            }
        }
        Ok(())
    }

    /// A node has applied the entries up to an index, and this is the hash of its state.
    pub fn hashes(&mut self, place: Place, applied: LogIndex, hash: u64) -> Checked {
        self.hashes.shows(place, applied, hash)
    }

    /// The entries that a leader counts are acknowledged and durable.
    pub fn counts(&self, place: Place, term: Term, member: &MemberProgress) -> Checked {
        let other = place_of(member.id);
        self.counting.counts(place, term, other, member.durable)?;
        let (leader, sealed, durable) =
            (&self.sealed[place], &self.sealed[other], &self.durable[other]);
        counting::is_there(place, term, member, leader, sealed, durable)
    }

    /// A node acknowledges a write that `copies` voters must hold.
    pub fn acknowledges(&mut self, place: Place, write: &Write, version: LogIndex) -> Checked {
        let sealed = &self.sealed[place];
        let durable = voters(sealed, &self.durable);
        let majority = durable.len() / 2 + 1;
        self.promises.acknowledges(write, version, majority, sealed, &durable, &self.ledger)
    }

    /// Checks the member list that a node uses.
    pub fn uses_members(&self, place: Place, index: LogIndex, list: &MemberList) -> Checked {
        membership::is_the_last(place, index, list, &self.sealed[place])
    }

    /// Returns the last list and the last durable list of each of these nodes.
    pub fn lists_in<'a>(
        &'a self,
        places: impl Iterator<Item = Place> + 'a,
    ) -> impl Iterator<Item = &'a MemberList> {
        let logs = places.flat_map(|place| [&self.sealed[place], &self.durable[place]]);
        logs.filter_map(|log| log.list().map(|(_, list)| list))
    }

    /// Whether a node is in the committed member list.
    pub fn is_member(&self, place: Place) -> bool {
        self.ledger.members().is_some_and(|list| list.get(id_of(place)).is_some())
    }

    /// A read of the log returns a nonempty prefix of the requested range, and no replaced entry.
    pub fn reads_back(&self, place: Place, fetch: &Fetch, batches: &[Batch]) -> Checked {
        let log = self.sealed[place].range(fetch.from, fetch.end);
        let is_log = !batches.is_empty() && log.starts_with(batches);
        ensure(is_log, "a fetch returns the log", || {
            let found: Vec<_> = batches.iter().map(|batch| *batch.header()).collect();
            format!("n{} wants {fetch:?} and finds {found:?}", place + 1)
        })
    }

    /// A linearizable read sees all entries that were committed at its call. This is stronger than
    /// the linearizability of one key: it detects a deposed leader even if the key is unchanged.
    pub fn has_applied(&self, place: Place, committed: LogIndex) -> Checked {
        let applied = self.monotonic[place].applied;
        ensure(applied >= committed, "a read sees all earlier commits", || {
            format!("n{} answers from index {applied}, {committed} was committed", place + 1)
        })
    }

    /// A node answers a read with a value.
    pub fn reads(&self, place: Place, key: &[u8], version: LogIndex, value: &[u8]) -> Checked {
        let found = self.ledger.command_at(version).map(|command| command.op);
        let is_committed =
            found == Some(Op::Set { key, value }) && self.ledger.effects().took_effect(version);
        ensure(is_committed, "only committed values are read", || {
            format!("n{} reads version {version}, which is {found:?}", place + 1)
        })
    }

    // Queries

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the highest term that has had a leader.
    pub fn last_elected_term(&self) -> kvorum_protocol::Term {
        self.elections.last_term()
    }

    /// How many elections were won.
    pub fn elections(&self) -> usize {
        self.elections.won()
    }

    /// Returns a node's log.
    pub fn sealed(&self, place: Place) -> &LogImage {
        &self.sealed[place]
    }

    /// At the end: every promise was kept.
    pub fn finish(&self) -> Checked {
        self.promises.are_kept(&self.ledger)
    }
}
