//! Passes blocking commands to the replica's [waiters](kvorum_replica::blocking).

use kvorum_protocol::catalog::is_read;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, ErrorCode, Response};
use kvorum_replica::blocking::{BlockRequest, BlockResult};

use super::client::ClientState;
use super::execute::{Execution, RequestOptions, count_pending};
use super::turn::TurnContext;
use crate::stats::latencies::Group;

const OVER_LIMIT: &str = "the blocked commands on this node have reached their memory limit of \
                          256 MiB; wait on fewer keys, or try again later";

/// Whether a response reports that the cluster cannot serve a blocked command now.
pub fn is_outage(response: &Response<'_>) -> bool {
    use ErrorCode::{Busy, LeaderChanged, NoLeader, QuorumTimeout};
    matches!(
        response,
        Response::Error { code: Busy | LeaderChanged | NoLeader | QuorumTimeout, message }
            if *message != OVER_LIMIT
    )
}

impl ClientState {
    /// Whether a blocking command must wait until the leader has applied the connection's last
    /// write, which it answers earlier if W is below a majority. The wait ends at the quorum
    /// timeout.
    pub fn awaits_own_writes(&mut self, turn: &TurnContext<'_>) -> bool {
        turn.node.leads() && self.await_own_writes(turn, None) == Ok(false)
    }

    /// Makes a blocking command a waiter, whose reply comes under `tag`. The command may be a read,
    /// if it [may wait](kvorum_replica::blocking::may_wait).
    ///
    /// # Errors
    /// The response to a refused command, which is not applied.
    pub(super) fn block<'t>(
        &mut self,
        turn: &'t mut TurnContext<'_>,
        tag: u32,
        command: &Command<'_>,
        call: Call<'_>,
        options: &RequestOptions,
    ) -> Result<Execution, Response<'t>> {
        let (group, level) =
            if is_read(call) { (Group::Read, options.level) } else { (Group::Write, None) };
        let request = BlockRequest {
            to: self.reply_to(turn, tag, group),
            call,
            session: command.session,
            credentials: self.access.without_quota(),
            options: self.write_options(options),
            read_quorum: level.or(self.read_quorum),
            after: self.last_write.max(options.min_version),
            is_timed: turn.server.control.slow_log.times(options.command, call.len()),
        };
        match turn.waiters.block(turn.now, turn.node, request) {
            BlockResult::Waiting => {
                self.admission_deadline = None;
                // A pop that times out has no entry.
                self.awaits_unlogged_write = group == Group::Write && !options.is_concurrent;
                Ok(count_pending(turn))
            }
            BlockResult::Write => self.write(turn, tag, command, options),
            BlockResult::Later => match self.await_admission(turn, options.timeout) {
                Ok(()) => Ok(Execution::Later),
                Err(refusal) => Err(self.refused(turn, refusal)),
            },
            BlockResult::OverLimit => {
                Err(Response::Error { code: ErrorCode::Busy, message: OVER_LIMIT })
            }
            BlockResult::Refused(refusal) => Err(self.refused(turn, refusal)),
        }
    }
}
