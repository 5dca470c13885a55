//! A string builder that needs no destructor.

use super::BYTES_PER_STEP;
use super::api::Lua;

/// A string under construction at the end of [`Run::text`](super::Run). Script functions may run
/// between two appends, and build their own strings after it.
pub struct Built {
    start: usize,
    end: usize,
}

impl Built {
    pub fn begin(lua: Lua) -> Built {
        let start = lua.run(|run| run.text.len());
        Built { start, end: start }
    }

    pub fn add(&mut self, lua: Lua, text: &[u8]) {
        lua.charge(text.len() / BYTES_PER_STEP);
        self.write(lua, text.len(), |out| out.extend_from_slice(text));
    }

    /// Calls `write`, which may append at most `bytes`.
    pub fn write(&mut self, lua: Lua, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) {
        lua.check_buffer(self.end.saturating_add(bytes));
        self.end = lua.run(|run| {
            // Discard any partial string from a function that raised an error.
            run.text.truncate(self.end);
            write(&mut run.text);
            run.text.len()
        });
    }

    pub fn len(&self) -> usize {
        self.end - self.start
    }

    /// Pushes the string and removes it from the buffer.
    pub fn push(self, lua: Lua) {
        lua.push_built(self.start, self.end);
    }
}
