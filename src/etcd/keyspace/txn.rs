//! Executes transactions.
//!
//! All comparisons, including nested ones, read the revision before the transaction. Its reads see
//! its earlier writes. The [`Writer`](super::Writer) reverts these writes if an operation fails.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use super::records::ChangeId;
use super::{Change, Scan, View};
use crate::check::require;
use crate::limits::{TXN_BYTES_MAX, TXN_KEYS_MAX};
use crate::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, Operand,
    Operation, OperationResponse, PutRequest, PutResponse, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use crate::{Error, KeyRange};

/// The remaining work that a request may cause. Only keys that exist count, so it is spent equally
/// on all nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub(super) keys: usize,
    pub(super) bytes: usize,
}

impl Budget {
    pub(super) fn of_txn() -> Budget {
        Budget { keys: TXN_KEYS_MAX, bytes: TXN_BYTES_MAX }
    }

    pub(super) fn spend(&mut self, keys: usize, bytes: usize) -> Result<(), Error> {
        require(keys <= self.keys && bytes <= self.bytes, Error::ResponseTooLarge)?;
        self.keys -= keys;
        self.bytes -= bytes;
        Ok(())
    }
}

/// The keyspace on which a transaction runs. By default it is read-only.
pub(super) trait Target {
    fn view(&self) -> View<'_>;

    fn put(&mut self, _: &PutRequest, _: &mut Budget) -> Result<PutResponse, Error> {
        Err(Error::Malformed)
    }

    fn delete_range(
        &mut self,
        _: &DeleteRangeRequest,
        _: &mut Budget,
    ) -> Result<DeleteRangeResponse, Error> {
        Err(Error::Malformed)
    }
}

impl Target for View<'_> {
    fn view(&self) -> View<'_> {
        *self
    }
}

/// A read-only keyspace, on which a deletion succeeds if it finds no key.
pub(super) struct Unchanged<'a>(pub(super) View<'a>);

impl Target for Unchanged<'_> {
    fn view(&self) -> View<'_> {
        self.0
    }

    fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        _: &mut Budget,
    ) -> Result<DeleteRangeResponse, Error> {
        let range = KeyRange::new(&request.key, &request.range_end);
        let found = self.0.keyspace.index.visit(range, i64::MAX, false, &mut |_, history| {
            history.current().map_or(ControlFlow::Continue(()), ControlFlow::Break)
        });
        require(found.is_continue(), Error::Malformed)?;
        Ok(DeleteRangeResponse { header: self.0.header(), ..DeleteRangeResponse::default() })
    }
}

/// Executes a valid transaction.
pub(super) fn execute(
    target: &mut dyn Target,
    request: &TxnRequest,
    budget: &mut Budget,
) -> Result<TxnResponse, Error> {
    let before = target.view().revision();
    let response = execute_level(target, before, request, budget)?;
    Ok(TxnResponse { header: target.view().header(), ..response })
}

fn execute_level(
    target: &mut dyn Target,
    before: i64,
    request: &TxnRequest,
    budget: &mut Budget,
) -> Result<TxnResponse, Error> {
    let mut succeeded = true;
    for compare in &request.compare {
        succeeded = succeeded && holds(target.view(), before, compare, budget)?;
    }
    let ops = if succeeded { &request.success } else { &request.failure };
    let mut responses = Vec::with_capacity(ops.len());
    for operation in ops.iter().filter_map(|op| op.request.as_ref()) {
        let response = match operation {
            Operation::Range(range) => {
                require(range.revision <= before, Error::FutureRevision)?;
                OperationResponse::Range(Scan::within(target.view(), range, budget)?)
            }
            Operation::Put(put) => OperationResponse::Put(target.put(put, budget)?),
            Operation::DeleteRange(delete) => {
                OperationResponse::DeleteRange(target.delete_range(delete, budget)?)
            }
            Operation::Txn(nested) => {
                OperationResponse::Txn(execute_level(target, before, nested, budget)?)
            }
        };
        responses.push(ResponseOp { response: Some(response) });
    }
    // etcd leaves the header of a nested transaction empty.
    Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
}

/// Whether a comparison holds for every key of its range at a revision.
fn holds(
    view: View<'_>,
    revision: i64,
    compare: &Compare,
    budget: &mut Budget,
) -> Result<bool, Error> {
    let (range, mut keys) = (KeyRange::new(&compare.key, &compare.range_end), 0);
    let flow = view.keyspace.index.visit(range, revision, false, &mut |_, history| {
        let Some(id) = history.at(revision) else { return ControlFlow::Continue(()) };
        keys += 1;
        match keys <= budget.keys && holds_for(compare, &Change::read(view.storage, id)) {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    });
    budget.spend(keys, 0)?;
    if keys > 0 {
        return Ok(flow.is_continue());
    }
    // An absent key has no value, and all its numbers are 0.
    let absent = Change::deletion(ChangeId { revision: 0, position: 0 }, 0, &compare.key);
    Ok(compare.target != CompareTarget::Value as i32 && holds_for(compare, &absent))
}

/// Compares one key. As in etcd, an unknown target is equal, and an unknown operator holds.
fn holds_for(compare: &Compare, key: &Change<'_>) -> bool {
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    let ordering = match (CompareTarget::try_from(compare.target), &compare.operand) {
        (Ok(Version), Some(Operand::Version(other))) => key.version.cmp(other),
        (Ok(Version), _) => key.version.cmp(&0),
        (Ok(Create), Some(Operand::CreateRevision(other))) => key.create_revision.cmp(other),
        (Ok(Create), _) => key.create_revision.cmp(&0),
        (Ok(Mod), Some(Operand::ModRevision(other))) => key.id.revision.cmp(other),
        (Ok(Mod), _) => key.id.revision.cmp(&0),
        (Ok(Value), Some(Operand::Value(other))) => key.value.cmp(other),
        (Ok(Value), _) => key.value.len().cmp(&0),
        (Ok(Lease), Some(Operand::Lease(other))) => key.lease.cmp(other),
        (Ok(Lease), _) => key.lease.cmp(&0),
        (Err(_), _) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}
