//! Looks up host names. A lookup blocks its thread and cannot be canceled, so the pool grows while
//! lookups are slow, and none waits for another.

use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use mio::{Token, Waker};

use crate::service::spawn_thread;

const IDLE_THREADS_MAX: usize = 4;

pub type Addresses = io::Result<Vec<IpAddr>>;

/// Returns the part of a limit that a check may fill. The checks that have timed out leave a
/// quarter to the others.
pub fn share(limit: usize, is_slow: bool) -> usize {
    if is_slow { limit - limit / 4 } else { limit }
}

/// The handle of a thread, which ends when this is dropped.
type Thread = Sender<(Token, String)>;

pub struct Resolver {
    idle: Vec<Thread>,
    busy: foldhash::HashMap<Token, Thread>,
    busy_max: usize,
    outbox: Sender<(Token, Addresses)>,
    results: Receiver<(Token, Addresses)>,
    waker: Arc<Waker>,
}

impl Resolver {
    pub fn new(waker: Arc<Waker>, busy_max: usize) -> Resolver {
        let ((idle, busy), (outbox, results)) = (Default::default(), channel());
        Resolver { idle, busy, busy_max, outbox, results, waker }
    }

    /// Starts a lookup, whose result [`take`](Resolver::take) returns.
    pub fn begin(&mut self, token: Token, host: &str, is_slow: bool) -> io::Result<()> {
        if self.busy.len() >= share(self.busy_max, is_slow) {
            return Err(io::Error::other("too many name lookups are unanswered"));
        }
        let thread = self.idle.pop().map_or_else(|| self.spawn(), Ok)?;
        thread.send((token, host.into())).map_err(io::Error::other)?;
        self.busy.insert(token, thread);
        Ok(())
    }

    fn spawn(&self) -> io::Result<Thread> {
        let (thread, lookups): (Thread, _) = channel();
        let (outbox, waker) = (self.outbox.clone(), Arc::clone(&self.waker));
        spawn_thread("kvorum-resolve", move || {
            for (token, host) in lookups {
                let found = (host, 0).to_socket_addrs().map(|all| all.map(|it| it.ip()).collect());
                let _ = outbox.send((token, found));
                let _ = waker.wake();
            }
        })?;
        Ok(thread)
    }

    pub fn take(&mut self) -> Option<(Token, Addresses)> {
        let (token, addresses) = self.results.try_recv().ok()?;
        self.idle.extend(self.busy.remove(&token));
        self.idle.truncate(IDLE_THREADS_MAX);
        Some((token, addresses))
    }
}
