//! Submits the `ACL` commands that write.

use kvorum_commands::acl::is_malformed_setuser;
use kvorum_core::{Node, Refusal};
use kvorum_protocol::resp::Args;
use kvorum_protocol::shards::ROOT;
use kvorum_protocol::{Command, ErrorCode, Op, Response};

use super::client::ClientState;
use super::execute::{Execution, RequestOptions, count_pending};
use super::turn::TurnContext;
use crate::auth::Overruled;
use crate::request::Unhashed;
use crate::shards::refuse_if_superseded;
use crate::stats::latencies::Group;

impl ClientState {
    /// Like [`write`](ClientState::write), but first replaces passwords with their hashes. In a
    /// sharded store, a change of the users goes to the root.
    #[cold]
    pub(super) fn change_users<'t>(
        &mut self,
        turn: &'t mut TurnContext<'_>,
        tag: u32,
        command: &Command<'_>,
        options: &RequestOptions,
    ) -> Result<Execution, Response<'t>> {
        if turn.node.is_ready() && !ClientState::runs_as_user(command) {
            refuse_if_superseded(turn.node, self.routing)?;
        }
        let mut scratch = Vec::new();
        let mut command = *command;
        if let Op::Call(call) = command.op {
            match self.hash_passwords(turn, call, &mut scratch) {
                Ok(None) => {}
                Ok(Some(call)) => command.op = Op::Call(call),
                Err(Unhashed::Pending) => return Ok(Execution::Password),
                Err(Unhashed::Unusable(message)) => {
                    return Err(Response::Error { code: ErrorCode::BadRequest, message });
                }
            }
        }
        turn.scratch.clear();
        if let Op::Call(call) = command.op
            && is_malformed_setuser(call, &turn.node.state().view(0), turn.scratch)
        {
            self.password_check = None;
            self.refusal = Some(ErrorCode::BadRequest);
            return Err(Response::Reply { version: turn.node.applied(), reply: turn.scratch });
        }
        let overruled = match command.op {
            Op::Call(call) => turn.server.users.check_change(Args::new().load(call)).err(),
            _ => None,
        };
        let outcome = match command.op {
            _ if let Some(overruled) = overruled => {
                let waits = matches!(overruled, Overruled::IsEarly)
                    && self.await_admission(turn, options.timeout).is_ok();
                let message = overruled.message();
                let refusal = Response::Error { code: ErrorCode::BadRequest, message };
                waits.then_some(Execution::Later).ok_or(refusal)
            }
            Op::Call(call) if !ClientState::runs_as_user(&command) && self.relays(turn.node) => {
                let to = self.reply_to(turn, tag, Group::Write);
                if is_root(turn.node) && turn.node.leader().is_none() {
                    let admission = self.await_admission(turn, options.timeout);
                    let refusal = Refusal::NoLeader.response(turn.node.members());
                    admission.map(|()| Execution::Later).map_err(|_| refusal)
                } else if turn.server.shards.users.relay(to, call, &self.access) {
                    self.admission_deadline = None;
                    Ok(count_pending(turn))
                } else {
                    Err(Refusal::Busy.response(turn.node.members()))
                }
            }
            _ => self.write(turn, tag, &command, options),
        };
        if !matches!(outcome, Ok(Execution::Later)) {
            self.password_check = None;
        }
        outcome
    }

    /// Follows up on an `ACL` command whose reply comes under `tag`.
    #[cold]
    pub(super) fn await_users(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        command: &Command<'_>,
    ) -> Execution {
        if !ClientState::runs_as_user(command) {
            // The connection's next request must be authorized against the changed users.
            self.pause_until_answered();
            if is_root(turn.node) && turn.node.leads() {
                turn.server.shards.users.note_admitted(self.id, tag);
            }
        }
        Execution::Waiting
    }

    /// Whether a user change goes to the root's leader over a link. A follower of the root uses one
    /// instead of forwarding, because only the leader can wait for the other groups.
    fn relays(&self, node: &Node) -> bool {
        let Some(map) = node.store().slots.record().map(|record| &record.map) else { return false };
        match map.own {
            ROOT => self.may_forward() && !node.leads() && map.groups.len() > 1,
            own => !self.access.is_group && !map.removed.contains(&own),
        }
    }
}

fn is_root(node: &Node) -> bool {
    node.store().slots.record().is_some_and(|record| record.map.own == ROOT)
}
