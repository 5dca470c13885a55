//! The session table. A session keeps its slot until it ends, so a walk over the slots visits each
//! session once, despite concurrent inserts and removals.

use foldhash::quality::FixedState;
use hashbrown::HashMap;
use kvorum_protocol::LogIndex;

use crate::state::sessions::Session;

/// The slot of a session. Slots are reused, so a newer session may have a lower one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place(u32);

/// All sessions, by ID and by slot.
pub(super) struct Table {
    slots: Vec<Option<(LogIndex, Session)>>,
    /// The slots of sessions that have ended.
    free: Vec<Place>,
    places: HashMap<LogIndex, Place, FixedState>,
}

impl Place {
    /// The first slot.
    pub const FIRST: Place = Place(0);

    /// Returns the next slot.
    pub fn next(self) -> Place {
        Place(self.0 + 1)
    }
}

impl Table {
    pub fn new() -> Table {
        // The cluster assigns the IDs, not its clients, so no seed is needed.
        let places = HashMap::with_hasher(FixedState::default());
        Table { slots: Vec::new(), free: Vec::new(), places }
    }

    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Returns the allocated bytes, excluding the outcomes.
    pub fn bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Option<(LogIndex, Session)>>()
            + self.free.capacity() * size_of::<Place>()
            + self.places.allocation_size()
    }

    #[inline]
    pub fn place_of(&self, id: LogIndex) -> Option<Place> {
        self.places.get(&id).copied()
    }

    /// Returns the session in a slot that [`place_of`](Table::place_of) has returned.
    #[inline]
    pub fn at(&self, place: Place) -> &Session {
        &self.slots[place.0 as usize].as_ref().expect("a session is there").1
    }

    #[inline]
    pub fn at_mut(&mut self, place: Place) -> &mut Session {
        &mut self.slots[place.0 as usize].as_mut().expect("a session is there").1
    }

    /// Returns the contents of any slot before the [`end`](Table::end).
    pub fn get(&self, place: Place) -> Option<&(LogIndex, Session)> {
        self.slots[place.0 as usize].as_ref()
    }

    /// Returns the slot after the last one ever used.
    pub fn end(&self) -> Place {
        place(self.slots.len())
    }

    pub fn iter(&self) -> impl Iterator<Item = (LogIndex, &Session)> {
        self.slots.iter().flatten().map(|(id, session)| (*id, session))
    }

    /// # Panics
    /// When a session with this ID exists.
    pub fn insert(&mut self, id: LogIndex, session: Session) {
        let slot = Some((id, session));
        let place = match self.free.pop() {
            Some(place) => {
                self.slots[place.0 as usize] = slot;
                place
            }
            None => {
                self.slots.push(slot);
                place(self.slots.len() - 1)
            }
        };
        let before = self.places.insert(id, place);
        assert!(before.is_none(), "session {id} was there");
    }

    /// Removes and returns the session at `place`.
    pub fn remove(&mut self, place: Place) -> (LogIndex, Session) {
        let (id, session) = self.slots[place.0 as usize].take().expect("a session is there");
        self.places.remove(&id);
        self.free.push(place);
        (id, session)
    }
}

fn place(at: usize) -> Place {
    Place(u32::try_from(at).expect("bounded by SESSIONS_MAX"))
}
