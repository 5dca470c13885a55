//! Stores the seed or trace that reveals each injected bug, so that a test searches only if that
//! one no longer does. `UPDATE_GOLDENFILES=1` rewrites the file.

use std::fmt::{Debug, Display};
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// A file with one line for each bug: its name and its witness.
pub struct Witnesses {
    path: PathBuf,
    stored: String,
    found: String,
}

impl Witnesses {
    /// Reads a file below `tests/`.
    pub fn read(path: &str) -> Witnesses {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
        let stored = fs::read_to_string(&path).expect("the file of witnesses exists");
        Witnesses { path, stored, found: String::new() }
    }

    /// Returns the stored witness if it still `reveals` the bug, or else the result of `search`.
    pub fn find<W: FromStr + Display>(
        &mut self,
        bug: impl Debug,
        reveals: impl FnOnce(&W) -> bool,
        search: impl FnOnce() -> Option<W>,
    ) -> Option<W> {
        let name = format!("{bug:?} ");
        let stored = self.stored.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
        let witness = stored.filter(reveals).or_else(search)?;
        self.found += &format!("{name}{witness}\n");
        Some(witness)
    }

    /// Rewrites the file if that was requested.
    pub fn finish(self) {
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            fs::write(&self.path, self.found).expect("the file of witnesses is writable");
        }
    }
}
