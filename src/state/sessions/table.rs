//! The session table. A session keeps its slot until it ends, so a walk over the slots visits each
//! session once, despite concurrent inserts and removals.

use foldhash::quality::FixedState;
use hashbrown::HashMap;
use kvorum_protocol::LogIndex;

use crate::sessions::Session;

/// The slot of a session. Slots are reused, so a newer session may have a lower one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot(u32);

/// All sessions, by ID and by slot.
pub(super) struct Table {
    slots: Vec<Option<(LogIndex, Session)>>,
    /// The slots of sessions that have ended.
    free: Vec<Slot>,
    by_id: HashMap<LogIndex, Slot, FixedState>,
}

impl Slot {
    /// The first slot.
    pub const FIRST: Slot = Slot(0);

    /// Returns the next slot.
    pub fn next(self) -> Slot {
        Slot(self.0 + 1)
    }
}

impl Table {
    pub fn new() -> Table {
        // The cluster assigns the IDs, not its clients, so no seed is needed.
        let by_id = HashMap::with_hasher(FixedState::default());
        Table { slots: Vec::new(), free: Vec::new(), by_id }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the allocated bytes, excluding the outcomes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Option<(LogIndex, Session)>>()
            + self.free.capacity() * size_of::<Slot>()
            + self.by_id.allocation_size()
    }

    #[inline]
    pub fn slot_of(&self, id: LogIndex) -> Option<Slot> {
        self.by_id.get(&id).copied()
    }

    /// Returns the session in a slot that [`slot_of`](Table::slot_of) has returned.
    #[inline]
    pub fn at(&self, slot: Slot) -> &Session {
        &self.slots[slot.0 as usize].as_ref().expect("a session is there").1
    }

    #[inline]
    pub fn at_mut(&mut self, slot: Slot) -> &mut Session {
        &mut self.slots[slot.0 as usize].as_mut().expect("a session is there").1
    }

    /// Returns the contents of any slot before the [`end`](Table::end).
    #[inline]
    pub fn get(&self, slot: Slot) -> Option<&(LogIndex, Session)> {
        self.slots[slot.0 as usize].as_ref()
    }

    /// Returns the slot after the last one ever used.
    pub fn end(&self) -> Slot {
        slot(self.slots.len())
    }

    pub fn iter(&self) -> impl Iterator<Item = (LogIndex, &Session)> {
        self.slots.iter().flatten().map(|(id, session)| (*id, session))
    }

    /// # Panics
    /// When a session with this ID exists.
    pub fn insert(&mut self, id: LogIndex, session: Session) {
        let occupant = Some((id, session));
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot.0 as usize] = occupant;
                slot
            }
            None => {
                self.slots.push(occupant);
                slot(self.slots.len() - 1)
            }
        };
        let before = self.by_id.insert(id, slot);
        assert!(before.is_none(), "session {id} was there");
    }

    /// Removes and returns the session at `slot`.
    pub fn remove(&mut self, slot: Slot) -> (LogIndex, Session) {
        let (id, session) = self.slots[slot.0 as usize].take().expect("a session is there");
        self.by_id.remove(&id);
        self.free.push(slot);
        (id, session)
    }
}

fn slot(at: usize) -> Slot {
    Slot(u32::try_from(at).expect("bounded by SESSIONS_MAX"))
}
