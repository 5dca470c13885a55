//! The writes and the transactions of the KV service.

use std::collections::BTreeSet;

use kvorum_commands::acl::EtcdUse::{Read, Write as Change};
use kvorum_etcd::Write;
use kvorum_etcd::messages::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, ImportRequest,
    ImportResponse, LimitsResponse, Operation, PutRequest, PutResponse, TxnRequest, TxnResponse,
};

use super::lease::denied_key;
use crate::frontends::etcd::methods::Method;
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{Advanced, Context, Response, task, view, write_and_respond};
use crate::service::EtcdNeed;

/// Appends the permissions for changing a range, and for reading it if the caller gets `prev_kv`.
fn add_write<'a>(key: &'a [u8], range_end: &'a [u8], prev_kv: bool, needs: &mut Vec<EtcdNeed<'a>>) {
    needs.push(EtcdNeed::Range(Change, key, range_end));
    needs.extend(prev_kv.then_some(EtcdNeed::Range(Read, key, range_end)));
}

/// Appends the permissions for the comparisons and for both branches.
fn add_txn<'a>(txn: &'a TxnRequest, needs: &mut Vec<EtcdNeed<'a>>) {
    needs.extend(txn.compare.iter().map(|it| EtcdNeed::Range(Read, &it.key, &it.range_end)));
    for operation in txn.success.iter().chain(&txn.failure).flat_map(|it| &it.request) {
        match operation {
            Operation::Range(it) => needs.push(EtcdNeed::Range(Read, &it.key, &it.range_end)),
            Operation::Put(it) => add_write(&it.key, &[], it.prev_kv, needs),
            Operation::DeleteRange(it) => add_write(&it.key, &it.range_end, it.prev_kv, needs),
            Operation::Txn(nested) => add_txn(nested, needs),
        }
    }
}

/// Adds the leases to which either branch attaches keys.
fn add_leases(txn: &TxnRequest, leases: &mut BTreeSet<i64>) {
    for operation in txn.success.iter().chain(&txn.failure).flat_map(|it| &it.request) {
        match operation {
            Operation::Put(it) if it.lease != 0 => _ = leases.insert(it.lease),
            Operation::Txn(nested) => add_leases(nested, leases),
            _ => {}
        }
    }
}

/// Returns the permissions that a write needs, and the leases whose keys it must be able to change.
fn needs_of(write: &Write) -> (Vec<EtcdNeed<'_>>, BTreeSet<i64>) {
    let (mut needs, mut leases) = (Vec::new(), BTreeSet::new());
    match write {
        Write::Put(put) => {
            add_write(&put.key, &[], put.prev_kv, &mut needs);
            leases.extend((put.lease != 0).then_some(put.lease));
        }
        Write::DeleteRange(it) => add_write(&it.key, &it.range_end, it.prev_kv, &mut needs),
        Write::Txn(txn) | Write::Enter(txn) => {
            add_txn(txn, &mut needs);
            add_leases(txn, &mut leases);
        }
        Write::Grant(_) | Write::Renew(_) => needs.push(EtcdNeed::Any(Change)),
        Write::Revoke(lease) => {
            needs.push(EtcdNeed::Any(Change));
            leases.insert(lease.id);
        }
        Write::Compact(_) | Write::Import(_) | Write::Purge(_) | Write::Withdraw(_) => {
            needs.push(EtcdNeed::All(Change))
        }
    }
    (needs, leases)
}

/// Starts `write` if the caller may make it, and may change all keys of its leases. A key of
/// another user would keep the owner of a lease from revoking it.
fn authorize_and_write<R: Response>(context: &mut Context<'_, '_>, write: Write) -> Advanced {
    let (needs, leases) = needs_of(&write);
    context.authorize(&needs)?;
    if leases.is_empty() || context.caller.access()?.permits_etcd(EtcdNeed::All(Change)) {
        return write_and_respond::<R>(context, write);
    }
    let mut write = Some(write);
    context.after_barrier(task(move |context| {
        for lease in &leases {
            if let Some(key) = denied_key(context, *lease, Change)? {
                context.authorize(&[EtcdNeed::Range(Change, &key, &[])])?;
            }
        }
        write_and_respond::<R>(context, write.take().expect("the task runs once"))
    }))
}

/// Checks all permissions of a write again, after the users have changed.
pub fn check_write(context: &mut Context<'_, '_>, write: &Write) -> Result<(), Status> {
    let (needs, leases) = needs_of(write);
    context.check(needs)?;
    if matches!(context.method, Some(Method::Lock | Method::Campaign | Method::Proclaim)) {
        // These do not check the other keys of their lease when they begin.
        return Ok(());
    }
    for lease in leases {
        if let Some(key) = denied_key(context, lease, Change)? {
            context.check([EtcdNeed::Range(Change, &key, &[])])?;
        }
    }
    Ok(())
}

pub fn put(context: &mut Context<'_, '_>, request: PutRequest) -> Advanced {
    authorize_and_write::<PutResponse>(context, Write::Put(request))
}

pub fn delete_range(context: &mut Context<'_, '_>, request: DeleteRangeRequest) -> Advanced {
    authorize_and_write::<DeleteRangeResponse>(context, Write::DeleteRange(request))
}

pub fn txn(context: &mut Context<'_, '_>, request: TxnRequest) -> Advanced {
    if !request.is_read_only() {
        return authorize_and_write::<TxnResponse>(context, Write::Txn(request));
    }
    *context.is_read = true;
    let mut needs = Vec::new();
    add_txn(&request, &mut needs);
    context.authorize(&needs)?;
    let is_serializable = request.is_serializable();
    let read = task(move |context| {
        if context.caller.has_changed() {
            let mut needs = Vec::new();
            add_txn(&request, &mut needs);
            context.check(needs)?;
        }
        context.respond(view(context.host).txn(&request, context.shared.limits)?)
    });
    context.read(is_serializable, read)
}

/// Authorizes a call that affects all keys.
pub fn authorize_all(context: &mut Context<'_, '_>) -> Result<(), Status> {
    context.authorize(&[EtcdNeed::All(Change)])
}

pub fn compact(context: &mut Context<'_, '_>, request: CompactionRequest) -> Advanced {
    authorize_all(context)?;
    write_and_respond::<CompactionResponse>(context, Write::Compact(request))
}

/// Loads a batch of `kvorum import`. The call is authorized before its request is decoded.
pub fn import(context: &mut Context<'_, '_>, request: ImportRequest) -> Advanced {
    write_and_respond::<ImportResponse>(context, Write::Import(request))
}

/// Reports the limits that an import must respect.
pub fn limits(context: &mut Context<'_, '_>) -> Advanced {
    let limits = context.shared.limits;
    context.respond(LimitsResponse {
        header: None,
        request_bytes_max: limits.request_bytes as u64,
        import_bytes_max: limits.message_bytes() as u64,
    })
}
