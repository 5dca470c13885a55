//! One memory limit for all members of a machine.
//!
//! Each member publishes its usage in the machine's `table`, computes its own limit from the usage
//! of the others (`division`), and passes that to its core. Followers publish too, so a leader
//! accounts for the groups whose leaders are on other machines.
//!
//! The second copy of moving keys does not count. Otherwise a move between two members of a nearly
//! full machine would evict keys or refuse writes, although it needs no memory in the end.

mod division;
mod table;

use std::io;
use std::time::Duration;

use kvorum_commands::MachineMemory;
use kvorum_core::{Evict, Instant, MemoryPool, Node};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::shards::SLOTS;
use kvorum_state::store::SlotState;

use crate::config::Supervised;
use division::{Figures, Usage, scale};

pub use table::MemoryTable;

/// The shortest time between two reads of the table, and between two small updates of it.
const INTERVAL: Duration = Duration::from_millis(5);

/// The interval at which an idle leader with a surplus checks whether it has to evict.
const SURPLUS_INTERVAL: Duration = Duration::from_millis(50);

/// A change by this fraction of the even share is published at once.
const URGENT_PART: u64 = 64;

/// A member's side of the shared limit.
#[derive(Debug)]
pub struct PoolMember {
    table: MemoryTable,
    group: u32,
    members: u64,
    figures: Figures,
    usage: Usage,
    /// The size of the state, the version of its slots and the policy at the last publication.
    published: (u64, LogIndex, Evict),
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
    pub fn join(supervised: &Supervised, node: &Node) -> io::Result<PoolMember> {
        let mut member = PoolMember {
            table: MemoryTable::inherit()?,
            group: supervised.group,
            members: supervised.members.into(),
            figures: Figures::default(),
            usage: Usage::default(),
            published: (u64::MAX, LogIndex(0), Evict::None),
            urgent_bytes: 0,
            read_at: Instant::default(),
            publish_at: Instant::default(),
            deadline: Instant::NEVER,
        };
        member.publish(Instant::default(), node);
        Ok(member)
    }

    /// Sets the limit of the whole machine. An idle member applies it within a few seconds, when
    /// the store's controller requests its status.
    pub fn set_limit(&mut self, limit: Option<u64>) {
        self.table.set_limit(limit);
        self.read_at = Instant::default();
    }

    /// Publishes the node's usage if it has changed, or sets the deadline for that.
    pub fn publish(&mut self, now: Instant, node: &Node) {
        let (bytes, slots) = (node.state().bytes() as u64, &node.state().store.slots);
        let current = (bytes, slots.record_version(), node.config().evict);
        if current == self.published || node.machine().is_loading() {
            return;
        }
        if bytes.abs_diff(self.published.0) >= self.urgent_bytes || current.1 != self.published.1 {
            self.read_at = now;
        } else if now < self.publish_at {
            self.deadline = self.deadline.min(self.publish_at.max(self.read_at));
            return;
        }
        (self.usage, self.published) = (measure(node), current);
        self.publish_at = now.after(INTERVAL);
        self.table.publish(self.group, self.usage);
    }

    /// Updates the node's limit if a read is due. Returns the limit that the node reports as its
    /// own, and the figures of the machine.
    pub fn refresh(
        &mut self,
        now: Instant,
        node: &mut Node,
    ) -> Option<(Option<u64>, MachineMemory)> {
        if now < self.read_at {
            return None;
        }
        self.read_at = now.after(INTERVAL);
        self.deadline = self.read_at;
        let figures = self.table.read()?;
        let allowance = figures.allowance(self.group, self.usage);
        if !allowance.as_ref().is_some_and(|it| it.has_surplus && node.is_ready()) {
            self.deadline = Instant::NEVER;
        } else if figures == self.figures {
            self.deadline = now.after(SURPLUS_INTERVAL);
        }
        self.figures = figures;
        let Figures { limit, ref members, .. } = self.figures;
        self.urgent_bytes = limit.map_or(u64::MAX, |limit| limit / self.members / URGENT_PART);
        let pool = limit.map(|total| {
            let former = node.config().memory_pool.as_ref().filter(|it| it.total == total);
            let share = former.map_or(total / self.members, |it| it.share);
            // The usage table of LRU and LFU grows with a large group, but each change resets it.
            let share = share.max(self.usage.total().min(total).next_power_of_two() / 4);
            MemoryPool { total, share, groups: members.iter().map(|it| it.0).collect() }
        });
        let bytes = self.published.0;
        let uncounted = bytes.saturating_sub(self.usage.total());
        let own = allowance.as_ref().map(|it| it.limit.saturating_add(uncounted));
        node.machine_mut().set_memory_pool(pool, own);
        let used = members.iter().map(|it| it.1.total()).sum();
        let reported = allowance.map(|it| bytes.saturating_add(it.free).max(1));
        Some((reported, MachineMemory { used, max: limit }))
    }
}

/// Estimates the parts of a node's memory from their shares of its data.
fn measure(node: &Node) -> Usage {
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
    let evictable = match node.config().evict {
        Evict::None => 0,
        Evict::Lru | Evict::Lfu => keys,
        Evict::Ttl => {
            let counts = (0..DATABASES).map(|number| store.database(number).count_with_expired());
            let (all, expiring) = counts.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
            scale(keys, expiring as u64, all as u64)
        }
    };
    let fixed = (state.bytes() as u64).saturating_sub(memory_of(copied) + evictable);
    Usage { fixed: fixed.max(1), evictable }
}
