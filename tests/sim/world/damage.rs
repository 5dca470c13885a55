//! Damage to the synced part of a log.

use kvorum_storage::disk::{BLOCK_BYTES, Disk};

use super::time::SECOND;
use super::{Death, Place, Test, World};

impl<T: Test> World<T> {
    /// Flips a bit of a node's log, while the node is down. The first `skipped` blocks of each
    /// segment stay intact.
    pub fn damage_log(&mut self, place: Place, skipped: usize) {
        if self.machines[place].is_up() {
            let down = self.chance.wait(SECOND);
            self.kill(place, Death::Process, down);
        }
        let Some((name, offset)) = self.some_old_block(place, skipped) else { return };
        let machine = &mut self.machines[place];
        machine.is_damaged = true;
        let mut bytes = machine.disk.contents(&name);
        bytes[offset] ^= 1 << self.chance.below(8);
        machine.disk.tamper(&name, bytes);
        self.note_node(place, || format!("{name} is damaged at {offset}"));
    }

    /// Draws a byte of the log that a later segment or the last group proves durable. Damage to
    /// that group itself can look like a torn write (see [`kvorum_storage::wal`]).
    fn some_old_block(&mut self, place: Place, skipped: usize) -> Option<(String, usize)> {
        let disk = &self.machines[place].disk;
        let mut names = disk.list().expect("the disk works");
        names.retain(|name| name.ends_with(".log"));
        names.sort();
        let is_used = |block: &[u8]| block.iter().any(|byte| *byte != 0);
        names.retain(|name| is_used(&disk.contents(name)[..BLOCK_BYTES]));
        let mut blocks = Vec::new();
        for name in &names {
            let contents = disk.contents(name);
            let durable = match Some(name) == names.last() {
                true => durable_bytes(&contents),
                false => contents.len(),
            };
            for (number, block) in contents[..durable].chunks(BLOCK_BYTES).enumerate().skip(skipped)
            {
                if is_used(block) {
                    blocks.push((name.clone(), number * BLOCK_BYTES));
                }
            }
        }
        if blocks.is_empty() {
            return None;
        }
        let (name, block) = blocks.swap_remove(self.chance.below(blocks.len()));
        Some((name, block + self.chance.below(64)))
    }
}

/// Returns the durable length that a segment's last group records. Old contents of a recycled file
/// may follow.
fn durable_bytes(segment: &[u8]) -> usize {
    let number = |bytes: &[u8], at: usize| {
        u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
    };
    let sequence = number(segment, 32);
    let is_own = |block: &&[u8]| block.starts_with(b"KVR1") && number(block, 32) == sequence;
    let last = segment.chunks(BLOCK_BYTES).rfind(is_own);
    last.map_or(0, |last| usize::try_from(number(last, 48)).expect("a short file"))
}
