//! The calls of one connection, and the checks that all calls have in common.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use foldhash::HashMap;
use kvorum_commands::AuditClass;
use kvorum_core::conditions::Condition;
use kvorum_core::{Instant, Node};
use kvorum_etcd::{Code, Error};
use kvorum_http::HEAD_BYTES_MAX;

use super::calls;
use super::credentials::{Caller, Credentials};
use super::limits::{CALLS_MAX, CONNECTION_OUTPUT_BYTES_SOFT, SERVE_MAX};
use super::methods::Method;
use super::queue::Reply;
use super::status::Status;
use super::task::{CallId, Context, Shared, Step, Task};
use super::wire::{Buffers, Channel, Head, Route, Stream, Wire};
use crate::service::{Client, Host, LogEntry, Pause, Served, monotonic};

struct Call {
    /// `None` for a health check.
    method: Option<Method>,
    channel: Channel,
    caller: Caller,
    task: Box<dyn Task>,
    /// The reply of the core that the task has not taken yet.
    reply: Option<Reply>,
    /// See [`Context::unlogged`].
    unlogged: Vec<LogEntry>,
    /// The metadata `hasleader`.
    requires_leader: bool,
    /// Whether the task has advanced.
    has_begun: bool,
    opened_at: Instant,
    /// The end of `grpc-timeout`.
    deadline: Instant,
    /// When the task wants to advance again, at the latest.
    timer: Instant,
    /// Whether the call may last long, so that it must notice a cancellation.
    is_long: bool,
    /// Whether it is in the session's `ready` queue.
    is_ready: bool,
    /// The stamp for the latency of a short call.
    stamp: Option<u32>,
    /// The time that its task has run.
    busy: Duration,
    /// Whether it only reads. The core times the other calls when it applies them.
    is_read: bool,
}

impl Call {
    /// Releases the shared state of a call that has failed or is canceled.
    fn abandon(&mut self, shared: &mut Shared) {
        self.task.abandon(shared);
        shared.unlogged.append(&mut self.unlogged);
        self.reply.take().into_iter().for_each(|reply| shared.queue.discard(reply));
    }
}

/// The calls of a connection.
pub struct Session {
    connection: u64,
    /// The calls by their numbers, which never repeat.
    calls: HashMap<u64, Box<Call>>,
    last_number: u64,
    /// The newest call, until it has advanced for the first time.
    unstarted: Option<u64>,
    /// The calls that can advance.
    ready: VecDeque<u64>,
    /// The calls whose writes wait for capacity in the core.
    backlog: Vec<u64>,
    /// The calls that wait for the password thread. Only the first one has a job there.
    logins: VecDeque<u64>,
    /// No call has an earlier timer or deadline.
    pub timer: Instant,
    /// Whether its streams end and the connection closes, as in a shutdown.
    pub is_evacuated: bool,
    credentials: Credentials,
    wire: Wire,
    pub buffers: Rc<Buffers>,
}

/// An evacuated client may pick this node again. For this long without a leader, its stream gets
/// the error after which it tries the next one. "No leader" would end its watch.
const RECONNECTING_MAX: Duration = Duration::from_secs(6);

impl Session {
    /// Creates the session of a connection that has sent no request yet.
    pub fn new(client: &Client<'_>) -> Session {
        Session {
            connection: client.id(),
            calls: HashMap::default(),
            last_number: 0,
            unstarted: None,
            ready: VecDeque::new(),
            backlog: Vec::new(),
            logins: VecDeque::new(),
            timer: Instant::NEVER,
            is_evacuated: false,
            credentials: Credentials::new(client.endpoint.certified.clone()),
            wire: Wire::default(),
            buffers: Rc::default(),
        }
    }

    /// Alternates between the wire and the calls, until both are idle or the time is up.
    pub fn serve(
        &mut self,
        shared: &mut Shared,
        client: &mut Client<'_>,
        host: &mut Host<'_>,
        input: &[u8],
        out: &mut Vec<u8>,
    ) -> Served {
        self.buffers.input_max.set(client.input_bytes_max(host, self.buffers.input.get()));
        let end = monotonic().after(SERVE_MAX);
        let (mut consumed, mut requests, mut is_over) = (0, Vec::new(), false);
        // While the core has no capacity for a call, the connection takes no further requests.
        let mut takes_input = !self.resume();
        loop {
            takes_input &= !self.has_unstarted(host.node());
            let offered = if takes_input && !is_over { &input[consumed..] } else { &[] };
            let drains = shared.is_draining || self.is_evacuated;
            let polled = self.wire.poll(offered, drains, &mut requests, out);
            consumed += polled.consumed;
            if polled.is_closed {
                return Served { consumed: input.len(), pause: Pause::Close };
            }
            // A request that is answered at once needs another poll for its response.
            let has_opened = !requests.is_empty();
            for (head, stream) in requests.drain(..) {
                self.open(head, stream, host, shared);
            }
            let left = input.len() - consumed;
            let is_idle = !self.has_work(host.node())
                && (left == 0 || self.is_backlogged() || takes_input && polled.consumed == 0);
            if !has_opened && (is_over || is_idle) {
                let pause = match left {
                    _ if self.is_backlogged() => Pause::Backlog,
                    1.. if is_over => Pause::Output,
                    // HTTP/1.1 requests that follow an unanswered one.
                    _ if left >= HEAD_BYTES_MAX.into() => Pause::Replies,
                    _ => Pause::NeedMore { at_least: left + 1 },
                };
                return Served { consumed, pause };
            }
            self.advance(client, host, shared, end);
            takes_input = !self.is_backlogged();
            is_over = monotonic() > end || out.len() > client.output_end(host);
        }
    }

    /// Begins the call of a request, or answers it at once.
    fn open(&mut self, head: Head, stream: Stream, host: &mut Host<'_>, shared: &mut Shared) {
        let now = host.now();
        host.count_request();
        self.last_number += 1;
        let method = if let Route::Call(method) = head.route { Some(method) } else { None };
        let streams = method.is_some_and(Method::streams);
        let mut channel = Channel::new(
            stream,
            head.encoding,
            shared.limits,
            streams,
            self.last_number,
            &self.buffers,
        );
        shared.counts.start(method);
        if self.calls.len() >= CALLS_MAX {
            shared.counts.finish(method, Code::ResourceExhausted);
            return channel.finish(&Err(Error::TooManyRequests.into()));
        }
        let Some(task) = calls::begin(head.route, &mut channel, host, shared) else { return };
        let is_long = method.is_some_and(Method::is_long);
        let stamp = method.filter(|_| !is_long).map(|method| host.start_timing(method.class()));
        let call = Call {
            method,
            channel,
            caller: Caller::new(head.token),
            task,
            reply: None,
            unlogged: Vec::new(),
            requires_leader: head.requires_leader,
            has_begun: false,
            opened_at: now,
            deadline: head.timeout.map_or(Instant::NEVER, |timeout| now.after(timeout)),
            timer: Instant::NEVER,
            is_long,
            is_ready: true,
            stamp,
            busy: Duration::ZERO,
            is_read: method.is_some_and(|method| method.class() == AuditClass::Read),
        };
        self.calls.insert(self.last_number, Box::new(call));
        self.ready.push_back(self.last_number);
        self.unstarted = Some(self.last_number);
    }

    /// Makes a call advance when the connection is next served.
    pub fn wake(&mut self, number: u64) {
        if let Some(call) = self.calls.get_mut(&number)
            && !std::mem::replace(&mut call.is_ready, true)
        {
            self.ready.push_back(number);
        }
    }

    /// Passes a reply of the core to a call. Returns the reply if the call has ended.
    pub fn deliver(&mut self, number: u64, reply: Reply) -> Option<Reply> {
        let Some(call) = self.calls.get_mut(&number) else { return Some(reply) };
        call.reply = Some(reply);
        self.wake(number);
        None
    }

    pub fn wake_all(&mut self) {
        self.wake_expired(Instant::NEVER);
    }

    /// Wakes the calls whose timer or deadline is not after `time`.
    pub fn wake_expired(&mut self, time: Instant) {
        self.timer = Instant::NEVER;
        for (number, call) in &mut self.calls {
            match call.timer.min(call.deadline) {
                timer if timer > time => self.timer = self.timer.min(timer),
                _ if std::mem::replace(&mut call.is_ready, true) => {}
                _ => self.ready.push_back(*number),
            }
        }
    }

    /// Wakes the calls that retry whenever the connection is served. Returns whether one of them
    /// waits for capacity in the core.
    fn resume(&mut self) -> bool {
        let backlog = std::mem::take(&mut self.backlog);
        for number in backlog.iter().copied().chain(self.logins.front().copied()) {
            self.wake(number);
        }
        !backlog.is_empty()
    }

    /// Whether a call waits for capacity in the core.
    fn is_backlogged(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Whether [`advance`](Session::advance) would advance a call. None advances while a snapshot
    /// is loading, or while the client must read first.
    pub fn has_work(&mut self, node: &Node) -> bool {
        self.buffers.take_woken().into_iter().for_each(|number| self.wake(number));
        !self.ready.is_empty() && !self.is_full() && node.etcd().is_some()
    }

    /// Whether the calls that have arrived must start before further input is taken.
    fn has_unstarted(&mut self, node: &Node) -> bool {
        self.unstarted.is_some() && self.has_work(node)
    }

    fn is_full(&self) -> bool {
        self.buffers.output.get() > CONNECTION_OUTPUT_BYTES_SOFT
    }

    /// Advances each ready call once, until the time is after `end`.
    fn advance(
        &mut self,
        client: &mut Client<'_>,
        host: &mut Host<'_>,
        shared: &mut Shared,
        end: Instant,
    ) {
        if !self.has_work(host.node()) {
            return;
        }
        let mut began = monotonic();
        for _ in 0..self.ready.len() {
            let Some(number) = self.ready.pop_front() else { break };
            let Some(mut call) = self.calls.remove(&number) else { continue };
            call.is_ready = false;
            self.unstarted.take_if(|newest| *newest == number);
            let advanced = self.advance_call(number, &mut call, client, host, shared);
            let now = monotonic();
            call.busy += now.since(std::mem::replace(&mut began, now));
            if let (Ok(Step::Done) | Err(_), Some(_), Some(method)) =
                (&advanced, call.stamp, call.method)
                && call.is_read
            {
                client.note_read(host, call.busy, &["etcd", method.name()]);
            }
            shared.counts.add_traffic(call.channel.take_traffic());
            match advanced {
                Ok(Step::Done) => self.finish(number, call, &Ok(()), now, host, shared),
                Ok(Step::Responded) => {}
                Ok(step) => self.suspend(number, call, &step),
                Err(status) => {
                    let status = status.with_cause(host.node().raft().health().conditions());
                    self.finish(number, call, &Err(status), now, host, shared);
                }
            }
            if self.is_full() || now > end {
                break;
            }
        }
    }

    fn advance_call(
        &mut self,
        number: u64,
        call: &mut Call,
        client: &mut Client<'_>,
        host: &mut Host<'_>,
        shared: &mut Shared,
    ) -> Result<Step, Status> {
        call.channel.poll_input()?;
        if call.is_long && call.channel.is_canceled() {
            return Err(Status::CANCELED);
        }
        if call.deadline <= host.now() {
            return Err(Status::DEADLINE_EXCEEDED);
        }
        let is_open_ended = call.method.is_some_and(Method::is_long);
        if is_open_ended && (shared.is_draining || self.is_evacuated) {
            return Err(Error::Stopped.into());
        }
        if call.requires_leader && host.node().leader().is_none() {
            let health = host.node().raft().health();
            let is_recent = health.duration(Condition::NoLeader) < RECONNECTING_MAX;
            if is_open_ended && health.is_evacuating() && is_recent {
                return Err(Error::Stopped.into());
            }
            if (shared.is_leaderless || shared.is_draining) && (is_open_ended || !call.has_begun) {
                return Err(Error::NoLeader.into());
            }
            if !call.has_begun {
                // The service wakes all calls when the node has a leader, or has waited too long.
                call.channel.check_unread()?;
                return if call.channel.is_canceled() {
                    Err(Status::CANCELED)
                } else {
                    Ok(Step::Wait)
                };
            }
        }
        call.has_begun = true;
        let had_user = call.caller.access().is_ok() && !call.method.is_some_and(Method::is_public);
        let has_new_permissions = call.caller.update(&mut self.credentials, client, host);
        if is_open_ended && had_user && call.caller.access().is_err() {
            return Err(Status::USER_CHANGED);
        }
        let mut context = Context {
            id: CallId { connection: self.connection, number },
            method: call.method,
            host,
            client: client.reborrow(),
            shared,
            channel: &mut call.channel,
            caller: &call.caller,
            reply: &mut call.reply,
            is_read: &mut call.is_read,
            has_new_permissions,
            defers_denial: false,
            unlogged: &mut call.unlogged,
            is_backlogged: !self.backlog.is_empty(),
            may_log_in: self.logins.front().is_none_or(|first| *first == number),
            timer: Instant::NEVER,
        };
        let step = loop {
            match call.task.advance(&mut context)? {
                Step::Continue(next) => call.task = next,
                step => break step,
            }
        };
        call.timer = context.timer;
        if !matches!(step, Step::Done | Step::Responded) {
            call.channel.check_unread()?;
        }
        Ok(step)
    }

    fn suspend(&mut self, number: u64, mut call: Box<Call>, step: &Step) {
        call.channel.flush();
        self.timer = self.timer.min(call.timer).min(call.deadline);
        match step {
            Step::Yield => {
                call.is_ready = true;
                call.is_long = true;
                self.ready.push_back(number);
            }
            Step::Backlog => self.backlog.push(number),
            Step::AwaitPassword if !self.logins.contains(&number) => self.logins.push_back(number),
            _ => {}
        }
        self.calls.insert(number, call);
    }

    fn finish(
        &mut self,
        number: u64,
        mut call: Box<Call>,
        result: &Result<(), Status>,
        now: Instant,
        host: &mut Host<'_>,
        shared: &mut Shared,
    ) {
        call.channel.finish(result);
        if result.is_err() {
            call.abandon(shared);
        }
        shared.counts.finish(call.method, result.as_ref().map_or_else(|it| it.code, |()| Code::Ok));
        if let (Some(stamp), Some(method)) = (call.stamp, call.method) {
            host.end_timing(stamp);
            shared.counts.add_latency(method, now.since(call.opened_at));
        }
        if self.logins.contains(&number) {
            self.logins.retain(|other| *other != number);
            self.logins.front().copied().into_iter().for_each(|first| self.wake(first));
        }
    }

    /// Cancels all calls.
    pub fn close(self, shared: &mut Shared) {
        for mut call in self.calls.into_values() {
            call.abandon(shared);
            shared.counts.finish(call.method, Code::Canceled);
        }
    }
}
