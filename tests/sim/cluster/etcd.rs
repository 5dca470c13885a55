//! Clients of the etcd keyspace: writers and linearizable readers on any node, and watchers that
//! resume on another node at any time.
//!
//! They run only for seeds with the bit [`ETCD_SEEDS`], and have their own random number generator.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_core::{Answer, Node, Now, Options, Output, ReadOutcome, ReplyTo, WriteOutcome};
use kvorum_etcd::messages::*;
use kvorum_etcd::{View, Write};
use kvorum_protocol::LogIndex;
use kvorum_replica::Origin;

use super::invariants::EtcdModel;
use super::{Event, World};
use crate::world::chance::Chance;
use crate::world::time::{MILLISECOND, Time};
use crate::world::{Checked, Place, ensure};

pub const ETCD_SEEDS: u64 = 1 << 32;

/// The connections of all writes and of all reads.
pub const WRITER: Origin = Origin::Service(1);
pub const READER: Origin = Origin::Service(2);

/// A reply: the index and the bytes, which mean nothing for a read. `None` is a refusal.
pub type Reply = Option<(LogIndex, Vec<u8>)>;

pub fn reply_of(answer: &Answer, out: &Output) -> Reply {
    match *answer {
        Answer::Refused(_) => None,
        Answer::Reply { version, start, end } => {
            Some((version, out.values.bytes[start..end].to_vec()))
        }
        Answer::Number(0) => Some(Default::default()),
        _ => unreachable!("no etcd request gets {answer:?}"),
    }
}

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
        let Some(pace) = self.test.etcd.pace.filter(|_| !self.test.clients.are_quiet) else {
            return Ok(());
        };
        let delay = self.test.etcd.chance.wait(pace);
        self.after(delay, Event::Etcd);
        let Etcd { chance, watchers, .. } = &mut self.test.etcd;
        let [place, other] = [(); 2].map(|()| chance.below(self.machines.len()));
        let number = chance.weighted(&[(30, 0), (10, 1), (1, 2)]);
        let (watcher, count) = (&mut watchers[number], chance.one_of(&[1, 3, usize::MAX]));
        if chance.happens(0.1) {
            watcher.place = other;
        }
        // A node that has just recovered may know of a commit that the model has yet to see.
        let is_known = |node: &&Node| node.applied() <= self.test.checks.ledger().end();
        if let Some(view) =
            self.machines[watcher.place].node().filter(is_known).and_then(Node::etcd)
        {
            watcher.read(view, self.test.checks.ledger().effects().etcd(), count)?;
        }
        if self.machines[place].is_up() {
            self.test.frontends[place].etcd_requests += 1;
            self.wake(place);
        }
        Ok(())
    }

    /// Passes the requests of this turn to the core. Reads that need not wait get their reply here.
    pub fn serve_etcd(&mut self, place: Place, node: &mut Node, now: &Now) -> Checked {
        let revision = self.test.checks.ledger().effects().etcd().revision();
        for _ in 0..std::mem::take(&mut self.test.frontends[place].etcd_requests) {
            self.test.etcd.last_tag += 1;
            let (tag, mut scratch, mut is_ready) = (self.test.etcd.last_tag, Vec::new(), false);
            let [writer, reader] =
                [WRITER, READER].map(|it| ReplyTo { forwards: true, ..it.reply_to(tag) });
            let request = if self.test.etcd.chance.happens(0.3) {
                match node.etcd_barrier(now, reader) {
                    Ok(ReadOutcome::Ready(..)) => is_ready = true,
                    Ok(ReadOutcome::Waiting { .. }) => {}
                    Ok(ReadOutcome::Later) | Err(_) => continue,
                }
                Request::Read(revision)
            } else {
                let write = self.test.etcd.write(revision);
                let command = write.command(&mut scratch);
                match node.write(now, writer, &command, &Options::default()) {
                    WriteOutcome::Waiting(_) | WriteOutcome::Forwarded => Request::Write(write),
                    WriteOutcome::Later(_) | WriteOutcome::Refused(_) => continue,
                }
            };
            self.test.etcd.requests.insert(tag, request);
            if is_ready {
                self.check_etcd_reply(node, tag, Some(Default::default()))?;
            }
        }
        Ok(())
    }

    pub fn check_etcd_reply(&mut self, core: &Node, tag: u32, reply: Reply) -> Checked {
        let (request, ledger) = (self.test.etcd.requests.remove(&tag), self.test.checks.ledger());
        ensure(request.is_some(), "every request gets one reply", || format!("etcd {tag}"))?;
        self.tally.answers += 1;
        match (request, reply, core.etcd()) {
            (Some(Request::Write(write)), Some((index, reply)), _) => {
                ledger.effects().etcd().has_replied(index, &write, &reply)
            }
            (Some(Request::Read(revision)), Some(_), Some(view)) => {
                ensure(view.revision() >= revision, "a read sees all earlier commits", || {
                    format!("revision {} is read after {revision}", view.revision())
                })?;
                ledger.effects().etcd().is_listed_by(view)
            }
            _ => Ok(()),
        }
    }

    /// At the end, every member has the last revision, and every watcher reaches it.
    pub fn check_etcd(&mut self) -> Checked {
        let model = self.test.checks.ledger().effects().etcd();
        let members =
            self.machines.iter().enumerate().filter(|it| self.test.checks.is_member(it.0));
        for view in members.filter_map(|(_, machine)| machine.node()?.etcd()) {
            model.is_equal_to(view)?;
            self.test
                .etcd
                .watchers
                .iter_mut()
                .try_for_each(|it| it.read(view, model, usize::MAX))?;
        }
        Ok(())
    }
}
