//! `/version` and the health checks, which need no credentials.

use bytes::Bytes;
use http::StatusCode;

use super::cluster::VERSION;
use super::has_old_members;
use crate::server::frontends::etcd::task::{Step, Task, task};
use crate::server::frontends::etcd::wire::{Channel, JSON, TEXT};
use crate::server::request::Turn;

/// The content type of a health check, and its bodies for a healthy and an unhealthy node.
#[derive(Clone, Copy)]
pub struct Format(&'static str, &'static str, &'static str);

pub const HEALTH: Format = Format(
    JSON,
    r#"{"health":"true","reason":""}"#,
    r#"{"health":"false","reason":"a linearizable read is not possible"}"#,
);

pub const READY: Format = Format(TEXT, "ok\n", "a linearizable read is not possible\n");

impl Format {
    fn respond(self, channel: &mut Channel, is_healthy: bool) {
        let Format(content_type, healthy, unhealthy) = self;
        match is_healthy {
            true => channel.respond(StatusCode::OK, content_type, healthy.into()),
            false => {
                channel.respond(StatusCode::SERVICE_UNAVAILABLE, content_type, unhealthy.into())
            }
        }
    }
}

/// Returns the task that tries a linearizable read, unless that is certain to fail.
pub fn check(channel: &mut Channel, turn: &Turn<'_>, format: Format) -> Option<Box<dyn Task>> {
    if turn.node.leader().is_none() || turn.node.etcd().is_none() || has_old_members(turn.node) {
        format.respond(channel, false);
        return None;
    }
    let mut is_reading = false;
    Some(task(move |context| {
        if !std::mem::replace(&mut is_reading, true) {
            context.shared.queue.barrier(context.id);
        }
        let Some(result) = context.take_reply().transpose() else { return Ok(Step::Wait) };
        format.respond(context.channel, result.is_ok());
        Ok(Step::Responded)
    }))
}

pub fn live(channel: &mut Channel) {
    READY.respond(channel, true);
}

pub fn version(channel: &mut Channel) {
    let body = format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"{VERSION}"}}"#);
    channel.respond(StatusCode::OK, JSON, Bytes::from(body));
}
