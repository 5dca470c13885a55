//! Executes one complete request: submits its write, or confirms its read and lets it block.

use std::time::Duration;

use kvorum_commands::AuditClass;
use kvorum_consul::{Action, Freshness, Read, Response, Write};
use kvorum_core::{Instant, Node, Refusal};
use kvorum_protocol::{Command, ErrorCode, Op};
use kvorum_state::store::tier::Waiter;

use super::queue::Reply;
use super::render::Render;
use super::scope::{Scope, Shared, Step, class_of};
use crate::service::{ACCEPTED, Host, Pause, monotonic};

/// Go's client retries only the status 500.
fn failure(node: &Node, refusal: Refusal) -> Response {
    if let Refusal::Busy | Refusal::Delayed(_) = refusal
        && let Some(cause) = node.raft().health().conditions().blocker()
    {
        return Response::text(500, cause.to_string());
    }
    match refusal.code() {
        ErrorCode::Denied => Response::denied(refusal.message()),
        ErrorCode::TooLarge => Response::text(413, refusal.message()),
        code if code == ErrorCode::NoLeader || node.leader().is_none() => {
            Response::text(500, format!("No cluster leader: {}", refusal.message()))
        }
        _ => Response::text(500, refusal.message()),
    }
}

/// The progress of a write or a barrier.
enum Submission {
    Unsent,
    Sent,
    Answered(Reply),
}

/// A request that is being executed.
pub struct Exchange {
    action: Action,
    progress: Progress,
    /// The generation of the users for which it is authorized.
    generation: u64,
}

struct Progress {
    submission: Submission,
    /// A submission that the core has not accepted is repeated until then.
    deadline: Instant,
    /// The end of a blocking query's wait, once it has begun.
    wait_end: Option<Instant>,
    /// The earliest time of its next barrier. With a numeric read quorum, a barrier can succeed
    /// without a leader.
    next_barrier: Instant,
    /// Whether a barrier has preceded this attempt to read.
    is_confirmed: bool,
    /// The age of the state that is rendered.
    age: Duration,
    render: Option<Render>,
    /// The time spent on rendering.
    busy: Duration,
}

impl Exchange {
    /// Authorizes the action of a request.
    pub fn new(scope: &mut Scope<'_, '_, '_>, action: Action) -> Result<Exchange, Response> {
        let authorized = scope.authorize(&action);
        if scope.host.has_audit_log() {
            scope.audit(
                &action,
                if authorized.is_ok() { ACCEPTED } else { ErrorCode::Denied.word() },
            );
        }
        // A higher index comes from a member that is ahead, or from another cluster.
        let is_reached = |(index, _)| index <= scope.host.node().applied().0;
        let submission = match &action {
            Action::Read(read)
                if read.freshness != Freshness::Current && read.blocking.is_none_or(is_reached) =>
            {
                Submission::Answered(Ok(Vec::new()))
            }
            _ => Submission::Unsent,
        };
        let progress = Progress {
            submission,
            deadline: scope.quorum_deadline(),
            wait_end: None,
            is_confirmed: false,
            age: Duration::ZERO,
            render: None,
            busy: Duration::ZERO,
            next_barrier: scope.host.now(),
        };
        authorized.map(|()| Exchange {
            action,
            progress,
            generation: scope.host.users().generation(),
        })
    }

    /// Returns its class for the latency metrics, unless it is a blocking query.
    pub fn timed_class(&self) -> Option<AuditClass> {
        (!matches!(&self.action, Action::Read(read) if read.blocking.is_some()))
            .then(|| class_of(&self.action))
    }

    /// Whether a change of its user must not end it now: the core has it, or has applied its write.
    pub fn is_submitted(&self) -> bool {
        matches!(
            (&self.action, &self.progress.submission),
            (_, Submission::Sent) | (Action::Write(_), Submission::Answered(_))
        )
    }

    /// Returns the memory of its incomplete response.
    pub fn held_bytes(&self) -> usize {
        self.progress.render.as_ref().map_or(0, Render::bytes)
    }

    pub fn on_reply(&mut self, reply: Reply) {
        self.progress.submission = Submission::Answered(reply);
    }

    /// Does the work that is possible now. It may be called at any time.
    pub fn advance(&mut self, scope: &mut Scope<'_, '_, '_>) -> Result<Step, Response> {
        let generation = scope.host.users().generation();
        if !self.is_submitted() && std::mem::replace(&mut self.generation, generation) != generation
        {
            scope.authorize(&self.action)?;
            if let Some(render) = &self.progress.render
                && render.is_outdated(scope)
            {
                self.progress.end_render(scope.host);
            }
        }
        let progress = &mut self.progress;
        match (&self.action, &progress.submission) {
            (_, Submission::Sent) => Ok(Step::Wait(Pause::Replies, Instant::NEVER)),
            (action, Submission::Answered(Err(refusal))) => {
                progress.retry(scope, *refusal, matches!(action, Action::Read(_)))
            }
            (Action::Read(_), Submission::Unsent) => Ok(progress.confirm(scope)),
            (Action::Write(write), Submission::Unsent) => progress.submit(scope, write),
            _ if !scope.host.node().replicated().is_readable() => Ok(scope.poll()),
            (Action::Write(write), Submission::Answered(Ok(reply))) => {
                Ok(Step::Done(write.finish(&scope.context(), reply)))
            }
            (Action::Read(read), Submission::Answered(Ok(_))) => Ok(progress.read(scope, read)),
        }
    }

    /// Ends a request that is answered.
    pub fn finish(mut self, host: &mut Host<'_>, shared: &mut Shared, connection: u64) {
        self.progress.end_render(host);
        self.end(shared, connection);
    }

    /// Releases the shared state of a request that is answered or canceled.
    pub fn end(self, shared: &mut Shared, connection: u64) {
        if let (Action::Read(Read { subject: Some(subject), .. }), Some(_)) =
            (&self.action, self.progress.wait_end)
        {
            shared.waits.leave(subject, connection);
            shared.blocked -= 1;
        }
    }
}

impl Progress {
    fn submit(&mut self, scope: &mut Scope<'_, '_, '_>, write: &Write) -> Result<Step, Response> {
        let request = kvorum_protocol::Request::Write(Command::new(Op::Call(write.call())));
        if !scope.host.node().state().fetch(Waiter::Connection(scope.client.id()), &request) {
            return Ok(Step::Wait(Pause::Replies, Instant::NEVER));
        }
        let (connection, principal) = (Some(scope.client.id()), scope.access.principal());
        match scope.shared.queue.write(scope.host, connection, write.call(), principal) {
            Ok(true) => {
                self.submission = Submission::Sent;
                Ok(Step::Wait(Pause::Replies, Instant::NEVER))
            }
            Ok(false) if scope.host.now() < self.deadline => {
                Ok(Step::Wait(Pause::Backlog, self.deadline))
            }
            Ok(false) => Err(failure(scope.host.node(), scope.host.timeout_of_admission())),
            Err(refusal) => self.retry(scope, refusal, false),
        }
    }

    fn confirm(&mut self, scope: &mut Scope<'_, '_, '_>) -> Step {
        scope.shared.queue.barrier(scope.client.id());
        self.submission = Submission::Sent;
        self.is_confirmed = true;
        Step::Wait(Pause::Replies, Instant::NEVER)
    }

    /// Repeats a submission soon if it was certainly not applied, and its cause may pass.
    fn retry(
        &mut self,
        scope: &Scope<'_, '_, '_>,
        refusal: Refusal,
        is_read: bool,
    ) -> Result<Step, Response> {
        let may_pass = matches!(refusal.code(), ErrorCode::NoLeader | ErrorCode::Busy)
            || is_read && refusal == Refusal::LeaderChanged;
        if !may_pass || scope.host.now() >= self.deadline || scope.shared.is_draining {
            return Err(failure(scope.host.node(), refusal));
        }
        self.submission = Submission::Unsent;
        Ok(scope.poll())
    }

    fn read(&mut self, scope: &mut Scope<'_, '_, '_>, read: &Read) -> Step {
        if read.lists_keys() && !scope.host.orders_keys(scope.shared.settings.database) {
            return scope.poll();
        }
        let (now, node, shared, mut unchanged) =
            (scope.host.now(), scope.host.node(), &mut *scope.shared, None);
        let has_leader = node.leader().is_some();
        let misses_changes = !node.raft().receives_changes();
        if let (Some(subject), Some((index, wait))) = (&read.subject, read.blocking) {
            let end = self.wait_end.get_or_insert_with(|| {
                shared.blocked += 1;
                // The jitter spreads the next queries of clients that one change has woken.
                now.after(wait + (wait / 16).mul_f64(rand::random()))
            });
            if shared.is_evacuating && read.freshness != Freshness::Current {
                // The response shows the age of the data. An immediate one would make clients spin.
                *end = now.after(node.config().quorum_timeout).min(*end);
            }
            let end = *end;
            unchanged = shared
                .waits
                .must_wait(node.state(), subject, index, scope.client.id())
                .then_some(index)
                // An index from a member that was ahead does not apply to an older response.
                .filter(|index| self.render.as_ref().is_none_or(|it| *index <= it.version_min.0));
            let is_ending =
                self.render.is_some() || shared.is_draining || scope.client.endpoint.has_hung_up;
            if unchanged.is_some() && !is_ending {
                // The holder of a lock must learn that its member is cut off.
                let barrier = if !misses_changes || read.freshness != Freshness::Current {
                    Instant::NEVER
                } else {
                    self.next_barrier
                };
                if now >= barrier {
                    self.next_barrier = now.after(node.config().election_timeout);
                    self.deadline = scope.quorum_deadline();
                    return self.confirm(scope);
                }
                if now < end {
                    self.is_confirmed = false;
                    return Step::Wait(Pause::Replies, end.min(barrier));
                }
            }
        }
        if let (Freshness::Stale(age_max), None) = (read.freshness, &self.render) {
            self.age = if self.is_confirmed { Duration::ZERO } else { node.data_age() };
            if !self.is_confirmed && (self.age > age_max || !scope.host.has_local_data()) {
                self.deadline = scope.quorum_deadline();
                return self.confirm(scope);
            }
        }
        let render = self.render.get_or_insert_with(|| Render::new(scope, read));
        let began = monotonic();
        let response = render.advance(scope, read);
        self.busy += monotonic().since(began);
        let Some(mut response) = response else {
            return Step::Wait(Pause::Replies, Instant::NEVER);
        };
        scope.client.note_read(scope.host, self.busy, &["consul", scope.route.path]);
        if let (Some(subject), Some(_)) = (&read.subject, unchanged) {
            response.index =
                Some(scope.shared.waits.index(scope.host.node().state(), subject, unchanged));
        }
        response.has_leader = has_leader;
        response.age_ms = self.age.as_millis().try_into().unwrap_or(u64::MAX);
        Step::Done(response)
    }

    fn end_render(&mut self, host: &mut Host<'_>) {
        self.render.take().into_iter().for_each(|it| it.end(host));
    }
}
