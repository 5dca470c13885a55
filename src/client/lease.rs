//! Leases: keys that exist as long as a program is running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::LEASES_PER_RENEWAL_MAX;
use kvorum_protocol::shards::hash_slot;

use super::calls::{Calls, Routed, wrong_answer};
use super::client::Client;
use super::cluster::Cluster;
use super::error::{Cause, Error, ErrorKind};
use super::keeper::Held;
use super::options::{CallOptions, milliseconds};
use super::transaction::Command;
use super::value::Value;

/// How long dropping a lease may block. If revoking takes longer, the lease expires by itself.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum timeout of a renewal; a shorter one could not succeed.
const TIMEOUT_MIN: Duration = Duration::from_millis(50);

/// How long the revocation of a lost lease may delay the renewal of others.
const REVOKE_TIMEOUT: Duration = Duration::from_millis(250);

fn at_the_end() -> CallOptions {
    CallOptions { timeout: Some(DROP_TIMEOUT), ..CallOptions::default() }
}

/// A lease, whose keys are deleted when it is dropped or is not renewed within its TTL. A
/// background thread of the client renews it. In a sharded store, it stands for one lease in each
/// slot that has one of its keys, and these are renewed and lost together.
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
        let id = granted(&self.command(&["LEASE", "GRANT", &ms])?)?;
        Lease::keep(self, Held::new(id, ttl, false, sent_at))
    }

    /// Revokes all leases of this client, for a program that exits without dropping them.
    #[doc(hidden)]
    pub fn end_leases(&self) {
        for ids in self.cluster.keeper.let_all_go() {
            // On failure, the lease expires later by itself.
            let _ = revoke(&self.with(at_the_end()), &ids);
        }
    }
}

fn granted(reply: &Value) -> Result<LogIndex, Error> {
    let id = reply.as_integer().and_then(|id| u64::try_from(id).ok());
    id.map(LogIndex).ok_or_else(|| wrong_answer(ErrorKind::OutcomeUnknown))
}

impl Routed<'_> {
    /// Returns the grant of a lease that takes a key, and requests it if necessary.
    fn slot_lease(&self, held: &Held, key: &[u8]) -> Result<LogIndex, Error> {
        let calls = self.calls();
        let ended = || Error::failed("NOLEASE there is no such lease, or it has ended");
        let held =
            calls.cluster.keeper.find(held.id).filter(|it| !it.is_lost()).ok_or_else(ended)?;
        if let Some(id) = held.grant_for(hash_slot(key)) {
            return Ok(id);
        }
        // A new grant must not revive a lease that has expired unnoticed.
        if held.left().is_zero() {
            renew(calls.cluster, std::slice::from_ref(&held), calls.timeout());
        }
        if held.is_lost() {
            return Err(ended());
        }
        if held.left().is_zero() {
            let message = "the lease could not be renewed, and may have expired".to_owned();
            return Err(Error::new(ErrorKind::NotApplied, Cause::Timeout).with_message(message));
        }
        let (sent_at, ms) = (Instant::now(), milliseconds(held.ttl));
        let reply = self.calls().command(&[b"LEASE", &b"GRANTFOR"[..], key, ms.as_bytes()]);
        // A grant whose reply is lost has no keys, and expires.
        let id = reply.and_then(|reply| granted(&reply)).map_err(Error::before_sending)?;
        Ok(held.add(id, sent_at))
    }

    /// Returns a command, with the grant for its key if it is from [`Lease::attach`].
    pub(super) fn with_slot_lease(&self, command: &Command) -> Result<Command, Error> {
        let keeper = &self.calls().cluster.keeper;
        match command.attached().and_then(|(id, key)| Some((keeper.find(id)?, key))) {
            Some((held, key)) => Ok(Command::attach(self.slot_lease(&held, key)?, key)),
            None => Ok(command.clone()),
        }
    }
}

impl Lease {
    /// Renews a lease that was just granted.
    pub(super) fn keep(client: &Client, held: Held) -> Result<Lease, Error> {
        let held = Arc::new(held);
        let cluster = Arc::clone(&client.cluster);
        client.cluster.keeper.keep(&held, move |due, timeout| run_round(&cluster, due, timeout))?;
        Ok(Lease { client: client.clone(), held })
    }

    /// Returns the lease id. In a sharded store, the keys are attached to other ids.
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
        let (calls, key) = (self.client.calls(), key.as_ref());
        let set = |calls: Calls<'_>, id: LogIndex| {
            let id = id.to_string();
            Ok(calls.run(&[b"LEASE", &b"SET"[..], id.as_bytes(), key, value.as_ref()])?.0)
        };
        calls.direct_or_routed(
            |_| set(calls.direct(), self.id()),
            |routed| routed.slot_lease(&self.held, key).and_then(|id| set(routed.calls(), id)),
        )
    }

    /// Returns a command that attaches a key, written earlier in the same transaction, to the
    /// lease. CAVEAT: if the lease has expired, this command fails but the others take effect.
    #[must_use]
    pub fn attach(&self, key: impl AsRef<[u8]>) -> Command {
        Command::attach(self.id(), key.as_ref())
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
        revoke(&self.client.with(options), &self.held.ids())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // On failure, the lease expires later by itself.
        let _ = self.end(at_the_end());
    }
}

/// Renews the leases that are due, and revokes the remaining grants of those that have ended.
fn run_round(cluster: &Cluster, due: &[Arc<Held>], timeout: Duration) {
    renew(cluster, due, timeout);
    due.iter().for_each(|lease| lease.notify_if_lost());
    let ended = due.iter().filter(|lease| lease.has_ended()).map(|lease| lease.ids());
    let rest: Vec<_> = ended.filter(|ids| ids.len() > 1).flatten().collect();
    // On failure, the grants expire later by themselves.
    let _ = revoke(&within(cluster, timeout.min(REVOKE_TIMEOUT)), &rest);
}

fn within(cluster: &Cluster, timeout: Duration) -> Calls<'_> {
    Calls::new(cluster, CallOptions { timeout: Some(timeout), ..CallOptions::default() })
}

/// Renews all grants of these leases.
fn renew(cluster: &Cluster, leases: &[Arc<Held>], timeout: Duration) {
    let sent_at = Instant::now();
    // Return by the earliest expiry, so that loss callbacks run on time.
    let ends = leases.iter().map(|lease| lease.left()).filter(|left| !left.is_zero());
    let timeout = ends.fold(timeout, Duration::min).max(TIMEOUT_MIN);
    let grants = leases.iter().flat_map(|lease| lease.ids().into_iter().map(move |id| (id, lease)));
    let holders: BTreeMap<_, _> = grants.collect();
    let ids: Vec<_> = holders.keys().copied().collect();
    // After a failure, `schedule` sets an early retry.
    let _ = in_batches(&within(cluster, timeout), &ids, |calls, ids| {
        for (id, is_alive) in ids.iter().zip(keep_alive(calls, ids)?) {
            holders[id].renewed(*id, sent_at, !is_alive);
        }
        Ok(())
    });
    leases.iter().for_each(|lease| lease.schedule(sent_at));
}

/// Sends `LEASE KEEPALIVE` and returns which of the grants still exist.
fn keep_alive(calls: &Calls<'_>, ids: &[LogIndex]) -> Result<Vec<bool>, Error> {
    let name = ["LEASE", "KEEPALIVE"].map(String::from);
    let words: Vec<_> = name.into_iter().chain(ids.iter().map(LogIndex::to_string)).collect();
    match calls.command(&words)? {
        Value::Array(left) if left.len() == ids.len() => {
            Ok(left.iter().map(|left| *left != Value::Integer(0)).collect())
        }
        _ => Err(wrong_answer(ErrorKind::OutcomeUnknown)),
    }
}

/// Revokes grants, in one log entry for each batch.
fn revoke(calls: &Calls<'_>, ids: &[LogIndex]) -> Result<(), Error> {
    let words = |id: &LogIndex| ["LEASE".to_owned(), "REVOKE".to_owned(), id.to_string()];
    in_batches(calls, ids, |calls, ids| {
        if let [id] = ids {
            return calls.command(&words(id)).map(drop);
        }
        let commands: Vec<_> = ids.iter().map(|id| Command::new(&words(id))).collect();
        calls.transaction(&[], &commands)?.iter().flatten().try_for_each(|reply| match reply {
            Value::Error(words) => Err(Error::failed(words)),
            _ => Ok(()),
        })
    })
}

/// Runs `act`, which may be repeated, for batches of grants that are in one group.
fn in_batches(
    calls: &Calls<'_>,
    ids: &[LogIndex],
    act: impl Fn(&Calls<'_>, &[LogIndex]) -> Result<(), Error> + Sync,
) -> Result<(), Error> {
    let each = |calls: &Calls<'_>, ids: &[LogIndex]| {
        ids.chunks(LEASES_PER_RENEWAL_MAX).try_for_each(|batch| act(calls, batch))
    };
    calls.direct_or_routed(
        |_| each(&calls.direct(), ids),
        |routed| routed.send_leases(ids.to_vec(), &each),
    )
}
