//! Begins the task of each method. A call is authenticated, receives its request, is authorized,
//! and then reads or writes.

mod cluster;
mod concurrency;
mod health;
mod kv;
mod lease;
mod login;
mod range;

use bytes::Bytes;
use kvorum_etcd::Code;
use kvorum_protocol::cluster_version::ETCD;
use kvorum_protocol::shards::ROOT;

use super::limits::REQUEST_TIMEOUT;
use super::methods::Method;
use super::status::Status;
use super::task::{Advanced, Context, Step, Task, task};
use super::watch::WatchStream;
use super::wire::{Channel, Encoding, Route, TEXT};
use crate::core::Node;
use crate::server::request::Turn;

pub use kv::check_write;

/// Returns the task for a request, or answers the request at once.
pub fn begin(route: Route, channel: &mut Channel, turn: &Turn<'_>) -> Option<Box<dyn Task>> {
    match route {
        Route::Call(method) => return Some(task(move |context| authenticate(context, method))),
        Route::Health => return health::check(channel, turn, health::HEALTH),
        Route::Ready => return health::check(channel, turn, health::READY),
        Route::Live => health::live(channel),
        Route::Version => health::version(channel),
        Route::Unimplemented(status) => channel.finish(&Err(status)),
        Route::Refused(status, text) => channel.respond(status, TEXT, text.into()),
    }
    None
}

/// Whether a member is known to run a release without the etcd keyspace.
fn has_old_members(node: &Node) -> bool {
    node.state().metadata.version < ETCD
        && node.oldest_members(ETCD).any(|(_, known)| known.is_some())
}

fn authenticate(context: &mut Context<'_, '_>, method: Method) -> Advanced {
    if !matches!(method, Method::MemberList | Method::Status) && has_old_members(context.turn.node)
    {
        return Err(Status::OLD_MEMBERS);
    }
    if context.turn.node.store().record().is_some_and(|record| record.map.own != ROOT) {
        return Err(Status::NOT_ROOT);
    }
    // Another member may have issued the token to a user that this node does not have yet.
    if context.caller.has_invalid_token() && !method.is_public() {
        return context.after_barrier(task(move |context| open(context, method)));
    }
    open(context, method)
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
    let deadline = context.turn.now.monotonic.after(REQUEST_TIMEOUT);
    Ok(Step::Continue(task(move |context| {
        let request = match context.channel.receive(context.request_bytes_max())? {
            Some(request) => request,
            None if context.channel.has_ended() => match context.channel.encoding {
                Encoding::Json => Bytes::new(),
                Encoding::Grpc => return Err(Status::fixed(Code::Internal, "grpc: no request")),
            },
            None if context.turn.now.monotonic >= deadline => {
                let message = "kvorum: the request has not arrived within 60 seconds";
                return Err(Status::fixed(Code::DeadlineExceeded, message));
            }
            None => {
                context.timer = deadline;
                return Ok(Step::Wait);
            }
        };
        context.channel.hold(request.len());
        execute(context, method, request)
    })))
}

fn execute(context: &mut Context<'_, '_>, method: Method, request: Bytes) -> Advanced {
    let encoding = context.channel.encoding;
    match method {
        Method::Range => range::range(context, encoding.decode(request)?),
        Method::Put => kv::put(context, encoding.decode(request)?),
        Method::DeleteRange => kv::delete_range(context, encoding.decode(request)?),
        Method::Txn => {
            encoding.check_txn(&request)?;
            kv::txn(context, encoding.decode(request)?)
        }
        Method::Compact => kv::compact(context, encoding.decode(request)?),
        Method::Import => kv::import(encoding.decode(request)?),
        Method::LeaseGrant => lease::grant(context, encoding.decode(request)?),
        Method::LeaseRevoke => lease::revoke(context, encoding.decode(request)?),
        Method::LeaseTimeToLive => lease::time_to_live(context, encoding.decode(request)?),
        Method::LeaseLeases => lease::leases(context),
        Method::Lock => concurrency::lock(context, encoding.decode(request)?),
        Method::Unlock => concurrency::unlock(context, encoding.decode(request)?),
        Method::Campaign => concurrency::campaign(context, encoding.decode(request)?),
        Method::Proclaim => concurrency::proclaim(context, encoding.decode(request)?),
        Method::Leader => concurrency::leader(context, encoding.decode(request)?),
        Method::Observe => concurrency::observe(context, encoding.decode(request)?),
        Method::Resign => concurrency::resign(context, encoding.decode(request)?),
        Method::MemberList => cluster::member_list(context, &encoding.decode(request)?),
        Method::Status => cluster::status(context),
        Method::Alarm => cluster::alarm(context, &encoding.decode(request)?),
        Method::Defragment => cluster::defragment(context),
        Method::Authenticate => login::authenticate(context, encoding.decode(request)?),
        Method::Watch | Method::LeaseKeepAlive => unreachable!("the request is a stream"),
    }
}
