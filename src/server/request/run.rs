//! Passes the plain commands that follow a connection's write to the core as a [`Run`].
//!
//! Their permissions are still checked. The other checks of [`execute`](ClientState::execute) do
//! not apply to a plain command that follows an admitted write. Any other request ends the run.
//!
//! [`Run`]: kvorum_core::Run

use kvorum_core::ReplyTo;
use kvorum_protocol::Request;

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

    /// Like [`execute`](ClientState::execute), but only adds an authorized request to the run.
    /// Returns whether it now waits under `tag`. A frontend may call this first, to skip the
    /// preparation of `execute`.
    #[inline(always)]
    pub fn continue_run(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        request: &Request<'_>,
        options: &RequestOptions,
    ) -> bool {
        let waits = self.add_to_run(turn, tag, request, options);
        if waits {
            self.expect_write_values(turn, request, options);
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
        let is_read = matches!(request, Request::Read(_));
        let group = if is_read { Group::Read } else { Group::Write };
        let is_timed = is_read && options.is_timed;
        let to = (ReplyTo { is_timed, ..self.reply_to(turn, tag, group) }, options.timeout);
        let (TurnContext { run: Some(run), node, .. }, true) = (&mut *turn, fits) else {
            return false;
        };
        match request {
            Request::Write(command) => {
                let Some(index) = node.shortcuts().write_in_run(run, to, command) else {
                    return false;
                };
                self.last_write = index;
                self.note_admitted(turn, command);
            }
            Request::Read(read) => {
                let Some(bytes) = node.shortcuts().read_in_run(run, to, read, options.hash) else {
                    return false;
                };
                self.expect_read_values(read, bytes);
            }
            _ => return false,
        }
        count_pending(turn);
        true
    }
}
