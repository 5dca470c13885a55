//! The state below an overlay.

use std::ops::Deref;

use kvorum_commands::keyspace::{Keyspace, KeyspaceMut};

/// The state that a script in a log entry runs on.
pub enum Base<'a> {
    /// The script's writes are applied to it at the end.
    Write(&'a mut dyn KeyspaceMut),
    /// The script only reads: the whole state, and its selected database.
    Read(&'a dyn Keyspace, Box<dyn Keyspace + 'a>),
}

impl<'a> Base<'a> {
    /// Returns the base of a read-only script.
    pub fn read(state: &'a dyn Keyspace) -> Base<'a> {
        Base::Read(state, state.of(state.database()))
    }

    pub(super) fn writer(&mut self) -> &mut dyn KeyspaceMut {
        let Base::Write(state) = self else { unreachable!("a read-only script cannot write") };
        *state
    }

    /// Selects a database.
    pub fn select(&mut self, database: u8) {
        match self {
            Base::Write(state) => state.select(database),
            Base::Read(state, selected) => *selected = state.of(database),
        }
    }
}

impl<'a> Deref for Base<'a> {
    type Target = dyn Keyspace + 'a;

    fn deref(&self) -> &Self::Target {
        match self {
            Base::Write(state) => &**state,
            Base::Read(_, selected) => &**selected,
        }
    }
}
