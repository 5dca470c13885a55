//! The invariants. The observer applies each committed entry to its own copy of the group's state,
//! at the moment of the commit, and compares the nodes with that copy.
//!
//! The order of these moments is the linearization of the writes. Each write is also applied to a
//! model of its slot, which is an unsharded state that never moves, and must have the same reply
//! there. A read must return what the slot's owner has held at some moment during the read.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::ControlFlow;

use kvorum_collections::Kind;
use kvorum_core::state::State;
use kvorum_core::state::apply::{apply, for_each_entry};
use kvorum_core::state::history::{Notification, Step as HistoryStep};
use kvorum_core::state::outcome::{Applied, ApplyResult};
use kvorum_core::{LogEnd, Node, Record, Refusal, SessionBounds};
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{Envelope, Map, Message as _, ROOT, Step};
use kvorum_protocol::{Batch, LogIndex, LogTimeMs, Lsn, Op, Read};
use kvorum_test_support::replica::Replica;

use super::contents::{self, Metadata, check_values};
use super::options::Moment;
use super::requests::{Request, Response, Sender};
use super::workload::{LEASE_DATABASE, Operation, TAGS, tag_of};
use crate::world::{Checked, Violation, ensure};

const ONE_OWNER: &str = "no slot is served by two groups";
const NOT_LOST: &str = "an acknowledged write is applied";

/// Adds a line to the trace.
pub type Note<'a> = dyn FnMut(&dyn Fn() -> String) + 'a;

pub struct Observer {
    groups: Vec<Group>,
    slots: Vec<Slot>,
    /// The writes of clients, by their bytes.
    writes: HashMap<Vec<u8>, Write>,
    /// The pending read of each client, and the replies that it may get.
    reads: BTreeMap<usize, (Request, Vec<Response>)>,
    pub steps: StepCounts,
    /// The number of times that a slot has changed its owner.
    pub handovers: u64,
}

/// The numbers of step entries in the logs of all groups.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct StepCounts {
    appended: u64,
    committed: u64,
}

/// The observer's copy of a group.
struct Group {
    state: State,
    /// The committed batches.
    log: Vec<Batch>,
    /// All batches that any member has had, by their last index and their checksum.
    batches: HashMap<(LogIndex, u32), Batch>,
    hashes: HashMap<LogIndex, u64>,
    /// The pub/sub messages that it has delivered.
    messages: HashSet<Vec<u8>>,
}

/// The slot of one tag.
struct Slot {
    /// `None` between `Give` and `Take`.
    owner: Option<u32>,
    model: Replica,
    /// The index of the last write.
    version: LogIndex,
    /// The token of the lock's last holder, and the entry that granted its lease.
    holder: (LogIndex, Option<LogIndex>),
    /// The slot before its last `Give`.
    given: Option<Metadata>,
}

struct Write {
    tag: usize,
    /// The response of the entry that has applied it.
    applied: Option<Response>,
    /// The entry for which it was acknowledged before its commit, with W = 1.
    acknowledged: Option<LogIndex>,
}

impl StepCounts {
    pub fn at(self, moment: Moment) -> u64 {
        match moment {
            Moment::Appended => self.appended,
            Moment::Committed => self.committed,
        }
    }
}

fn step_of(op: Op<'_>) -> Option<Step> {
    let Op::Call(call) = op else { return None };
    let mut words = call.iter();
    words.next().filter(|name| *name == b"SHARD")?;
    Envelope::decode(words.nth(1)?).ok()?.step
}

impl Observer {
    pub fn new(groups: usize, bug: Option<Bug>) -> Observer {
        let group = |_| {
            let mut state = State::new(3, SessionBounds::default());
            state.history.set_bytes_max(1 << 20);
            (state.bug, state.store.bug) = (bug, bug);
            let (log, batches, hashes, messages) = Default::default();
            Group { state, log, batches, hashes, messages }
        };
        let slot = |_| Slot {
            owner: Some(ROOT),
            model: Replica { time_ms: 0, ..Replica::at_version(NEWEST) },
            version: LogIndex(0),
            holder: (LogIndex(0), None),
            given: None,
        };
        Observer {
            groups: (0..groups).map(group).collect(),
            slots: (0..TAGS.len()).map(slot).collect(),
            writes: HashMap::new(),
            reads: BTreeMap::new(),
            steps: StepCounts::default(),
            handovers: 0,
        }
    }

    pub fn state(&self, group: u32) -> &State {
        &self.groups[group as usize - 1].state
    }

    pub fn log(&self, group: u32) -> &[Batch] {
        &self.groups[group as usize - 1].log
    }

    pub fn map(&self, group: u32) -> &Map {
        &self.state(group).store.slots.record().expect("the group has joined").map
    }

    /// Returns the tags that a group owns.
    fn tags(&self, group: u32) -> Vec<usize> {
        (0..TAGS.len()).filter(|tag| self.slots[*tag].owner == Some(group)).collect()
    }

    // Requests

    pub fn add_request(&mut self, request: &Request) {
        let (Sender::Client(client), Some(tag)) = (request.sender, request.operation.tag) else {
            return;
        };
        if request.operation.as_read().is_none() {
            let write = Write { tag, applied: None, acknowledged: None };
            self.writes.entry(request.operation.bytes.clone()).or_insert(write);
            return;
        }
        self.reads.insert(client, (request.clone(), Vec::new()));
        self.slots[tag].owner.into_iter().for_each(|owner| self.evaluate_reads(owner));
    }

    /// Adds the present state of a group to the possible replies of the reads of its slots.
    fn evaluate_reads(&mut self, group: u32) {
        let state = &self.groups[group as usize - 1].state;
        for (Request { operation, .. }, replies) in self.reads.values_mut() {
            if operation.tag.is_some_and(|tag| self.slots[tag].owner == Some(group)) {
                replies.push(match operation.as_read() {
                    Some(Read::Call(call)) => {
                        Response::Done(LogIndex(0), contents::read(state, call))
                    }
                    _ => {
                        let (version, value) = state.get(&operation.bytes).unwrap_or_default();
                        Response::Done(version, value.to_vec())
                    }
                });
                replies.dedup();
            }
        }
    }

    pub fn check_response(&mut self, request: &Request, response: &Response) -> Checked {
        let operation = &request.operation;
        if let Some(read) = operation.as_read() {
            let Sender::Client(client) = request.sender else { return Ok(()) };
            let (_, replies) = self.reads.remove(&client).expect("the read was added");
            let Response::Done(version, reply) = response.clone() else { return Ok(()) };
            let version = if matches!(read, Read::Get(_)) { version } else { LogIndex(0) };
            let is_possible = replies.contains(&Response::Done(version, reply));
            return ensure(is_possible, "reads are linearizable", || {
                format!("{operation}gets {response:?}, which is none of {replies:?}")
            });
        }
        let Some(write) = self.writes.get_mut(&operation.bytes) else { return Ok(()) };
        let what = || format!("{operation}gets {response:?}, but had {:?}", write.applied);
        match (response, &write.applied) {
            (Response::Done(version, _), None) if request.quorum.is_some() => {
                write.acknowledged = Some(*version);
                Ok(())
            }
            (Response::Done(version, reply), Some(Response::Done(first, first_reply))) => {
                let is_same = reply == first_reply || reply.starts_with(b"-REPLYGONE");
                ensure(version == first && is_same, "a write returns its first outcome", what)
            }
            (Response::Done(..), _) => ensure(false, NOT_LOST, what),
            // A late copy of the request may get MOVED after the write was applied elsewhere.
            (Response::Refused(Refusal::Moved { .. }), Some(_)) => {
                ensure(matches!(request.sender, Sender::Nobody), "MOVED means not applied", what)
            }
            _ => Ok(()),
        }
    }

    // Logs

    pub fn add_batches<'a>(&mut self, group: u32, all: impl Iterator<Item = &'a (Lsn, Record)>) {
        for (_, record) in all {
            let Record::Batch(batch) = record else { continue };
            let name = (batch.header().last_index(), batch.header().crc);
            if self.groups[group as usize - 1].batches.insert(name, batch.clone()).is_none() {
                let steps = batch.entries().filter_map(|(_, command)| step_of(command.op));
                self.steps.appended += steps.count() as u64;
            }
        }
    }

    /// Applies the entries that a node is the first to commit, and checks the node's state.
    pub fn check_node(&mut self, number: u32, node: &Node, note: &mut Note<'_>) -> Checked {
        let (group, end) = (&self.groups[number as usize - 1], node.raft().log().committed_end());
        let (mut name, mut batches) = ((end.index, end.crc), Vec::new());
        let known = group.log.last().map(|last| LogEnd::of(last.header())).unwrap_or_default();
        while name.0 > known.index {
            let header = *group.batches[&name].header();
            batches.push(group.batches[&name].clone());
            name = (LogIndex(header.first_index.0 - 1), header.prev_crc);
        }
        let continues = batches.is_empty() || name == (known.index, known.crc);
        ensure(continues, "committed entries stay", || format!("group {number}: {end:?}"))?;
        for batch in batches.iter().rev() {
            self.apply_batch(number, batch, note)?;
        }
        if node.replicated().is_loading() || node.replicated().is_midway() {
            return Ok(());
        }
        self.check_hash(number, node.applied(), node.state())
    }

    pub fn check_hash(&self, group: u32, index: LogIndex, state: &State) -> Checked {
        let expected = self.groups[group as usize - 1].hashes.get(&index);
        let is_equal = index == LogIndex(0) || expected == Some(&state.hash());
        ensure(is_equal, "the members of a group have equal states", || {
            format!("group {group} at index {index}")
        })
    }

    fn apply_batch(&mut self, number: u32, batch: &Batch, note: &mut Note<'_>) -> Checked {
        let (at, header, mut checked) = (number as usize - 1, *batch.header(), Ok(()));
        let group = &mut self.groups[at];
        group.log.push(batch.clone());
        if batch.is_gap() {
            note(&|| format!("skips to {}", header.last_index()));
            group.state.store.clock.advance(header.last_index(), header.log_time);
            group.hashes.insert(header.last_index(), group.state.hash());
            return Ok(());
        }
        group.state.history.follow(batch, header.first_index, BATCH_HEADER_BYTES);
        let _ = for_each_entry(
            batch.bytes(),
            BATCH_HEADER_BYTES,
            header.first_index,
            self,
            |this| &this.groups[at].state.store,
            |this, entry| {
                let execute = |state: &mut State| apply(state, header.log_time, entry);
                let op = entry.command.op;
                checked =
                    this.apply_entry(number, (entry.index, header.log_time, op), execute, note);
                if checked.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        );
        checked
    }

    fn apply_entry(
        &mut self,
        number: u32,
        (index, time, op): (LogIndex, LogTimeMs, Op<'_>),
        execute: impl FnOnce(&mut State) -> ApplyResult,
        note: &mut Note<'_>,
    ) -> Checked {
        let (step, tags) = (step_of(op), self.tags(number));
        let group = &mut self.groups[number as usize - 1];
        if matches!(step, Some(Step::Give(_))) {
            for tag in &tags {
                check_values(&group.state, &self.slots[*tag].model.state, *tag)?;
                self.slots[*tag].given = Some(Metadata::of(&group.state.store, *tag, time));
            }
        }
        group.state.reply.clear();
        let superseded = group.state.store.slots.record().filter(|record| {
            matches!(&step, Some(Step::Piece(piece)) if piece.attempt < record.last_attempt)
        });
        let superseded = superseded.cloned();
        let outcome = execute(&mut group.state);
        // The search for the keys of a slot does not cover a table that is being rehashed.
        while !group.state.store.table.is_settled() {
            group.state.store.do_maintenance();
        }
        let is_ignored =
            superseded.is_none() || superseded.as_ref() == group.state.store.slots.record();
        ensure(is_ignored, "a piece of an old attempt has no effect", || format!("{step:?}"))?;
        group.hashes.insert(index, group.state.hash());
        let reply = group.state.reply.clone();
        note(&|| match &step {
            Some(step) => format!("{index}: {:.40} <- {step:?}", reply.escape_ascii().to_string()),
            None => format!("{index}: {outcome:?} <- {}", Operation::write(None, op)),
        });
        self.check_events(number, index, step.is_some())?;
        for tag in tags {
            self.advance_model(tag, time)?;
        }
        if step.is_some() {
            self.steps.committed += 1;
            self.update_owners(number, time)?;
        } else {
            self.check_write(number, index, op, outcome, reply)?;
        }
        self.evaluate_reads(number);
        self.tags(number).into_iter().try_for_each(|tag| self.check_lock(number, tag))
    }

    fn advance_model(&mut self, tag: usize, time: LogTimeMs) -> Checked {
        let model = &mut self.slots[tag].model;
        ensure(model.time_ms <= time.0, "an expired key stays expired", || {
            format!("the log time of tag {tag} falls from {} to {time}", model.time_ms)
        })?;
        if std::mem::replace(&mut model.time_ms, time.0) < time.0 {
            model.apply(Op::Noop);
        }
        Ok(())
    }

    /// Checks what watchers and subscribers receive for an entry.
    fn check_events(&mut self, number: u32, index: LogIndex, is_step: bool) -> Checked {
        let Group { state, messages, .. } = &mut self.groups[number as usize - 1];
        let position = state.history.position(LogIndex(index.0 - 1), index);
        let mut position = position.expect("the history has the last entry");
        let mut checked = Ok(());
        let step = state.read_whole_history(
            &mut position,
            index,
            |_, _| true,
            |notification| {
                let what = || format!("group {number} at index {index}: {notification:?}");
                let result = match notification {
                    // Hash fields expire with any entry, and with `Take` those that were hidden.
                    Notification::Collection(_, Kind::Hash) if is_step => Ok(()),
                    Notification::Event(event) | Notification::Collection(event, _) => {
                        let owner =
                            event.what.key().and_then(tag_of).map(|it| self.slots[it].owner);
                        let is_own = owner.is_none_or(|owner| owner == Some(number));
                        ensure(!is_step && is_own, "watchers get no event for a move", what)
                    }
                    Notification::Published { message, .. } => {
                        let is_new = messages.insert(message.to_vec());
                        ensure(is_new, "a pub/sub message is delivered at most once", what)
                    }
                    _ => Ok(()),
                };
                checked = checked.clone().and(result);
            },
        );
        assert_eq!(step, HistoryStep::Entry, "group {number} at index {index}");
        checked
    }

    /// Checks the slots that a step entry has taken from a group or given to it.
    fn update_owners(&mut self, number: u32, time: LogTimeMs) -> Checked {
        for tag in 0..TAGS.len() {
            let (store, owner) = (&self.state(number).store, self.slots[tag].owner);
            let has_joined = number == ROOT || store.slots.record().is_some();
            let shows = has_joined && store.slots.shows(TAGS[tag].prefix.as_bytes());
            if !shows && owner == Some(number) {
                self.slots[tag].owner = None;
            } else if shows && owner != Some(number) {
                let (None, Some(given)) = (owner, self.slots[tag].given.take()) else {
                    let what = format!("group {number} takes tag {tag} from {owner:?}");
                    return Err(Violation { rule: ONE_OWNER, what });
                };
                self.slots[tag].owner = Some(number);
                self.handovers += 1;
                self.advance_model(tag, time)?;
                let state = self.state(number);
                check_values(state, &self.slots[tag].model.state, tag)?;
                Metadata::of(&state.store, tag, time).check_move_from(&given)?;
            }
        }
        Ok(())
    }

    fn check_write(
        &mut self,
        number: u32,
        index: LogIndex,
        op: Op<'_>,
        outcome: ApplyResult,
        reply: Vec<u8>,
    ) -> Checked {
        let operation = Operation::write(None, op);
        let Some(write) = self.writes.get_mut(&operation.bytes) else {
            if let Op::Call(call) = op
                && !reply.starts_with(b"-")
                && !matches!(outcome.applied, Applied::Fenced | Applied::MemoryFull)
            {
                self.apply_to_models(number, call);
            }
            return Ok(());
        };
        let what = || format!("group {number} at index {index}: {operation}");
        match outcome.applied {
            Applied::Moved(_) | Applied::Fenced => {
                return ensure(write.acknowledged != Some(index), NOT_LOST, what);
            }
            Applied::MemoryFull | Applied::SequenceTooOld => return Ok(()),
            _ if outcome.version != index => return Ok(()),
            _ => {}
        }
        let slot = &mut self.slots[write.tag];
        ensure(slot.owner == Some(number), ONE_OWNER, what)?;
        let first = write.applied.replace(Response::Done(index, reply.clone()));
        ensure(first.is_none(), "no write is applied twice", what)?;
        let previous = std::mem::replace(&mut slot.version, index);
        ensure(previous < index, "versions never decrease", what)?;
        let is_refused = reply.windows(5).any(|bytes| bytes == b"-OOM ");
        if is_refused || database_of(op) == LEASE_DATABASE {
            return Ok(());
        }
        slot.model.state.reply.clear();
        slot.model.apply(op);
        let expected = &slot.model.state.reply;
        ensure(reply == *expected, "writes are linearizable", || {
            format!("{} replies {}, not {}", what(), reply.escape_ascii(), expected.escape_ascii())
        })
    }

    /// Applies a command without keys to the models of a group's slots, if it affects them.
    fn apply_to_models(&mut self, number: u32, call: Call<'_>) {
        if matches!(call.iter().next(), Some(b"FLUSHDB" | b"SCRIPT" | b"FUNCTION")) {
            for tag in self.tags(number) {
                self.slots[tag].model.apply(Op::Call(call));
            }
        }
    }

    /// Checks that a lock passes to its waiters in the order of their leases, with growing tokens.
    fn check_lock(&mut self, number: u32, tag: usize) -> Checked {
        let store = &self.groups[number as usize - 1].state.store;
        let key = format!("{}lock", TAGS[tag].prefix);
        let Some(item) = store.item(LEASE_DATABASE, key.as_bytes()) else {
            let waiter = store.leases.next_waiting(LEASE_DATABASE, key.as_bytes());
            return ensure(waiter.is_none(), "a free lock has no waiter", || key.clone());
        };
        let lease = item.lease().and_then(|id| store.lease(id));
        let holder = (item.created(), lease.map(|lease| lease.created()));
        let last = std::mem::replace(&mut self.slots[tag].holder, holder);
        let is_next = holder == last || holder.0 > last.0 && holder.1 > last.1;
        ensure(is_next, "fencing tokens never decrease", || format!("{key}: {last:?}, {holder:?}"))
    }

    /// Checks that each slot has an owner, and the right values there.
    pub fn check_end(&self) -> Checked {
        self.slots.iter().enumerate().try_for_each(|(tag, slot)| {
            let what = format!("tag {tag}");
            let owner = slot.owner.ok_or(Violation { rule: "every slot has an owner", what })?;
            check_values(self.state(owner), &slot.model.state, tag)
        })
    }
}

fn database_of(op: Op<'_>) -> u8 {
    match op {
        Op::Call(call) => call.database(),
        Op::Transaction(transaction) => {
            transaction.calls(true).next().map_or(0, |it| it.database())
        }
        _ => 0,
    }
}
