//! Creates, renews and ends sessions, and maintains the records of their locks.

use kvorum_commands::keyspace::KeyspaceMut;
use kvorum_protocol::notices::Class;

use super::hosts::resolve_check;
use super::{Author, Checked, SERF_HEALTH, Timer, Writer, check_names, copies};
use crate::store::registry::{Check, Kind, Link, Lock, Session, Status};

/// Each write of a lock examines this many others. So the records of deleted keys stay a fraction
/// of all, without any cost for the commands that delete keys.
const SWEPT_LOCKS: usize = 4;

impl Writer<'_, '_> {
    pub(super) fn create_session(&mut self, mut session: Session, caller: &str) -> Checked {
        let (registry, own) = (self.registry(), self.registry().agent_at(caller));
        if !self.rules().extends_consul {
            session.owner.clear();
        }
        if session.node.is_empty() {
            session.node.clone_from(&own);
        } else if session.node != own && registry.node(&session.node).is_none() {
            return Err("ERR Missing node registration".into());
        }
        check_names([&session.id, &session.node], session.checks.len())?;
        if registry.session(&session.id).is_some() {
            return Err("ERR a session with this id exists".into());
        }
        for check in &mut session.checks {
            let (node, id) = (&session.node, &check.id);
            let found = match *node == own && id != SERF_HEALTH {
                true => resolve_check(self.keys.store, self.rules(), caller, id),
                false => registry.get::<Check>(node, id),
            };
            if found.is_none() && id != SERF_HEALTH {
                return Err(format!("ERR Missing check '{id}' registration"));
            }
            if found.is_some_and(|found| found.status() == Status::Critical) {
                return Err(format!("ERR Check '{id}' is in critical state"));
            }
            check.node = found.map_or(node, |found| &found.record.node).clone();
        }
        self.set_timer(Timer::Ttl, &Session::name_of("", &session.id), session.ttl_ms);
        self.put(session);
        Ok(())
    }

    pub(super) fn renew_session(&mut self, id: &str) {
        if let Some(session) = self.registry().session(id) {
            self.set_timer(Timer::Ttl, &Session::name_of("", id), session.ttl_ms);
        }
    }

    pub(super) fn destroy_session(&mut self, id: &str, user: &str) -> Checked {
        let Some(session) = self.registry().session(id).map(|it| it.record.clone()) else {
            return Ok(());
        };
        Author::new(self.keys.store, self.keys.metadata, user)?.may_control(&session)?;
        self.end_session(&session);
        Ok(())
    }

    /// Removes a session, and releases or deletes its keys.
    pub(super) fn end_session(&mut self, session: &Session) {
        let delay_ms = session.lock_delay_ns / 1_000_000;
        let delayed_until_ms = self.keys.store.time().0.saturating_add(delay_ms);
        for mut lock in copies::<Lock>(self.registry().linked(Link::LocksOf(&session.id))) {
            let (key, slots) = (lock.key.as_bytes(), &self.keys.store.slots);
            if let Some(item) =
                lock.item(self.keys.store).filter(|it| !slots.is_frozen(it.database(), key))
                && let Some(database) = self.keys.metadata.database_at(item.database())
            {
                let deadline = item.deadline();
                self.keys.select(database);
                if session.deletes_keys {
                    self.keys.remove(key);
                    self.keys.notify(Class::Generic, "del", key);
                } else {
                    // Its new version wakes the clients that wait for the lock.
                    self.keys.set_deadline(key, deadline);
                }
                lock.delayed_until_ms = delayed_until_ms;
            }
            self.put_lock(Lock { session: String::new(), ..lock });
        }
        let name = Session::name_of("", &session.id);
        self.set_timer(Timer::Ttl, &name, 0);
        self.remove(&name);
    }

    /// Stores the record of a lock, and removes some records that have no key and no lock delay.
    pub(super) fn put_lock(&mut self, lock: Lock) {
        self.put(lock.clone());
        let later = self.registry().after::<Lock>(&Lock::name(lock.db_index, &lock.key));
        let others = copies(later.chain(self.registry().all()).take(SWEPT_LOCKS));
        for lock in others.iter().chain([&lock]) {
            let is_used = lock.count > 0 && lock.item(self.keys.store).is_some();
            if !is_used && !lock.is_delayed(self.keys.store) {
                self.remove(&Lock::name(lock.db_index, &lock.key));
            }
        }
    }
}
