//! A bounded byte queue between the thread that receives the replication stream and the thread that
//! applies it. A source disconnects a replica that reads too slowly, so what does not fit in memory
//! goes to a temporary file.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The most bytes that are queued in memory.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// The queue. A shared reference is the reading end.
pub(super) struct Spool {
    state: Mutex<State>,
    changed: Condvar,
    /// The size of the ring in the file.
    file_bytes_max: u64,
}

/// The bytes in `memory` precede those in the file.
#[derive(Default)]
struct State {
    memory: VecDeque<u8>,
    file: Option<File>,
    /// The file holds the bytes from `start` to `end`, each at its number modulo the ring's size.
    start: u64,
    end: u64,
    /// The number of bytes read.
    taken: u64,
    /// The reason that no more bytes will be added.
    closed: Option<String>,
}

impl Spool {
    pub(super) fn new(file_bytes_max: u64) -> Spool {
        Spool { state: Mutex::default(), changed: Condvar::new(), file_bytes_max }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends as many bytes as fit, and returns their number. If none does, waits for capacity
    /// until the timeout.
    pub(super) fn push(&self, bytes: &[u8], timeout: Duration) -> io::Result<usize> {
        let mut state = self.lock();
        let free = if state.start == state.end { MEMORY_BYTES_MAX - state.memory.len() } else { 0 };
        let mut count = free.min(bytes.len());
        state.memory.extend(&bytes[..count]);
        if count == 0 {
            let free = self.file_bytes_max - (state.end - state.start);
            let (at, length) = self.span(state.end, free, bytes.len());
            if length == 0 {
                drop(self.changed.wait_timeout(state, timeout));
                return Ok(0);
            }
            let file = state.file.take().map_or_else(create_file, Ok)?;
            state.file.insert(file).write_all_at(&bytes[..length], at)?;
            state.end += length as u64;
            count = length;
        }
        self.changed.notify_all();
        Ok(count)
    }

    /// Returns the offset in the file of byte `number`, and how many bytes follow it without a
    /// wrap, up to both limits.
    fn span(&self, number: u64, available: u64, wanted: usize) -> (u64, usize) {
        let at = number.checked_rem(self.file_bytes_max).unwrap_or(0);
        let length = available.min(self.file_bytes_max - at);
        (at, usize::try_from(length).map_or(wanted, |length| length.min(wanted)))
    }

    /// Makes reads fail with `reason` after the queued bytes.
    pub(super) fn close(&self, reason: String) {
        self.lock().closed.get_or_insert(reason);
        self.changed.notify_all();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().closed.is_some()
    }

    /// Returns the number of bytes read so far.
    pub(super) fn taken(&self) -> u64 {
        self.lock().taken
    }

    /// Returns the number of bytes that wait to be read.
    pub(super) fn len(&self) -> u64 {
        let state = self.lock();
        state.memory.len() as u64 + state.end - state.start
    }
}

/// Waits for at least one byte.
impl Read for &Spool {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let is_idle =
            |it: &mut State| it.memory.is_empty() && it.start == it.end && it.closed.is_none();
        let waited = self.changed.wait_while(self.lock(), is_idle);
        let state = &mut *waited.unwrap_or_else(PoisonError::into_inner);
        let count = match (&state.file, &state.closed) {
            _ if !state.memory.is_empty() => state.memory.read(into)?,
            (Some(file), _) if state.start < state.end => {
                let (at, length) = self.span(state.start, state.end - state.start, into.len());
                file.read_exact_at(&mut into[..length], at)?;
                state.start += length as u64;
                if state.start == state.end {
                    state.file = None;
                    state.start = 0;
                    state.end = 0;
                }
                length
            }
            (_, reason) => return Err(io::Error::other(reason.clone().unwrap_or_default())),
        };
        state.taken += count as u64;
        self.changed.notify_all();
        Ok(count)
    }
}

/// Creates a private file without a name, so that nothing remains if the process is killed.
fn create_file() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("kvorum-import-{:016x}", rand::random::<u64>()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_keep_their_order_through_memory_and_a_ring_that_wraps() {
        let sent: Vec<u8> = (0..=250).cycle().take(MEMORY_BYTES_MAX + 5000).collect();
        let (spool, mut pushed) = (Spool::new(1000), 0);
        let mut fill = || {
            while let count @ 1.. = spool.push(&sent[pushed..], Duration::ZERO).unwrap() {
                pushed += count;
            }
        };
        fill();
        assert_eq!(spool.len(), MEMORY_BYTES_MAX as u64 + 1000);
        let mut received = vec![0; sent.len()];
        let (first, rest) = received.split_at_mut(MEMORY_BYTES_MAX);
        (&spool).read_exact(first).unwrap();
        for chunk in rest.chunks_mut(300) {
            (&spool).read_exact(chunk).unwrap();
            fill();
        }
        assert!(received == sent);
        spool.close("the end".into());
        assert_eq!((&spool).read(&mut [0]).unwrap_err().to_string(), "the end");
    }
}
