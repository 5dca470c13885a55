//! Copies of the interpreter's memory, from which scripts start.
//!
//! Before a script runs, the arena equals its image byte for byte. Most of those bytes are already
//! in place, so only two kinds of ranges are copied:
//!
//! - After a script, the ranges that it has written. The write barrier in `patches.rs` and the
//!   allocator record them. A garbage collection, or too many writes, cause a full copy.
//! - Between two images, the ranges in which either differs from a new interpreter.
//!
//! The barrier relies on a *sealed* image, which has a paused collector, no free blocks and no
//! coroutines. Before cluster version 9 images are not sealed, and are copied in full. Debug builds
//! and the fuzzer compare the arena with the image after every copy.

use super::api::Lua;
use super::arena::{Arena, KEPT_BYTES, Span};

/// The total size of the cached images and their keys.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// Images are compared in blocks of this size.
const BLOCK_BYTES: u32 = 256;

/// The part of a script's limits that its compilation has used.
#[derive(Clone, Copy)]
pub struct Cost {
    pub steps: i64,
    /// The length of the names and descriptions of the registered functions.
    pub function_bytes: usize,
}

/// An image taken right after compiling a script. Restoring it is equivalent to compiling the
/// script again.
struct Compiled {
    /// The name of a script, or the code of a library.
    key: Box<[u8]>,
    image: Box<[u8]>,
    /// The ranges that differ from a new interpreter.
    differences: Vec<Span>,
    cost: Cost,
}

impl Compiled {
    fn bytes(&self) -> usize {
        self.key.len() + self.image.len()
    }
}

/// The images of one arena.
pub struct Images {
    /// A new interpreter.
    base: Box<[u8]>,
    /// Most recently used first.
    compiled: Vec<Compiled>,
    compiled_bytes: usize,
    /// Whether the arena equals the first of `compiled`.
    is_clean: bool,
}

impl Images {
    /// Returns the size of a new interpreter, and that of the images of compiled code.
    pub fn bytes(&self) -> [usize; 2] {
        [self.base.len(), self.compiled_bytes]
    }

    /// Takes the image of a new interpreter.
    pub fn new(arena: &mut Arena) -> Images {
        Images { base: arena.image(), compiled: Vec::new(), compiled_bytes: 0, is_clean: false }
    }

    /// Restores a new interpreter.
    pub fn restore_base(&mut self, arena: &mut Arena) {
        self.is_clean = false;
        arena.restore(&self.base, &[Span::ALL]);
    }

    /// Restores a cached image, and returns the cost of its compilation.
    pub fn restore(&mut self, arena: &mut Arena, lua: Lua, key: &[u8]) -> Option<Cost> {
        let at = self.compiled.iter().position(|compiled| *compiled.key == *key)?;
        let Compiled { ref image, ref differences, cost, .. } = self.compiled[at];
        if !std::mem::take(&mut self.is_clean) {
            arena.restore(image, &[Span::ALL]);
        } else if at > 0 {
            // `differences` includes everything after the base.
            let is_in_base = |span: &&Span| (span.offset as usize) < self.base.len();
            let former = self.compiled[0].differences.iter().filter(is_in_base);
            arena.restore(image, former.chain(differences));
        }
        self.compiled[..=at].rotate_right(1);
        track_writes(arena, lua);
        Some(cost)
    }

    /// Caches the image of the script that was just compiled, unless it is too large.
    pub fn add(&mut self, arena: &mut Arena, lua: Lua, key: &[u8], cost: Cost) {
        if arena.used_bytes() + key.len() > KEPT_BYTES {
            return;
        }
        let image = arena.image();
        let differences = differences(&self.base, &image);
        let compiled = Compiled { key: key.into(), image, differences, cost };
        self.compiled_bytes += compiled.bytes();
        while self.compiled_bytes > CACHE_BYTES_MAX {
            self.compiled_bytes -= self.compiled.pop().expect("one image fits").bytes();
        }
        self.compiled.insert(0, compiled);
        track_writes(arena, lua);
    }

    /// Undoes the writes of the script that has just ended, if all were recorded.
    pub fn undo_writes(&mut self, arena: &mut Arena) {
        let undo = |writes: &[Span]| arena.restore(&self.compiled[0].image, writes);
        self.is_clean = Lua::take_writes(undo).is_some();
    }
}

fn track_writes(arena: &mut Arena, lua: Lua) {
    if arena.header().is_sealed {
        lua.track_writes(arena.used_bytes());
    }
}

/// Returns the ranges of `image` that differ from `base`. The last is the rest after `base`.
fn differences(base: &[u8], image: &[u8]) -> Vec<Span> {
    let mut spans = Vec::<Span>::new();
    let blocks = base.chunks(BLOCK_BYTES as usize).zip(image.chunks(BLOCK_BYTES as usize));
    for (number, _) in (0..).zip(blocks).filter(|(_, (old, new))| old != new) {
        let offset = number * BLOCK_BYTES;
        match spans.last_mut() {
            Some(last) if last.offset + last.bytes == offset => last.bytes += BLOCK_BYTES,
            _ => spans.push(Span { offset, bytes: BLOCK_BYTES }),
        }
    }
    spans.push(Span { offset: u32::try_from(base.len()).expect("within the arena"), ..Span::ALL });
    spans
}
