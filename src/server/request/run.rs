//! Passes the plain commands that follow a connection's write to the core as a [`Run`].
//!
//! Their permissions are still checked. The other checks of [`execute`](ClientState::execute) do
//! not apply to a plain command that follows an admitted write. Any other request ends the run.
//!
//! [`Run`]: kvorum_core::Run

use kvorum_core::ReplyTo;
use kvorum_protocol::{Op, Read, Request};

use super::execute::{RequestOptions, count_pending};
use super::turn::TurnContext;
use crate::request::ClientState;
use crate::stats::latencies::Group;

impl ClientState {
    /// Begins a run with the write that was just admitted, if the next commands can share its
    /// checks.
    #[inline(never)]
    pub(super) fn begin_run(&mut self, turn: &mut TurnContext<'_>, options: &RequestOptions) {
        if options.level.is_none() && !turn.has_tiering() && !self.access.is_group {
            let quorums = [self.write_quorum, self.read_quorum];
            turn.run = turn.node.shortcuts().begin_run(turn.now, self.last_write, quorums);
        }
    }

    /// Like [`execute`](ClientState::execute), but only adds a request to the run. Returns whether
    /// it now waits under `tag`. A frontend may call this first, to skip the preparation of
    /// `execute`.
    #[inline(always)]
    pub fn continue_run(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        request: &Request<'_>,
        options: &RequestOptions,
    ) -> bool {
        let waits = !self.access.is_checked && self.add_to_run(turn, tag, request, options);
        if let Request::Write(command) = request
            && matches!(command.op, Op::Call(_) if waits && options.may_return_value)
        {
            self.expect_values(turn, &command.op);
        }
        waits
    }

    /// Adds an authorized request to the run, and returns whether that was possible.
    #[inline(always)]
    pub(super) fn add_to_run(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        request: &Request<'_>,
        options: &RequestOptions,
    ) -> bool {
        let fits =
            options.is_plain && options.level.is_none() && options.min_version <= self.last_write;
        let (TurnContext { run: Some(run), node, server, .. }, true) = (&mut *turn, fits) else {
            return false;
        };
        let to = |group, is_timed| {
            let (stamp, forwards) = (server.latencies.stamp(group), self.forwards);
            (ReplyTo { stamp, forwards, is_timed, ..ReplyTo::new(self.id, tag) }, options.timeout)
        };
        match request {
            Request::Write(command) => {
                let to = to(Group::Write, false);
                let Some(index) = node.shortcuts().write_in_run(run, to, command) else {
                    return false;
                };
                self.last_write = index;
                self.note_admitted(turn, command);
            }
            Request::Read(read) => {
                let to = to(Group::Read, options.is_timed);
                let Some(bytes) = node.shortcuts().read_in_run(run, to, read, options.hash) else {
                    return false;
                };
                let values = if let Read::GetMany(keys) = read { keys.len() } else { 1 };
                self.waiting_bytes += bytes + values * self.unapplied_value_bytes;
            }
            _ => return false,
        }
        count_pending(turn);
        true
    }
}
