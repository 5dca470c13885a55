//! The Lease service. A lease has no owner, as in etcd: the permissions of its keys protect it.

use kvorum_commands::acl::EtcdUse;
use kvorum_etcd::Write;
use kvorum_etcd::limits::RENEWALS_MAX;
use kvorum_etcd::messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest,
};

use crate::frontends::etcd::queue::Reply;
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{Advanced, Context, Step, task, view, write_and_respond};
use crate::service::EtcdNeed;

const WRITER: EtcdNeed<'_> = EtcdNeed::Any(EtcdUse::Write);
const READER: EtcdNeed<'_> = EtcdNeed::Any(EtcdUse::Read);

pub fn grant(context: &mut Context<'_, '_>, request: LeaseGrantRequest) -> Advanced {
    context.authorize(&[WRITER])?;
    write_and_respond::<LeaseGrantResponse>(context, Write::Grant(request))
}

pub fn revoke(context: &mut Context<'_, '_>, request: LeaseRevokeRequest) -> Advanced {
    let writes_all = context.caller.access()?.permits_etcd(EtcdNeed::All(EtcdUse::Write));
    let revoke = task(move |context| {
        let denied = denied_key(context, request.id, EtcdUse::Write)?;
        let denied = denied.as_ref().map(|key| EtcdNeed::Range(EtcdUse::Write, key, &[]));
        context.authorize(&[denied.unwrap_or(WRITER)])?;
        write_and_respond::<LeaseRevokeResponse>(context, Write::Revoke(request.clone()))
    });
    // Any other user needs the current keys of the lease.
    context.read(writes_all, revoke)
}

/// Returns a key of a lease that the caller may not use.
pub(super) fn denied_key(
    context: &Context<'_, '_>,
    lease: i64,
    usage: EtcdUse,
) -> Result<Option<Vec<u8>>, Status> {
    let access = context.caller.access()?;
    if access.permits_etcd(EtcdNeed::All(usage)) {
        return Ok(None);
    }
    let view = view(context.host);
    let mut keys = view.lease_keys(lease);
    Ok(keys.find(|key| !access.permits_etcd(EtcdNeed::Range(usage, key, &[]))).map(<[u8]>::to_vec))
}

pub fn time_to_live(context: &mut Context<'_, '_>, request: LeaseTimeToLiveRequest) -> Advanced {
    context.authorize(&[READER])?;
    context.after_barrier(task(move |context| {
        context.check_again([READER])?;
        if request.keys
            && let Some(key) = denied_key(context, request.id, EtcdUse::Read)?
        {
            context.authorize(&[EtcdNeed::Range(EtcdUse::Read, &key, &[])])?;
        }
        context.respond(view(context.host).time_to_live(&request))
    }))
}

pub fn leases(context: &mut Context<'_, '_>) -> Advanced {
    context.authorize(&[READER])?;
    context.after_barrier(task(|context| {
        context.check_again([READER])?;
        context.respond(view(context.host).leases())
    }))
}

/// Renews leases in batches. A stream has one batch in the core, so its responses stay in order.
pub fn keep_alive(context: &mut Context<'_, '_>) -> Advanced {
    context.authorize(&[WRITER])?;
    let mut is_renewing = false;
    Ok(Step::Continue(task(move |context| {
        if context.has_new_permissions {
            context.check([WRITER])?;
        }
        if let Some(Reply::Renewed(responses)) = context.take_reply()? {
            responses.into_iter().for_each(|response| context.send(response));
            is_renewing = false;
        }
        if is_renewing || context.channel.is_full() {
            return Ok(Step::Wait);
        }
        let mut leases = Vec::new();
        while leases.len() < RENEWALS_MAX
            && let Some(request) = context.receive()?
        {
            leases.push(request);
        }
        if leases.is_empty() {
            return Ok(if context.channel.has_ended() { Step::Done } else { Step::Wait });
        }
        context.shared.queue.renew(context.id, context.caller.share()?, leases);
        is_renewing = true;
        Ok(Step::Wait)
    })))
}
