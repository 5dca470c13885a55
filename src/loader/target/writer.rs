//! Sends the batches of one group from background threads.

use std::collections::VecDeque;
use std::thread::{self, JoinHandle};

use kvorum_client::Client;

use super::{Batch, TargetError};

/// The batches of keys in flight: while one is applied, the next ones are synced and received.
const KEY_BATCHES_MAX: usize = 4;

/// Sends batches to a group in order. After an error, it sends nothing that was queued before.
pub(super) struct Writer {
    client: Client,
    /// The beginning of every batch.
    empty: Batch,
    /// Keys that are not sent yet.
    pub keys: Batch,
    /// Either batches of keys, oldest first, or one batch of commands.
    in_flight: VecDeque<JoinHandle<Result<u64, TargetError>>>,
    has_commands_in_flight: bool,
    /// The existing keys that the acknowledged batches have kept.
    pub kept: u64,
}

impl Writer {
    pub fn new(client: &Client, empty: &Batch) -> Writer {
        Writer {
            client: client.clone(),
            empty: empty.clone(),
            keys: empty.clone(),
            in_flight: VecDeque::new(),
            has_commands_in_flight: false,
            kept: 0,
        }
    }

    /// Waits for all earlier writes, and then sends a batch in the background.
    pub fn submit(&mut self, batch: Batch) -> Result<(), TargetError> {
        self.flush()?;
        let client = self.client.clone();
        self.in_flight.push_back(thread::spawn(move || batch.send_commands(&client).map(|()| 0)));
        self.has_commands_in_flight = true;
        Ok(())
    }

    /// Waits until all writes are acknowledged.
    pub fn flush(&mut self) -> Result<(), TargetError> {
        if !self.keys.is_empty() {
            self.send_keys()?;
        }
        self.wait_for(0)
    }

    pub fn send_keys(&mut self) -> Result<(), TargetError> {
        let batch = std::mem::replace(&mut self.keys, self.empty.clone());
        self.wait_for(if self.has_commands_in_flight { 0 } else { KEY_BATCHES_MAX - 1 })?;
        let client = self.client.clone();
        self.in_flight.push_back(thread::spawn(move || batch.send_keys(&client)));
        Ok(())
    }

    /// Waits until at most `count` batches are in flight. After a failure it waits for all.
    fn wait_for(&mut self, count: usize) -> Result<(), TargetError> {
        let mut errors = Vec::new();
        while (self.in_flight.len() > count || !errors.is_empty())
            && let Some(batch) = self.in_flight.pop_front()
        {
            match batch.join().expect("a panic aborts the process") {
                Ok(kept) => self.kept += kept,
                Err(error) => errors.push(error),
            }
        }
        self.has_commands_in_flight &= !self.in_flight.is_empty();
        // A key that fails makes the guards of the other batches fail, in any order.
        let cause = errors.into_iter().min_by_key(|it| !matches!(it, TargetError::Key { .. }));
        cause.map_or(Ok(()), |cause| {
            self.keys = self.empty.clone();
            Err(cause)
        })
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Nothing is written after the caller has reported its own failure.
        let _ = self.wait_for(0);
    }
}
