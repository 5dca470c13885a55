//! Produces the response of a read: from the cache, at once, or in slices.

use kvorum_consul::{Read, Rendering, Response, SLICE_BYTES, Slice, Subject};
use kvorum_protocol::LogIndex;
use kvorum_state::store::tier::Waiter;

use super::scope::Scope;
use crate::service::{Grant, Host};

/// A shorter response that needs only one slice is not cached.
const CACHED_BYTES_MIN: usize = 8 << 10;

/// With more long responses pending, a client that has closed its side is taken to be gone.
const CROWDED_MIN: usize = 2;

const CROWDED: &str = "too many long responses are pending; keep the connection open to wait";
const TIMED_OUT: &str = "timed out waiting for memory: responses to other clients fill \
                         --client-output-max; try again later, or raise it";

/// The response of a read that no longer waits for a change.
#[derive(Default)]
pub struct Render {
    rendering: Rendering,
    /// The response must have this version, or a later one.
    pub version_min: LogIndex,
    /// The version and the index of `rendering`.
    version: LogIndex,
    index: u64,
    /// The cache key of a blocking query.
    variant: Option<String>,
    /// Whether it has marked its variant in the cache as being rendered.
    is_announced: bool,
    is_fetching: bool,
    /// Its place in the output memory.
    ticket: Option<u64>,
}

impl Render {
    pub fn new(scope: &Scope<'_, '_, '_>, read: &Read) -> Render {
        let node = scope.host.node();
        // An expired key is hidden before the history shows its removal.
        let is_followed = |it: &&Subject| {
            matches!(it, Subject::Topic(_)) || node.replicated().has_reported_expiry()
        };
        let subject = read.blocking.and(read.subject.as_ref()).filter(is_followed);
        let variant = subject.and_then(|_| scope.route.variant(&scope.context()));
        Render { version_min: node.applied(), variant, ..Render::default() }
    }

    /// Whether it must start again after a change of the users.
    pub fn is_outdated(&self, scope: &Scope<'_, '_, '_>) -> bool {
        let context = scope.context();
        self.rendering.is_outdated(&context)
            || self.variant.is_some() && self.variant != scope.route.variant(&context)
    }

    /// Returns its approximate memory.
    pub fn bytes(&self) -> usize {
        self.rendering.bytes()
    }

    /// Returns the response, or `None` until the connection is woken.
    pub fn advance(&mut self, scope: &mut Scope<'_, '_, '_>, read: &Read) -> Option<Response> {
        let (used, limit) = scope.host.output_usage();
        let (memory, cache) = (&*scope.host.output_memory(), &scope.shared.cache);
        let (entry, variant) =
            (self.ticket.map(|ticket| memory.get(ticket)), self.variant.as_deref());
        if entry.is_some_and(|it| it.was_delayed) {
            self.rendering.reset_slices();
        }
        let may_lack_memory = std::mem::take(&mut self.is_fetching) && used > limit / 2;
        let must_wait = match entry.map(|it| it.grant) {
            Some(_) if scope.client.endpoint.has_hung_up && memory.len() > CROWDED_MIN => {
                return Some(Response::text(429, CROWDED));
            }
            Some(Grant::TimedOut) if scope.shared.is_draining => {
                return Some(Response::text(500, "the node is shutting down; use another one"));
            }
            Some(Grant::TimedOut) => {
                return Some(log_failure(scope, Response::text(500, TIMED_OUT)));
            }
            Some(Grant::Waiting) => return None,
            Some(Grant::Preempted) => {
                self.rendering = Rendering::default();
                true
            }
            // Other requests may have taken the memory or replaced the cached response since.
            Some(Grant::Active { cached, .. }) => {
                may_lack_memory || cached != cache.body_len(variant)
            }
            None => variant.is_some_and(|it| cache.contains(it)),
        };
        if must_wait {
            self.await_turn(scope);
            return None;
        }
        self.copy_cached(scope, read).or_else(|| self.render_slice(scope, read))
    }

    fn copy_cached(&self, scope: &mut Scope<'_, '_, '_>, read: &Read) -> Option<Response> {
        let (state, shared, subject) =
            (scope.host.node().state(), &mut *scope.shared, read.subject.as_ref()?);
        let (version, response) = shared.cache.get(self.variant.as_ref()?)?;
        if shared.waits.is_unchanged(state, subject, *version) {
            return Some(response.clone().with_index(shared.waits.index(state, subject, None)));
        }
        (*version >= self.version_min).then(|| response.clone())
    }

    fn render_slice(&mut self, scope: &mut Scope<'_, '_, '_>, read: &Read) -> Option<Response> {
        if !self.rendering.has_version() {
            let (node, waits) = (scope.host.node(), &mut scope.shared.waits);
            let index = read.subject.as_ref().map(|it| waits.index(node.state(), it, None));
            self.version = node.applied();
            self.index = index.unwrap_or(node.applied().0.max(1));
        }
        let waiter = Waiter::Connection(scope.client.id());

        let response = match self.rendering.advance(read, &scope.context(), waiter) {
            Slice::Last(response) if response.status == 413 => {
                // An estimate applies to the version at which it began.
                self.version = self.version_min;
                log_failure(scope, response)
            }
            Slice::Last(response) => response,
            Slice::Partial => {
                if let Some(variant) = &self.variant
                    && !std::mem::replace(&mut self.is_announced, true)
                {
                    scope.shared.cache.insert(variant.clone(), None);
                }
                self.await_turn(scope);
                return None;
            }
            Slice::Fetching => {
                self.is_fetching = true;
                return None;
            }
        };
        let response = response.with_index(self.index);
        let is_long = self.ticket.is_some() || response.body_len() >= CACHED_BYTES_MIN;
        if let Some(variant) = self.variant.take()
            && is_long
            && response.status < 500
        {
            scope.shared.cache.insert(variant, Some((self.version, response.clone())));
        }
        Some(response)
    }

    fn await_turn(&mut self, scope: &mut Scope<'_, '_, '_>) {
        let memory = scope.host.output_memory();
        if self.ticket.is_none() && memory.len() > 0 && self.rendering.bytes() > 0 {
            // It holds no memory until its first turn.
            self.rendering = Rendering::default();
        }
        let add = || memory.add(scope.client.id(), self.variant.clone(), SLICE_BYTES);
        let ticket = *self.ticket.get_or_insert_with(add);
        memory.wait(ticket, self.bytes(), self.rendering.slice_bytes());
        if let Some(bytes) = self.rendering.expected_bytes() {
            memory.estimate(ticket, bytes);
        }
    }

    /// Releases the memory of a complete or outdated response.
    pub fn end(self, host: &mut Host<'_>) {
        self.ticket.into_iter().for_each(|ticket| host.output_memory().remove(ticket));
    }
}

/// Logs the cause, because Go's client shows only the status of a listing.
fn log_failure(scope: &mut Scope<'_, '_, '_>, response: Response) -> Response {
    if scope.shared.logged_statuses.insert(response.status) {
        let ([peer, _], cause) = (&scope.client.endpoint.addresses, response.body());
        log::warn!(
            "{peer}: cannot serve /v1/{}: {}",
            scope.route.path,
            String::from_utf8_lossy(&cause)
        );
    }
    response
}
