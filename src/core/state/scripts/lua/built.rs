//! Texts that are put together piece by piece.

use super::BYTES_PER_STEP;
use super::api::Lua;

/// A text that grows at the end of [`Run::text`](super::Run), also while functions of the script
/// are called in between, which may put texts of their own together.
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

    /// Lets `write` append at most `bytes`.
    pub fn write(&mut self, lua: Lua, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) {
        lua.check_buffer(self.end.saturating_add(bytes));
        self.end = lua.run(|run| {
            // What was left behind by a function that has failed.
            run.text.truncate(self.end);
            write(&mut run.text);
            run.text.len()
        });
    }

    pub fn len(&self) -> usize {
        self.end - self.start
    }

    /// Pushes the text, and forgets it.
    pub fn push(self, lua: Lua) {
        lua.push_built(self.start, self.end);
    }
}
