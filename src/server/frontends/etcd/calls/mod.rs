//! Begins the task of each method. A call is authenticated, receives its request, is authorized,
//! and then reads or writes.

mod auth;
mod cluster;
mod concurrency;
mod health;
mod kv;
mod lease;
mod login;
mod maintenance;
mod range;

use bytes::Bytes;
use http::StatusCode;
use kvorum_etcd::Code;
use kvorum_protocol::shards::ROOT;

use super::limits::REQUEST_TIMEOUT;
use super::methods::Method;
use super::metrics;
use super::status::Status;
use super::task::{Advanced, Context, Shared, Step, Task, task};
use super::watch::WatchStream;
use super::wire::{Channel, Encoding, Route, TEXT};
use crate::service::Host;

pub use kv::check_write;
pub use maintenance::VERSION;

/// Returns the task for a request, or answers the request at once.
pub fn begin(
    route: Route,
    channel: &mut Channel,
    host: &Host<'_>,
    shared: &Shared,
) -> Option<Box<dyn Task>> {
    match route {
        Route::Call(method) => return Some(task(move |context| authenticate(context, method))),
        Route::Probe(probe) => return health::check(channel, host, probe),
        Route::Metrics => {
            let page = metrics::print(host, shared);
            channel.respond(StatusCode::OK, metrics::CONTENT_TYPE, page.into());
        }
        Route::Version => health::version(channel),
        Route::Unimplemented(status) => channel.finish(&Err(status)),
        Route::Refused(status, text) => channel.respond(status, TEXT, text.into()),
    }
    None
}

fn authenticate(context: &mut Context<'_, '_>, method: Method) -> Advanced {
    let is_probe = matches!(method, Method::HealthCheck | Method::HealthWatch);
    if !is_probe && context.host.node().store().slots.record().is_some_and(|it| it.map.own != ROOT)
    {
        return Err(Status::NOT_ROOT);
    }
    // The credentials may be those of a user that this node does not have yet.
    if context.caller.has_unknown_user() && !method.is_public() {
        return context.after_barrier(task(move |context| open(context, method)));
    }
    with_fresh_users(context, move |context| open(context, method))
}

fn open(context: &mut Context<'_, '_>, method: Method) -> Advanced {
    // etcd refuses each watch of an unauthenticated stream, and its clients rely on that.
    if !method.is_public() && method != Method::Watch && context.caller.access().is_err() {
        context.authorize(&[])?;
    }
    match method {
        Method::Watch => return Ok(Step::Continue(Box::new(WatchStream::new(context.id)))),
        Method::LeaseKeepAlive => return lease::keep_alive(context),
        Method::Import => kv::authorize_all(context)?,
        _ => {}
    }
    let deadline = context.host.now().after(REQUEST_TIMEOUT);
    Ok(Step::Continue(task(move |context| {
        let request = match context.channel.receive(context.request_bytes_max())? {
            Some(request) => request,
            None if context.channel.has_ended() => match context.channel.encoding {
                Encoding::Json => Bytes::new(),
                Encoding::Grpc => return Err(Status::fixed(Code::Internal, "grpc: no request")),
            },
            None if context.host.now() >= deadline => {
                let message = "kvorum: the request has not arrived within 60 seconds";
                return Err(Status::fixed(Code::DeadlineExceeded, message));
            }
            None => {
                context.timer = deadline;
                return Ok(Step::Wait);
            }
        };
        context.channel.hold(request.len());
        with_fresh_users(context, move |context| execute(context, method, request.clone()))
    })))
}

/// Runs a step of a call, and repeats it after a barrier if it is denied.
fn with_fresh_users(
    context: &mut Context<'_, '_>,
    step: impl Fn(&mut Context<'_, '_>) -> Advanced + 'static,
) -> Advanced {
    if let Some(advanced) = context.try_before_barrier(&step) {
        return advanced;
    }
    context.after_barrier(task(move |context| {
        context.unlogged.clear();
        step(context)
    }))
}

fn execute(context: &mut Context<'_, '_>, method: Method, request: Bytes) -> Advanced {
    let (encoding, limits) = (context.channel.encoding, context.shared.limits);
    match method {
        Method::Range => range::range(context, encoding.decode(request, limits)?),
        Method::Put => kv::put(context, encoding.decode(request, limits)?),
        Method::DeleteRange => kv::delete_range(context, encoding.decode(request, limits)?),
        Method::Txn => {
            encoding.check_txn(&request, limits)?;
            kv::txn(context, encoding.decode(request, limits)?)
        }
        Method::Compact => kv::compact(context, encoding.decode(request, limits)?),
        Method::Import => kv::import(context, encoding.decode(request, limits)?),
        Method::LeaseGrant => lease::grant(context, encoding.decode(request, limits)?),
        Method::LeaseRevoke => lease::revoke(context, encoding.decode(request, limits)?),
        Method::LeaseTimeToLive => lease::time_to_live(context, encoding.decode(request, limits)?),
        Method::LeaseLeases => lease::leases(context),
        Method::Lock => concurrency::lock(context, encoding.decode(request, limits)?),
        Method::Unlock => concurrency::unlock(context, encoding.decode(request, limits)?),
        Method::Campaign => concurrency::campaign(context, encoding.decode(request, limits)?),
        Method::Proclaim => concurrency::proclaim(context, encoding.decode(request, limits)?),
        Method::Leader => concurrency::leader(context, encoding.decode(request, limits)?),
        Method::Observe => concurrency::observe(context, encoding.decode(request, limits)?),
        Method::Resign => concurrency::resign(context, encoding.decode(request, limits)?),
        Method::MemberList => cluster::member_list(context, &encoding.decode(request, limits)?),
        Method::Status => maintenance::status(context),
        Method::Alarm => maintenance::alarm(context, &encoding.decode(request, limits)?),
        Method::Defragment => maintenance::defragment(context),
        Method::Authenticate => login::authenticate(context, encoding.decode(request, limits)?),
        Method::Limits => kv::limits(context),
        Method::MemberRemove => cluster::remove(context, &encoding.decode(request, limits)?),
        Method::MemberPromote => cluster::promote(context, &encoding.decode(request, limits)?),
        Method::MoveLeader => cluster::move_leader(context, &encoding.decode(request, limits)?),
        Method::Snapshot => maintenance::snapshot(context),
        Method::HashKv => maintenance::hash(context, encoding.decode(request, limits)?),
        Method::HealthCheck => health::grpc(context, &encoding.decode(request, limits)?, false),
        Method::HealthWatch => health::grpc(context, &encoding.decode(request, limits)?, true),
        Method::AuthEnable => auth::enable(context),
        Method::AuthDisable => auth::disable(context),
        Method::AuthStatus => auth::status(context),
        Method::UserAdd => auth::add_user(context, encoding.decode(request, limits)?),
        Method::UserGet => auth::get_user(context, encoding.decode(request, limits)?),
        Method::UserList => auth::list_users(context),
        Method::UserDelete => auth::delete_user(context, encoding.decode(request, limits)?),
        Method::UserChangePassword => {
            auth::change_password(context, encoding.decode(request, limits)?)
        }
        Method::UserGrantRole => auth::grant_role(context, encoding.decode(request, limits)?),
        Method::UserRevokeRole => auth::revoke_role(context, encoding.decode(request, limits)?),
        Method::RoleAdd => auth::add_role(context, encoding.decode(request, limits)?),
        Method::RoleGet => auth::get_role(context, encoding.decode(request, limits)?),
        Method::RoleList => auth::list_roles(context),
        Method::RoleDelete => auth::delete_role(context, encoding.decode(request, limits)?),
        Method::RoleGrantPermission => {
            auth::grant_permission(context, encoding.decode(request, limits)?)
        }
        Method::RoleRevokePermission => {
            auth::revoke_permission(context, encoding.decode(request, limits)?)
        }
        Method::Watch | Method::LeaseKeepAlive => unreachable!("the request is a stream"),
    }
}
