//! The senders of requests, which include parts of the node itself.

use kvorum_core::ReplyTo;
use kvorum_protocol::{KeyList, Read};

const INTERNAL: u64 = ReplyTo::INTERNAL;

/// The id of service 0.
const SERVICES: u64 = INTERNAL + 5;

/// The sender of a request, which receives its reply. The core treats each origin as a connection,
/// and keeps its requests in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The client connection with this id.
    Client(u64),
    /// The [blocked commands](crate::blocking).
    Waiters,
    /// The read of the HTTP health check.
    HealthCheck,
    /// The barrier before wrong passwords are refused.
    Logins,
    /// The barriers that confirm correct passwords.
    Confirmations,
    /// The writes that record the members' addresses. Their replies are dropped.
    Discovery,
    /// A sequence of requests that a frontend submits for many connections.
    Service(u16),
}

impl Origin {
    /// Returns the origin of a reply address.
    #[inline]
    #[must_use]
    pub fn of(to: ReplyTo) -> Origin {
        match to.connection.checked_sub(INTERNAL) {
            None => Origin::Client(to.connection),
            Some(0) => Origin::Waiters,
            Some(1) => Origin::HealthCheck,
            Some(2) => Origin::Logins,
            Some(3) => Origin::Confirmations,
            Some(4) => Origin::Discovery,
            Some(_) => {
                let number = u16::try_from(to.connection - SERVICES);
                number.map_or(Origin::Client(to.connection), Origin::Service)
            }
        }
    }

    /// Returns its connection id in the core.
    #[inline]
    #[must_use]
    pub const fn id(self) -> u64 {
        match self {
            Origin::Client(id) => id,
            Origin::Waiters => INTERNAL,
            Origin::HealthCheck => INTERNAL + 1,
            Origin::Logins => INTERNAL + 2,
            Origin::Confirmations => INTERNAL + 3,
            Origin::Discovery => INTERNAL + 4,
            Origin::Service(number) => SERVICES + number as u64,
        }
    }

    /// Returns the reply address of its request with this tag.
    #[inline]
    #[must_use]
    pub const fn reply_to(self, tag: u32) -> ReplyTo {
        ReplyTo::new(self.id(), tag)
    }
}

/// Returns a read that serves only to wait for a read quorum. It names no key, so it succeeds in
/// every group.
#[must_use]
pub fn barrier_read() -> Read<'static> {
    Read::Exists(KeyList::decode(&[0; 4]).expect("an empty list"))
}

#[cfg(test)]
mod tests {
    use super::Origin::{self, *};

    #[test]
    fn a_reply_address_identifies_its_origin() {
        let numbered = [Client(0), Client(super::INTERNAL - 1), Service(0), Service(u16::MAX)];
        let named = [Waiters, HealthCheck, Logins, Confirmations, Discovery];
        for origin in numbered.into_iter().chain(named) {
            assert_eq!(Origin::of(origin.reply_to(7)), origin);
        }
    }
}
