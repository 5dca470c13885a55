//! A watch in a sharded store: its start, and the I/O of its streams.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvorum_protocol::shards::{Group, Handover, Map, SlotSet, hash_slot};
use kvorum_protocol::{LogIndex, Quorum};

use super::arrival::{Arrival, Verdict};
use super::merge::{Gate, KeyPosition, Merge};
use super::pages::Pages;
use super::stream::{Item, Stream};
use super::{Order, PAUSE, Watch, WatchEvent, WatchFrom};
use crate::calls::Routed;
use crate::error::Error;
use crate::options::CallOptions;
use crate::socket::{Socket, TICK};

/// How often the map is fetched while a group is unreachable, because it may have left the store.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

fn linearizable() -> CallOptions {
    CallOptions { read_quorum: Some(Quorum::Majority), ..CallOptions::default() }
}

impl Watch {
    /// Returns the options for reading positions and pages. In a store these reads are
    /// linearizable, so that a page is never older than a position, whichever groups they are of.
    pub(super) fn options(&self) -> CallOptions {
        if matches!(self.order, Order::Single) { CallOptions::default() } else { linearizable() }
    }

    /// Continues in the store that the single stream has met.
    pub(super) fn enter_store(&mut self) {
        let Stream { position, has_begun, .. } = self.streams[0];
        match position {
            // The keys of earlier pages are listed again.
            Some(_) if self.pages.is_some() => self.reset_in_store(),
            None if self.pages.is_some() => self.restart(WatchFrom::AllKeys),
            None => self.restart(WatchFrom::Now),
            // The server accepts a prefix only while its group has all slots.
            Some(version) if has_begun && !self.keys.is_whole_key => {
                self.order = Order::Entering(version);
            }
            Some(version) => self.restart(WatchFrom::Version(version)),
        }
    }

    /// Drops all streams, so that the next step finds new ones.
    pub(super) fn restart(&mut self, from: WatchFrom) {
        self.streams.clear();
        self.unopened.clear();
        self.arrivals.clear();
        self.ahead.clear();
        self.order = Order::Starting(from);
        self.pages = None;
    }

    pub(super) fn reset_in_store(&mut self) {
        self.restart(WatchFrom::AllKeys);
        self.events.push_back(WatchEvent::Reset);
    }

    /// Finds the first streams.
    pub(super) fn start(&mut self) -> Result<(), Error> {
        let client = self.client.clone();
        let routed = client.with(self.options()).routed(Instant::now())?;
        match self.order {
            Order::Entering(version) => {
                let seed = routed.store.seed;
                let mut map = Map::new(0, Group::default());
                map.claims[0].group = seed;
                self.ahead.iter_mut().for_each(|page| page.group = seed);
                self.merge_from(map, &[(seed, version)].into());
                Ok(())
            }
            Order::Starting(from) if self.keys.is_whole_key => self.start_key(&routed, from),
            Order::Starting(from) => self.start_prefix(&routed, from),
            _ => Ok(()),
        }
    }

    fn start_key(&mut self, routed: &Routed<'_>, from: WatchFrom) -> Result<(), Error> {
        let slots: SlotSet = [hash_slot(&self.keys.prefix)].into_iter().collect();
        if from == WatchFrom::AllKeys {
            let page =
                Pages::new(Some(slots)).next(routed.calls(), &self.keys, &mut self.events)?;
            self.follow_key_from(page.group, page.version, page.version);
            return Ok(());
        }
        let owner = routed.part(&slots, |_| Vec::new())?;
        match from {
            // The version is of another slot, and the watch would skip the changes up to it.
            WatchFrom::Version(version) if version > owner.version => self.reset_in_store(),
            WatchFrom::Version(version) => {
                self.follow_key_from(owner.group, version, owner.version)
            }
            _ => self.follow_key_from(owner.group, owner.version, owner.version),
        }
        Ok(())
    }

    fn start_prefix(&mut self, routed: &Routed<'_>, from: WatchFrom) -> Result<(), Error> {
        let (map, mut positions) = routed.consistent_positions()?;
        match from {
            WatchFrom::Now => {}
            WatchFrom::AllKeys => self.pages = Some(Pages::new(Some(SlotSet::all()))),
            // Before the first move, all changes are in one log.
            WatchFrom::Version(version) if map.epoch() == 0 => {
                positions.values_mut().for_each(|position| *position = version);
            }
            WatchFrom::Version(_) => {
                self.reset_in_store();
                return Ok(());
            }
        }
        self.merge_from(map, &positions);
        Ok(())
    }

    fn follow_key_from(&mut self, group: u32, version: LogIndex, owned_at: LogIndex) {
        self.order = Order::Key(KeyPosition::new(hash_slot(&self.keys.prefix), version, owned_at));
        self.unopened = vec![(group, version)];
    }

    fn merge_from(&mut self, map: Map, positions: &BTreeMap<u32, LogIndex>) {
        self.order = Order::Prefix(Box::new(Merge::new(map, positions)));
        self.streams.clear();
        self.unopened = positions.iter().map(|(group, version)| (*group, *version)).collect();
    }

    /// Creates the stream of a group that the order requires, and fetches the map if that has no
    /// such group.
    pub(super) fn open_stream(&mut self, group: u32, from: LogIndex) -> Result<(), Error> {
        let client = self.client.clone();
        let routed = client.calls().routed(Instant::now())?;
        let view = routed.store.view();
        if let Some(cluster) = view.groups.get(&group) {
            self.streams.push(Stream::new(cluster, Some(from)));
            self.unopened.pop();
        } else if view.map.removed.contains(&group) {
            self.reset_in_store();
        } else {
            routed.refresh(group, false);
            routed.wait_for_move()?;
        }
        Ok(())
    }

    /// Processes a handover in the stream at `at`.
    pub(super) fn hand_over(&mut self, at: usize, version: LogIndex, handover: Handover) {
        let group = self.streams[at].group();
        let order = handover.order.clone();
        let next = match &mut self.order {
            Order::Prefix(merge) => merge.hand_over(group, version, handover),
            Order::Key(position) => {
                let Some(next) = position.hand_over(group, &handover) else { return };
                self.streams.clear();
                self.arrivals.clear();
                Some(next)
            }
            // The client of one group reports only the changes of that group.
            _ => return,
        };
        self.unopened.extend(next);
        if order.source != group {
            return;
        }
        if next.is_some() {
            self.arrivals.insert(order.target, Arrival::new(order));
        } else if self.arrivals.get_mut(&order.target).is_some_and(|it| !it.give(order)) {
            self.reset_in_store();
        }
    }

    /// Processes an item of the stream at `at`, which may be searching for a `Take`.
    fn take_in_store(&mut self, at: usize, item: Item) {
        let stream = &mut self.streams[at];
        let group = stream.group();
        let Some(arrival) = self.arrivals.get_mut(&group) else { return self.take(at, item) };
        match arrival.check(&item) {
            Verdict::Accept => self.take(at, item),
            Verdict::Ignore => {}
            Verdict::Skip => {
                let client = &self.client;
                let shown_at = |slots: &SlotSet| {
                    let calls = client.with(linearizable());
                    let owner = calls.routed(Instant::now()).ok()?.part(slots, |_| Vec::new());
                    owner.ok().filter(|owner| owner.group == group).map(|owner| owner.version)
                };
                stream.position = stream.position.and_then(|it| arrival.skip(it, shown_at));
                if stream.position.is_none() {
                    self.reset_in_store();
                }
            }
            Verdict::Reset => self.reset_in_store(),
        }
    }

    /// Takes one item from each stream that is not held. If none has any, waits for one.
    pub(super) fn step_streams(&mut self, deadline: Instant) -> Result<(), Error> {
        let (mut open, mut has_item) = (Vec::new(), false);
        for at in 0..self.streams.len() {
            // An item may have replaced the streams.
            let Some(group) = self.streams.get(at).map(Stream::group) else { return Ok(()) };
            if let Order::Prefix(merge) = &mut self.order {
                match merge.gate(group) {
                    Gate::Open => {}
                    Gate::Held => continue,
                    Gate::Gap => {
                        self.reset_in_store();
                        return Ok(());
                    }
                }
            }
            open.push(at);
            if self.streams.len() > 1 && self.streams[at].is_resting() {
                continue;
            }
            match self.streams[at].next(&self.keys, &self.stopper, Instant::now()) {
                Ok(Some(item)) => {
                    has_item = true;
                    self.take_in_store(at, item);
                }
                Ok(None) => {}
                Err(error) => return if self.drop_if_removed(at)? { Ok(()) } else { Err(error) },
            }
        }
        if has_item {
            return Ok(());
        }
        let is_down = |at: &usize| {
            self.streams[*at].socket().is_none() && self.streams[*at].last_error.is_some()
        };
        let down: Vec<_> = open.iter().copied().filter(is_down).collect();
        if !down.is_empty() && self.refreshed_at.is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL) {
            self.refreshed_at = Some(Instant::now());
            for at in down {
                if self.drop_if_removed(at)? {
                    return Ok(());
                }
                self.streams[at].learn_servers();
            }
        }
        let sockets: Vec<_> = open.iter().filter_map(|at| self.streams[*at].socket()).collect();
        // The streams have timers for probes and for the next attempt to connect.
        let timer = if sockets.len() == open.len() { TICK } else { PAUSE };
        Socket::wait_for_any(
            &sockets,
            timer.min(deadline.saturating_duration_since(Instant::now())),
        );
        Ok(())
    }

    /// Fetches the map, and drops a stream if its group has left the store.
    fn drop_if_removed(&mut self, at: usize) -> Result<bool, Error> {
        let (client, group) = (self.client.clone(), self.streams[at].group());
        let routed = client.calls().routed(Instant::now())?;
        routed.refresh(group, false);
        if !routed.store.view().map.removed.contains(&group) {
            return Ok(false);
        }
        self.streams.remove(at);
        let is_complete = match &mut self.order {
            Order::Prefix(merge) => merge.remove(group),
            _ => false,
        };
        if !is_complete {
            self.reset_in_store();
        }
        Ok(true)
    }
}
