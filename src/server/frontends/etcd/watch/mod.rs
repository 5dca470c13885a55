//! The Watch service.
//!
//! A watch is a [`Watcher`] in the node's `index`, which wakes its stream. The stream then reads
//! the `events` from the history, as fast as its client reads them.
//!
//! Clients resume after the revision in the header of a response. So that revision is never ahead
//! of the events that the watch has received, and the events of one revision are in one response
//! unless the client has asked for fragments.

mod events;
mod index;

use std::collections::hash_map::Entry;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use kvorum_commands::acl::EtcdUse;
use kvorum_etcd::messages::{
    FilterType, WatchAction, WatchCreateRequest, WatchRequest, WatchResponse,
};
use kvorum_etcd::{Code, Error};

pub use events::EventCache;
pub use index::{Inbox, WatchIndex, Watcher};

use kvorum_core::Instant;

use super::limits::STREAM_WATCHES_MAX;
use super::status::Status;
use super::task::{Advanced, CallId, Context, Shared, Step, Task, header, view};
use crate::service::EtcdNeed;
use events::{EVENTS, Position, Slice};

/// The interval of `progress_notify`.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The requests, and the watches with few changes, that a stream handles before it yields.
const STEPS_MAX: usize = 256;

/// The longest response. A revision with more events needs `fragment`.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// The id in a response that concerns no single watch.
const NO_WATCH: i64 = -1;

/// One watch of a stream.
struct Watch {
    watcher: Rc<Watcher>,
    /// Whether the filters pass puts, and deletes.
    puts: bool,
    deletes: bool,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    /// Whether it has had no event in this interval of `progress_notify`.
    is_quiet: bool,
}

impl Watch {
    fn need(&self) -> EtcdNeed<'_> {
        EtcdNeed::Range(EtcdUse::Read, &self.watcher.key, &self.watcher.range_end)
    }
}

/// A revision with more than one slice of events, during which the stream sends nothing else. It is
/// read twice: first to measure its events, and then to send them.
struct LongRevision {
    id: i64,
    next: Position,
    /// The bytes that are measured, or that remain to be sent.
    bytes: usize,
    is_measured: bool,
}

/// A call of Watch.
pub struct WatchStream {
    watches: HashMap<i64, Watch>,
    inbox: Rc<Inbox>,
    /// No lower id is assigned again.
    next_id: i64,
    /// A denied request that is repeated after a barrier. Later requests wait for it, because
    /// clients match the responses by their order.
    deferred: Option<WatchCreateRequest>,
    long: Option<LongRevision>,
    /// The revision at the oldest unanswered progress request.
    progress_requested: Option<i64>,
    /// The watches that are due for a notification of their progress.
    quiet: Vec<i64>,
    /// The end of this interval of `progress_notify`.
    notify_at: Instant,
}

impl Task for WatchStream {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        if context.has_new_permissions {
            self.cancel_forbidden(context)?;
        }
        if context.host.now() >= self.notify_at {
            self.end_interval(context.host.now());
        }
        let step = self.work(context);
        context.timer = self.notify_at;
        step
    }

    fn abandon(&mut self, shared: &mut Shared) {
        self.watches.drain().for_each(|(_, watch)| shared.watches.remove(&watch.watcher));
    }
}

impl WatchStream {
    pub fn new(call: CallId) -> WatchStream {
        WatchStream {
            watches: HashMap::default(),
            inbox: Inbox::new(call),
            next_id: 0,
            deferred: None,
            long: None,
            progress_requested: None,
            quiet: Vec::new(),
            notify_at: Instant::NEVER,
        }
    }

    /// Alternates between requests and events, so that neither starves the other.
    fn work(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        for _ in 0..STEPS_MAX {
            if context.channel.is_full() {
                return Ok(Step::Wait);
            }
            if let Some(long) = self.long.take() {
                self.continue_long(context, long)?;
                return Ok(Step::Yield);
            }
            if let Some(request) = self.deferred.take_if(|_| context.reply.is_some()) {
                // Clients resume their watches only after this error.
                context.take_reply().map_err(|_| Error::Timeout)?;
                context.unlogged.clear();
                context.channel.hold(0);
                let added = self.add(context, &request);
                self.answer_create(context, &request, added);
                continue;
            }
            let request: Option<WatchRequest> =
                if self.deferred.is_some() { None } else { context.receive()? };
            let is_idle = request.is_none() && self.inbox.is_empty() && self.quiet.is_empty();
            match request.and_then(|request| request.request) {
                Some(WatchAction::Create(request)) => self.create(context, request),
                Some(WatchAction::Cancel(request)) => self.cancel(context, request.watch_id, None),
                Some(WatchAction::Progress(_)) => {
                    self.progress_requested.get_or_insert(view(context.host).revision());
                }
                None => {}
            }
            self.quiet.pop().inspect(|id| self.notify(context, *id));
            if self.inbox.pop().is_some_and(|id| self.send_events(context, id)) {
                return Ok(Step::Yield);
            }
            self.answer_progress(context);
            if is_idle {
                // An unanswered progress request waits for the index.
                return Ok(if self.progress_requested.is_some() {
                    Step::Yield
                } else {
                    Step::Wait
                });
            }
        }
        Ok(Step::Yield)
    }

    fn create(&mut self, context: &mut Context<'_, '_>, request: WatchCreateRequest) {
        if let Some(added) = context.try_before_barrier(|context| self.add(context, &request)) {
            self.answer_create(context, &request, added);
        } else {
            self.defer(context, request);
        }
    }

    fn defer(&mut self, context: &mut Context<'_, '_>, request: WatchCreateRequest) {
        // A slice would keep the whole message, which may be much longer.
        let [key, range_end] =
            [&request.key, &request.range_end].map(|it| Bytes::copy_from_slice(it));
        // The log entries have two more copies of the key.
        context.channel.hold(3 * key.len() + range_end.len() + size_of_val(&*request.filters));
        context.shared.queue.barrier(context.id);
        self.deferred = Some(WatchCreateRequest { key, range_end, ..request });
    }

    fn answer_create(
        &mut self,
        context: &mut Context<'_, '_>,
        request: &WatchCreateRequest,
        added: Result<i64, Status>,
    ) {
        let (current, start) = (view(context.host).revision(), start_of(request, context));
        let mut response = WatchResponse { created: true, ..WatchResponse::default() };
        match added {
            Ok(id) => response.watch_id = id,
            Err(status) => {
                response.watch_id = NO_WATCH;
                response.canceled = true;
                response.cancel_reason = reason(&status);
            }
        }
        let id = (!response.canceled).then_some(response.watch_id);
        send(context, current.min(start - 1), response);
        match id {
            Some(id) if start < view(context.host).compacted() => {
                self.cancel(context, id, Some(&Error::Compacted.into()));
            }
            Some(_) => context.retain_from(start),
            None => {}
        }
    }

    /// Adds a watch, and returns its id.
    fn add(
        &mut self,
        context: &mut Context<'_, '_>,
        request: &WatchCreateRequest,
    ) -> Result<i64, Status> {
        let key = if request.key.is_empty() { &[0][..] } else { &request.key };
        context.authorize(&[EtcdNeed::Range(EtcdUse::Read, key, &request.range_end)])?;
        let mut id = request.watch_id;
        if id == 0 {
            while self.watches.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            id = self.next_id;
        }
        let refuse = |message| Err(Status::fixed(Code::InvalidArgument, message));
        let watcher = Watcher::new(&self.inbox, id, key, &request.range_end);
        if watcher.range().is_empty() {
            return refuse("mvcc: watcher range is empty");
        }
        if self.watches.len() >= STREAM_WATCHES_MAX {
            return refuse("kvorum: this stream has reached the limit of 65536 watches");
        }
        let Entry::Vacant(entry) = self.watches.entry(id) else {
            return refuse("mvcc: duplicate watch ID provided on the WatchStream");
        };
        let passes = |filter: FilterType| !request.filters.contains(&filter.into());
        let start = start_of(request, context);
        entry.insert(Watch {
            watcher: context.shared.watches.add(watcher, start, view(context.host))?,
            puts: passes(FilterType::NoPut),
            deletes: passes(FilterType::NoDelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            is_quiet: true,
        });
        self.next_id += i64::from(request.watch_id == 0);
        if request.progress_notify {
            self.notify_at = self.notify_at.min(context.host.now().after(PROGRESS_INTERVAL));
        }
        Ok(id)
    }

    /// Ends a watch at the client's request, or because of an `error`.
    fn cancel(&mut self, context: &mut Context<'_, '_>, id: i64, error: Option<&Status>) {
        let Some(Watch { watcher, .. }) = self.watches.remove(&id) else { return };
        let revision = match watcher.is_behind() {
            true => watcher.next() - 1,
            false => context.shared.watches.dispatched(view(context.host)),
        };
        context.shared.watches.remove(&watcher);
        let mut response = WatchResponse { watch_id: id, canceled: true, ..Default::default() };
        match error {
            Some(error) if *error == Error::Compacted.into() => {
                response.compact_revision = view(context.host).compacted();
            }
            error => response.cancel_reason = error.map(reason).unwrap_or_default(),
        }
        send(context, revision, response);
    }

    /// Ends the watches that the caller may no longer have.
    ///
    /// # Errors
    /// The stream is within a response, so that it cannot report them one by one.
    fn cancel_forbidden(&mut self, context: &mut Context<'_, '_>) -> Result<(), Status> {
        let forbidden =
            |(id, watch): (&i64, &Watch)| Some((*id, context.check([watch.need()]).err()?));
        for (id, status) in self.watches.iter().filter_map(forbidden).collect::<Vec<_>>() {
            if self.long.is_some() {
                return Err(status);
            }
            self.cancel(context, id, Some(&status));
        }
        Ok(())
    }

    // Events

    /// Sends a slice of the events of a watch. Returns whether that has taken long.
    fn send_events(&mut self, context: &mut Context<'_, '_>, id: i64) -> bool {
        let Some(watch) = self.watches.get_mut(&id).filter(|it| it.watcher.is_behind()) else {
            return false;
        };
        let (first, last) = (watch.watcher.next(), watch.watcher.last());
        let (view, encoding) = (view(context.host), context.channel.encoding);
        let slice = match watch.read(view, (first, 0), last, encoding, &mut context.shared.events) {
            Ok(slice) => slice,
            Err(error) => {
                self.cancel(context, id, Some(&error.into()));
                return false;
            }
        };
        if slice.end.0 == first {
            self.long =
                Some(LongRevision { id, next: slice.end, bytes: slice.bytes, is_measured: false });
            return true;
        }
        // A watch that has caught up also has the revisions that did not concern it.
        let dispatched = context.shared.watches.dispatched(view);
        let revision = if slice.end.0 > last { last.max(dispatched) } else { slice.end.0 - 1 };
        if slice.bytes > 0 {
            begin_events(context, id, revision, slice.bytes, false);
            slice.events.iter().for_each(|event| context.channel.send_items(event));
        }
        self.pass(id, revision, slice.bytes > 0);
        slice.visited > STEPS_MAX
    }

    /// Records that a watch has received its events up to `revision`.
    fn pass(&mut self, id: i64, revision: i64, had_events: bool) {
        let watch = self.watches.get_mut(&id).expect("the watch has just been read");
        watch.is_quiet &= !had_events;
        watch.watcher.pass(revision);
        if watch.watcher.is_behind() {
            self.inbox.push(id);
        }
    }

    /// Measures or sends the next slice of a long revision.
    ///
    /// # Errors
    /// The revision is lost after a part of it was sent. The client then opens a new stream.
    fn continue_long(
        &mut self,
        context: &mut Context<'_, '_>,
        mut long: LongRevision,
    ) -> Result<(), Status> {
        let (watch, revision) = (&self.watches[&long.id], long.next.0);
        let (view, encoding) = (view(context.host), context.channel.encoding);
        let read = watch.read(view, long.next, revision, encoding, &mut context.shared.events);
        let Slice { events, bytes, end, .. } = match read {
            Ok(slice) => slice,
            Err(error) if long.is_measured => {
                return Err(Status::fixed(Code::Unavailable, error.message()));
            }
            Err(error) => {
                self.cancel(context, long.id, Some(&error.into()));
                return Ok(());
            }
        };
        long.next = end;
        if long.is_measured {
            long.bytes -= bytes;
            if watch.fragment && bytes > 0 {
                let is_last = long.bytes == 0;
                begin_events(context, long.id, revision - i64::from(!is_last), bytes, !is_last);
            }
            events.iter().for_each(|event| context.channel.send_items(event));
        } else {
            long.bytes += bytes;
            if end.0 == revision {
                self.long = Some(long);
                return Ok(());
            }
            long.next = (revision, 0);
            long.is_measured = true;
            if !watch.fragment && long.bytes > RESPONSE_BYTES_MAX {
                let message =
                    "kvorum: the events of one revision exceed 2 GiB; watch with fragment";
                let status = Status::fixed(Code::ResourceExhausted, message);
                self.cancel(context, long.id, Some(&status));
                return Ok(());
            }
            if !watch.fragment && long.bytes > 0 {
                begin_events(context, long.id, revision, long.bytes, false);
            }
        }
        match long.bytes {
            0 => self.pass(long.id, revision, bytes > 0),
            _ => self.long = Some(long),
        }
        Ok(())
    }

    // Progress

    /// Answers the progress requests once all watches have caught up. As in etcd, a stream with a
    /// watch that starts in the future gets no answer, which would move that watch back.
    fn answer_progress(&mut self, context: &mut Context<'_, '_>) {
        let Some(requested) = self.progress_requested else { return };
        let view = view(context.host);
        let revision = context.shared.watches.dispatched(view);
        if revision < requested || !self.inbox.is_empty() {
            return;
        }
        let next = self.watches.values().map(|watch| watch.watcher.next()).max().unwrap_or(0);
        if next <= revision + 1 {
            send(context, revision, WatchResponse { watch_id: NO_WATCH, ..Default::default() });
        } else if next <= view.revision() + 1 {
            return;
        }
        self.progress_requested = None;
    }

    fn end_interval(&mut self, now: Instant) {
        self.notify_at = Instant::NEVER;
        self.quiet.clear();
        for (id, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.progress_notify) {
            self.notify_at = now.after(PROGRESS_INTERVAL);
            self.quiet.extend(std::mem::replace(&mut watch.is_quiet, true).then_some(*id));
        }
    }

    /// Sends the progress of a quiet watch, if it has caught up and has begun.
    fn notify(&self, context: &mut Context<'_, '_>, id: i64) {
        let revision = context.shared.watches.dispatched(view(context.host));
        let watcher = self.watches.get(&id).map(|watch| &watch.watcher);
        if watcher.is_some_and(|watcher| !watcher.is_behind() && watcher.next() <= revision + 1) {
            send(context, revision, WatchResponse { watch_id: id, ..WatchResponse::default() });
        }
    }
}

/// Returns the first revision of a new watch.
fn start_of(request: &WatchCreateRequest, context: &Context<'_, '_>) -> i64 {
    match request.start_revision {
        ..=0 => view(context.host).revision() + 1,
        revision => revision,
    }
}

/// Sends a response without events. The first revision has no events, so it stands for any lower.
fn send(context: &mut Context<'_, '_>, revision: i64, response: WatchResponse) {
    let header = header(context.host, revision.max(1));
    context.channel.send(&WatchResponse { header, ..response });
}

/// Begins a response with `bytes` of events.
fn begin_events(
    context: &mut Context<'_, '_>,
    id: i64,
    revision: i64,
    bytes: usize,
    fragment: bool,
) {
    let header = header(context.host, revision);
    let head = WatchResponse { header, watch_id: id, fragment, ..WatchResponse::default() };
    context.channel.begin_list(&head, EVENTS, bytes);
}

/// Formats a `cancel_reason`. The Go client compares those about credentials with its own errors.
fn reason(status: &Status) -> String {
    let code = match status.code {
        Code::PermissionDenied => "PermissionDenied",
        Code::Unauthenticated => "Unauthenticated",
        _ if *status == Error::UserEmpty.into() => "InvalidArgument",
        _ => return status.message.to_string(),
    };
    format!("rpc error: code = {code} desc = {}", status.message)
}
