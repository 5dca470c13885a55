//! Range, in slices at a fixed revision.
//!
//! A gRPC message begins with its length, so the whole range is read before anything is sent. A
//! response that is too long to keep is only measured, and read again as fast as the client reads.
//!
//! The node retains the revision meanwhile, even if it is compacted. If that takes too much memory,
//! a read of the current revision starts again, unless its response has begun.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use kvorum_commands::acl::EtcdUse;
use kvorum_etcd::messages::{KeyValue, RangeRequest, RangeResponse};
use kvorum_etcd::{Code, Error, Scan};

use crate::frontends::etcd::limits::KEPT_RESPONSE_BYTES_MAX;
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{Advanced, Context, Step, Task, header, task, view};
use crate::frontends::etcd::wire::{Encoding, List};
use crate::service::EtcdNeed;

const KVS: List = List { tag: 2, name: "kvs" };

const OVERTAKEN: Status = Status::fixed(
    Code::Unavailable,
    "kvorum: a compaction has overtaken this response; read it faster, or in pages with a limit",
);

pub fn range(context: &mut Context<'_, '_>, request: RangeRequest) -> Advanced {
    context.authorize(&[EtcdNeed::Range(EtcdUse::Read, &request.key, &request.range_end)])?;
    context.read(request.serializable, Box::new(Measuring::new(request)))
}

fn encode(encoding: Encoding, kvs: &[KeyValue]) -> Bytes {
    let bytes = kvs.iter().map(|kv| kv.key.len() + kv.value.len() + 48).sum();
    let mut part = Vec::with_capacity(bytes);
    kvs.iter().for_each(|kv| KVS.encode(encoding, kv, &mut part));
    part.into()
}

/// The first pass over a range.
struct Measuring {
    request: RangeRequest,
    scan: Option<Scan>,
    /// The revision of a scan that has more than one slice.
    retained: Option<Rc<i64>>,
    /// The encoded keys; `None` once they are too many.
    parts: Option<VecDeque<Bytes>>,
    bytes: usize,
}

impl Measuring {
    fn new(request: RangeRequest) -> Measuring {
        Measuring { request, scan: None, retained: None, parts: Some(VecDeque::new()), bytes: 0 }
    }
}

fn check_again(context: &mut Context<'_, '_>, request: &RangeRequest) -> Result<(), Status> {
    context.check_again([EtcdNeed::Range(EtcdUse::Read, &request.key, &request.range_end)])
}

impl Task for Measuring {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        check_again(context, &self.request)?;
        let view = view(context.host);
        let scan = match &mut self.scan {
            Some(scan) => scan,
            None => self.scan.insert(Scan::new(view, self.request.clone())?),
        };
        let mut response = match scan.next(view) {
            Err(Error::Compacted) if self.request.revision <= 0 => {
                return Ok(Step::Continue(Box::new(Measuring::new(self.request.clone()))));
            }
            response => response?,
        };
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        response.header = header(context.host, revision);
        if scan.is_done() && self.bytes == 0 {
            context.channel.send(&response);
            return Ok(Step::Done);
        }
        let retained = self.retained.get_or_insert_with(|| context.retain(scan.revision()));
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
            Some(parts) => send_parts(self.request.clone(), parts),
            None => send_scan(self.request.clone(), scan.again(), Rc::clone(retained)),
        };
        context.channel.begin_list(&response, KVS, self.bytes);
        Ok(Step::Continue(next))
    }
}

fn send_parts(request: RangeRequest, mut parts: VecDeque<Bytes>) -> Box<dyn Task> {
    task(move |context| {
        check_again(context, &request)?;
        if context.channel.is_full() {
            return Ok(Step::Wait);
        }
        parts.pop_front().inspect(|part| context.channel.send_items(part));
        context.channel.hold(parts.iter().map(Bytes::len).sum());
        Ok(if parts.is_empty() { Step::Done } else { Step::Yield })
    })
}

/// Sends the keys of the second pass, which are those of the first.
fn send_scan(request: RangeRequest, mut scan: Scan, retained: Rc<i64>) -> Box<dyn Task> {
    task(move |context| {
        let _until_the_end = &retained;
        check_again(context, &request)?;
        if context.channel.is_full() {
            return Ok(Step::Wait);
        }
        let RangeResponse { kvs, .. } = scan.next(view(context.host)).map_err(|_| OVERTAKEN)?;
        context.channel.send_items(&encode(context.channel.encoding, &kvs));
        Ok(if scan.is_done() { Step::Done } else { Step::Yield })
    })
}
