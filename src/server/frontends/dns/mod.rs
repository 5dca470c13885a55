//! The DNS port. A `worker` thread serves `udp` and `tcp` from its own copy of the zone, so queries
//! cost the reactor nothing.
//!
//! The service queues the changes of the registry before the Consul port acknowledges them, and the
//! thread applies the queue before each answer. A client therefore finds its own registration,
//! unless a burst of changes has made the [`Feed`] scan the catalog.

mod tcp;
mod udp;
mod worker;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use kvorum_consul::dns::{Code, Feed, Update};
use kvorum_consul::servers;
use kvorum_core::{Instant, Node, ReadOutcome, Refusal};
use kvorum_http::Listen;
use kvorum_protocol::Response;

use crate::service::{Host, Service, ServiceReport};
pub use worker::CONNECTIONS_MAX;
use worker::Shared;

/// The length of the queue. While it is full, the changes wait in the registry's journal.
const UPDATES_MAX: usize = 1024;

/// The longest pause after a refused barrier or a full queue.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The interval at which the reachable members are listed. Heartbeats wake the reactor for that.
const SERVERS_INTERVAL: Duration = Duration::from_millis(200);

/// The zone is first sent after a barrier, because a node that starts with an old or empty state
/// would deny that services exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Starting,
    AwaitingBarrier,
    Following,
}

/// The reactor's side of the DNS port. Dropping it stops the thread.
pub struct Dns {
    shared: Arc<Shared>,
    updates: SyncSender<Update>,
    feed: Feed,
    /// The update for which the queue had no capacity.
    unsent: Option<Update>,
    progress: Progress,
    retry_at: Instant,
    /// The address of this machine, for a single node.
    pub address: IpAddr,
    list_servers_at: Instant,
    /// Always empty: the thread owns the connections.
    woken: Vec<u64>,
}

impl Dns {
    /// Serves TCP on a listener, and UDP on its `addresses`. If it `is_protected`, it refuses
    /// remote clients.
    ///
    /// # Errors
    /// A UDP port is in use, or the thread cannot start.
    pub fn start(
        listener: impl Listen,
        addresses: &[SocketAddr],
        datacenter: String,
        is_protected: bool,
    ) -> io::Result<Dns> {
        let (updates, receiver) = sync_channel(UPDATES_MAX);
        let shared = worker::spawn(listener, addresses, datacenter, is_protected, receiver)?;
        Ok(Dns {
            shared,
            updates,
            feed: Feed::default(),
            unsent: None,
            progress: Progress::Starting,
            retry_at: Instant::default(),
            address: addresses[0].ip(),
            list_servers_at: Instant::default(),
            woken: Vec::new(),
        })
    }
}

impl Drop for Dns {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Release);
        _ = self.shared.waker.wake();
    }
}

impl Service for Dns {
    fn on_reply(&mut self, _tag: u32, result: Result<&Response<'_>, Refusal>) {
        self.progress = if result.is_ok() { Progress::Following } else { Progress::Starting };
    }

    fn on_applied(&mut self, node: &Node) {
        if self.progress != Progress::Following || !node.replicated().is_readable() {
            return;
        }
        while let Some(update) = self.unsent.take().or_else(|| self.feed.poll(node.store())) {
            if let Err(TrySendError::Full(update)) = self.updates.try_send(update) {
                self.unsent = Some(update);
            }
            _ = self.shared.waker.wake();
            if self.unsent.is_some() || self.feed.is_scanning() {
                return;
            }
        }
    }

    fn advance(&mut self, host: &mut Host<'_>) {
        if self.progress == Progress::Starting && host.node().leader().is_some() {
            self.progress = match host.barrier(0) {
                Ok(ReadOutcome::Ready(..)) => Progress::Following,
                Ok(ReadOutcome::Waiting { .. }) => Progress::AwaitingBarrier,
                Ok(ReadOutcome::Later) | Err(_) => Progress::Starting,
            };
        }
        if host.now() >= self.list_servers_at {
            self.list_servers_at = host.now().after(SERVERS_INTERVAL);
            let members = host.node().members().members().iter();
            let reachable = members.filter(|it| host.node().raft().is_reachable(it.id));
            self.feed
                .set_servers(reachable.map(|it| servers::describe(it, self.address)).collect());
        }
        self.on_applied(host.node());
        let is_following =
            self.progress == Progress::Following && host.node().replicated().is_readable();
        self.retry_at = match is_following && self.unsent.is_none() {
            true if self.feed.is_scanning() => host.now(),
            true => Instant::NEVER,
            false => host.now().after(RETRY_INTERVAL),
        };
    }

    fn deadline(&self) -> Instant {
        self.retry_at
    }

    fn report(&self, _node: &Node, report: &mut ServiceReport) {
        for (transport, counts) in [("udp", &self.shared.udp), ("tcp", &self.shared.tcp)] {
            for (code, name) in Code::ALL {
                let labels = format!("transport=\"{transport}\",code=\"{name}\"");
                let count = counts[code as usize].load(Ordering::Relaxed);
                report.samples.push(("kvorum_dns_queries_total", labels, count.into()));
            }
        }
    }

    fn take_woken(&mut self) -> std::vec::Drain<'_, u64> {
        self.woken.drain(..)
    }
}
