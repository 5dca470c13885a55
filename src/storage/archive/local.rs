//! Reads the log and the snapshots of the node whose data is archived.

use std::io::ErrorKind;
use std::sync::Arc;

use kvorum_core::{Fetch, LogEnd};
use kvorum_protocol::{Batch, BatchHeader, LogIndex, NodeId};

use super::feed::Order;
use super::inventory::Base;
use crate::disk::Disk;
use crate::snapshot::{self, SnapshotError};
use crate::wal::{Fetcher, WalError};

/// The node's data directory.
pub(super) struct Local {
    pub disk: Arc<dyn Disk>,
    node: NodeId,
    fetcher: Fetcher,
    /// The index of the newest snapshot at the last check, or 0.
    pub newest_seen: LogIndex,
    /// A snapshot that is damaged.
    pub rejected: Option<LogIndex>,
}

impl Local {
    pub fn new(disk: Arc<dyn Disk>, node: NodeId) -> Local {
        let fetcher = Fetcher::new(Arc::clone(&disk));
        Local { disk, node, fetcher, newest_seen: LogIndex(0), rejected: None }
    }

    /// Reads the committed batches after the index of `end`: about `bytes_max`, and at least one.
    /// They fit in one segment, because they end where the log time goes back.
    pub fn fetch(
        &mut self,
        end: &LogEnd,
        order: &Order,
        bytes_max: usize,
    ) -> Result<Vec<Batch>, WalError> {
        let fetch = Fetch {
            member: self.node,
            from: end.index.next(),
            end: order.last().next(),
            bytes_max,
            terms: order.terms.clone(),
        };
        let mut batches = self.fetcher.fetch(&fetch)?;
        let goes_back = |[a, b]: &[Batch; 2]| b.header().log_time < a.header().log_time;
        batches
            .truncate(batches.array_windows().position(goes_back).map_or(usize::MAX, |at| at + 1));
        Ok(batches)
    }

    /// Returns the committed batch that has the index after `end`, if the log still has it.
    pub fn next_batch(
        &mut self,
        end: &LogEnd,
        order: &Order,
    ) -> Result<Option<BatchHeader>, WalError> {
        if !(order.floor..order.last()).contains(&end.index) {
            return Ok(None);
        }
        match self.fetch(end, order, 1) {
            Err(WalError::Corrupt { .. } | WalError::Missing { .. }) => Ok(None),
            batches => Ok(batches?.first().map(|batch| *batch.header())),
        }
    }

    /// Returns the node's newest snapshot, unless it is damaged or has just been replaced.
    pub fn newest_snapshot(&mut self) -> Result<Option<Base>, SnapshotError> {
        let newest = snapshot::list(&*self.disk).and_then(|snapshots| {
            let newest = snapshots.into_iter().next();
            self.newest_seen = newest.as_ref().map_or(LogIndex(0), |newest| newest.index);
            let newest = newest.filter(|newest| Some(newest.index) != self.rejected);
            newest.map(|newest| Base::open(&*self.disk, newest)).transpose()
        });
        match newest {
            Err(SnapshotError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
                Ok(None)
            }
            Err(error @ SnapshotError::Io { .. }) => Err(error),
            newest => Ok(newest.unwrap_or(None)),
        }
    }
}
