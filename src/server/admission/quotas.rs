//! Per-address and per-user quotas, such as `--connections-per-address-max` and
//! `--connections-per-user-max`. Nothing is tracked unless a limit is set.
//!
//! A quota never rejects a request. It applies backpressure: a client over its limit is not read
//! for a while.

use std::cell::Cell;
use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;
use std::time::Duration;

use kvorum_core::Instant;

use kvorum_config::ShareLimits;

/// The burst allowance: the unused rate of the last second may be spent at once.
const BURST: Duration = Duration::from_secs(1);

/// The smallest table that is purged of idle entries.
const PURGE_MIN: usize = 64;

/// Quota usage by address or by user.
#[derive(Debug)]
pub struct Quotas<K> {
    limits: ShareLimits,
    used: HashMap<K, Rc<Usage>>,
    /// The table size that triggers the next purge.
    purge_at: usize,
}

#[derive(Debug)]
struct Usage {
    limits: ShareLimits,
    buffer_bytes: Cell<usize>,
    /// The time at which the rate limit has covered all requests so far.
    paid_until: Cell<Instant>,
}

/// One connection's share of an address's or user's usage. Released on drop.
#[derive(Debug)]
pub struct QuotaHandle {
    usage: Rc<Usage>,
    buffer_bytes: Cell<usize>,
}

impl<K: Eq + Hash> Quotas<K> {
    /// Creates an empty table.
    pub fn new(limits: ShareLimits) -> Quotas<K> {
        Quotas { limits, used: HashMap::new(), purge_at: PURGE_MIN }
    }

    /// Registers a connection of `key`. Returns `None` if no limit is set.
    pub fn join(&mut self, key: K, now: Instant) -> Option<QuotaHandle> {
        let limits = self.limits;
        if limits == ShareLimits::default() {
            return None;
        }
        if self.used.len() >= self.purge_at {
            // Keep entries with rate debt, so that reconnecting does not evade the limit.
            self.used.retain(|_, usage| usage.connections() > 0 || usage.paid_until.get() > now);
            self.purge_at = PURGE_MIN.max(2 * self.used.len());
        }
        let new = || {
            Rc::new(Usage { limits, buffer_bytes: Cell::default(), paid_until: Cell::default() })
        };
        let usage = Rc::clone(self.used.entry(key).or_insert_with(new));
        Some(QuotaHandle { usage, buffer_bytes: Cell::default() })
    }
}

impl Usage {
    /// Counts connections by references: each holds one, and so does the table.
    fn connections(self: &Rc<Usage>) -> usize {
        Rc::strong_count(self) - 1
    }
}

impl QuotaHandle {
    /// Whether the connections, including this one, exceed the limit.
    pub fn exceeds_connection_limit(&self) -> bool {
        self.usage.limits.connections_max.is_some_and(|max| self.usage.connections() > max)
    }

    /// Whether more requests were sent than the rate allows.
    pub fn is_rate_limited(&self, now: Instant) -> bool {
        self.usage.paid_until.get() > now.after(BURST)
    }

    pub fn note_requests(&self, count: u64, now: Instant) {
        if let Some(max) = self.usage.limits.requests_per_second_max.filter(|_| count > 0) {
            let cost = Duration::from_nanos(count.saturating_mul(1_000_000_000 / max));
            let paid_until = &self.usage.paid_until;
            paid_until.set(paid_until.get().max(now).after(cost));
        }
    }

    pub fn memory_left(&self) -> Option<usize> {
        let max = self.usage.limits.memory_bytes_max?;
        Some(max.saturating_sub(self.usage.buffer_bytes.get()))
    }

    pub fn count_buffers(&self, bytes: usize) {
        let all = &self.usage.buffer_bytes;
        all.set(all.get() + bytes - self.buffer_bytes.replace(bytes));
    }
}

impl Clone for QuotaHandle {
    fn clone(&self) -> QuotaHandle {
        let clone = QuotaHandle { usage: Rc::clone(&self.usage), buffer_bytes: Cell::default() };
        clone.count_buffers(self.buffer_bytes.get());
        clone
    }
}

impl Drop for QuotaHandle {
    fn drop(&mut self) {
        self.count_buffers(0);
    }
}

/// Returns the address for quota purposes: for IPv6 the /64 network, since one machine can use all
/// of it.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant(0);

    fn join(quotas: &mut Quotas<IpAddr>, address: &str) -> QuotaHandle {
        quotas.join(network(address.parse().unwrap()), START).expect("there are limits")
    }

    #[test]
    fn connections_are_counted_by_network() {
        let limits = ShareLimits { connections_max: Some(2), ..ShareLimits::default() };
        let mut quotas = Quotas::new(limits);
        let one = join(&mut quotas, "2001:db8::1");
        let same = join(&mut quotas, "2001:db8::2:1");
        let other = join(&mut quotas, "192.0.2.1");
        assert!(![&one, &same, &other].into_iter().any(QuotaHandle::exceeds_connection_limit));
        let third = join(&mut quotas, "2001:db8::3");
        assert!(third.exceeds_connection_limit() && !other.exceeds_connection_limit());
        drop(one);
        assert!(!third.exceeds_connection_limit());
        assert!(Quotas::new(ShareLimits::default()).join("unlimited", START).is_none());
    }

    #[test]
    fn a_rate_is_kept_over_time_and_across_connections() {
        let limits = ShareLimits { requests_per_second_max: Some(100), ..ShareLimits::default() };
        let mut quotas = Quotas::new(limits);
        let one = join(&mut quotas, "192.0.2.1");
        let mut now = START;
        let mut served = 0;
        for _ in 0..1000 {
            now = now.after(Duration::from_millis(10));
            if !one.is_rate_limited(now) {
                one.note_requests(7, now);
                served += 7;
            }
        }
        // Ten seconds at the rate, plus the burst.
        assert!((1000..=1110).contains(&served), "{served}");
        assert!(!join(&mut quotas, "192.0.2.2").is_rate_limited(now));
        one.note_requests(500, now);
        drop(one);
        quotas.purge_at = 0;
        assert!(
            join(&mut quotas, "192.0.2.1").is_rate_limited(now),
            "reconnecting must not reset the rate"
        );
        quotas.purge_at = 0;
        quotas.join(network("192.0.2.3".parse().unwrap()), now.after(Duration::from_secs(60)));
        assert_eq!(quotas.used.len(), 1, "idle entries are purged");
    }

    #[test]
    fn memory_is_that_of_all_connections() {
        let limits = ShareLimits { memory_bytes_max: Some(100), ..ShareLimits::default() };
        let mut quotas = Quotas::new(limits);
        let (one, same) = (join(&mut quotas, "192.0.2.1"), join(&mut quotas, "192.0.2.1"));
        one.count_buffers(60);
        same.count_buffers(70);
        assert_eq!(one.memory_left(), Some(0));
        assert_eq!(join(&mut quotas, "192.0.2.2").memory_left(), Some(100));
        same.count_buffers(10);
        assert_eq!(one.memory_left(), Some(30));
        let copy = one.clone();
        drop(one);
        assert_eq!(copy.memory_left(), Some(30));
        drop(same);
        assert_eq!(copy.memory_left(), Some(40));
    }
}
