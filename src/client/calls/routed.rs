//! One call in a sharded store: the choice of the group, redirects and map updates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::shards::{CROSS_SLOT, Map, Message as _};
use kvorum_protocol::{LogIndex, Quorum};

use super::{Calls, Reach, Scope, wrong_answer};
use crate::cluster::{Cluster, Store, View};
use crate::error::{Cause, Error, ErrorKind};
use crate::options::CallOptions;
use crate::read_from::ReadFrom;
use crate::route::Tried;
use crate::value::Value;

/// The delay before a call is repeated with an unchanged map, as during a handover.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The timeout for the map of one group. The next fetch goes to another group.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// A call of a client that has the map. All its requests share one deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Routed<'a> {
    seed: &'a Cluster,
    pub(crate) store: &'a Store,
    pub(crate) options: CallOptions,
    start: Instant,
    deadline: Instant,
}

impl<'a> Calls<'a> {
    /// Whether calls are known to need routing.
    #[inline]
    pub(crate) fn is_sharded(&self) -> bool {
        self.scope == Scope::Store && self.cluster.home.is_sharded()
    }

    /// Whether an error has revealed a store in which the call must be repeated.
    pub(crate) fn is_redirected(&self, error: &Error) -> bool {
        self.scope == Scope::Store && (error.moved_slot().is_some() || error.is_sharded())
    }

    /// Executes a call with `alone`, which gets the start time, and with `sharded` if there is a
    /// store or `alone` reveals one.
    #[inline]
    pub(crate) fn direct_or_routed<T>(
        &self,
        alone: impl FnOnce(Instant) -> Result<T, Error>,
        sharded: impl FnOnce(&Routed<'a>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let now = Instant::now();
        if !self.is_sharded() {
            match alone(now) {
                Err(error) if self.is_redirected(&error) => {}
                result => return result,
            }
        }
        sharded(&self.routed(now)?)
    }

    /// Begins a call at the time `start`, and fetches the first map if necessary.
    pub(crate) fn routed(&self, start: Instant) -> Result<Routed<'a>, Error> {
        let (seed, deadline) = (self.cluster, start + self.timeout());
        // Any member may have the map, but a lagging one may not have it yet.
        for quorum in [Quorum::Count(1), Quorum::Majority] {
            if seed.store.get().is_none() {
                let options = map_options(quorum, deadline);
                self.adopt(Calls { options, ..self.direct() }.fetch_map()?.1.as_ref());
            }
        }
        let store = seed.store.get().ok_or_else(|| wrong_answer(ErrorKind::NotApplied))?;
        Ok(Routed { seed, store, options: self.options, start, deadline })
    }

    /// Routes all later calls by a map of the seed.
    pub(crate) fn adopt(&self, map: Option<&Map>) {
        let (seed, Some(map)) = (self.cluster, map) else { return };
        seed.store.get_or_init(|| Store::new(seed, map)).learn(seed, map);
        seed.home.set_sharded();
    }

    /// Returns a log index of this group and its map there.
    pub(crate) fn fetch_map(&self) -> Result<(LogIndex, Option<Map>), Error> {
        let (version, map) = match self.run(&["SHARD", "MAP"])? {
            (version, Value::Null) => return Ok((version, None)),
            (version, value) => (version, value.as_bytes().and_then(|it| Map::decode(it).ok())),
        };
        let map = map.filter(Map::is_valid).ok_or_else(|| wrong_answer(ErrorKind::NotApplied))?;
        Ok((version, Some(map)))
    }
}

fn map_options(quorum: Quorum, deadline: Instant) -> CallOptions {
    CallOptions {
        timeout: Some(deadline.saturating_duration_since(Instant::now())),
        read_from: Some(ReadFrom::Leader),
        read_quorum: Some(quorum),
        ..CallOptions::default()
    }
}

impl<'a> Routed<'a> {
    /// Returns routed calls that end by the deadline.
    pub(crate) fn calls(&self) -> Calls<'a> {
        let options = CallOptions { timeout: Some(self.left()), ..self.options };
        Calls { cluster: self.seed, options, scope: Scope::Store }
    }

    /// Returns the calls for one attempt at a group.
    ///
    /// A `min_version` beyond all that the group has returned may be an index of another group,
    /// which this one need never reach. A linearizable read then takes its place.
    fn calls_at<'g>(&self, group: &'g Cluster) -> Calls<'g> {
        let (mut options, reached) = (self.calls().options, group.reached());
        if options.min_version > reached {
            options.min_version = reached;
            options.read_quorum = Some(Quorum::Majority);
        }
        Calls { cluster: group, options, scope: Scope::Attempt }
    }

    fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Whether no time is left to repeat a failed attempt.
    fn is_over(&self, error: &Error) -> bool {
        error.is_too_late(self.left(), self.deadline - self.start)
    }

    /// Runs `act` at the group that `reach` names, and follows redirects.
    pub(crate) fn send<T>(
        &self,
        mut reach: Reach,
        mut act: impl FnMut(&Calls<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut earlier = None;
        loop {
            let view = self.store.view();
            let number = match reach {
                // A connection that is not aware gets the complete reply or `SHARDED`.
                Reach::Keyspace => return act(&self.calls().direct()).map_err(explain_sharded),
                Reach::Slots(_) if view.is_split => return Err(cross_slot()),
                _ => self.group_of(&view, reach),
            };
            let error = match self.attempt(&view, number, &mut act) {
                Err(error) => error.or_earlier(earlier.take()),
                result => return result,
            };
            if let Some(slot) = error.moved_slot() {
                reach = reach.and(Reach::Slot(slot));
                if view.map.owner(slot) != number && !self.is_over(&error) {
                    continue;
                }
            }
            earlier = Some(error.clone());
            self.recover(&view, number, error)?;
        }
    }

    /// Runs `act` for the leases of each group. The groups run in parallel, so that one that is
    /// down delays no other. Returns an error if any has failed.
    pub(crate) fn send_leases(
        &self,
        mut ids: Vec<LogIndex>,
        act: &(impl Fn(&Calls<'_>, &[LogIndex]) -> Result<(), Error> + Sync),
    ) -> Result<(), Error> {
        let mut result = Ok(());
        while !ids.is_empty() {
            let (view, mut batches) = (self.store.view(), BTreeMap::<u32, Vec<_>>::new());
            for id in ids.drain(..) {
                batches.entry(self.group_of(&view, Reach::of_lease(id))).or_default().push(id);
            }
            // Returns whether the batch is done.
            let send =
                |number: u32, batch: &[LogIndex]| match self
                    .attempt(&view, number, |calls| act(calls, batch))
                {
                    Ok(()) => Ok(true),
                    Err(error) => self.recover(&view, number, error).map(|()| false),
                };
            thread::scope(|scope| {
                let threads = batches.iter().enumerate().map(|(at, (number, batch))| {
                    let run = move || send(*number, batch);
                    let spawn = || thread::Builder::new().spawn_scoped(scope, run).ok();
                    (batch, run, (at > 0).then(spawn).flatten())
                });
                for (batch, run, thread) in threads.collect::<Vec<_>>() {
                    match thread.map_or_else(run, |it| it.join().expect("a call does not panic")) {
                        Ok(true) => {}
                        Ok(false) => ids.extend(batch),
                        Err(error) => result = Err(error),
                    }
                }
            });
        }
        result
    }

    fn group_of(&self, view: &View, reach: Reach) -> u32 {
        match reach {
            Reach::Slot(slot) | Reach::Slots(slot) => view.map.owner(slot),
            Reach::Group(number) => number,
            Reach::Any | Reach::Keyspace => self.store.default_group(view),
        }
    }

    fn attempt<T>(
        &self,
        view: &View,
        number: u32,
        act: impl FnOnce(&Calls<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let group = view.groups.get(&number).ok_or_else(|| Error::no_members(number))?;
        act(&self.calls_at(group)).map_err(|error| {
            match error.is_unavailable() && group.with_router(|it| it.knows_only(&Tried::NONE)) {
                true => Error::no_members(number),
                false => error.in_group(number),
            }
        })
    }

    /// Updates the map after a failed attempt at a group. Returns an error unless the call may be
    /// repeated.
    fn recover(&self, view: &Arc<View>, number: u32, error: Error) -> Result<(), Error> {
        let is_moved = error.moved_slot().is_some();
        if !is_moved && !error.is_unavailable() {
            return Err(error);
        }
        let is_unchanged = || Arc::ptr_eq(view, &self.store.view());
        if is_unchanged() {
            self.refresh(number, is_moved);
        }
        if is_unchanged() {
            if error.is_lasting() {
                return Err(error);
            }
            self.pause();
        }
        if !self.is_over(&error) {
            return Ok(());
        }
        thread::sleep(self.left());
        Err(if is_moved { still_moving() } else { error })
    }

    /// Fetches the map from a group if it is reachable, and otherwise from another one. A failure
    /// leaves the map as it is.
    pub(crate) fn refresh(&self, number: u32, is_reachable: bool) {
        let view = self.store.view();
        let group = match is_reachable {
            true => view.groups.get(&number),
            false => self.store.next_group(&view, number),
        };
        let deadline = self.deadline.min(Instant::now() + REFRESH_TIMEOUT);
        let options = map_options(Quorum::Count(1), deadline);
        if let Some(cluster) = group {
            let _ = self.learn_from(&Calls { cluster, options, scope: Scope::Attempt });
        }
    }

    /// Fetches and merges the map of a group. Returns it with its log index.
    pub(super) fn learn_from(&self, group: &Calls<'_>) -> Result<(LogIndex, Map), Error> {
        let (version, map) = group.fetch_map()?;
        let map = map.ok_or_else(|| wrong_answer(ErrorKind::NotApplied))?;
        self.store.learn(self.seed, &map);
        Ok((version, map))
    }

    /// Fetches the map from the default group, or else from each of the others.
    pub(crate) fn fetch_any_map(&self) -> Result<Map, Error> {
        let view = self.store.view();
        let fetch = |group: &Calls<'_>| self.learn_from(group).map(|(_, map)| map);
        let first = self.store.default_group(&view);
        let others = view.groups.keys().copied().filter(|number| *number != first);
        for number in [first].into_iter().chain(others) {
            if let Ok(map) = self.attempt(&view, number, fetch) {
                return Ok(map);
            }
        }
        self.send(Reach::Any, fetch)
    }

    fn pause(&self) {
        thread::sleep(RETRY_DELAY.min(self.left()));
    }

    /// Waits before a call that a move has disturbed is repeated, or fails at the deadline.
    pub(crate) fn wait_for_move(&self) -> Result<(), Error> {
        self.pause();
        if self.left().is_zero() { Err(still_moving()) } else { Ok(()) }
    }
}

fn still_moving() -> Error {
    let message = "a move of slots has not finished; see `kvorum shard list`";
    Error::new(ErrorKind::NotApplied, Cause::Timeout).with_message(message.to_owned())
}

fn cross_slot() -> Error {
    Error::wrong_usage(&format!(
        "{CROSS_SLOT}; give them a common hash tag, as in {{user:17}}:name and {{user:17}}:email"
    ))
}

/// Replaces the server's request for an upgrade, which does not apply to this client.
fn explain_sharded(error: Error) -> Error {
    if !error.is_sharded() {
        return error;
    }
    Error::wrong_usage(
        "SHARDED the request cannot span the groups of a store; use `list` or `scan`, or send it \
         to each `Client::group`",
    )
}
