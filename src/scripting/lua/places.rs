//! Properties of tables that Lua's API does not expose: their capacity, the position of `next`, and
//! the read-only flag. An emptied table keeps its capacity, and `next` passes over the empty slots.

use std::ffi::{c_int, c_void};

use kvorum_protocol::hash::mix;

use super::api::{Kind, Lua};
use super::arena::{are_in_one_arena, offset_of};

impl Lua {
    /// Returns a table's number of slots, including empty ones.
    pub fn places(self, table: c_int) -> usize {
        let table = self.pointer(table).cast::<TableHead>();
        // SAFETY: the caller has checked that it is a table, which starts with a `TableHead`.
        let TableHead { nodes_log2, list, .. } = unsafe { &*table };
        (1 << nodes_log2) + usize::try_from(*list).expect("a size")
    }

    /// Whether a table has any slots for keys outside its array part.
    pub fn has_hash_part(self, table: c_int) -> bool {
        let table = self.pointer(table).cast::<TableHead>();
        // SAFETY: the caller has checked that it is a table.
        let nodes = unsafe { (*table).nodes };
        // All other tables share one static node.
        are_in_one_arena(table.cast(), nodes)
    }

    /// Whether a value is a table that scripts must not change.
    pub fn is_read_only(self, at: c_int) -> bool {
        // SAFETY: the pointer is read only if it refers to a table.
        self.kind(at) == Kind::Table
            && unsafe { (*self.pointer(at).cast::<TableHead>()).is_read_only }
    }

    /// Makes assignments to a table fail. The methods of [`Lua`] can still change it.
    pub fn set_read_only(self, table: c_int) {
        assert_eq!(self.kind(table), Kind::Table);
        // SAFETY: it is a table, and Lua is not running.
        unsafe { (*self.pointer(table).cast::<TableHead>().cast_mut()).is_read_only = true };
    }

    /// Returns the slot in `next_keys` for the table at index 1, and the hash of the key at `key`.
    fn next_key(self, key: c_int) -> (usize, u64) {
        let table = u64::from(self.place(1));
        let key = match self.kind(key) {
            Kind::Number => self.number(key).to_bits(),
            Kind::String => offset_of(self.text(key).as_ptr()).into(),
            Kind::Boolean => u64::from(self.boolean(key)),
            _ => self.place(key).into(),
        };
        (
            usize::try_from(table >> 4 & 15).expect("below 16"),
            mix(key ^ table.rotate_left(32), table | 1),
        )
    }

    /// Returns whether the second argument is the key that `next` last returned for the table in
    /// the first argument.
    pub fn is_next_key(mut self) -> bool {
        let (at, key) = self.next_key(2);
        self.header().next_keys[at] == key
    }

    /// Records the key at index -2 as the last one that `next` returned.
    pub fn note_next_key(mut self) {
        let (at, key) = self.next_key(-2);
        self.header().next_keys[at] = key;
    }
}

/// The layout of Lua 5.1's `struct Table` in `lobject.h`. The API does not expose a table's
/// capacity.
#[repr(C)]
struct TableHead {
    next: *const c_void,
    kind: u8,
    marked: u8,
    flags: u8,
    nodes_log2: u8,
    /// Added by a patch.
    is_read_only: bool,
    metatable: *const c_void,
    array: *const c_void,
    nodes: *const c_void,
    last_free: *const c_void,
    gray: *const c_void,
    list: c_int,
}
