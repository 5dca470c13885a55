//! Schedules the slices of long responses, and shares those of blocking queries.

use std::collections::{BTreeSet, VecDeque};

use foldhash::HashMap;
use kvorum_consul::{Read, Rendering, Response, Slice, Subject};
use kvorum_core::Instant;
use kvorum_protocol::LogIndex;
use kvorum_state::store::tier::Waiter;

use super::exchange::Scope;

/// The responses in a queue that advance at a time. This bounds their memory, and the work of a
/// turn.
const ACTIVE_MAX: usize = 4;

/// A shorter response that needs only one slice is not cached.
const CACHED_BYTES_MIN: usize = 8 << 10;

/// The responses that need more than one slice.
#[derive(Default)]
pub struct Schedule {
    /// Their connections, oldest first. Listings have the second queue, because they may wait for
    /// the disk.
    queues: [VecDeque<u64>; 2],
    /// The variants that are being rendered, with the connections that wait for a copy.
    variants: HashMap<String, BTreeSet<u64>>,
    /// The connections that can continue.
    pub woken: Vec<u64>,
}

/// The response of a read that no longer waits for a change.
pub struct Render {
    rendering: Rendering,
    /// The response must have this version, or a later one.
    pub version: LogIndex,
    /// The index for that version.
    index: u64,
    /// Its place in the [`Schedule`].
    queue: Option<usize>,
    variant: Option<String>,
}

impl Render {
    pub fn new(version: LogIndex) -> Render {
        Render { rendering: Rendering::default(), version, index: 0, queue: None, variant: None }
    }

    /// Returns the response, or else the time at which to continue without being woken.
    pub fn advance(
        &mut self,
        scope: &mut Scope<'_, '_, '_>,
        read: &Read,
    ) -> Result<Response, Instant> {
        let (node, id) = (scope.host.node(), scope.client.id());
        // An expired key is hidden before the history shows its removal.
        let is_followed =
            |it: &&Subject| matches!(it, Subject::Topic(_)) || node.machine().has_reported_expiry();
        if let Some(queue) = self.queue {
            if !scope.shared.schedule.queues[queue].iter().take(ACTIVE_MAX).any(|it| *it == id) {
                return Err(Instant::NEVER);
            }
        } else if self.variant.is_none()
            && let Some(subject) = read.blocking.and(read.subject.as_ref()).filter(is_followed)
            && let Some(variant) = scope.route.variant(&scope.context())
        {
            let shared = &mut *scope.shared;
            if let Some((version, response)) = shared.cache.get(&variant) {
                if shared.waits.is_unchanged(node.state(), subject, *version) {
                    let index = shared.waits.index(node.state(), subject, None);
                    return Ok(response.clone().with_index(index));
                }
                if *version >= self.version {
                    return Ok(response.clone());
                }
            }
            if let Some(waiters) = shared.schedule.variants.get_mut(&variant) {
                waiters.insert(id);
                return Err(Instant::NEVER);
            }
            shared.schedule.variants.insert(variant.clone(), BTreeSet::new());
            self.variant = Some(variant);
        }

        if !self.rendering.has_version() {
            let index =
                read.subject.as_ref().map(|it| scope.shared.waits.index(node.state(), it, None));
            (self.version, self.index) = (node.applied(), index.unwrap_or(node.applied().0.max(1)));
        }
        match self.rendering.advance(read, &scope.context(), Waiter::Connection(id)) {
            Slice::Last(response) => {
                let response = response.with_index(self.index);
                if let Some(variant) = &self.variant
                    && (self.queue.is_some() || response.body.len() >= CACHED_BYTES_MIN)
                {
                    scope.shared.cache.insert(variant.clone(), self.version, &response);
                }
                Ok(response)
            }
            Slice::Partial => {
                let queue = usize::from(read.lists_keys());
                if self.queue.replace(queue).is_none() {
                    scope.shared.schedule.queues[queue].push_back(id);
                }
                Err(scope.host.now())
            }
            Slice::Fetching => Err(Instant::NEVER),
        }
    }

    /// Removes a complete or canceled response from the schedule.
    pub fn end(self, Schedule { queues, variants, woken }: &mut Schedule, connection: u64) {
        if let Some(queue) = self.queue {
            queues[queue].retain(|it| *it != connection);
            woken.extend(queues[queue].iter().take(ACTIVE_MAX));
        }
        woken.extend(self.variant.and_then(|it| variants.remove(&it)).into_iter().flatten());
    }
}
