//! The slow path of a request: permissions, the owner of a lease, and the rules for clients that do
//! not route by slot.
//!
//! A connection takes this path while [`Access::is_checked`](crate::auth::Access) is set.
//! Any event that may require a check sets it, and the next request clears it if none is needed.

use kvorum_commands::acl::{DEFAULT, in_name_of, uses_leases};
use kvorum_commands::reach::{Target, each_target};
use kvorum_commands::{may_need_all_keys, runs_keyless_script};
use kvorum_core::{Refusal, ReplyTo};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::detail::NEEDS_ALL_KEYS;
use kvorum_protocol::resp::Args;
use kvorum_protocol::shards::{CROSS_SLOT, hash_slot};
use kvorum_protocol::{Request, Response};
use kvorum_state::store::Item;

use super::client::ClientState;
use super::execute::{Execution, RequestOptions};
use super::turn::TurnContext;
use crate::request::refusal_response;
use crate::shards::{self, Routing};

const KEYLESS_SCRIPT: &str = "SHARDED a script must declare a key, because the keys are divided \
                              among several groups; pass the keys that it uses in KEYS";

/// The part of the keyspace that a request needs.
#[derive(Clone, Copy, Debug, Default)]
struct Reach {
    /// The slot of its first key.
    slot: Option<u16>,
    spans_slots: bool,
    /// The error for a group that lacks some slots, if it may need any key.
    needs_all: Option<&'static str>,
}

impl Reach {
    fn of(request: &Request<'_>) -> Reach {
        let mut reach = Reach::default();
        match request {
            Request::Watch(watch) if watch.is_whole_key => reach.add(hash_slot(watch.prefix)),
            Request::Watch(_) | Request::SnapshotRead(_) => reach.needs_all = Some(NEEDS_ALL_KEYS),
            _ => each_target(request, NEWEST, &mut Args::new(), &mut |target| match target {
                Target::Slot(slot) => reach.add(slot),
                Target::AllKeys | Target::Flush => reach.needs_all = Some(NEEDS_ALL_KEYS),
                // The core decides these for all clients.
                _ => {}
            }),
        }
        if runs_keyless_script(request) {
            reach.needs_all = Some(KEYLESS_SCRIPT);
        }
        reach
    }

    fn add(&mut self, slot: u16) {
        self.spans_slots |= *self.slot.get_or_insert(slot) != slot;
    }
}

impl ClientState {
    /// Checks a request, and executes it if it passes.
    #[cold]
    pub(super) fn check_and_execute(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        request: &Request<'_>,
        options: &RequestOptions,
        emit: impl FnOnce(&Response<'_>, Option<&Item>),
    ) -> Execution {
        let needs_user =
            self.access.is_restricted || uses_leases(request) && self.user() != DEFAULT;
        let (mut message, mut scratch) = (String::new(), Vec::new());
        let is_denied = needs_user && !options.is_authorized && !self.permits(request);
        if is_denied && !self.access.needs_login() && !self.has_fresh_state(turn) {
            return Execution::Password;
        }
        let denial = is_denied.then(|| self.authorize_request(turn, request)).flatten();
        let refusal = match denial {
            Some(denial) => Some(refusal_response(&denial, &mut message)),
            None => self.check_reach(turn, request).map(|refusal| {
                shards::refusal_response(refusal, self.routing, turn.node, &mut scratch)
            }),
        };
        if let Some(response) = refusal {
            let reason = self.note_refusal(&response);
            emit(&response, None);
            turn.server.latencies.refuse(reason);
            return Execution::Answered;
        }
        let hides_names = !matches!(request, Request::Write(_))
            || turn.node.replicated().versions().hides_names();
        let rules = self.access.rules().filter(|_| hides_names);
        let named = match needs_user && !options.is_plain {
            true => in_name_of(self.user(), request, rules, &mut scratch),
            false => None,
        };
        let request = named.as_ref().unwrap_or(request);
        // Use `dyn` here, so that the copy for unchecked requests keeps one caller and is inlined.
        let mut emit = Some(emit);
        let emit: &mut dyn FnMut(&Response<'_>, Option<&Item>) =
            &mut |response, item| emit.take().expect("a request has one response")(response, item);
        // The hash belongs to the first argument of the original call.
        let (hash, is_plain) =
            if named.is_none() { (options.hash, options.is_plain) } else { (None, false) };
        let options = RequestOptions { hash, is_plain, ..*options };
        self.execute_authorized(turn, tag, request, &options, emit)
    }

    /// Refuses a request that one group of a split store cannot answer completely. The core refuses
    /// keys of other groups.
    #[inline]
    fn check_reach(&mut self, turn: &TurnContext<'_>, request: &Request<'_>) -> Option<Refusal> {
        let is_split = turn.server.shards.is_split();
        if self.routing.is_aware() || self.has_used_data && !is_split {
            self.access.is_checked = self.access.is_restricted;
            return None;
        }
        let reach = Reach::of(request);
        self.has_used_data |= reach.slot.is_some() || reach.needs_all.is_some();
        // The Rust client applies this rule itself, and its own requests may span slots.
        let is_cross_slot = reach.spans_slots && self.routing != Routing::Binary;
        let error = reach.needs_all.or(is_cross_slot.then_some(CROSS_SLOT)).filter(|_| is_split)?;
        // The request may have waited for admission before the split.
        self.admission_deadline = None;
        Some(Refusal::Sharded(error))
    }

    /// Registers a call or transaction that runs on a later state, in which the store may be split.
    #[inline(never)]
    pub(super) fn note_if_needs_all_keys(
        &self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        request: &Request<'_>,
    ) {
        if self.needs_all_keys(request) {
            turn.server.shards.note_keyspace_request(ReplyTo::new(self.id, tag));
        }
    }

    /// Whether the client expects a request to cover the keys of all groups.
    pub(super) fn needs_all_keys(&self, request: &Request<'_>) -> bool {
        !self.routing.is_aware()
            && may_need_all_keys(request)
            && Reach::of(request).needs_all.is_some()
    }
}
