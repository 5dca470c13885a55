//! Range, in slices at a fixed revision.
//!
//! A gRPC message begins with its length, so the whole range is read before anything is sent. A
//! response that is too long to keep is only measured, and read again as fast as the client reads.

use std::collections::VecDeque;

use bytes::Bytes;
use kvorum_commands::acl::EtcdUse;
use kvorum_etcd::Scan;
use kvorum_etcd::messages::{KeyValue, RangeRequest, RangeResponse};

use crate::server::auth::EtcdNeed;
use crate::server::frontends::etcd::limits::KEPT_RESPONSE_BYTES_MAX;
use crate::server::frontends::etcd::task::{Advanced, Context, Step, Task, header, task, view};
use crate::server::frontends::etcd::wire::{Encoding, List};

const KVS: List = List { tag: 2, name: "kvs" };

pub fn range(context: &mut Context<'_, '_>, request: RangeRequest) -> Advanced {
    context.authorize(&[EtcdNeed::Range(EtcdUse::Read, &request.key, &request.range_end)])?;
    let is_serializable = request.serializable;
    let measuring = Measuring { request, scan: None, parts: Some(VecDeque::new()), bytes: 0 };
    context.read(is_serializable, Box::new(measuring))
}

fn encode(encoding: Encoding, kvs: &[KeyValue]) -> Bytes {
    let bytes = kvs.iter().map(|kv| kv.key.len() + kv.value.len() + 48).sum();
    let mut part = Vec::with_capacity(bytes);
    kvs.iter().for_each(|kv| KVS.encode(encoding, kv, &mut part));
    part.into()
}

/// The first pass over a range.
struct Measuring {
    /// It has the revision of the scan once that has begun.
    request: RangeRequest,
    scan: Option<Scan>,
    /// The encoded keys; `None` once they are too many.
    parts: Option<VecDeque<Bytes>>,
    bytes: usize,
}

impl Task for Measuring {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        let RangeRequest { key, range_end, .. } = &self.request;
        context.check_again([EtcdNeed::Range(EtcdUse::Read, key, range_end)])?;
        let view = view(context.turn);
        let scan = match &mut self.scan {
            Some(scan) => scan,
            None => {
                let scan = Scan::new(view, self.request.clone())?;
                if self.request.revision <= 0 {
                    self.request.revision = view.revision();
                }
                self.scan.insert(scan)
            }
        };
        let mut response = scan.next(view)?;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        response.header = header(context.turn, revision);
        if scan.is_done() && self.bytes == 0 {
            context.channel.send(&response);
            return Ok(Step::Done);
        }
        let part = encode(context.channel.encoding, &std::mem::take(&mut response.kvs));
        self.bytes += part.len();
        if let Some(parts) = &mut self.parts {
            parts.push_back(part);
            if context.channel.hold(self.bytes) > KEPT_RESPONSE_BYTES_MAX {
                self.parts = None;
                context.channel.hold(0);
            }
        }
        if !scan.is_done() {
            return Ok(Step::Yield);
        }
        let next = match self.parts.take() {
            Some(parts) => send_parts(parts),
            None => send_scan(Scan::new(view, self.request.clone())?),
        };
        context.channel.begin_list(&response, KVS, self.bytes);
        Ok(Step::Continue(next))
    }
}

fn send_parts(mut parts: VecDeque<Bytes>) -> Box<dyn Task> {
    task(move |context| {
        if context.channel.is_full() {
            return Ok(Step::Wait);
        }
        parts.pop_front().inspect(|part| context.channel.send_items(part));
        context.channel.hold(parts.iter().map(Bytes::len).sum());
        Ok(if parts.is_empty() { Step::Done } else { Step::Yield })
    })
}

/// Sends the keys of the second pass, which are those of the first.
fn send_scan(mut scan: Scan) -> Box<dyn Task> {
    task(move |context| {
        if context.channel.is_full() {
            return Ok(Step::Wait);
        }
        let RangeResponse { kvs, .. } = scan.next(view(context.turn))?;
        context.channel.send_items(&encode(context.channel.encoding, &kvs));
        Ok(if scan.is_done() { Step::Done } else { Step::Yield })
    })
}
