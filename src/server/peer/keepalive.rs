//! Lends the peer connections to the [watchdog](crate::workers::watchdog) while
//! commands execute.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvorum_core::Keepalive;
use kvorum_protocol::peer::Lane;

use super::link::{Link, Origin, Stage};
use super::peers::Peers;

/// The connections while they are lent, and the message to repeat on them.
#[derive(Debug, Default)]
struct Lent {
    /// Empty while the reactor has the connections.
    links: BTreeMap<u64, Box<Link>>,
    keepalive: Option<Keepalive>,
}

/// The watchdog's access to the peer connections.
#[derive(Clone, Debug, Default)]
pub struct SharedLinks(Arc<Mutex<Lent>>);

impl SharedLinks {
    fn lock(&self) -> MutexGuard<'_, Lent> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the keepalive on the control lanes, if the connections are lent. Never blocks.
    pub fn send_keepalives(&self) {
        let Lent { links, keepalive: Some(keepalive) } = &mut *self.lock() else { return };
        for link in links.values_mut() {
            if let Origin::Dialed { member, lane: Lane::Control, .. } = link.origin
                && matches!(link.stage, Stage::Open)
                && keepalive.is_for(member)
            {
                link.outbox.push(&keepalive.message);
                // The reactor gets an event for a broken connection, and closes it.
                let _ = link.send();
            }
        }
    }
}

impl Peers {
    /// Returns the handle for the watchdog.
    pub fn shared_links(&self) -> SharedLinks {
        self.shared_links.clone()
    }

    /// Lends the connections to the watchdog. Nothing may be sent or received until
    /// [`reclaim_links`](Peers::reclaim_links).
    pub fn lend_links(&mut self, keepalive: Option<Keepalive>) {
        let mut lent = self.shared_links.lock();
        std::mem::swap(&mut lent.links, &mut self.links);
        lent.keepalive = keepalive;
    }

    /// Takes the connections back.
    pub fn reclaim_links(&mut self) {
        assert!(self.links.is_empty(), "no connection is made while the others are lent");
        std::mem::swap(&mut self.shared_links.lock().links, &mut self.links);
    }
}
