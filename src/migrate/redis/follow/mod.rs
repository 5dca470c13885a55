//! Follows a Redis as a replica does, with one replica for each shard.
//!
//! Each shard has a *position* in the target's replicated state, which changes in the same log
//! entry as the shard's keys, and only from the value that the importer expects:
//!
//! | position | the shard's keys in the target | after an interruption |
//! |---|---|---|
//! | none | unknown | full copy, if the target is empty or may be replaced |
//! | incomplete | a part of a snapshot or of a long transaction | full copy |
//! | an offset | those of the source at this offset | `PSYNC` from there, or else a full copy |
//! | failed | a command was not applied | full copy, if the target may be replaced |
//!
//! The importer has no state of its own, so it may be killed at any time.
//!
//! `shard` runs the connection, `spool` buffers its bytes, `stream` makes batches of its commands,
//! `ledger` commits them, and `monitor` measures the lag.

pub(super) mod ledger;
mod monitor;
mod shard;
mod spool;
mod stream;

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::{CallOptions, Client};

use super::connection::elements;
use super::copy::survey;
use super::topology::{Nodes, Topology};
use super::{Endpoint, Error, Notify, Options, Stop};
use crate::groups::Groups;
use crate::target::{Capacity, Target};
use ledger::Position;
use monitor::Monitor;
pub use monitor::{Phase, Status};
use shard::{End, Progress, Replica};

/// How long after its last commit an import can be resumed. The target holds expired keys so long.
pub const HOLD: Duration = Duration::from_secs(15 * 60);

const MEASURE_INTERVAL: Duration = Duration::from_millis(200);

/// How long a stopping import waits for the writes that the source already has.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A resharding counts as complete when the slots have not changed for this long.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The result of [`follow`].
#[derive(Debug)]
pub enum Outcome {
    /// The import was stopped in this state.
    Stopped(Status),
    /// The source refuses `PSYNC`, so it cannot be followed.
    Forbidden(Error),
}

/// The values that the threads of one topology share.
struct Context<'a> {
    source: &'a Endpoint,
    client: &'a Client,
    options: Options,
    notify: Notify<'a>,
    topology: Topology,
    /// The target is empty, belongs to this import, or may be replaced.
    may_replace: bool,
    /// Ends the threads.
    halt: Arc<Stop>,
}

/// Copies the source, and applies its writes until `stop` is set. `report` receives a measurement
/// several times a second.
///
/// # Errors
/// The target has other data, a command fails on it, or either side refuses the import. A
/// connection that breaks after the start is not an error.
pub fn follow(
    source: &Endpoint,
    client: &Client,
    options: Options,
    stop: &Stop,
    notify: Notify<'_>,
    report: &mut dyn FnMut(&Status),
) -> Result<Outcome, Error> {
    let groups = Groups::of(client)?;
    let client = &only_owner(&groups)?;
    let mut topology = survey(source, &groups, options)?;
    check_target(client, options)?;
    if options.replaces {
        end_imports(client)?;
    }
    loop {
        let (may_replace, halt) =
            (may_replace(source, client, &topology, options)?, Arc::default());
        let context = Context { source, client, options, notify, topology, may_replace, halt };
        context.remove_stale_positions()?;
        match context.supervise(stop, report)? {
            Supervised::Ended(outcome) => return Ok(outcome),
            Supervised::Resharded(current) => topology = current,
        }
        notify("the source was resharded; copying the shards whose slots have changed");
    }
}

/// Removes all recorded positions, and returns their number. A running import stops, and the target
/// removes the expired keys that it holds.
///
/// # Errors
/// The request failed.
pub fn finish(client: &Client) -> Result<i64, Error> {
    Groups::of(client)?.clients().iter().map(end_imports).sum()
}

fn end_imports(client: &Client) -> Result<i64, Error> {
    let removed = client.with(CallOptions::default()).command(&["IMPORT", "END"])?;
    Ok(removed.as_integer().unwrap_or_default())
}

/// Returns a client of the group that owns all slots. A position and the writes up to it must share
/// one log, and no slot leaves a group while it has a position.
fn only_owner(groups: &Groups) -> Result<Client, Error> {
    let mut owners = groups.clients().iter().enumerate().filter(|(at, _)| groups.has_slots(*at));
    match (owners.next(), owners.next()) {
        (Some((_, owner)), None) => Ok(owner.clone()),
        _ => Err(Error::fatal(
            "--follow needs a target whose slots are all in one group; import first and move slots \
             afterwards, or stop the source's writers and import without --follow",
        )),
    }
}

/// Checks that the target accepts import transactions, and does not evict keys.
fn check_target(client: &Client, options: Options) -> Result<(), Error> {
    let target = client.with(CallOptions::default());
    target.command(&ledger::advance("check", "", "")).map_err(|error| {
        Error::fatal(format!(
            "cannot record an import: {error}; following needs cluster version 7, which all \
             members must support, and a user with all permissions"
        ))
    })?;
    let evicts = Capacity::of(&Groups::one(client))?.limited().iter().any(|it| it.evicts);
    if evicts && !options.ignores_memory_max {
        return Err(Error::fatal(
            "kvorum evicts keys at --memory-max, and a later write to an evicted key would store \
             a wrong value; use --evict none until the switch, or pass --ignore-memory-max",
        ));
    }
    Ok(())
}

/// Returns whether a full copy may delete keys. If not, all shards have a position from another
/// address, which may be that of the source before a failover.
fn may_replace(
    source: &Endpoint,
    client: &Client,
    topology: &Topology,
    options: Options,
) -> Result<bool, Error> {
    let recorded = ledger::recorded(client)?;
    let mut positions = recorded.values().filter_map(|position| Position::parse(position));
    let has_failed = positions.clone().count() < recorded.len();
    if options.replaces || !has_failed && positions.any(|it| it.source == source.address) {
        return Ok(true);
    }
    let functions = client.with(CallOptions::default()).command(&["FUNCTION", "LIST"])?;
    if Target::connect(Groups::one(client))?.keys()? == 0 && elements(&functions).is_empty() {
        return Ok(true);
    }
    let offset = |shard| Position::parse(recorded.get(&ledger::name_of(shard))?)?.offset;
    topology
        .shards
        .iter()
        .all(|shard| offset(shard).is_some())
        .then_some(false)
        .ok_or_else(not_empty)
}

fn not_empty() -> Error {
    Error::fatal(
        "kvorum is not empty and has no import of this source to resume; following would delete \
         its keys and functions, so use an empty cluster, or pass --replace",
    )
}

enum Supervised {
    Ended(Outcome),
    Resharded(Topology),
}

impl Context<'_> {
    /// Removes the positions of shards that no longer exist. Other shards are about to replace
    /// their keys, so they must not be resumed if their slots ever move back.
    fn remove_stale_positions(&self) -> Result<(), Error> {
        let mut stale = ledger::recorded(self.client)?;
        self.topology.shards.iter().for_each(|shard| _ = stale.remove(&ledger::name_of(shard)));
        for (name, position) in stale {
            self.client
                .with(CallOptions::default())
                .command(&ledger::advance(&name, &position, ""))?;
        }
        Ok(())
    }

    /// Runs a replica for each shard.
    fn supervise(&self, stop: &Stop, report: &mut dyn FnMut(&Status)) -> Result<Supervised, Error> {
        let shards = &self.topology.shards;
        let progress: Vec<_> = shards.iter().map(|_| Progress::default()).collect();
        let (sender, ends) = mpsc::channel();
        thread::scope(|scope| {
            for (shard, progress) in shards.iter().zip(&progress) {
                let sender = sender.clone();
                scope.spawn(move || _ = sender.send(Replica::run(self, shard, progress)));
            }
            let result = self.watch(Monitor::new(self, &progress), &ends, stop, report);
            self.halt.set();
            result
        })
    }

    /// Reports the progress until a replica ends, the slots have changed, or `stop` is set.
    fn watch(
        &self,
        mut monitor: Monitor<'_>,
        ends: &mpsc::Receiver<End>,
        stop: &Stop,
        report: &mut dyn FnMut(&Status),
    ) -> Result<Supervised, Error> {
        let (mut stopped_at, mut resharded) = (None, None);
        loop {
            match ends.recv_timeout(MEASURE_INTERVAL) {
                Ok(End::Failed(error)) => return Err(error),
                Ok(End::Forbidden(error)) => {
                    return Ok(Supervised::Ended(Outcome::Forbidden(error)));
                }
                Err(_) => {}
            }
            let was_stopped = stopped_at.is_some();
            if stop.is_set() {
                stopped_at.get_or_insert_with(Instant::now);
            }
            let status = monitor.measure();
            // A shard that keeps up has everything up to the previous measurement.
            let is_drained =
                status.phase >= Phase::InSync && (was_stopped || status.lag_bytes == 0);
            if stopped_at.is_some_and(|at| {
                is_drained || status.phase < Phase::CatchingUp || at.elapsed() >= DRAIN_TIMEOUT
            }) {
                return Ok(Supervised::Ended(Outcome::Stopped(status)));
            }
            report(&status);
            // A shard that has lost all its slots may have been shut down.
            let may_have_moved = status.phase <= Phase::Connecting && self.topology.is_cluster();
            resharded = may_have_moved.then(|| self.find_new_topology(resharded.take())).flatten();
            if let Some((topology, _)) = resharded.take_if(|it| it.1.elapsed() >= SETTLE_TIME) {
                return Ok(Supervised::Resharded(topology));
            }
        }
    }

    /// Returns the source's topology if it has changed and no slot is migrating, with the time
    /// since which this has been so.
    fn find_new_topology(&self, last: Option<(Topology, Instant)>) -> Option<(Topology, Instant)> {
        let current = self.topology.refresh(self.source, &self.halt).ok();
        let current = current.filter(|current| !current.has_slots_of(&self.topology))?;
        let current = Nodes::of(current, self.source).ok()?.topology;
        let since = last.filter(|(last, _)| last.has_slots_of(&current)).map(|(_, since)| since);
        Some((current, since.unwrap_or_else(Instant::now)))
    }
}
