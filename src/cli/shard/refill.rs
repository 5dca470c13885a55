//! Sends the keys of some slots from a backup to a group, as the pieces of a move.

use std::path::Path;

use kvorum_core::shards::{BACKUP_SOURCE, encode_backup_item};
use kvorum_machine::shard::rejoin::restores_between;
use kvorum_machine::shard::store::Remote;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::shards::{
    Attempt, Envelope, Map, Offer, Piece, ROOT, SlotSet, Step, Totals, hash_slot, slot_of_lease,
};
use kvorum_storage::snapshot::{Reader, Verified, items, verify_backup};

use crate::Error;
use crate::downloads::Downloads;
use crate::snapshot_file::FileOfDisk;

/// A piece is sent once it has this size.
const PIECE_BYTES: usize = 256 << 10;

/// A verified backup.
pub(super) struct Backup {
    file: FileOfDisk,
    snapshots: Vec<Verified>,
}

fn slots_of(snapshot: &Verified) -> SlotSet {
    snapshot.map.as_ref().map_or_else(SlotSet::all, |map| map.slots_of(map.own))
}

impl Backup {
    /// Verifies a backup of a store, or of its root before it was sharded.
    pub(super) fn open(path: &Path, store: &Map) -> Result<Backup, Error> {
        let file = FileOfDisk::open(path, &Downloads::temporary())?;
        let snapshots = verify_backup(&*file.disk, &file.name)?;
        let is_own = |snapshot: &Verified| match &snapshot.map {
            Some(map) => restores_between(map.store, store.store).is_some(),
            None => store.group(ROOT).is_some_and(|it| it.cluster == snapshot.summary.cluster.0),
        };
        if !snapshots.iter().all(is_own) {
            return Err(Error::Refused(format!(
                "{} is the backup of another store; name one of this store",
                path.display()
            )));
        }
        Ok(Backup { file, snapshots })
    }

    /// Returns the highest version in the backup.
    pub(super) fn index(&self) -> u64 {
        self.snapshots.iter().map(|snapshot| snapshot.summary.index.0).max().unwrap_or(0)
    }

    /// Returns the slots whose keys it has.
    pub(super) fn slots(&self) -> SlotSet {
        let sets: Vec<SlotSet> = self.snapshots.iter().map(slots_of).collect();
        sets.iter().flat_map(SlotSet::iter).collect()
    }

    /// Returns the number of the keys in some slots, and the size of their encoding.
    pub(super) fn totals(&self, slots: &SlotSet) -> Result<Totals, Error> {
        let mut bytes = 0;
        let keys = self.read(slots, |piece| {
            bytes += piece.len() as u64;
            Ok(())
        })?;
        Ok(Totals { keys, bytes, leases: 0 })
    }

    /// Sends the keys of `slots` as the move with `number`. They stay hidden until the group is
    /// assigned the slots with that epoch.
    pub(super) fn send(
        &self,
        store: u64,
        to: u32,
        remote: &Remote,
        number: u64,
        index: u64,
        slots: &SlotSet,
    ) -> Result<(), Error> {
        let attempt = Attempt { number, term: index, count: 0 };
        let send = |step, items: &[u8]| {
            remote.send(&Envelope { index, ..Envelope::new(store, to, step) }, items)
        };
        let versions = self.snapshots.iter().map(|snapshot| snapshot.summary.cluster_version);
        let cluster_version = versions.max().unwrap_or(0).into();
        let offer = Offer { attempt, source: BACKUP_SOURCE, cluster_version, ..Offer::default() };
        send(Step::Open(Offer { slots: slots.clone(), ..offer }), &[])?;
        let mut piece = Piece { attempt, sequence: 0, totals: None };
        let sent = self.read(slots, |items| {
            send(Step::Piece(piece), &items)?;
            piece.sequence += 1;
            Ok(())
        });
        sent.map(drop)
    }

    /// Passes the items of some slots to `each` in pieces, and returns the number of keys.
    fn read(
        &self,
        slots: &SlotSet,
        mut each: impl FnMut(Vec<u8>) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        let (FileOfDisk { disk, name }, mut keys, mut pieces) = (&self.file, 0, vec![Vec::new()]);
        for snapshot in &self.snapshots {
            let wanted: SlotSet =
                slots_of(snapshot).iter().filter(|it| slots.contains(*it)).collect();
            if wanted.is_empty() {
                continue;
            }
            let mut reader = Reader::open_section(&**disk, name, &snapshot.section)?;
            let metadata = reader.head().metadata;
            let number_of =
                |at| if at < DATABASES { metadata.database_at(at).unwrap_or(at) } else { at };
            while let Some(chunk) = reader.next_chunk()? {
                // A lease without a slot cannot leave the root, and its keys end with it.
                let can_move = |id| slot_of_lease(id).is_some();
                for item in items(&chunk).filter(|item| item.fields.lease.is_none_or(can_move)) {
                    let is_key = item.fields.database < DATABASES && item.is_key();
                    keys += u64::from(is_key && wanted.contains(hash_slot(item.key)));
                    encode_backup_item(item, &wanted, PIECE_BYTES, number_of, |bytes| match pieces
                        .last_mut()
                        .filter(|piece| piece.len() < PIECE_BYTES)
                    {
                        Some(piece) => piece.extend_from_slice(bytes),
                        None => pieces.push(bytes.to_vec()),
                    });
                }
                pieces.drain(..pieces.len() - 1).try_for_each(&mut each)?;
            }
        }
        pieces.into_iter().try_for_each(each).map(|()| keys)
    }
}
