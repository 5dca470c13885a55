//! Values with small numbers as their ids.

use kvorum_collections::prefetch;

/// Values are allocated this many at a time, so that growth never copies them all.
const CHUNK: usize = 1024;

/// The id of a removed value is used again.
pub struct Slots<T> {
    chunks: Vec<Vec<Option<T>>>,
    free: Vec<u32>,
    end: u32,
}

impl<T> Default for Slots<T> {
    fn default() -> Self {
        Slots { chunks: Vec::new(), free: Vec::new(), end: 0 }
    }
}

impl<T> Slots<T> {
    pub fn next_id(&self) -> u32 {
        self.free.last().copied().unwrap_or(self.end)
    }

    pub fn insert(&mut self, value: T) -> u32 {
        let id = self.free.pop().unwrap_or_else(|| {
            let chunk = self.end as usize / CHUNK;
            self.chunks.resize_with(chunk + 1, Vec::new);
            self.chunks[chunk].push(None);
            self.end += 1;
            self.end - 1
        });
        *self.place(id) = Some(value);
        id
    }

    pub fn remove(&mut self, id: u32) -> T {
        let value = self.place(id).take().expect("the id is in use");
        self.free.push(id);
        if self.free.len() == self.end as usize {
            *self = Slots::default();
        }
        value
    }

    #[inline]
    pub fn get(&self, id: u32) -> Option<&T> {
        self.chunks.get(id as usize / CHUNK)?.get(id as usize % CHUNK)?.as_ref()
    }

    /// Prefetches a value into the CPU cache.
    #[inline]
    pub fn prefetch(&self, id: u32) {
        if let Some(chunk) = self.chunks.get(id as usize / CHUNK) {
            let start = chunk.as_ptr().wrapping_add(id as usize % CHUNK);
            prefetch(start.cast());
            prefetch(start.wrapping_add(1).wrapping_byte_sub(1).cast());
        }
    }

    fn place(&mut self, id: u32) -> &mut Option<T> {
        &mut self.chunks[id as usize / CHUNK][id as usize % CHUNK]
    }
}

impl<T> std::ops::Index<u32> for Slots<T> {
    type Output = T;

    #[inline]
    fn index(&self, id: u32) -> &T {
        self.get(id).expect("the id is in use")
    }
}

impl<T> std::ops::IndexMut<u32> for Slots<T> {
    fn index_mut(&mut self, id: u32) -> &mut T {
        self.place(id).as_mut().expect("the id is in use")
    }
}
