//! Describes RESP commands for their [`Lifecycle`], and reports them to the tracking table.

use kvorum_commands::{Observed, SlowCommand, each_read_key, is_rejection};
use kvorum_protocol::Request;
use kvorum_protocol::resp::Arguments;

use super::RespFrontend;
use crate::request::{ClientState, Description, Lifecycle, TurnContext, observe};
use crate::stats::observers::{ACCEPTED, DONE, Executed};

/// The current command of a connection, as its client has sent it.
pub(super) struct CurrentCommand<'a> {
    pub frontend: &'a RespFrontend,
    pub args: Arguments<'a>,
    pub encoded: &'a [u8],
}

impl Description for CurrentCommand<'_> {
    fn waits(&self) -> bool {
        self.frontend.replies.newest() == Some(None)
    }

    #[inline(always)]
    fn observe(&self, turn: &mut TurnContext<'_>, client: &mut ClientState) {
        self.frontend.observe(client, turn, self.args, self.encoded);
    }

    fn slow_command(&self) -> Option<SlowCommand> {
        Some(SlowCommand::of(self.args))
    }

    fn slow_log_names(&self, _: &ClientState) -> [String; 2] {
        self.frontend.slow_log_names()
    }
}

impl RespFrontend {
    /// Finishes the current command. `encoded` is its reply, if already encoded.
    #[inline(always)]
    pub(super) fn end_command(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        lifecycle: Lifecycle,
        args: Arguments<'_>,
        encoded: &[u8],
    ) {
        lifecycle.finish(turn, client, CurrentCommand { frontend: self, args, encoded });
        self.state.end_command();
    }

    /// Reports an executed command to the observers.
    #[cold]
    pub(super) fn observe(
        &self,
        client: &ClientState,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
        encoded: &[u8],
    ) {
        // Queued commands are reported at `EXEC`.
        if turn.server.scratch.reply == b"+QUEUED\r\n" {
            return;
        }
        let answer = match self.replies.newest() {
            _ if !self.state.wants_reply() => Some(&b""[..]),
            None => Some(encoded),
            Some(answer) => answer,
        };
        let code = answer.and_then(|answer| answer.strip_prefix(b"-"));
        let code = code.and_then(|code| code.split(|byte| b" \r".contains(byte)).next());
        let outcome = match (answer, code.map(str::from_utf8)) {
            (_, Some(Ok(code))) => code,
            (Some(_), _) => DONE,
            (None, _) => ACCEPTED,
        };
        let is_refused = is_rejection(&turn.server.scratch.reply);
        let command = Observed::new(args);
        let database = self.state.database();
        let executed = Executed { command, database, protocol: "resp", is_refused, outcome };
        observe(turn, client, &executed);
    }

    /// Returns the client's address and name.
    pub fn slow_log_names(&self) -> [String; 2] {
        [self.peer_address(), self.state.name()].map(str::to_owned)
    }

    /// Tracks the keys of a request before it reads them, so that every later change invalidates
    /// them.
    #[cold]
    pub(super) fn track(
        &self,
        client: &ClientState,
        turn: &mut TurnContext<'_>,
        request: &Request<'_>,
    ) {
        let (trackers, remembers) = (&mut turn.pubsub.trackers, self.state.remembers_keys());
        // An earlier script that has not run yet may still need its keys tracked.
        if remembers || self.replies.is_empty() {
            trackers.track_scripts(client.id, remembers);
        }
        if remembers {
            let last_write = (!matches!(request, Request::Write(_))).then_some(client.last_write);
            each_read_key(request, &mut |key| trackers.track(client.id, key, last_write));
        }
    }

    /// Exempts the current command's write from invalidation, for `CLIENT TRACKING ... NOLOOP`.
    #[inline]
    pub(super) fn note_own_write(
        &self,
        client: &ClientState,
        turn: &mut TurnContext<'_>,
        lifecycle: &Lifecycle,
    ) {
        if self.state.tracking().is_some_and(|tracking| tracking.skips_own)
            && let Some(index) = lifecycle.entry(client)
        {
            turn.pubsub.trackers.note_own_write(client.id, index, turn.node.status().term);
        }
    }
}
