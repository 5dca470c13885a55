//! The interface between a session and the state machines of its calls, and the steps that several
//! of them share.

use std::rc::{Rc, Weak};
use std::time::Duration;

use kvorum_core::{Authentication, Instant, Principal, Refusal};
use kvorum_etcd::limits::Limits;
use kvorum_etcd::messages::ResponseHeader;
use kvorum_etcd::{Error, View, Write, decode_reply};
use kvorum_protocol::limits::BYTES_BEFORE_LOGIN_MAX;

use super::calls::check_write;
use super::credentials::Caller;
use super::methods::Method;
use super::metrics::Counts;
use super::queue::{Queue, Reply};
use super::status::Status;
use super::watch::{EventCache, WatchIndex};
use super::wire::{Channel, Encoding, Message};
use crate::service::{Access, Client, Host, LogEntry};

/// The interval at which a call checks a condition that wakes no call.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Identifies a call on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallId {
    pub connection: u64,
    pub number: u64,
}

/// The state that the calls of all connections share.
#[derive(Default)]
pub struct Shared {
    pub queue: Queue,
    pub watches: WatchIndex,
    pub events: EventCache,
    pub counts: Counts,
    /// The limits in the node's settings.
    pub limits: Limits,
    /// No call needs an older revision.
    pub retained_from: i64,
    /// The revisions of the long reads.
    pub reads: Vec<Weak<i64>>,
    /// The deferred denials of the calls that have ended before they were repeated.
    pub unlogged: Vec<LogEntry>,
    /// Whether the node is shutting down.
    pub is_draining: bool,
    /// Whether the node has had no leader for several election timeouts.
    pub is_leaderless: bool,
}

/// The state of a call after its task has advanced.
pub enum Step {
    /// The call has succeeded.
    Done,
    /// The call has sent an HTTP response of its own.
    Responded,
    /// Another task takes over at once.
    Continue(Box<dyn Task>),
    /// The call waits for its stream, the core, a watch or its timer.
    Wait,
    /// The call has more work, after the other calls.
    Yield,
    /// The call waits for capacity in the core.
    Backlog,
    /// The call waits for a password check.
    AwaitPassword,
}

/// The result of advancing a task. An error ends the call.
pub type Advanced = Result<Step, Status>;

/// The state machine of a call. It may be advanced at any time, also without a reason.
pub trait Task {
    /// Does a bounded amount of work.
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced;

    /// Releases the shared state of a call that has failed or is canceled.
    fn abandon(&mut self, _shared: &mut Shared) {}
}

impl<F: FnMut(&mut Context<'_, '_>) -> Advanced> Task for F {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        self(context)
    }
}

/// Makes a task of a closure.
pub fn task(closure: impl FnMut(&mut Context<'_, '_>) -> Advanced + 'static) -> Box<dyn Task> {
    Box::new(closure)
}

/// Everything that a task uses while it advances.
pub struct Context<'a, 't> {
    pub id: CallId,
    pub method: Option<Method>,
    pub host: &'a mut Host<'t>,
    pub client: Client<'a>,
    pub shared: &'a mut Shared,
    pub channel: &'a mut Channel,
    pub caller: &'a Caller,
    pub reply: &'a mut Option<Reply>,
    /// Set by a task that only reads, although its method can write.
    pub is_read: &'a mut bool,
    /// Whether the users have changed since the call last advanced.
    pub has_new_permissions: bool,
    /// Whether a denied attempt is repeated, so that its log entries go to `unlogged`.
    pub defers_denial: bool,
    /// The log entries of a denied attempt. The task clears them when it repeats the attempt.
    pub unlogged: &'a mut Vec<LogEntry>,
    /// Whether an earlier call of the connection waits for capacity in the core.
    pub is_backlogged: bool,
    /// Whether no other call of the connection waits for a password check.
    pub may_log_in: bool,
    /// Set by a task that must advance again by a certain time.
    pub timer: Instant,
}

/// Returns the keyspace to a task.
pub fn view<'a>(host: &'a Host<'_>) -> View<'a> {
    host.node().etcd().expect("no call advances while a snapshot is loading")
}

/// Returns the header of a response at `revision`.
pub fn header(host: &Host<'_>, revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        cluster_id: host.cluster_id().0,
        member_id: host.node().config().id.0.into(),
        revision,
        raft_term: host.node().status().term.0,
    })
}

/// A response message.
pub trait Response: Message {
    fn header(&mut self) -> &mut Option<ResponseHeader>;
}

macro_rules! responses {
    ($($name:ident)*) => {$(
        impl Response for kvorum_etcd::messages::$name {
            fn header(&mut self) -> &mut Option<ResponseHeader> {
                &mut self.header
            }
        }
    )*};
}

responses! {
    PutResponse DeleteRangeResponse TxnResponse CompactionResponse LeaseGrantResponse
    LeaseRevokeResponse LeaseKeepAliveResponse LeaseTimeToLiveResponse LeaseLeasesResponse
    LockResponse UnlockResponse CampaignResponse ProclaimResponse LeaderResponse ResignResponse
    MemberListResponse StatusResponse AlarmResponse DefragmentResponse AuthenticateResponse
    ImportResponse LimitsResponse EmptyResponse HashKvResponse SnapshotResponse AuthStatusResponse
    UsersResponse RolesResponse PermissionsResponse
}

impl Context<'_, '_> {
    /// Returns the length of the longest request that the caller may send.
    pub fn request_bytes_max(&self) -> usize {
        if self.caller.access().is_ok() { usize::MAX } else { BYTES_BEFORE_LOGIN_MAX }
    }

    /// Takes the next request of a stream if it is complete, and counts it for the rate limits.
    pub fn receive<M: Message>(&mut self) -> Result<Option<M>, Status> {
        let Some(bytes) = self.channel.receive(self.request_bytes_max())? else { return Ok(None) };
        self.host.count_request();
        Ok(Some(self.channel.encoding.decode(bytes, self.shared.limits)?))
    }

    /// Keeps the history from a revision on, for a watcher that has been added.
    pub fn retain_from(&mut self, revision: i64) {
        self.shared.retained_from = self.shared.retained_from.min(revision);
        self.host.retain_etcd_history(self.shared.retained_from);
    }

    /// Keeps a revision readable until the result is dropped.
    pub fn retain(&mut self, revision: i64) -> Rc<i64> {
        self.retain_from(revision);
        let revision = Rc::new(revision);
        self.shared.reads.retain(|read| read.strong_count() > 0);
        self.shared.reads.push(Rc::downgrade(&revision));
        revision
    }

    /// Returns the end of a quorum timeout that begins now.
    pub fn deadline(&self) -> Instant {
        self.host.now().after(self.host.node().config().quorum_timeout)
    }

    /// Advances the call again soon, or fails after `deadline`.
    pub fn poll_until(&mut self, deadline: Instant) -> Advanced {
        if self.host.now() >= deadline {
            return Err(Error::Timeout.into());
        }
        self.timer = self.host.now().after(POLL_INTERVAL);
        Ok(Step::Wait)
    }

    /// Completes the header of a response, and sends it. Without a header, the response gets the
    /// current revision.
    pub fn send(&mut self, mut response: impl Response) {
        let revision = response.header().as_ref().map(|header| header.revision);
        *response.header() =
            header(self.host, revision.unwrap_or_else(|| view(self.host).revision()));
        self.channel.send(&response);
    }

    /// Sends the only response of a call.
    pub fn respond(&mut self, response: impl Response) -> Advanced {
        self.send(response);
        Ok(Step::Done)
    }

    /// Takes the reply of the core, if it has arrived.
    ///
    /// # Errors
    /// The request has failed.
    pub fn take_reply(&mut self) -> Result<Option<Reply>, Status> {
        match self.reply.take() {
            Some(Reply::Failed(status)) => Err(status),
            reply => Ok(reply),
        }
    }

    /// Continues with `next` once this node has applied all writes that have completed by now.
    pub fn after_barrier(&mut self, next: Box<dyn Task>) -> Advanced {
        if self.host.node().raft().health().is_evacuating() {
            // The client repeats a read at its next endpoint, if its deadline has not passed.
            return Err(Error::NoLeader.into());
        }
        self.shared.queue.barrier(self.id);
        let mut next = Some(next);
        Ok(Step::Continue(task(move |context| {
            let next = context.take_reply()?.and_then(|_| next.take());
            Ok(next.map_or(Step::Wait, Step::Continue))
        })))
    }

    /// Like [`after_barrier`](Context::after_barrier), but a serializable read continues at once.
    pub fn read(&mut self, is_serializable: bool, next: Box<dyn Task>) -> Advanced {
        let is_local = is_serializable && self.host.has_local_data();
        if is_local { Ok(Step::Continue(next)) } else { self.after_barrier(next) }
    }

    /// Submits a request with `submit`, which returns whether the core has admitted it. Returns the
    /// step to take if it has not. `deadline` is the task's state for this wait.
    pub fn admit(
        &mut self,
        deadline: &mut Option<Instant>,
        submit: impl FnOnce(&mut Queue, &mut Host<'_>, CallId) -> Result<bool, Refusal>,
    ) -> Result<Option<Step>, Status> {
        if self.host.node().raft().health().is_evacuating() {
            let is_grpc = self.channel.encoding == Encoding::Grpc;
            return Err(if is_grpc { Status::NOT_SENT } else { Error::NoLeader.into() });
        }
        if !self.is_backlogged && submit(&mut self.shared.queue, self.host, self.id)? {
            return Ok(None);
        }
        match self.host.now() < *deadline.get_or_insert(self.deadline()) {
            true => Ok(Some(Step::Backlog)),
            false => Err(Error::TooManyRequests.into()),
        }
    }
}

/// Returns the principal of a write that the leader refuses as busy if any user has changed.
pub fn with_same_users(access: &Access) -> Option<Principal<'_>> {
    let authentication = Authentication::Unknown;
    access.principal().map(|principal| Principal { authentication, ..principal })
}

/// A write on its way through the core. The leader refuses it if its user has changed in any way.
/// It is then authorized against the new user, and submitted again.
pub struct Submission {
    write: Write,
    /// The user for whom the core has admitted it.
    admitted_for: Option<Rc<Access>>,
    admission_deadline: Option<Instant>,
}

impl Submission {
    /// # Errors
    /// The write is invalid.
    pub fn new(context: &Context<'_, '_>, write: Write) -> Result<Submission, Status> {
        write.check(context.shared.limits)?;
        Ok(Submission { write, admitted_for: None, admission_deadline: None })
    }

    /// Returns the response, or the step by which the call waits for it.
    pub fn poll<R: Message>(
        &mut self,
        context: &mut Context<'_, '_>,
    ) -> Result<Result<R, Step>, Status> {
        if let Some(former) = &self.admitted_for {
            let principal = context.caller.access().ok().and_then(Access::principal);
            let has_changed = principal != former.principal();
            match context.take_reply() {
                Ok(Some(Reply::Applied(reply) | Reply::Entered(reply))) => {
                    context.channel.hold(0);
                    return Ok(Ok(decode_reply(&reply)?));
                }
                Ok(_) => return Ok(Err(Step::Wait)),
                Err(status) if has_changed && status.is_denied_or_busy() => {}
                Err(status) => return Err(status),
            }
            self.admitted_for = None;
        }
        let (write, access) = (&self.write, context.caller.share()?);
        if context.caller.has_changed() {
            check_write(context, write)?;
        }
        let submit =
            |queue: &mut Queue, host: &mut Host<'_>, id| queue.write(host, id, write, &access);
        if let Some(step) = context.admit(&mut self.admission_deadline, submit)? {
            return Ok(Err(step));
        }
        self.admitted_for = Some(access);
        self.admission_deadline = None;
        Ok(Err(Step::Wait))
    }
}

/// Submits a write, and passes its response to `then`.
pub fn write<R: Message>(
    context: &Context<'_, '_>,
    write: Write,
    mut then: impl FnMut(&mut Context<'_, '_>, R) -> Advanced + 'static,
) -> Advanced {
    let mut submission = Submission::new(context, write)?;
    Ok(Step::Continue(task(move |context| match submission.poll(context)? {
        Ok(response) => then(context, response),
        Err(step) => Ok(step),
    })))
}

/// Submits a write, and sends its response.
pub fn write_and_respond<R: Response>(context: &Context<'_, '_>, request: Write) -> Advanced {
    write(context, request, |context, response: R| context.respond(response))
}
