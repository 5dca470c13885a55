//! The requests of the etcd port that wait in the core.
//!
//! All linearizable reads of a turn share one barrier, and consecutive lease renewals of a user
//! share entries.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_core::{Instant, ReadOutcome, Refusal};
use kvorum_etcd::limits::RENEWALS_MAX;
use kvorum_etcd::messages::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, RenewRequest, RenewResponse, TxnResponse,
};
use kvorum_etcd::{Code, Error, Write, decode_reply};
use kvorum_protocol::{LogIndex, Response, SnapshotRead};
use slab::Slab;

use super::status::Status;
use super::task::CallId;
use crate::service::{Access, Host};

/// The interval at which a shared request is retried while the core has no capacity.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The result of a call's request.
#[derive(Debug)]
pub enum Reply {
    /// The reply of an entry.
    Applied(Bytes),
    /// The reply of a [`Write::Enter`], which is withdrawn if no call takes it.
    Entered(Bytes),
    /// The responses to the call's renewals, in order.
    Renewed(Vec<LeaseKeepAliveResponse>),
    /// The barrier has passed.
    Passed,
    /// The index of a new snapshot.
    Snapshot(LogIndex),
    /// A part of a snapshot, and the length of the whole.
    Part(Bytes, u64),
    Failed(Status),
}

/// The calls that wait for one reply of the core.
#[derive(Debug)]
enum Waiting {
    /// A call, and the kind of reply that it gets.
    Write(CallId, fn(Bytes) -> Reply),
    Cleanup(Write),
    Snapshot(CallId),
    Barrier(Vec<CallId>),
    /// Each call with the number of its renewals.
    Renewals(Vec<(CallId, usize)>),
}

/// The requests in the core, and those that wait for the end of the turn.
#[derive(Debug, Default)]
pub struct Queue {
    /// By the tag of the reply.
    waiting: Slab<Waiting>,
    readers: Vec<CallId>,
    renewals: VecDeque<(CallId, Rc<Access>, Vec<LeaseKeepAliveRequest>)>,
    /// Writes whose calls have ended.
    cleanups: VecDeque<Write>,
    /// Those that were certainly not applied, and wait for a leader.
    refused: Vec<Write>,
    /// Since when the core has had no capacity for these, and when they are retried.
    blocked: Option<(Instant, Instant)>,
    replies: Vec<(CallId, Reply)>,
    scratch: Vec<u8>,
    /// The number of writes that have failed for lack of a leader or of a quorum.
    pub failed_writes: u64,
}

impl Queue {
    /// Returns the tag of the next request.
    fn next_tag(&self) -> u32 {
        u32::try_from(self.waiting.vacant_key()).expect("the core limits its requests")
    }

    /// Lets a call wait for the write that `submit` passes to the host, under the given tag.
    /// Returns false if it must be retried later.
    ///
    /// # Errors
    /// The write is refused, and not applied.
    pub fn command(
        &mut self,
        host: &mut Host<'_>,
        call: CallId,
        submit: impl FnOnce(&mut Host<'_>, u32) -> Result<bool, Refusal>,
    ) -> Result<bool, Refusal> {
        self.submit_own(host, Waiting::Write(call, Reply::Applied), submit)
    }

    /// Like [`command`](Queue::command), for a write to the etcd keyspace.
    pub fn write(
        &mut self,
        host: &mut Host<'_>,
        call: CallId,
        write: &Write,
        access: &Access,
    ) -> Result<bool, Refusal> {
        let mut scratch = std::mem::take(&mut self.scratch);
        let reply: fn(Bytes) -> Reply =
            if matches!(write, Write::Enter(_)) { Reply::Entered } else { Reply::Applied };
        let result = self.submit_own(host, Waiting::Write(call, reply), |host, tag| {
            host.write(tag, &write.command(&mut scratch), access.principal())
        });
        self.scratch = scratch;
        result
    }

    fn submit_own(
        &mut self,
        host: &mut Host<'_>,
        waiting: Waiting,
        submit: impl FnOnce(&mut Host<'_>, u32) -> Result<bool, Refusal>,
    ) -> Result<bool, Refusal> {
        // The cleanup of a canceled Lock precedes the repetition of that call.
        let is_admitted = self.submit_cleanups(host, false) && submit(host, self.next_tag())?;
        if is_admitted {
            self.waiting.insert(waiting);
        }
        Ok(is_admitted)
    }

    /// Lets a call wait for a part of a snapshot, or for a new snapshot.
    pub fn snapshot(&mut self, host: &mut Host<'_>, call: CallId, read: Option<SnapshotRead>) {
        host.snapshot(self.next_tag(), read);
        self.waiting.insert(Waiting::Snapshot(call));
    }

    /// Lets a call wait until this node has applied all writes that have completed by now.
    pub fn barrier(&mut self, call: CallId) {
        self.readers.push(call);
    }

    /// Lets a call wait for the renewal of at most [`RENEWALS_MAX`] leases.
    pub fn renew(&mut self, call: CallId, access: Rc<Access>, leases: Vec<LeaseKeepAliveRequest>) {
        self.renewals.push_back((call, access, leases));
    }

    /// Submits a write whose outcome no call waits for.
    pub fn clean_up(&mut self, write: Write) {
        self.cleanups.push_back(write);
    }

    /// Takes back a reply whose call has ended.
    pub fn discard(&mut self, reply: Reply) {
        if let Reply::Entered(reply) = reply {
            let candidacy = decode_reply::<TxnResponse>(&reply).ok().and_then(|it| it.candidacy());
            self.cleanups.extend(candidacy.map(Write::Withdraw));
        }
    }

    /// Returns when [`submit`](Queue::submit) has work.
    pub fn deadline(&self) -> Instant {
        match self.blocked {
            Some((_, retry_at)) => retry_at,
            None if self.cleanups.is_empty() => Instant::NEVER,
            None => Instant::default(),
        }
    }

    /// Submits the shared requests. They fail if the core has no capacity for a quorum timeout.
    pub fn submit(&mut self, host: &mut Host<'_>) {
        let now = host.now();
        if !self.refused.is_empty() && host.node().leader().is_some() {
            self.cleanups.extend(self.refused.drain(..));
        }
        let since = self.blocked.map_or(now, |(since, _)| since);
        let is_late = now.since(since) > host.node().config().quorum_timeout;
        let is_done = self.submit_barrier(host, is_late)
            & (self.submit_renewals(host, is_late) && self.submit_cleanups(host, is_late));
        self.blocked = (!is_done).then_some((since, now.after(RETRY_INTERVAL)));
    }

    fn submit_barrier(&mut self, host: &mut Host<'_>, is_late: bool) -> bool {
        if self.readers.is_empty() {
            return true;
        }
        let result = match host.barrier(self.next_tag()) {
            Ok(ReadOutcome::Later) if !is_late => return false,
            Ok(ReadOutcome::Later) => Some(Err(Refusal::Busy)),
            Ok(ReadOutcome::Waiting { .. }) => None,
            Ok(ReadOutcome::Ready(..)) => Some(Ok(&[][..])),
            Err(refusal) => Some(Err(refusal)),
        };
        let waiting = Waiting::Barrier(std::mem::take(&mut self.readers));
        match result {
            Some(result) => self.answer(waiting, result),
            None => _ = self.waiting.insert(waiting),
        }
        true
    }

    fn submit_renewals(&mut self, host: &mut Host<'_>, is_late: bool) -> bool {
        while let Some(access) = self.renewals.front().map(|(_, access, _)| Rc::clone(access)) {
            let (mut leases, mut calls) = (Vec::new(), Vec::new());
            for (call, user, own) in &self.renewals {
                if leases.len() + own.len() > RENEWALS_MAX || user.principal() != access.principal()
                {
                    break;
                }
                leases.extend_from_slice(own);
                calls.push((*call, own.len()));
            }
            let (write, count) = (Write::Renew(RenewRequest { leases }), calls.len());
            if !self.submit_shared(host, &write, Some(&access), Waiting::Renewals(calls), is_late) {
                return false;
            }
            self.renewals.drain(..count);
        }
        true
    }

    fn submit_cleanups(&mut self, host: &mut Host<'_>, is_late: bool) -> bool {
        while let Some(cleanup) = self.cleanups.pop_front() {
            if !self.submit_shared(host, &cleanup, None, Waiting::Cleanup(cleanup.clone()), is_late)
            {
                self.cleanups.push_front(cleanup);
                return false;
            }
        }
        true
    }

    /// Returns false if the write must be retried later.
    fn submit_shared(
        &mut self,
        host: &mut Host<'_>,
        write: &Write,
        access: Option<&Access>,
        waiting: Waiting,
        is_late: bool,
    ) -> bool {
        let tag = self.next_tag();
        match host.write(tag, &write.command(&mut self.scratch), access.and_then(Access::principal))
        {
            Ok(true) => _ = self.waiting.insert(waiting),
            Ok(false) if !is_late => return false,
            Ok(false) => self.answer(waiting, Err(Refusal::Busy)),
            Err(refusal) => self.answer(waiting, Err(refusal)),
        }
        true
    }

    /// Takes a reply of the core.
    pub fn on_reply(&mut self, tag: u32, result: Result<&Response<'_>, Refusal>) {
        match (self.waiting.remove(tag as usize), result) {
            (Waiting::Snapshot(call), Ok(part)) => self.replies.push((call, snapshot_reply(part))),
            (waiting, Ok(Response::Reply { reply, .. })) => self.answer(waiting, Ok(reply)),
            (waiting, result) => self.answer(waiting, result.map(|_| &[][..])),
        }
    }

    fn answer(&mut self, waiting: Waiting, result: Result<&[u8], Refusal>) {
        match waiting {
            // After an unknown outcome, a repetition could withdraw another call.
            Waiting::Cleanup(write) => {
                use Refusal::{Busy, NoLeader, NotLeader};
                let is_unapplied = matches!(result, Err(Busy | NoLeader | NotLeader { .. }));
                self.refused.extend(is_unapplied.then_some(write));
            }
            Waiting::Snapshot(call) => {
                self.replies.push((call, snapshot_failure("cannot write it; see the node's log")));
            }
            Waiting::Write(call, reply) => self.replies.push(match result {
                Ok(bytes) => (call, reply(Bytes::copy_from_slice(bytes))),
                Err(refusal) => {
                    let status = Status::from(refusal);
                    self.failed_writes += u64::from(status.code == Code::Unavailable);
                    (call, Reply::Failed(status))
                }
            }),
            Waiting::Barrier(calls) => {
                let reply = || result.map_or_else(|it| Reply::Failed(it.into()), |_| Reply::Passed);
                self.replies.extend(calls.into_iter().map(|call| (call, reply())));
            }
            Waiting::Renewals(calls) => {
                let decode = |reply| Ok(decode_reply::<RenewResponse>(reply)?.leases.into_iter());
                let mut leases = result.map_err(Status::from).and_then(decode).map_err(|status| {
                    // Clients reopen a stream only after UNAVAILABLE. The stream itself checks
                    // whether its user has lost the permission.
                    if status.is_denied_or_busy() { Error::Timeout.into() } else { status }
                });
                self.replies.extend(calls.into_iter().map(|(call, count)| match &mut leases {
                    Ok(leases) => (call, Reply::Renewed(leases.take(count).collect())),
                    Err(status) => (call, Reply::Failed(status.clone())),
                }));
            }
        }
    }

    /// Returns the replies since the last call.
    pub fn take_replies(&mut self) -> impl Iterator<Item = (CallId, Reply)> {
        self.replies.drain(..)
    }
}

fn snapshot_reply(response: &Response<'_>) -> Reply {
    match *response {
        Response::Number(index) => Reply::Snapshot(LogIndex(index)),
        Response::SnapshotPart { total_bytes, bytes, .. } => {
            Reply::Part(Bytes::copy_from_slice(bytes), total_bytes)
        }
        Response::Error { message, .. } => snapshot_failure(message),
        _ => snapshot_failure("a newer one has replaced it; try again"),
    }
}

fn snapshot_failure(cause: &str) -> Reply {
    Reply::Failed(Status::new(Code::Internal, format!("kvorum: the snapshot has failed: {cause}")))
}
