//! The replica of one shard: it connects, copies if necessary, applies the stream, and reconnects.

use std::io::Read as _;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::Context;
use super::ledger::Ledger;
use super::resync::Resync;
use super::spool::Spool;
use super::stream::Applier;
use crate::groups::Groups;
use crate::redis::Error;
use crate::redis::connection::{Connection, SILENCE_MAX};
use crate::redis::copy::skipper;
use crate::redis::psync::{self, Offset, Sync};
use crate::redis::restore::LOST_PENDING;
use crate::redis::topology::Shard;
use crate::redis::unsupported::Screen;
use crate::target::Target;
use kvorum_formats::Input;

/// The first and the longest pause before a new connection.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// The interval of acknowledgements while the committed offset does not change. The source starts
/// the stream after a diskless snapshot only when it receives one.
const ACK_INTERVAL: Duration = Duration::from_millis(100);

const RECEIVE_BYTES: usize = 256 << 10;

/// The progress of a shard, which its threads share with the supervisor.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) keys: AtomicU64,
    pub(super) commands: AtomicU64,
    /// The commands that only a client's write can have caused.
    pub(super) writes: AtomicU64,
    link: Mutex<Link>,
}

/// The state of a shard's replication link.
#[derive(Clone, Default)]
pub(super) struct Link {
    /// The node that has accepted the replica; `None` while there is no connection.
    pub(super) address: Option<String>,
    /// The offset that the target has committed; `None` until a copy is complete.
    pub(super) committed: Option<u64>,
    /// The received bytes that are not applied yet.
    pub(super) spooled: u64,
    /// The source is waiting for its replicas before it shuts down.
    pub(super) is_shutting_down: bool,
}

impl Progress {
    pub(super) fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_committed(&self, offset: Option<u64>) {
        self.link().committed = offset;
    }

    pub(super) fn count_command(&self, is_write: bool) {
        self.commands.fetch_add(1, Relaxed);
        self.writes.fetch_add(is_write.into(), Relaxed);
    }
}

/// Why a replica has ended.
pub(super) enum End {
    Failed(Error),
    /// The source refuses `PSYNC`, and this replica has copied nothing.
    Forbidden(Error),
}

pub(super) struct Replica<'a> {
    context: &'a Context<'a>,
    shard: Shard,
    progress: &'a Progress,
    ledger: Ledger<'a>,
    /// Whether a full copy may delete the shard's keys.
    may_replace: bool,
    has_attached: bool,
}

impl<'a> Replica<'a> {
    /// Follows the shard until an error that a new connection cannot cure, or until the halt.
    pub(super) fn run(context: &'a Context<'a>, shard: &Shard, progress: &'a Progress) -> End {
        let ledger = match Ledger::open(context, shard) {
            Ok(ledger) => ledger,
            Err(error) => return End::Failed(error),
        };
        progress.set_committed(ledger.offset().map(|offset| offset.bytes));
        let (shard, may_replace) = (shard.clone(), context.may_replace);
        let mut replica =
            Replica { context, shard, progress, ledger, may_replace, has_attached: false };
        let (mut pause, mut last_error) = (RETRY_PAUSES.0, None);
        loop {
            let error = match replica.attempt() {
                End::Failed(error) if error.is_transient && !context.halt.is_set() => error,
                end => return end,
            };
            let was_attached = progress.link().address.take().is_some();
            if was_attached || last_error.as_ref() != Some(&error) {
                (context.notify)(&format!("{error}; reconnecting"));
            }
            last_error = Some(error);
            pause = if was_attached { RETRY_PAUSES.0 } else { RETRY_PAUSES.1.min(pause * 2) };
            context.halt.wait(pause);
            replica.find_primary();
        }
    }

    /// Updates the shard's address after a failover in a cluster.
    fn find_primary(&mut self) {
        let Context { source, topology, halt, .. } = self.context;
        let current = topology.is_cluster().then(|| topology.refresh(source, halt).ok()).flatten();
        let mut shards = current.into_iter().flat_map(|topology| topology.shards);
        if let Some(shard) = shards.find(|shard| shard.slots == self.shard.slots) {
            self.shard.address = shard.address;
        }
    }

    /// Follows the shard over one connection.
    fn attempt(&mut self) -> End {
        let Context { source, halt, options, .. } = self.context;
        let (resume, mut screen) = (self.ledger.offset(), Screen::default());
        let attached = source.connect(&self.shard.address, halt).and_then(|mut connection| {
            // Only the module of Valkey has this command.
            screen.has_valkey_filters = connection.has_command("BF.LOAD")?;
            psync::attach(&mut connection, resume.as_ref()).map(|sync| (connection, sync))
        });
        let (connection, offset, is_full) = match attached {
            Err(error) => return End::Failed(error),
            Ok((_, Sync::Forbidden(error))) if self.has_attached || resume.is_some() => {
                return End::Failed(error);
            }
            Ok((_, Sync::Forbidden(error))) => return End::Forbidden(error),
            Ok((_, Sync::Full(_))) if !self.may_replace => {
                return End::Failed(super::not_empty());
            }
            Ok((connection, Sync::Full(offset))) => (connection, offset, true),
            Ok((connection, Sync::Partial(offset))) => (connection, offset, false),
        };
        let resync =
            is_full.then(|| Resync::plan(self.context, &self.shard, &self.ledger, &offset));
        let resync = match resync.transpose() {
            Ok(resync) => resync,
            Err(error) => return End::Failed(error),
        };
        self.announce(&offset, resync.as_ref(), resume.as_ref());
        self.may_replace = true;
        self.has_attached = true;
        let (spool, progress) = (Spool::new(options.spool_bytes_max), self.progress);
        progress.set_committed((!is_full).then_some(offset.bytes));
        progress.link().address = Some(self.shard.address.clone());
        thread::scope(|scope| {
            let receiver = scope.spawn(|| {
                let error = receive(connection, &spool, progress);
                spool.close(error.to_string());
                error
            });
            let (Ok(error) | Err(error)) = self.apply(&spool, offset, resync, screen);
            spool.close(error.to_string());
            let received = receiver.join().expect("the receiver does not panic");
            End::Failed(if received.is_transient { error } else { received })
        })
    }

    fn announce(&self, offset: &Offset, resync: Option<&Resync>, resume: Option<&Offset>) {
        let shard = &self.shard;
        (self.context.notify)(&match (resync, resume) {
            (None, _) => format!("resuming {shard} at offset {}", offset.bytes),
            (Some(_), None) => format!("copying {shard}"),
            (Some(resync), Some(resume)) => format!(
                "{shard} cannot resume from the recorded offset, so its keys are {}copied \
                 again; {}",
                if resync.overwrites() { "" } else { "deleted and " },
                match resume.id == offset.id {
                    true => "a larger repl-backlog-size on the source avoids this",
                    false =>
                        "it has a new replication ID, and any writes that it has lost in a \
                              restart or a failover are removed from kvorum too",
                }
            ),
        });
    }

    /// Applies everything that the connection delivers. Returns the error that has ended it.
    fn apply(
        &mut self,
        spool: &Spool,
        mut offset: Offset,
        resync: Option<Resync>,
        screen: Screen,
    ) -> Result<Error, Error> {
        let connect = || Ok(Target::connect(Groups::one(self.context.client))?);
        let mut target = self.ledger.retry(connect)?;
        let mut input = Input::new(spool);
        if let Some(resync) = resync {
            self.progress.keys.store(0, Relaxed);
            let mut copied = || _ = self.progress.keys.fetch_add(1, Relaxed);
            let (context, ledger) = (self.context, &mut self.ledger);
            offset.database =
                resync.run(context, &self.shard, ledger, &mut input, &mut target, &mut copied)?;
            target.take_warnings().iter().for_each(|warning| (self.context.notify)(warning));
            let skips = skipper(context.options, context.notify);
            if target.counts().lost_pending > 0 && !skips(&LOST_PENDING) {
                return Err(Error::unsupported(&LOST_PENDING));
            }
        }
        // Continue on the spool itself, which yields larger batches than the input's buffer.
        let buffered = spool.taken() - input.offset();
        let stream = input.take(buffered).chain(spool);
        let applier = Applier::new(
            self.context,
            &self.shard,
            &mut self.ledger,
            &mut target,
            self.progress,
            offset,
            screen,
        );
        Ok(applier.run(stream))
    }
}

/// Moves the bytes of the connection into the spool, and acknowledges the committed offset, so that
/// `WAIT` on the source never counts a write that the target could lose.
///
/// `FAILOVER` promotes the first replica that has acknowledged the source's exact offset, so one
/// byte is left out. `WAIT` is not affected, because its request for an acknowledgement follows the
/// write in the stream. Only a shutdown needs the exact offset.
fn receive(mut connection: Connection, spool: &Spool, progress: &Progress) -> Error {
    let (mut buffer, mut unsent) = (vec![0; RECEIVE_BYTES], 0..0);
    let (mut acknowledged, mut acknowledged_at) = (0, Instant::now());
    let mut received_at = Instant::now();
    while !spool.is_closed() {
        if unsent.is_empty() {
            match connection.poll(&mut buffer) {
                Ok(Some(0)) => return connection.lost("the server closed it"),
                Ok(Some(count)) => unsent = 0..count,
                Ok(None) if received_at.elapsed() < SILENCE_MAX => {}
                Ok(None) => return connection.lost("timed out"),
                Err(error) => return connection.lost(error),
            }
        }
        if !unsent.is_empty() {
            received_at = Instant::now();
            match spool.push(&buffer[unsent.clone()], ACK_INTERVAL) {
                Ok(count) => unsent.start += count,
                Err(error) => {
                    let directory = std::env::temp_dir();
                    return Error::fatal(format!(
                        "cannot write a temporary file in {}: {error}; set TMPDIR, or lower \
                         --spool-max",
                        directory.display()
                    ));
                }
            }
        }
        let committed = {
            let mut link = progress.link();
            link.spooled = spool.len();
            link.committed.unwrap_or(0).saturating_sub((!link.is_shutting_down).into())
        };
        if committed != acknowledged || acknowledged_at.elapsed() >= ACK_INTERVAL {
            acknowledged = committed;
            acknowledged_at = Instant::now();
            connection.queue(&["REPLCONF", "ACK", &committed.to_string()]);
            if let Err(error) = connection.flush() {
                return error;
            }
        }
    }
    connection.lost("stopped")
}
