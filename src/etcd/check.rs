//! Validates requests, as far as that is possible without the state.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::limits::{Limits, TXN_DEPTH_MAX};
use crate::messages::{
    Operation, PutRequest, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
};
use crate::{Error, KeyRange};

pub(crate) fn require(condition: bool, otherwise: Error) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(otherwise) }
}

pub(crate) fn key(key: &[u8]) -> Result<(), Error> {
    require(!key.is_empty(), Error::EmptyKey)
}

pub(crate) fn range(request: &RangeRequest) -> Result<(), Error> {
    key(&request.key)?;
    let is_known =
        SortOrder::is_valid(request.sort_order) && SortTarget::is_valid(request.sort_target);
    require(is_known, Error::InvalidSortOption)
}

pub(crate) fn put(request: &PutRequest) -> Result<(), Error> {
    key(&request.key)?;
    require(!request.ignore_value || request.value.is_empty(), Error::ValueProvided)?;
    require(!request.ignore_lease || request.lease == 0, Error::LeaseProvided)
}

/// Checks a transaction. No path through it may put a key twice, or both put and delete it.
pub(crate) fn txn(request: &TxnRequest, limits: Limits) -> Result<(), Error> {
    operations(request, limits.txn_ops, 1, &mut limits.txn_total_ops())?;
    Writes::of_txn(request).map(drop)
}

fn operations(
    request: &TxnRequest,
    ops_max: usize,
    depth: usize,
    total_left: &mut usize,
) -> Result<(), Error> {
    let TxnRequest { compare, success, failure } = request;
    let ops = compare.len().max(success.len()).max(failure.len());
    let total = compare.len() + success.len() + failure.len();
    require(ops <= ops_max && depth <= TXN_DEPTH_MAX && total <= *total_left, Error::TooManyOps)?;
    *total_left -= total;
    compare.iter().try_for_each(|compare| key(&compare.key))?;
    success.iter().chain(failure).try_for_each(|op| match &op.request {
        Some(Operation::Range(request)) => range(request),
        Some(Operation::Put(request)) => put(request),
        Some(Operation::DeleteRange(request)) => key(&request.key),
        Some(Operation::Txn(request)) => operations(request, ops_max - ops, depth + 1, total_left),
        None => Err(Error::KeyNotFound),
    })
}

/// The keys that a part of a transaction may write.
#[derive(Default)]
struct Writes<'a> {
    puts: Vec<&'a [u8]>,
    deletions: Vec<KeyRange<'a>>,
}

impl<'a> Writes<'a> {
    /// Only one branch is executed, so the two may write the same key.
    fn of_txn(request: &'a TxnRequest) -> Result<Writes<'a>, Error> {
        let mut writes = Writes::of_branch(&request.success)?;
        let other = Writes::of_branch(&request.failure)?;
        writes.puts.extend(other.puts);
        writes.deletions.extend(other.deletions);
        Ok(writes)
    }

    fn of_operation(op: &'a RequestOp) -> Result<Writes<'a>, Error> {
        let mut writes = Writes::default();
        match &op.request {
            Some(Operation::Put(put)) => writes.puts.push(&put.key),
            Some(Operation::DeleteRange(delete)) => {
                writes.deletions.push(KeyRange::new(&delete.key, &delete.range_end));
            }
            Some(Operation::Txn(nested)) => return Writes::of_txn(nested),
            Some(Operation::Range(_)) | None => {}
        }
        Ok(writes)
    }

    fn of_branch(ops: &'a [RequestOp]) -> Result<Writes<'a>, Error> {
        if let [op] = ops {
            return Writes::of_operation(op);
        }
        // Each write is noted with the position of its operation.
        let (mut puts, mut deletions) = (BTreeMap::new(), Vec::new());
        for (at, op) in ops.iter().enumerate() {
            let writes = Writes::of_operation(op)?;
            for key in writes.puts {
                require(*puts.entry(key).or_insert(at) == at, Error::DuplicateKey)?;
            }
            deletions.extend(writes.deletions.into_iter().map(|range| (range, at)));
        }
        for (range, at) in deletions.iter().filter(|(range, _)| !range.is_empty()) {
            let mut covered = puts.range::<[u8], _>((Bound::Included(range.start), range.end));
            require(covered.all(|(_, put_at)| put_at == at), Error::DuplicateKey)?;
        }
        let deletions = deletions.into_iter().map(|(range, _)| range).collect();
        Ok(Writes { puts: puts.into_keys().collect(), deletions })
    }
}

impl TxnRequest {
    /// Whether no branch writes, so that the transaction needs no log entry.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.only_reads(&|_| true)
    }

    /// Whether all operations are serializable reads.
    #[must_use]
    pub fn is_serializable(&self) -> bool {
        // Comparisons alone have no such flag, and are read linearizably.
        self.success.len() + self.failure.len() > 0 && self.only_reads(&|range| range.serializable)
    }

    fn only_reads(&self, accepts: &dyn Fn(&RangeRequest) -> bool) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match &op.request {
            Some(Operation::Range(range)) => accepts(range),
            Some(Operation::Txn(nested)) => nested.only_reads(accepts),
            Some(Operation::Put(_) | Operation::DeleteRange(_)) | None => false,
        })
    }
}
