//! An independent model of lock ownership and lease expiry, which scans all leases each time.

use std::collections::BTreeMap;

use kvorum_core::state::store::Store;
use kvorum_core::state::store::leases::{CONSUL_TIMER, etcd_id_of};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::Removal;
use kvorum_protocol::limits::{LEASE_GRACE_MS, LEASES};
use kvorum_protocol::{LogIndex, LogTimeMs};

use crate::cluster::locks::{DATABASE, GUARDED, LOCK};

#[derive(Clone, Copy)]
struct Lease {
    ttl_ms: u64,
    deadline: LogTimeMs,
    /// The time that outages have added since the deadline was set, without the grace.
    paused_ms: u64,
    /// The grace that is not part of the deadline yet.
    grace_ms: u64,
    /// The entry that has given it the lock; 0: it waits.
    token: LogIndex,
}

impl Lease {
    fn started(time: LogTimeMs, ttl_ms: u64, token: LogIndex) -> Lease {
        let deadline = LogTimeMs(time.0 + ttl_ms);
        Lease { ttl_ms, deadline, paused_ms: 0, grace_ms: LEASE_GRACE_MS, token }
    }
}

/// The lock, and all leases that want it or have it.
#[derive(Default)]
pub struct Locks {
    /// The entry that is executed, and its log time.
    now: (LogIndex, LogTimeMs),
    leases: BTreeMap<u64, Lease>,
    /// The leases of the etcd keyspace, which expire by the same rules.
    etcd: BTreeMap<i64, Lease>,
    /// The log time of the entry before it.
    previous: LogTimeMs,
    cluster_version: u16,
    /// The end of the last outage with leases before cluster version 4, and from that version on.
    restarted: Option<LogTimeMs>,
    resumed: Option<LogTimeMs>,
    /// The token of the last write that only the holder may make.
    written: LogIndex,
}

impl Locks {
    /// Begins the next entry.
    pub fn advance(&mut self, index: LogIndex, time: LogTimeMs) {
        self.previous = self.now.1;
        self.now = (index, time);
    }

    fn holder(&self) -> Option<&Lease> {
        self.leases.values().find(|lease| lease.token > LogIndex(0))
    }

    /// Whether the lock is held with this token.
    pub fn has_token(&self, token: LogIndex) -> bool {
        self.holder().is_some_and(|holder| holder.token == token)
    }

    /// Returns when a lease expires, without and with the outages from cluster version 4 on.
    fn ends(&self, lease: &Lease) -> (LogTimeMs, LogTimeMs) {
        let whole_ttl = |from: Option<LogTimeMs>| from.map_or(0, |time| time.0 + lease.ttl_ms);
        let base = lease.deadline.0.max(whole_ttl(self.restarted));
        let extended = (base + lease.paused_ms + lease.grace_ms).min(whole_ttl(self.resumed));
        (LogTimeMs(base), LogTimeMs(base.max(extended)))
    }

    /// A term begins, or the cluster version rises.
    pub fn begin_term(&mut self, cluster_version: u16) {
        self.cluster_version = self.cluster_version.max(cluster_version);
        self.outage(self.previous);
    }

    fn outage(&mut self, since: LogTimeMs) {
        if self.leases.is_empty()
            && self.etcd.is_empty()
            && self.restarted.or(self.resumed).is_none()
        {
            return;
        }
        let time = self.now.1;
        if !Rules::of(self.cluster_version).pauses_leases {
            self.restarted = Some(time);
            return;
        }
        let since = since.max(self.resumed.replace(time).unwrap_or_default());
        (self.leases.values_mut().chain(self.etcd.values_mut()))
            .for_each(|lease| lease.paused_ms += time.0.saturating_sub(since.0));
    }

    /// Applies a pause, or ends the named leases whose deadline has passed. Returns those of the
    /// etcd keyspace that have ended.
    pub fn end_due(&mut self, removal: Removal<'_>) -> Vec<i64> {
        let mut ended = Vec::new();
        for removed in removal.iter().filter(|removed| removed.database == LEASES) {
            if let Some(since) = removed.paused_since() {
                self.outage(since);
            } else if let Some(time) = removed.rewinds_to() {
                // A lease from before the first clock exchange has a deadline near 0.
                let step_ms = self.previous.0 - time.0;
                let earlier = |it: LogTimeMs| LogTimeMs(it.0.saturating_sub(step_ms).max(1));
                (self.leases.values_mut().chain(self.etcd.values_mut()))
                    .for_each(|lease| lease.deadline = earlier(lease.deadline));
                (self.restarted, self.resumed) =
                    (self.restarted.map(earlier), self.resumed.map(earlier));
            } else if let Some(id) = etcd_id_of(removed.key) {
                let Some(lease) = self.etcd.remove(&id) else { continue };
                match self.extended(lease) {
                    Some(lease) => _ = self.etcd.insert(id, lease),
                    None => ended.push(id),
                }
            } else if !removed.key.starts_with(CONSUL_TIMER) {
                let id = u64::from_be_bytes(removed.key.try_into().expect("an id"));
                let lease = self.leases.remove(&id).and_then(|lease| self.extended(lease));
                self.leases.extend(lease.map(|lease| (id, lease)));
            }
        }
        ended
    }

    /// Returns a lease with the deadline that outages have given it, unless that has passed.
    fn extended(&self, lease: Lease) -> Option<Lease> {
        let (base, end) = self.ends(&lease);
        let grace_ms = if end > base { 0 } else { lease.grace_ms };
        let extended = Lease { deadline: end, paused_ms: 0, grace_ms, ..lease };
        (end > self.now.1).then_some(if lease.deadline < end { extended } else { lease })
    }

    pub fn has_etcd(&self, id: i64) -> bool {
        self.etcd.contains_key(&id)
    }

    /// Grants or renews a lease of two seconds.
    pub fn start_etcd(&mut self, id: i64) {
        self.etcd.insert(id, Lease::started(self.now.1, 2000, LogIndex(0)));
    }

    pub fn remove_etcd(&mut self, id: i64) -> bool {
        self.etcd.remove(&id).is_some()
    }

    /// After each entry, gives a free lock to the lease that has waited longest.
    pub fn hand_over(&mut self) {
        if self.holder().is_none()
            && let Some(first) = self.leases.values_mut().next()
        {
            first.token = self.now.0;
        }
    }

    /// Runs a command, and returns its reply.
    pub fn run(&mut self, words: &[&str]) -> String {
        let (index, time) = self.now;
        let number = |word: &str| word.parse::<u64>().expect("a number");
        let started = |ttl_ms, token| Lease::started(time, ttl_ms, token);
        match *words {
            ["LOCK", LOCK, ttl_ms, _] => {
                let (ttl_ms, is_free) = (number(ttl_ms), self.holder().is_none());
                let token = if is_free { index } else { LogIndex(0) };
                self.leases.insert(index.0, started(ttl_ms, token));
                format!("*2\r\n:{index}\r\n:{token}\r\n")
            }
            ["LEASE", "KEEPALIVE", id] => {
                let lease = self.leases.get_mut(&number(id));
                let left_ms = lease.map_or(0, |lease| {
                    *lease = started(lease.ttl_ms, lease.token);
                    lease.ttl_ms
                });
                format!("*1\r\n:{left_ms}\r\n")
            }
            ["LEASE", "INFO", id] => {
                let Some(lease) = self.leases.get(&number(id)) else { return "_\r\n".to_owned() };
                let left_ms = self.ends(lease).1.0.saturating_sub(time.0);
                let (keys, waits_for) = match lease.token {
                    LogIndex(0) => (0, format!("${}\r\n{LOCK}\r\n", LOCK.len())),
                    _ => (1, "_\r\n".to_owned()),
                };
                format!(
                    "%5\r\n$6\r\nttl-ms\r\n:{}\r\n$7\r\nleft-ms\r\n:{left_ms}\r\n$5\r\ntoken\r\n\
                     :{}\r\n$4\r\nkeys\r\n:{keys}\r\n$9\r\nwaits-for\r\n{waits_for}",
                    lease.ttl_ms, lease.token
                )
            }
            ["LEASE", "REVOKE", id] => {
                let was_there = self.leases.remove(&number(id)).is_some();
                format!(":{}\r\n", u8::from(was_there))
            }
            ["SET", GUARDED, token] => {
                let token = LogIndex(number(token));
                assert!(token >= self.written, "a token is good after a later one has written");
                self.written = token;
                "+OK\r\n".to_owned()
            }
            _ => panic!("no client sends {words:?}"),
        }
    }

    /// Returns the first difference from the store of a node that has applied all entries.
    pub fn differ_from(&self, store: &Store) -> Option<String> {
        let item = |key: &str| store.item(DATABASE, key.as_bytes());
        let (holder, known) = (item(LOCK).map(|item| item.created()), self.holder());
        let known = known.map(|holder| holder.token);
        if holder != known {
            return Some(format!("the lock has the token {holder:?} and not {known:?}"));
        }
        let written = item(GUARDED)
            .map_or("0", |item| std::str::from_utf8(item.value()).expect("clients write text"));
        (written != self.written.to_string())
            .then(|| format!("{written} was written and not {}", self.written))
    }
}
