//! Resolves member addresses. A host name is resolved at every dial, because the host may move, and
//! on its own thread, because that may take seconds.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};

use kvorum_protocol::NodeId;
use kvorum_protocol::peer::Lane;
use mio::Waker;

use crate::threads;

/// The result of a name lookup.
#[derive(Debug)]
pub struct Resolved {
    /// The member being dialed.
    pub member: NodeId,
    /// The lane being dialed.
    pub lane: Lane,
    /// At least one address, or the lookup error.
    pub addresses: io::Result<Vec<SocketAddr>>,
}

/// Resolves names off the reactor thread.
#[derive(Debug)]
pub struct Resolver {
    results: Arc<Mutex<Vec<Resolved>>>,
    waker: Arc<Waker>,
}

impl Resolver {
    /// Creates a resolver. `waker` interrupts the reactor's poll when there are results.
    pub fn new(waker: Arc<Waker>) -> Resolver {
        Resolver { results: Arc::default(), waker }
    }

    /// Parses a numeric address. `None` for a host name.
    pub fn number(address: &str) -> Option<SocketAddr> {
        address.parse().ok()
    }

    /// Starts resolving `address`; [`take`](Resolver::take) returns the result.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn begin(&self, member: NodeId, lane: Lane, address: &str) -> io::Result<()> {
        let (results, waker) = (Arc::clone(&self.results), Arc::clone(&self.waker));
        let address = address.to_owned();
        let look_up = move || {
            let addresses = address.to_socket_addrs().map(Vec::from_iter);
            let addresses = addresses.and_then(|addresses| match addresses.is_empty() {
                true => Err(io::Error::other("the host name resolves to no address")),
                false => Ok(addresses),
            });
            let mut results = results.lock().unwrap_or_else(PoisonError::into_inner);
            results.push(Resolved { member, lane, addresses });
            drop(results);
            if let Err(error) = waker.wake() {
                log::error!("cannot wake the reactor: {error}");
            }
        };
        threads::spawn("kvorum-resolve", look_up).map(drop)
    }

    /// Returns the results since the last call.
    pub fn take(&self) -> Vec<Resolved> {
        std::mem::take(&mut *self.results.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
