//! The DNS port. A `worker` thread serves `udp` and `tcp` from its own copy of the zone, so queries
//! cost the reactor nothing.
//!
//! The service queues the changes of the registry before the Consul port acknowledges them, and the
//! thread applies the queue before each answer. A client therefore finds its own registration.

mod tcp;
mod udp;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use kvorum_consul::dns::{Code, Update};
use kvorum_core::{Instant, Node, ReadOutcome, Refusal};
use kvorum_http::Listen;
use kvorum_protocol::{LogIndex, Response};

use crate::service::{Host, Service, ServiceReport, is_readable};
pub use worker::CONNECTIONS_MAX;
use worker::Shared;

/// The length of the queue. While it is full, the changes wait in the registry's journal.
const UPDATES_MAX: usize = 1024;

/// The longest pause after a refused barrier or a full queue.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The zone is first sent after a barrier, because a node that starts with an old or empty state
/// would deny that services exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Starting,
    AwaitingBarrier,
    /// The last entry whose changes are queued, if any.
    Following(Option<LogIndex>),
}

/// The reactor's side of the DNS port. Dropping it stops the thread.
pub struct Dns {
    shared: Arc<Shared>,
    updates: SyncSender<Update>,
    progress: Progress,
    retry_at: Instant,
    /// Always empty: the thread owns the connections.
    woken: Vec<u64>,
}

impl Dns {
    /// Serves TCP on a listener, and UDP on its `addresses`.
    ///
    /// # Errors
    /// A UDP port is in use, or the thread cannot start.
    pub fn start(
        listener: impl Listen + Send + 'static,
        addresses: &[SocketAddr],
        datacenter: String,
    ) -> io::Result<Dns> {
        let (updates, receiver) = sync_channel(UPDATES_MAX);
        let shared = worker::spawn(listener, addresses, datacenter, receiver)?;
        Ok(Dns {
            shared,
            updates,
            progress: Progress::Starting,
            retry_at: Instant::default(),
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
        self.progress = if result.is_ok() { Progress::Following(None) } else { Progress::Starting };
    }

    fn on_applied(&mut self, node: &Node) {
        let Progress::Following(queued) = &mut self.progress else { return };
        if *queued == Some(node.applied()) || !is_readable(node) {
            return;
        }
        if let Some(update) = Update::new(&node.store().registry, *queued) {
            if self.updates.try_send(update).is_err() {
                return;
            }
            _ = self.shared.waker.wake();
        }
        *queued = Some(node.applied());
    }

    fn advance(&mut self, host: &mut Host<'_>) {
        if self.progress == Progress::Starting && host.node().leader().is_some() {
            self.progress = match host.barrier(0) {
                Ok(ReadOutcome::Ready(..)) => Progress::Following(None),
                Ok(ReadOutcome::Waiting { .. }) => Progress::AwaitingBarrier,
                Ok(ReadOutcome::Later) | Err(_) => Progress::Starting,
            };
        }
        self.on_applied(host.node());
        let is_current = self.progress == Progress::Following(Some(host.node().applied()));
        self.retry_at = if is_current { Instant::NEVER } else { host.now().after(RETRY_INTERVAL) };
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
