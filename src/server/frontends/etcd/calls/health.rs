//! `/version` and the health checks, which need no credentials.

use bytes::Bytes;
use http::StatusCode;
use kvorum_etcd::Code;
use kvorum_etcd::messages::{HealthCheckRequest, HealthCheckResponse};

use super::VERSION;
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{Advanced, Context, Step, Task, task};
use crate::frontends::etcd::wire::{Channel, JSON, Probe, TEXT};
use crate::service::Host;

const NO_READ: &str = "a linearizable read is not possible";

/// The numbers of gRPC's `ServingStatus`.
const SERVING: u32 = 1;
const SERVICE_UNKNOWN: u32 = 3;

/// Returns the reason why a probe fails, apart from its read.
fn fault(host: &Host<'_>, probe: Probe) -> Option<&'static str> {
    let node = host.node();
    match node.etcd() {
        _ if probe.needs_space && host.full_members().next().is_some() => Some("ALARM NOSPACE"),
        _ if !probe.reads => None,
        Some(view) if view.require_complete().is_err() => Some("an import is unfinished"),
        Some(_) if node.leader().is_some() => None,
        _ => Some(NO_READ),
    }
}

fn respond(channel: &mut Channel, probe: Probe, fault: Option<&str>) {
    let status = if fault.is_some() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    let (is_healthy, reason) = (fault.is_none(), fault.unwrap_or_default());
    let (content_type, body) = match probe.is_json {
        true => (JSON, format!(r#"{{"health":"{is_healthy}","reason":"{reason}"}}"#)),
        false if !is_healthy => (TEXT, format!("[-]linearizable_read failed: {reason}\n")),
        false if probe.is_verbose => {
            let read = if probe.reads { "[+]linearizable_read ok\n" } else { "" };
            (TEXT, format!("[+]serializable_read ok\n{read}ok\n"))
        }
        false => (TEXT, "ok\n".to_owned()),
    };
    channel.respond(status, content_type, body.into());
}

/// Answers a probe, or returns the task that tries a linearizable read for it.
pub fn check(channel: &mut Channel, host: &Host<'_>, probe: Probe) -> Option<Box<dyn Task>> {
    let known = fault(host, probe);
    if known.is_some() || !probe.reads {
        respond(channel, probe, known);
        return None;
    }
    let mut is_reading = false;
    Some(task(move |context| {
        if !std::mem::replace(&mut is_reading, true) {
            context.shared.queue.barrier(context.id);
        }
        let Some(result) = context.take_reply().transpose() else { return Ok(Step::Wait) };
        let fault = if result.is_ok() { fault(context.host, probe) } else { Some(NO_READ) };
        respond(context.channel, probe, fault);
        Ok(Step::Responded)
    }))
}

/// Answers gRPC's health service. As in etcd, it reports that the process serves, so it suits a
/// liveness probe.
pub fn grpc(
    context: &mut Context<'_, '_>,
    request: &HealthCheckRequest,
    watches: bool,
) -> Advanced {
    let status = match request.service.is_empty() {
        true => SERVING,
        false if watches => SERVICE_UNKNOWN,
        false => return Err(Status::fixed(Code::NotFound, "unknown service")),
    };
    context.channel.send(&HealthCheckResponse { status });
    Ok(if watches { Step::Continue(task(|_| Ok(Step::Wait))) } else { Step::Done })
}

pub fn version(channel: &mut Channel) {
    let body = format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"{VERSION}"}}"#);
    channel.respond(StatusCode::OK, JSON, Bytes::from(body));
}
