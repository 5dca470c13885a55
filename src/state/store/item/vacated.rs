//! Moves items away from some addresses.

use kvorum_collections::RELOCATED_BYTES_MAX;

use super::{Buffer, Item};

/// The allocations that items have left. They are kept so that no other item takes their place.
#[derive(Default)]
pub struct Vacated {
    items: Vec<Vec<u64>>,
    buffers: Vec<Buffer>,
}

impl Vacated {
    /// Moves an item and its value until neither is at an avoided address. Returns the bytes
    /// copied.
    #[inline]
    pub fn add(&mut self, item: &mut Item, is_avoided: impl Fn(usize) -> bool + Copy) -> usize {
        let mut bytes = item.loaded_mut().map_or(0, |loaded| self.add(loaded, is_avoided));
        while is_avoided(item.header().addr().get()) {
            bytes += item.own_bytes();
            self.items.push(item.reallocate());
        }
        while let Some(buffer) = item.buffer_mut()
            && is_avoided(buffer.as_ref().as_ptr().addr())
            && buffer.heap_bytes() <= RELOCATED_BYTES_MAX
        {
            bytes += buffer.heap_bytes();
            self.buffers.push(std::mem::replace(buffer, buffer.duplicate()));
        }
        bytes
    }

    /// Frees some allocations, and returns whether all are freed.
    pub fn free(&mut self, count: usize) -> bool {
        self.items.truncate(self.items.len().saturating_sub(count));
        self.buffers.truncate(self.buffers.len().saturating_sub(count));
        self.items.is_empty() && self.buffers.is_empty()
    }
}
