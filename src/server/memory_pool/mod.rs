//! One memory limit and one set of runtime `settings` for all members of a machine.
//!
//! Each member publishes its usage in the machine's `table`, computes its own limit from the usage
//! of the others (`division`), and passes that to its core. Only a leader can refuse writes or
//! evict keys, so each follower sends it its limit, and the lowest one applies. `resident`
//! divides `--resident-max` through the same table.
//!
//! The second copy of moving keys does not count. Otherwise a move between two members of a nearly
//! full machine would evict keys or refuse writes, although it needs no memory in the end.

mod division;
mod resident;
mod settings;
mod table;

use std::io;
use std::time::Duration;

use kvorum_commands::{MachineMemory, Setting};
use kvorum_core::{Instant, MemoryPool, Node};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::shards::SLOTS;
use kvorum_state::store::SlotState;

use crate::presence::Presence;
use division::{Figures, Residency, Sizes, Usage, scale};
use kvorum_config::Supervised;
use table::Contents;

pub use resident::claim_resident_share;
pub use table::{BOARD_BYTES, MemoryTable};

/// The shortest time between two reads of the table, and between two small updates of it.
const INTERVAL: Duration = Duration::from_millis(5);

/// The interval at which an idle member with a surplus checks whether it has to evict or spill.
const SURPLUS_INTERVAL: Duration = Duration::from_millis(50);

/// A change by this fraction of the even share is published at once.
const URGENT_PART: u64 = 64;

/// The result of a read of the table.
pub enum Update {
    /// The settings that other members have changed. They must be applied before the next read.
    Settings(Vec<Setting>),
    /// The limit that the node reports as its own, and the figures of the machine.
    Memory(Option<u64>, MachineMemory),
}

/// The node's state at the last publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Published {
    bytes: u64,
    slots_version: LogIndex,
}

/// A member's side of the shared limit.
#[derive(Debug)]
pub struct PoolMember {
    table: MemoryTable,
    group: u32,
    members: u64,
    figures: Figures,
    settings: settings::Values,
    sizes: Sizes,
    /// The machine's `--resident-max`, and the published figures for it.
    resident_max: Option<u64>,
    residency: Residency,
    /// The limit that the node sends as a follower, and the lowest that it has received as leader.
    own_limit: Option<u64>,
    followers_limit: Option<u64>,
    published: Published,
    /// The change of the size that is published at once.
    urgent_bytes: u64,
    /// The earliest times of the next read and the next publication.
    read_at: Instant,
    publish_at: Instant,
    /// When the member needs a turn, even without an event.
    pub deadline: Instant,
}

impl PoolMember {
    /// Opens the table that the machine has passed as standard input.
    pub fn join(
        supervised: &Supervised,
        resident_max: Option<usize>,
        node: &Node,
    ) -> io::Result<PoolMember> {
        let mut member = PoolMember {
            table: MemoryTable::inherit()?,
            group: supervised.group,
            members: supervised.members.into(),
            figures: Figures::default(),
            settings: settings::Values::default(),
            sizes: Sizes::default(),
            resident_max: resident_max.map(|it| it as u64),
            residency: Residency::default(),
            own_limit: None,
            followers_limit: None,
            published: Published { bytes: u64::MAX, slots_version: LogIndex(0) },
            urgent_bytes: 0,
            read_at: Instant::default(),
            publish_at: Instant::default(),
            deadline: Instant::NEVER,
        };
        member.publish(Instant::default(), node);
        Ok(member)
    }

    /// Returns another handle of the table, and the member's group.
    pub fn table(&self) -> io::Result<(MemoryTable, u32)> {
        Ok((self.table.duplicate()?, self.group))
    }

    /// Passes a setting to the other members. An idle one applies it within a few seconds, when
    /// the store's controller requests its status.
    pub fn share(&mut self, setting: &Setting) {
        if let Setting::MemoryMax(limit) = setting {
            self.table.set_limit(*limit);
        } else if let Some((position, value)) = settings::encode(setting) {
            self.table.set(position, value);
            self.settings[position] = Some(value);
        }
        self.read_at = Instant::default();
    }

    /// Passes the node's limit to its leader, and takes those of its followers.
    pub fn exchange_limits(&mut self, node: &Node, presence: &mut Presence) {
        presence.set_memory_limit(node.leader(), self.own_limit);
        let lowest = presence.memory_limits().min();
        if std::mem::replace(&mut self.followers_limit, lowest) != lowest {
            self.deadline = self.deadline.min(self.read_at);
        }
    }

    /// Publishes the node's usage if it has changed, or sets the deadline for that.
    pub fn publish(&mut self, now: Instant, node: &Node) {
        let (bytes, slots) = (node.state().bytes() as u64, &node.state().store.slots);
        let current = Published { bytes, slots_version: slots.record_version() };
        if current == self.published || node.replicated().is_loading() {
            return self.publish_residency(node);
        }
        let have_slots_changed = current.slots_version != self.published.slots_version;
        if bytes.abs_diff(self.published.bytes) >= self.urgent_bytes || have_slots_changed {
            self.read_at = now;
        } else if now < self.publish_at {
            self.deadline = self.deadline.min(self.publish_at.max(self.read_at));
            return;
        }
        self.sizes = measure(node);
        self.published = current;
        self.publish_at = now.after(INTERVAL);
        self.table.publish(self.group, self.sizes);
        self.publish_residency(node);
    }

    fn publish_residency(&mut self, node: &Node) {
        let residency = resident::measure(node, self.uncounted());
        if std::mem::replace(&mut self.residency, residency) != residency {
            self.table.publish_residency(self.group, residency);
            self.deadline = self.deadline.min(self.read_at);
        }
    }

    /// Returns the size of the second copy of moving keys, as of the last publication.
    fn uncounted(&self) -> u64 {
        self.published.bytes.saturating_sub(self.sizes.total)
    }

    /// Updates the node's limit if a read is due.
    pub fn refresh(&mut self, now: Instant, node: &mut Node) -> Option<Update> {
        if now < self.read_at {
            return None;
        }
        self.read_at = now.after(INTERVAL);
        // This deadline stays if the read overlaps a write, and so has to be repeated.
        self.deadline = self.read_at;
        let Contents { figures, settings: values, residencies } =
            self.table.read(node.config().evict)?;
        // Settings come first, because the figures depend on the eviction policy.
        let former = std::mem::replace(&mut self.settings, values);
        if former != values {
            self.read_at = now;
            let changed = (0..values.len()).filter(|at| former[*at] != values[*at]);
            let changed = changed.filter_map(|at| settings::decode(at, values[at]?));
            return Some(Update::Settings(changed.collect()));
        }
        let usage = Usage::new(self.sizes, node.config().evict);
        let allowance = figures.allowance(self.group, usage);
        // Nothing wakes an idle member when the others grow. So one that would then have to evict
        // polls the table: often while the figures change, and rarely otherwise.
        let may_have_to_evict =
            allowance.as_ref().is_some_and(|it| it.has_surplus && node.is_ready());
        if !may_have_to_evict {
            self.deadline = Instant::NEVER;
        } else if figures == self.figures {
            self.deadline = now.after(SURPLUS_INTERVAL);
        }
        if let Some(total) = self.resident_max
            && resident::apply(node, self.group, total, self.uncounted(), &residencies)
                == Some(true)
        {
            self.deadline = self.deadline.min(now.after(SURPLUS_INTERVAL));
        }
        self.figures = figures;
        let Figures { limit, ref members, .. } = self.figures;
        self.urgent_bytes = limit.map_or(u64::MAX, |limit| limit / self.members / URGENT_PART);
        let pool = limit.map(|total| {
            let former = node.config().memory_pool.as_ref().filter(|it| it.total == total);
            let share = former.map_or(total / self.members, |it| it.share);
            // The usage table of LRU and LFU grows with a large group, but each change resets it.
            let share = share.max(usage.total().min(total).next_power_of_two() / 4);
            MemoryPool { total, share, groups: members.iter().map(|it| it.0).collect() }
        });
        let bytes = self.published.bytes;
        let own = allowance.as_ref().map(|it| it.limit);
        // Rounding saves a frame for each small write to another group.
        self.own_limit =
            own.and_then(|it| it.max(1).checked_next_multiple_of(self.urgent_bytes.max(1)));
        // Every follower stores what the leader admits, so the fullest machine decides.
        let lowest = self.followers_limit.into_iter().chain(own).min();
        let lowest = lowest.map(|it| it.saturating_add(self.uncounted()));
        node.settings().set_memory_pool(pool, lowest);
        let used = members.iter().map(|it| it.1.total()).sum();
        let free = allowance.map_or(u64::MAX, |it| it.free);
        // The reported limit leaves no more headroom than the machine has free.
        let reported = lowest.map(|it| it.clamp(bytes, bytes.saturating_add(free)).max(1));
        self.check_invariants();
        Some(Update::Memory(reported, MachineMemory { used, max: limit }))
    }

    /// Checks that the limit for the leader stems from one of the machine, and that no published
    /// part exceeds its whole.
    fn check_invariants(&self) {
        assert!(self.own_limit.is_none_or(|limit| limit > 0 && self.figures.limit.is_some()));
        assert!(self.sizes.volatile <= self.sizes.keys);
        assert!(self.residency.counted_floor <= self.residency.floor);
    }
}

/// Estimates the parts of a node's memory from their shares of its data.
fn measure(node: &Node) -> Sizes {
    let (state, store) = (node.state(), &node.state().store);
    let slots = &store.slots;
    let has_copies =
        slots.record().is_some_and(|it| it.arrival.is_some() || it.departure.is_some())
            || slots.leftovers() > 0;
    // The source stops counting at the fence, so that a follower that lags a little does not count
    // the keys that the target already serves.
    let copied = (0..SLOTS).filter(|slot| slots.state(*slot) != SlotState::Served);
    let copied = if has_copies { slots.totals(copied).bytes } else { 0 };
    let memory_of = |data| scale(store.bytes() as u64, data, store.databases.data_bytes());
    let keys = memory_of(store.databases.key_bytes().saturating_sub(copied));
    let (mut unlisted, mut caches, mut counts) = (0, 0, (0, 0));
    for number in 0..DATABASES {
        let db_index = state.metadata.db_index(number);
        let bytes =
            scale(keys, store.databases.data_bytes_in(db_index), store.databases.key_bytes());
        if store.limits.get(number).is_some() {
            caches += bytes / 100 * node.replicated().gauges().evictable_percent(number);
        } else {
            let (all, expiring) = store.database(db_index).count_with_expired();
            unlisted += bytes;
            counts = (counts.0 + all as u64, counts.1 + expiring as u64);
        }
    }
    let total = (state.bytes() as u64).saturating_sub(memory_of(copied));
    Sizes {
        total: total.max(1),
        keys: unlisted,
        volatile: scale(unlisted, counts.1, counts.0),
        caches,
    }
}
