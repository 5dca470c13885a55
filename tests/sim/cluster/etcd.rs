//! Clients of the etcd keyspace: writers and linearizable readers on any node, and watchers that
//! resume on another node at any time.
//!
//! They run only for seeds with the bit [`ETCD_SEEDS`], and have their own random number generator.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum::core::{Node, Now, Options, ReadOutcome, ReplyTo, WriteOutcome};
use kvorum_etcd::messages::*;
use kvorum_etcd::{View, Write};
use kvorum_protocol::LogIndex;

use crate::cluster::invariants::{Checked, EtcdModel, ensure};
use crate::world::chance::Chance;
use crate::world::machine::Process;
use crate::world::network::Place;
use crate::world::queue::{MILLISECOND, Time};
use crate::world::{Event, World};

pub const ETCD_SEEDS: u64 = 1 << 32;

/// The connections of all writes and of all reads.
pub const CONNECTIONS: [u64; 2] = [1 << 62, (1 << 62) + 1];

/// A reply: the index and the bytes, which mean nothing for a read. `None` is a refusal.
pub type Reply = Option<(LogIndex, Vec<u8>)>;

enum Request {
    Write(Write),
    /// The revision that was committed when the read began.
    Read(i64),
}

struct Watcher {
    place: Place,
    /// The next revision to receive.
    next: i64,
}

pub struct Etcd {
    chance: Chance,
    /// The mean time between two actions; `None` if the world has no etcd clients.
    pace: Option<Time>,
    pub retention: Option<Duration>,
    /// The requests in flight, by their tags.
    requests: BTreeMap<u32, Request>,
    last_tag: u32,
    watchers: [Watcher; 3],
}

impl Etcd {
    pub fn new(seed: u64) -> Etcd {
        let mut chance = Chance::new(seed.rotate_left(7));
        let pace = (seed & ETCD_SEEDS != 0).then(|| chance.magnitude(40, 200) * MILLISECOND);
        let retention = chance.one_of(&[None, Some(1), Some(10)]).map(Duration::from_secs);
        let watchers = [(); 3].map(|()| Watcher { place: 0, next: 2 });
        Etcd { chance, pace, retention, requests: BTreeMap::new(), last_tag: 0, watchers }
    }

    /// Draws a write. No value is used twice.
    fn write(&mut self, revision: i64) -> Write {
        let (chance, tag) = (&mut self.chance, self.last_tag);
        let id = chance.one_of(&[1, 2, -3]);
        let mut put = |key: &'static str| PutRequest {
            key: key.into(),
            value: format!("{key}{tag}").into(),
            lease: chance.one_of(&[0, 0, id]),
            ..PutRequest::default()
        };
        let puts = ["a", "b", "c", "d"].map(&mut put);
        let first = chance.below(3);
        match chance.below(20) {
            0..8 => Write::Put(puts[first].clone()),
            8..12 => {
                let ops = puts[first..].iter().cloned().map(Operation::Put);
                let success = ops.map(|request| RequestOp { request: Some(request) }).collect();
                Write::Txn(TxnRequest { success, ..TxnRequest::default() })
            }
            12 => {
                let (key, range_end) = (puts[first].key.clone(), "d".into());
                Write::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
            }
            13 => {
                let revision = revision - chance.one_of(&[0, 5, 200]);
                Write::Compact(CompactionRequest { revision, physical: false })
            }
            14..17 => Write::Grant(LeaseGrantRequest { id, ttl: 2 }),
            17 if chance.happens(0.3) => Write::Revoke(LeaseRevokeRequest { id }),
            _ => Write::Renew(RenewRequest { leases: vec![LeaseKeepAliveRequest { id: 1 }] }),
        }
    }
}

impl Watcher {
    /// Receives up to `count` revisions. After a compaction it lists the keys instead.
    fn read(&mut self, view: View<'_>, model: &EtcdModel, count: usize) -> Checked {
        for revision in (self.next..=view.revision()).take(count) {
            let Ok(changes) = view.changes(revision, 0) else {
                ensure(revision < model.compacted(), "only a compaction ends a watch", || {
                    format!("revision {revision} is gone, {} is compacted", model.compacted())
                })?;
                self.next = view.revision() + 1;
                return model.is_listed_by(view);
            };
            model.has_events(
                revision,
                &changes.map(|it| view.event(&it, true)).collect::<Vec<_>>(),
            )?;
            self.next = revision + 1;
        }
        Ok(())
    }
}

impl World {
    /// Sends a request to a random node, and lets a watcher read.
    pub fn use_etcd(&mut self) -> Checked {
        let Some(pace) = self.etcd.pace.filter(|_| !self.clients.are_quiet) else { return Ok(()) };
        let Etcd { chance, watchers, .. } = &mut self.etcd;
        self.queue.schedule(self.now + chance.wait(pace).max(1), Event::Etcd);
        let [place, other] = [(); 2].map(|()| chance.below(self.machines.len()));
        let number = chance.weighted(&[(30, 0), (10, 1), (1, 2)]);
        let (watcher, count) = (&mut watchers[number], chance.one_of(&[1, 3, usize::MAX]));
        if chance.happens(0.1) {
            watcher.place = other;
        }
        // A node that has just recovered may know of a commit that the model has yet to see.
        let is_known = |process: &&Process| process.core.applied() <= self.checks.ledger().end();
        let process = self.machines[watcher.place].process.as_deref().filter(is_known);
        if let Some(view) = process.and_then(|process| process.core.etcd()) {
            watcher.read(view, self.checks.ledger().effects().etcd(), count)?;
        }
        if let Some(process) = &mut self.machines[place].process {
            process.etcd_requests += 1;
            self.wake(place);
        }
        Ok(())
    }

    /// Passes the requests of this turn to the core. Reads that need not wait get their reply here.
    pub fn serve_etcd(
        &mut self,
        process: &mut Process,
        now: &Now,
        replies: &mut Vec<(u32, Reply)>,
    ) {
        let revision = self.checks.ledger().effects().etcd().revision();
        for _ in 0..std::mem::take(&mut process.etcd_requests) {
            self.etcd.last_tag += 1;
            let (tag, mut scratch) = (self.etcd.last_tag, Vec::new());
            let [writer, reader] =
                CONNECTIONS.map(|id| ReplyTo { forwards: true, ..ReplyTo::new(id, tag) });
            let request = if self.etcd.chance.happens(0.3) {
                match process.core.etcd_barrier(now, reader) {
                    Ok(ReadOutcome::Ready(..)) => replies.push((tag, Some(Default::default()))),
                    Ok(ReadOutcome::Waiting { .. }) => {}
                    Ok(ReadOutcome::Later) | Err(_) => continue,
                }
                Request::Read(revision)
            } else {
                let write = self.etcd.write(revision);
                let command = write.command(&mut scratch);
                match process.core.write(now, writer, &command, &Options::default()) {
                    WriteOutcome::Waiting(_) | WriteOutcome::Forwarded => Request::Write(write),
                    WriteOutcome::Later | WriteOutcome::Refused(_) => continue,
                }
            };
            self.etcd.requests.insert(tag, request);
        }
    }

    pub fn check_etcd_reply(&mut self, core: &Node, tag: u32, reply: Reply) -> Checked {
        let (request, ledger) = (self.etcd.requests.remove(&tag), self.checks.ledger());
        ensure(request.is_some(), "every request gets one answer", || format!("etcd {tag}"))?;
        self.tally.answers += 1;
        match (request, reply, core.etcd()) {
            (Some(Request::Write(write)), Some((index, reply)), _) => {
                ledger.effects().etcd().has_replied(index, &write, &reply)
            }
            (Some(Request::Read(revision)), Some(_), Some(view)) => {
                ensure(view.revision() >= revision, "a read sees what was decided before", || {
                    format!("revision {} is read after {revision}", view.revision())
                })?;
                ledger.effects().etcd().is_listed_by(view)
            }
            _ => Ok(()),
        }
    }

    /// At the end, every member has the last revision, and every watcher reaches it.
    pub fn judge_etcd(&mut self) -> Checked {
        let model = self.checks.ledger().effects().etcd();
        let members = self.machines.iter().enumerate().filter(|it| self.checks.is_member(it.0));
        for view in members.filter_map(|(_, machine)| machine.process.as_ref()?.core.etcd()) {
            model.is_equal_to(view)?;
            self.etcd.watchers.iter_mut().try_for_each(|it| it.read(view, model, usize::MAX))?;
        }
        Ok(())
    }
}
