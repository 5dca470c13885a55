//! The table of all connections, and the queues of those that need the reactor's attention.

use std::collections::VecDeque;
use std::io;

use mio::{Interest, Registry, Token};
use slab::Slab;

use super::Connection;
use crate::request::{ClientList, ClientView};

/// All client connections by id. An id is a generation and a slot, and is also the poll token.
pub struct Connections {
    /// A slot is empty while its connection is being served.
    slots: Slab<Option<Box<Connection>>>,
    /// Distinguishes successive connections in one slot, so that a late event or reply cannot reach
    /// the wrong connection.
    generation: u32,
    /// The number of connections that were accepted only to be rejected.
    surplus: usize,
    /// Connections with pending work, each at most once.
    ready: VecDeque<u64>,
    /// Connections with new replies or pushes to send, each at most once.
    dirty: VecDeque<u64>,
    registry: Registry,
}

impl Connections {
    /// Creates an empty table that registers its sockets with `registry`.
    pub fn new(capacity: usize, registry: Registry) -> Connections {
        Connections {
            slots: Slab::with_capacity(capacity),
            generation: 0,
            surplus: 0,
            ready: VecDeque::new(),
            dirty: VecDeque::new(),
            registry,
        }
    }

    /// Returns the number of connections, including the one being served.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the number of connections that were accepted only to be rejected.
    pub fn surplus(&self) -> usize {
        self.surplus
    }

    /// Iterates over the connections, except the one being served.
    pub fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().filter_map(|(_, slot)| slot.as_deref())
    }

    /// Returns a connection, unless it is gone.
    #[inline]
    pub fn get(&self, id: u64) -> Option<&Connection> {
        self.slots.get(slot_of(id))?.as_deref().filter(|connection| connection.id() == id)
    }

    /// Returns a connection mutably, unless it is gone.
    #[inline]
    pub fn get_mut(&mut self, id: u64) -> Option<&mut Connection> {
        find(&mut self.slots, id)
    }

    /// Adds the connection that `create` makes for a new id.
    ///
    /// # Errors
    /// Its socket cannot be registered.
    pub fn insert(&mut self, create: impl FnOnce(u64) -> Connection) -> io::Result<()> {
        self.generation = self.generation.wrapping_add(1);
        let slot = self.slots.vacant_entry();
        let id = u64::from(self.generation) << 32 | slot.key() as u64;
        let mut connection = Box::new(create(id));
        let token = Token(usize::try_from(id).expect("the target has 64 bits"));
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.registry.register(connection.stream.socket_mut(), token, interest)?;
        self.surplus += usize::from(connection.is_surplus);
        slot.insert(Some(connection));
        Ok(())
    }

    /// Removes a connection. Dropping the result closes the socket.
    pub fn remove(&mut self, id: u64) -> Option<Box<Connection>> {
        let mut connection = self.take(id)?;
        self.slots.remove(slot_of(id));
        self.surplus -= usize::from(connection.is_surplus);
        // Ignore a failure: closing the descriptor deregisters it too.
        let _ = self.registry.deregister(connection.stream.socket_mut());
        Some(connection)
    }

    /// Takes a dequeued connection out of its slot, so that it can be served while the others are
    /// borrowed. The caller must [put it back](Connections::put_back).
    #[inline]
    pub fn take(&mut self, id: u64) -> Option<Box<Connection>> {
        let slot = self.slots.get_mut(slot_of(id))?;
        let mut connection = slot.take_if(|connection| connection.id() == id)?;
        connection.is_ready = false;
        Some(connection)
    }

    /// Returns a connection to its slot.
    #[inline]
    pub fn put_back(&mut self, connection: Box<Connection>) {
        let slot = slot_of(connection.id());
        self.slots[slot] = Some(connection);
    }

    /// Returns the ids in the ready queue, oldest first. Some of them may be gone.
    #[inline]
    pub fn ready(&self) -> &VecDeque<u64> {
        &self.ready
    }

    /// Adds a connection to the ready queue, and returns it.
    #[inline]
    pub fn enqueue(&mut self, id: u64) -> Option<&mut Connection> {
        let connection = find(&mut self.slots, id)?;
        if !std::mem::replace(&mut connection.is_ready, true) {
            self.ready.push_back(id);
        }
        Some(connection)
    }

    /// Visits all connections, and adds those to the ready queue for which `visit` returns true.
    pub fn enqueue_if(&mut self, mut visit: impl FnMut(&mut Connection) -> bool) {
        for connection in self.slots.iter_mut().filter_map(|(_, slot)| slot.as_deref_mut()) {
            if visit(connection) && !std::mem::replace(&mut connection.is_ready, true) {
                self.ready.push_back(connection.id());
            }
        }
    }

    /// Removes the oldest id from the ready queue. The caller must [`take`](Connections::take) it.
    #[inline]
    pub fn dequeue(&mut self) -> Option<u64> {
        self.ready.pop_front()
    }

    /// Returns the ids of the connections with output to flush. Some of them may be gone.
    #[inline]
    pub fn dirty(&self) -> &VecDeque<u64> {
        &self.dirty
    }

    /// Marks a connection as having output to flush, and returns it.
    #[inline]
    pub fn mark_dirty(&mut self, id: u64) -> Option<&mut Connection> {
        let connection = find(&mut self.slots, id)?;
        if !std::mem::replace(&mut connection.is_dirty, true) {
            self.dirty.push_back(id);
        }
        Some(connection)
    }

    /// Returns the next connection to flush, and clears its mark.
    #[inline]
    pub fn pop_dirty(&mut self) -> Option<&mut Connection> {
        let id = loop {
            let id = self.dirty.pop_front()?;
            if find(&mut self.slots, id).is_some() {
                break id;
            }
        };
        let connection = self.slots[slot_of(id)].as_deref_mut()?;
        connection.is_dirty = false;
        Some(connection)
    }
}

impl ClientList for Connections {
    fn count(&self) -> usize {
        self.len()
    }

    fn others(&self) -> Box<dyn Iterator<Item = ClientView<'_>> + '_> {
        Box::new(self.iter().map(Connection::view))
    }
}

#[inline]
fn slot_of(id: u64) -> usize {
    (id & 0xffff_ffff) as usize
}

#[inline]
fn find(slots: &mut Slab<Option<Box<Connection>>>, id: u64) -> Option<&mut Connection> {
    slots.get_mut(slot_of(id))?.as_deref_mut().filter(|connection| connection.id() == id)
}
