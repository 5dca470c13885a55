//! A model of the committed entries in which each session write takes effect exactly once.
//!
//! It implements the session rules independently and, unlike the nodes, never discards an outcome.
//! The nodes' final state and all replies must match it.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_core::SessionBounds;
use kvorum_core::state::sessions::Sessions;
use kvorum_core::state::store::Store;
use kvorum_protocol::command::{Call, Expected};
use kvorum_protocol::limits::CONSUL;
use kvorum_protocol::{Batch, Command, LogIndex, LogTimeMs, Op, SessionSequence, cluster_version};

use super::etcd::EtcdModel;
use super::keys::{From, Keys};
use super::locks::Locks;
use crate::cluster::commands::{Check, Commands, is_gone};
use crate::cluster::frontend::Outcome;
use crate::cluster::{blocking, consul, locks, pinned_reads, users};
use crate::world::{Checked, ensure};

/// An open session.
struct Alive {
    window: u32,
    last_used: LogIndex,
    last_time: LogTimeMs,
    /// The highest sequence seen.
    highest: u64,
}

pub struct Effects {
    bounds: SessionBounds,
    alive: BTreeMap<LogIndex, Alive>,
    /// The outcomes of all writes that ever took effect in a session.
    outcomes: BTreeMap<(u64, u64), Outcome>,
    /// The session writes that had no effect.
    void: BTreeSet<LogIndex>,
    /// The reply of each entry that took effect.
    answers: BTreeMap<LogIndex, Outcome>,
    keys: Keys,
    locks: Locks,
    etcd: EtcdModel,
}

impl Effects {
    pub fn new(bounds: SessionBounds) -> Effects {
        Effects {
            bounds,
            alive: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            void: BTreeSet::new(),
            answers: BTreeMap::new(),
            keys: Keys::default(),
            locks: Locks::default(),
            etcd: EtcdModel::default(),
        }
    }

    /// Applies a committed batch.
    pub fn committed(&mut self, batch: &Batch) {
        let time = batch.header().log_time;
        self.keys.advance(batch.header().last_index(), time);
        for (index, command) in batch.entries() {
            self.locks.advance(index, time);
            match (command.op, command.session.filter(|name| !name.is_forwarded())) {
                (Op::OpenSession { window }, _) => self.open(index, time, window),
                (_, None) => {
                    self.change(index, &command);
                }
                (_, Some(name)) if self.is_new(name, index, time) => {
                    let outcome = self.change(index, &command).expect("a write has a reply");
                    self.outcomes.insert((name.session, name.sequence), outcome);
                }
                (_, Some(_)) => {
                    self.void.insert(index);
                }
            }
            self.locks.hand_over();
        }
    }

    fn open(&mut self, index: LogIndex, time: LogTimeMs, window: u32) {
        let idle_ms = self.bounds.idle_ms;
        let fits = |alive: &BTreeMap<LogIndex, Alive>| {
            let slots: usize = alive.values().map(|session| session.window as usize).sum();
            alive.len() < self.bounds.sessions && slots + window as usize <= self.bounds.slots
        };
        while let Some((&oldest, session)) = self.alive.iter().min_by_key(|it| it.1.last_used)
            && (!fits(&self.alive) || time.0.abs_diff(session.last_time.0) > idle_ms)
        {
            self.alive.remove(&oldest);
        }
        let session = Alive { window, last_used: index, last_time: time, highest: 0 };
        self.alive.insert(index, session);
    }

    /// Whether this entry is the one by which a write of a session takes effect.
    fn is_new(&mut self, name: SessionSequence, index: LogIndex, time: LogTimeMs) -> bool {
        let id = LogIndex(name.session);
        let Some(session) = self.alive.get_mut(&id) else { return false };
        if time.0.saturating_sub(session.last_time.0) > self.bounds.idle_ms {
            self.alive.remove(&id);
            return false;
        }
        if session.highest.saturating_sub(name.sequence) >= u64::from(session.window) {
            return false;
        }
        (session.last_used, session.last_time) = (index, time);
        session.highest = session.highest.max(name.sequence);
        !self.outcomes.contains_key(&(name.session, name.sequence))
    }

    fn change(&mut self, index: LogIndex, command: &Command<'_>) -> Option<Outcome> {
        let outcome = match command.op {
            Op::Set { key, value } => {
                self.keys.set(index, text(key), text(value));
                Outcome::Written(index)
            }
            Op::Delete { key } => Outcome::Deleted(index, self.keys.delete(index, text(key))),
            Op::Call(call) if call.is_etcd() => {
                self.etcd.apply(index, call, &mut self.locks);
                return None;
            }
            Op::Call(call)
                if matches!(
                    call.database(),
                    users::DATABASE
                        | blocking::DATABASE
                        | consul::DATABASE
                        | pinned_reads::DATABASE
                        | CONSUL
                ) =>
            {
                return None;
            }
            Op::Call(call) => Outcome::Reply(index, self.run(index, call)),
            Op::Transaction(transaction) => {
                let holds = transaction.checks().all(|check| match check.expected {
                    Expected::Version(LogIndex(version)) => {
                        self.keys.holds(index, &Check { key: text(check.key).to_owned(), version })
                    }
                    Expected::CreatedBy(token) => self.locks.has_token(token),
                    other => unreachable!("no client expects {other:?}"),
                });
                let reply = match holds {
                    true => {
                        let calls = transaction.calls(true);
                        let head = format!("*{}\r\n", calls.len());
                        calls.fold(head, |reply, call| reply + &self.run(index, call))
                    }
                    false => "*-1\r\n".to_owned(),
                };
                Outcome::Reply(index, reply)
            }
            Op::Remove(removal) => {
                self.locks.end_due(removal).into_iter().for_each(|id| self.etcd.end_lease(id));
                return None;
            }
            Op::Noop => {
                self.locks.begin_term(cluster_version::OLDEST);
                return None;
            }
            Op::Raise { version, .. } => {
                self.locks.begin_term(version);
                return None;
            }
            _ => return None,
        };
        self.answers.insert(index, outcome.clone());
        Some(outcome)
    }

    fn run(&mut self, index: LogIndex, call: Call<'_>) -> String {
        let words: Vec<&str> = call.iter().map(text).collect();
        match call.database() {
            locks::DATABASE => self.locks.run(&words),
            _ => self.keys.run(index, &words),
        }
    }

    /// Returns the reply of commands after the entry at `index`, if they change nothing there.
    pub fn dry_run(&self, commands: &Commands, index: LogIndex, from: From) -> Option<String> {
        match commands.database {
            // A token that is lost never returns.
            locks::DATABASE => (!self.locks.has_token(commands.token?)).then(|| "*-1\r\n".into()),
            _ => self.keys.look(commands, index, from),
        }
    }

    pub fn answer_at(&self, index: LogIndex) -> Option<&Outcome> {
        self.answers.get(&index)
    }

    /// Whether this is a valid reply to the entry at an index.
    pub fn is_answer(&self, index: LogIndex, outcome: &Outcome) -> bool {
        self.answer_at(index).is_some_and(|answer| answer == outcome || is_gone(outcome))
    }

    /// Checks the reply to a session write.
    pub fn check_reply(&self, name: SessionSequence, outcome: &Outcome) -> Checked {
        let known = self.outcomes.get(&(name.session, name.sequence));
        let is_known = known == Some(outcome) || known.is_some() && is_gone(outcome);
        ensure(is_known, "a session write returns its first outcome", || {
            format!("{name:?} returns {outcome:?} instead of {known:?}")
        })
    }

    /// Checks that a session has expired.
    pub fn is_over(&self, name: SessionSequence) -> Checked {
        let is_over = !self.alive.contains_key(&LogIndex(name.session));
        ensure(is_over, "an open session is not reported as expired", || format!("{name:?}"))
    }

    /// Whether the entry changed a key.
    pub fn took_effect(&self, index: LogIndex) -> bool {
        !self.void.contains(&index)
    }

    pub fn etcd(&self) -> &EtcdModel {
        &self.etcd
    }

    /// All keys, at every index.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns the first difference from the store of a node that has applied all entries.
    pub fn differ_from(&self, store: &Store) -> Option<String> {
        self.keys.differ_from(store).or_else(|| self.locks.differ_from(store))
    }

    /// Whether the model has these sessions.
    pub fn are_sessions(&self, sessions: &Sessions) -> bool {
        let known = self.alive.iter().map(|(id, session)| (*id, session.last_used));
        known.eq(sessions.in_order().into_iter().map(|(id, session)| (id, session.last_used)))
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("clients write text")
}
