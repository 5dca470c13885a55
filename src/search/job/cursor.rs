//! The rest of an aggregation with `WITHCURSOR`.
//!
//! If each row depends only on its document, a cursor keeps the ids of the remaining matches. Each
//! read then runs the command again for the next ones, and shows their present state. A document
//! keeps its id when it changes, so none is returned twice. Otherwise a cursor keeps its rows.

use std::collections::VecDeque;
use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::index::Index;
use crate::pipeline::Row;
use crate::words::{Words, parse};
use crate::{Dialect, Result};

/// The state of an aggregation between two reads.
pub struct Cursor {
    /// The number by which clients name it.
    pub id: u64,
    /// The time after the last read at which it is deleted.
    pub idle_ms: u64,
    /// The `FT.AGGREGATE`, with the name of its index instead of an alias.
    pub(super) words: Vec<Vec<u8>>,
    pub(super) dialect: Dialect,
    pub(super) index: std::sync::Weak<()>,
    /// The rows of a read.
    pub(super) count: usize,
    pub(super) total: Option<usize>,
    pub(super) ids: RoaringBitmap,
    pub(super) rows: VecDeque<Row>,
    pub(super) row_bytes: usize,
}

impl Cursor {
    /// Returns the name of its index.
    pub fn index_name(&self) -> &[u8] {
        &self.words[1]
    }

    /// Whether it was made for this index, and not for a former one with that name.
    pub fn is_for(&self, index: &Index) -> bool {
        self.index.as_ptr() == Arc::as_ptr(&index.identity)
    }

    /// Whether its index no longer exists.
    pub fn is_orphaned(&self) -> bool {
        self.index.strong_count() == 0
    }

    /// Changes the number of rows of this read and the later ones.
    pub fn set_count(&mut self, count: usize) {
        self.count = count;
    }

    /// Estimates the memory.
    pub fn bytes(&self) -> usize {
        let words = self.words.iter().map(|word| size_of_val(word) + word.len());
        // An id takes two bytes, or one bit in a dense set.
        let ids = (2 * self.ids.len()).min(u64::from(self.ids.max().unwrap_or(0)) / 8);
        self.row_bytes + usize::try_from(ids).unwrap_or(0) + words.sum::<usize>()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ids.is_empty() && self.rows.is_empty()
    }
}

impl Index {
    /// Returns the number of its open cursors.
    pub fn cursor_count(&self) -> usize {
        Arc::weak_count(&self.identity)
    }
}

/// A call of `FT.CURSOR`.
#[derive(Clone, Copy)]
pub struct CursorCommand {
    /// The cursor.
    pub id: u64,
    /// Whether it is `DEL` instead of `READ`.
    pub deletes: bool,
    /// The new number of rows of a read.
    pub count: Option<usize>,
}

impl CursorCommand {
    /// Parses a command. Returns `None` if it is another one.
    pub fn parse(words: &[&[u8]]) -> Option<Result<CursorCommand>> {
        let mut words = Words(words);
        words.takes("FT.CURSOR").then(|| {
            let deletes = words.takes("DEL");
            if !deletes && !words.takes("READ") {
                fail!("Unknown subcommand");
            }
            let id = parse(words.several("FT.CURSOR", 2)?.0[1]).ok_or("Bad cursor ID")?;
            let count = words.takes("COUNT").then(|| words.count("COUNT")).transpose()?;
            match words.keyword() {
                Some(extra) => fail!("Unknown argument `{extra}`"),
                None => Ok(CursorCommand { id, deletes, count: count.filter(|it| *it > 0) }),
            }
        })
    }

    /// Returns Redis's error for a cursor that this node does not have.
    pub fn not_found(self) -> crate::Error {
        if self.deletes { "Cursor does not exist" } else { "Cursor not found" }.into()
    }
}
