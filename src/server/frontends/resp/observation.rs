//! Reports RESP commands to the statistics, the slow log, the other observers and the tracking
//! table.

use kvorum_commands::{CommandNumber, Observed, SlowCommand, each_read_key, is_rejection};
use kvorum_core::Instant;
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::{LogIndex, Request};

use super::RespFrontend;
use crate::request::{ClientState, Turn, note_duration};
use crate::stats::observers::{ACCEPTED, DONE, Executed};

impl RespFrontend {
    /// Counts and ends the current command. `encoded` is its reply, if already encoded.
    #[inline(always)]
    pub(super) fn end_command(
        &mut self,
        client: &ClientState,
        turn: &mut Turn<'_>,
        args: Arguments<'_>,
        encoded: &[u8],
    ) {
        if turn.server.count_request(self.state.command()) {
            self.observe(client, turn, args, encoded);
        }
        self.state.end_command();
    }

    /// Reports an executed command to the observers.
    #[cold]
    pub(super) fn observe(
        &self,
        client: &ClientState,
        turn: &mut Turn<'_>,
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
        let server = &mut *turn.server;
        server.observers.observe(
            turn.now,
            server.counters.requests,
            (client.user(), client.peer),
            &executed,
        );
    }

    /// Records a command's duration, unless the core executes it later, and times it then.
    pub(super) fn note_duration(
        &self,
        turn: &mut Turn<'_>,
        command: CommandNumber,
        began: Instant,
        args: Arguments<'_>,
    ) {
        if self.replies.newest() != Some(None) {
            let described = || Some(SlowCommand::of(args));
            note_duration(turn, command, began, described, || self.slow_log_names());
        }
    }

    /// Returns the client's address and name.
    pub fn slow_log_names(&self) -> [String; 2] {
        [self.peer_address(), self.state.name()].map(str::to_owned)
    }

    /// Tracks the keys of a request before it reads them, so that every later change invalidates
    /// them.
    #[cold]
    pub(super) fn track(&self, client: &ClientState, turn: &mut Turn<'_>, request: &Request<'_>) {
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

    /// Follows up on the write that the current command has appended at `index`.
    #[inline]
    pub(super) fn note_write(&self, id: u64, turn: &mut Turn<'_>, index: LogIndex, is_timed: bool) {
        if is_timed {
            turn.node.machine_mut().time_entry(index);
        }
        if self.state.tracking().is_some_and(|tracking| tracking.skips_own) {
            turn.pubsub.trackers.note_own_write(id, index, turn.node.status().term);
        }
    }
}
