//! Leases: keys that exist as long as a program is running.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_protocol::LogIndex;

use super::calls::wrong_answer;
use super::client::Client;
use super::commands::milliseconds;
use super::error::{Error, ErrorKind};
use super::keeper::{Held, Keeper};
use super::options::CallOptions;
use super::transaction::Command;

/// How long dropping a lease may block. If revoking takes longer, the lease expires by itself.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

fn at_the_end() -> CallOptions {
    CallOptions { timeout: Some(DROP_TIMEOUT), ..CallOptions::default() }
}

/// A lease, whose keys are deleted when it is dropped or is not renewed within its TTL. A
/// background thread of the client renews it.
///
/// ```no_run
/// # use std::time::Duration;
/// # fn main() -> Result<(), kvorum_client::Error> {
/// # let client = kvorum_client::Client::connect(["10.0.0.1:6379"], Default::default())?;
/// let lease = client.lease(Duration::from_secs(10))?;
/// lease.set("service:mail:17", "10.0.0.8:25")?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Lease {
    client: Client,
    held: Arc<Held>,
}

impl Client {
    /// Grants a lease that expires when it is not renewed for `ttl`, which must be at least a
    /// second.
    ///
    /// # Errors
    /// As [`Calls::command`](super::Calls::command).
    pub fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let (sent_at, ms) = (Instant::now(), milliseconds(ttl));
        let id = self.command(&["LEASE", "GRANT", &ms])?.as_integer();
        let id = id.and_then(|id| u64::try_from(id).ok()).map(LogIndex);
        let id = id.ok_or_else(|| wrong_answer(ErrorKind::OutcomeUnknown))?;
        Lease::keep(self, Held::new(id, ttl, false, sent_at))
    }

    /// Revokes all leases of this client, for a program that exits without dropping them.
    #[doc(hidden)]
    pub fn end_leases(&self) {
        for id in self.cluster.keeper.let_all_go() {
            // On failure, the lease expires later by itself.
            let _ = self.with(at_the_end()).command(&["LEASE", "REVOKE", &id.to_string()]);
        }
    }
}

impl Lease {
    /// Renews a lease that was just granted.
    pub(super) fn keep(client: &Client, held: Held) -> Result<Lease, Error> {
        let held = Arc::new(held);
        Keeper::keep(&client.cluster, &held)?;
        Ok(Lease { client: client.clone(), held })
    }

    /// Returns the lease id.
    #[must_use]
    pub fn id(&self) -> LogIndex {
        self.held.id
    }

    /// Stores a value attached to the lease and returns its version. Writing the key without the
    /// lease detaches it.
    ///
    /// # Errors
    /// As [`Calls::command`](super::Calls::command). If the lease has expired, nothing is stored.
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<LogIndex, Error> {
        let id = self.id().to_string();
        let words = [b"LEASE", &b"SET"[..], id.as_bytes(), key.as_ref(), value.as_ref()];
        Ok(self.client.calls().run(&words)?.0)
    }

    /// Returns a command that attaches a key, written earlier in the same transaction, to the
    /// lease. CAVEAT: if the lease has expired, this command fails but the others take effect.
    #[must_use]
    pub fn attach(&self, key: impl AsRef<[u8]>) -> Command {
        let id = self.id().to_string();
        Command::new(&[b"LEASE", &b"ATTACH"[..], id.as_bytes(), key.as_ref()])
    }

    /// Returns the guaranteed remaining lifetime, by the local clock. The lease may last longer,
    /// because the cluster does not count time without a leader.
    #[must_use]
    pub fn left(&self) -> Duration {
        self.held.left()
    }

    /// Whether the cluster has expired the lease because it was not renewed in time.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.held.is_lost()
    }

    /// Calls `act` once when [`is_lost`](Lease::is_lost) becomes true, or immediately if it already
    /// is. `act` runs on the renewal thread, so it must be quick.
    pub fn on_lost(&self, act: impl FnOnce() + Send + 'static) {
        self.held.on_lost(Box::new(act));
    }

    /// Revokes the lease and deletes its keys. Dropping it does the same but ignores errors.
    ///
    /// # Errors
    /// As [`Calls::command`](super::Calls::command). The lease then expires by itself.
    pub fn release(self) -> Result<(), Error> {
        self.end(CallOptions::default())
    }

    fn end(&self, options: CallOptions) -> Result<(), Error> {
        // The keeper has also removed leases that expired.
        if !self.client.cluster.keeper.let_go(self.id()) {
            return Ok(());
        }
        let id = self.id().to_string();
        self.client.with(options).command(&["LEASE", "REVOKE", &id]).map(drop)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // On failure, the lease expires later by itself.
        let _ = self.end(at_the_end());
    }
}
