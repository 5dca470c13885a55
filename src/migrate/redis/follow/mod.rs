//! Follows a Redis as a replica does, with one replica for each shard.
//!
//! Each shard has a *position* in the target's replicated state, which changes in the same log
//! entry as the shard's keys, and only from the value that the importer expects:
//!
//! | position | the shard's keys in the target | after an interruption |
//! |---|---|---|
//! | none, or waiting | unknown | full copy, if the target is empty or may be replaced |
//! | incomplete | a part of a snapshot or of a long transaction | full copy |
//! | an offset | those of the source at this offset | `PSYNC` from there, or else a full copy |
//! | failed | a command was not applied | full copy, if the target may be replaced |
//!
//! The target refuses other writes while a shard has a position.
//!
//! The importer has no state of its own, so it may be killed at any time.
//!
//! `shard` runs the connection, `spool` buffers its bytes, `resync` stores a snapshot, `stream`
//! makes batches of the commands, `ledger` commits them, and `monitor` measures the lag.

pub(super) mod ledger;
mod monitor;
mod resync;
mod shard;
mod spool;
mod stream;

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::{CallOptions, Client};

use super::connection::{STALE_AFTER, elements};
use super::copy::survey;
use super::export::follow::check_unfollowed;
use super::switch::check_unswitched;
use super::topology::{Nodes, Topology};
use super::{Endpoint, Error, Options, Stop};
use crate::Notify;
use crate::groups::Groups;
use crate::target::{Capacity, Target};
use ledger::{Position, State};
use monitor::Monitor;
use shard::{End, Progress, Replica};

pub use monitor::{Phase, Status};

/// How long after its last commit an import can be resumed. The target holds expired keys so long.
pub const HOLD: Duration = Duration::from_secs(15 * 60);

const MEASURE_INTERVAL: Duration = Duration::from_millis(200);

/// How often the positions are renewed while the source prepares a snapshot.
const RENEW_INTERVAL: Duration = Duration::from_secs(60);

/// How long a stopping import waits for the writes that the source already has.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A resharding counts as complete when the slots have not changed for this long.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The result of [`follow`].
#[derive(Debug)]
pub enum FollowEnd {
    /// The import was stopped in this state.
    Stopped(Status),
    /// A [switch](super::switch) has ended the import.
    Switched,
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
) -> Result<FollowEnd, Error> {
    let groups = Groups::of(client)?;
    let client = &only_owner(&groups)?;
    let topology = survey(source, &groups, options)?;
    check_target(client, options)?;
    check_unfollowed(&groups)?;
    // The copy needs this permission only after it has replaced the keys.
    super::Indexes::of_kvorum(client)?;
    let recorded = ledger::recorded(client)?;
    let mut new = topology.shards.iter().filter(|it| !recorded.contains_key(&ledger::name_of(it)));
    new.try_for_each(|shard| check_unswitched(source, shard, options.switches))?;
    if options.replaces {
        end_imports(client)?;
    }
    let halt = Arc::default();
    let mut context =
        Context { source, client, options, notify, topology, may_replace: false, halt };
    loop {
        // A target that is in use is refused before a position makes it read-only.
        may_replace(&context)?;
        let mut claims = Vec::new();
        let supervised = context.claim(&mut claims).and_then(|()| context.supervise(stop, report));
        claims.iter().for_each(|(name, position)| ledger::remove(client, name, position));
        match supervised {
            Ok(Supervised::Resharded(current)) => context.topology = current,
            Ok(Supervised::Ended(outcome @ FollowEnd::Forbidden(_))) => {
                return end_imports(client).map(|_| outcome);
            }
            _ if ledger::take_switched(client, stop) => return Ok(FollowEnd::Switched),
            Ok(Supervised::Ended(outcome)) => return Ok(outcome),
            Err(error) => return Err(error),
        }
        context.options.replaces = false;
        context.halt = Arc::default();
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
pub(super) fn only_owner(groups: &Groups) -> Result<Client, Error> {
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
    target.command(&ledger::advance("check", "", "", Duration::ZERO)).map_err(|error| {
        Error::fatal(format!(
            "cannot record an import: {error}; following needs a kvorum user with +import \
             +acl|setuser"
        ))
    })?;
    let capacity = Capacity::of(&Groups::one(client))?;
    let evicting = capacity.limits_of(|_| true).find(|it| it.evicts);
    if let Some(memory) = evicting.filter(|_| !options.ignores_memory_max) {
        let remedy = memory.database.map_or("use --evict none", |_| "remove the policies");
        return Err(Error::fatal(format!(
            "kvorum evicts keys at {}, and a later write to an evicted key would store a wrong \
             value; {remedy} until the switch, or pass --ignore-memory-max",
            memory.flag()
        )));
    }
    Ok(())
}

/// Returns whether a full copy may delete keys. If not, all shards have a position from another
/// address, which may be that of the source before a failover.
fn may_replace(context: &Context<'_>) -> Result<bool, Error> {
    let Context { source, client, topology, options, .. } = context;
    let recorded = ledger::recorded(client)?;
    let mut positions = recorded.values().filter_map(|position| Position::parse(position));
    let has_failed = positions.clone().count() < recorded.len();
    let is_own = |it: Position| it.source == source.address && it.state != State::Waiting;
    if options.replaces || !has_failed && positions.any(is_own) {
        return Ok(true);
    }
    let functions = client.with(CallOptions::default()).command(&["FUNCTION", "LIST"])?;
    if Target::connect(Groups::one(client))?.keys()? == 0
        && elements(&functions).is_empty()
        && super::Indexes::of_kvorum(client)?.is_empty()
    {
        return Ok(true);
    }
    let can_resume = |shard| ledger::offset_of(&recorded, shard).is_some();
    topology.shards.iter().all(can_resume).then_some(false).ok_or_else(not_empty)
}

fn not_empty() -> Error {
    Error::fatal(
        "kvorum is not empty and has no import of this source to resume; following would delete \
         its keys, functions and indexes, also those written since a switch; use an empty cluster, \
         or pass --replace",
    )
}

enum Supervised {
    Ended(FollowEnd),
    Resharded(Topology),
}

impl Context<'_> {
    /// Records a position for each shard that has none, and adds it to `claims`. Only then can the
    /// target be found empty, because clients can no longer write to it.
    fn claim(&mut self, claims: &mut Vec<(String, String)>) -> Result<(), Error> {
        let (target, mut stale) =
            (self.client.with(CallOptions::default()), ledger::recorded(self.client)?);
        for name in self.topology.shards.iter().map(ledger::name_of) {
            if stale.remove(&name).is_none() {
                let position = Position::new(self.source, State::Waiting).to_string();
                let advance = ledger::advance(&name, "", &position, HOLD);
                claims.push((name, position));
                target.command(&advance)?;
            }
        }
        self.may_replace = may_replace(self)?;
        // These shards no longer exist. Others are about to replace their keys, so they must not be
        // resumed if their slots ever move back.
        for (name, position) in stale {
            target.command(&ledger::advance(&name, &position, "", HOLD))?;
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
        let (mut stopped_at, mut resharded, mut renewed_at) = (None, None, Instant::now());
        loop {
            match ends.recv_timeout(MEASURE_INTERVAL) {
                Ok(End::Failed(error)) => return Err(error),
                Ok(End::Forbidden(error)) => {
                    return Ok(Supervised::Ended(FollowEnd::Forbidden(error)));
                }
                Err(_) => {}
            }
            if ledger::take_switched(self.client, stop) {
                return Ok(Supervised::Ended(FollowEnd::Switched));
            }
            let was_stopped = stopped_at.is_some();
            if stop.is_set() {
                stopped_at.get_or_insert_with(Instant::now);
            }
            let mut status = monitor.measure();
            if let Some(at) = stopped_at {
                // A shard that keeps up has everything up to the previous measurement.
                let is_in_sync = status.phase >= Phase::InSync;
                let is_drained = is_in_sync && (was_stopped || status.lag_bytes == 0);
                let is_current = monitor.is_current_at(at);
                let timeout = if is_current { DRAIN_TIMEOUT } else { STALE_AFTER };
                let has_timed_out = at.elapsed() >= timeout;
                if is_drained && is_current || status.phase < Phase::CatchingUp || has_timed_out {
                    status.phase =
                        if is_current { status.phase } else { status.phase.min(Phase::Stale) };
                    return Ok(Supervised::Ended(FollowEnd::Stopped(status)));
                }
                if !is_current && !was_stopped {
                    (self.notify)("stopping once the source receives a PING from its primary");
                }
            }
            report(&status);
            if status.phase == Phase::Copying && renewed_at.elapsed() >= RENEW_INTERVAL {
                renewed_at = Instant::now();
                let _ =
                    ledger::briefly(self.client).command(&ledger::advance("renew", "", "", HOLD));
            }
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
