//! Counts the calls of Lock and Campaign that share a key.
//!
//! A client that cancels a call and repeats it at another member has two calls with one key, and
//! the cancellation may be applied after the repetition has won. So a key is deleted only when all
//! its calls are withdrawn. A call that has won is never withdrawn.

use super::txn::{self, Budget};
use super::{Change, Writer};
use crate::Error;
use crate::messages::{Candidacy, OperationResponse, TxnRequest, TxnResponse};

/// The first byte of the name of a record that counts repetitions. No other name begins with it.
const MARKER: u8 = 0xff;

/// The bytes of the key in such a name, which distinguish the keys of one revision.
const KEY_BYTES_MAX: usize = 256;

/// Whether the record with this name counts the repetitions of a call. Releases before cluster
/// version 9 cannot load it.
#[must_use]
pub(super) fn counts_repetitions(name: &[u8]) -> bool {
    name.first() == Some(&MARKER)
}

/// Returns the name of the record that counts the calls of a key, once that is not 1.
pub(super) fn repetitions_name(key: &[u8], create_revision: i64) -> Vec<u8> {
    [&[MARKER][..], &create_revision.to_be_bytes(), &key[..key.len().min(KEY_BYTES_MAX)]].concat()
}

impl TxnResponse {
    /// Returns the key that the last operation of a candidate's transaction has read.
    #[must_use]
    pub fn candidacy(&self) -> Option<Candidacy> {
        let OperationResponse::Range(range) = self.responses.last()?.response.as_ref()? else {
            return None;
        };
        let kv = range.kvs.first()?;
        Some(Candidacy {
            key: kv.key.clone(),
            create_revision: kv.create_revision,
            keeps_key: false,
        })
    }
}

impl Writer<'_> {
    pub(super) fn enter(&mut self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let response = txn::execute(self, request, &mut Budget::of_txn())?;
        if let Some(found) = response.candidacy().filter(|_| !response.succeeded) {
            let name = repetitions_name(&found.key, found.create_revision);
            let count = self.calls(&name).saturating_add(1);
            self.storage.put_record(&name, &count.to_le_bytes());
        }
        Ok(response)
    }

    pub(super) fn withdraw(&mut self, candidacy: &Candidacy) {
        let Candidacy { key, create_revision, keeps_key } = candidacy;
        let created = self.current(key).map(|id| Change::read(self.storage, id).create_revision);
        if created != Some(*create_revision) {
            return;
        }
        let name = repetitions_name(key, *create_revision);
        match self.calls(&name).saturating_sub(1) {
            0 if !keeps_key => self.delete(key),
            count => self.storage.put_record(&name, &count.to_le_bytes()),
        }
    }

    fn calls(&self, name: &[u8]) -> u64 {
        let record = self.storage.record(name).and_then(|record| record.try_into().ok());
        record.map_or(1, u64::from_le_bytes)
    }
}
