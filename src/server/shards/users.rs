//! `ACL SETUSER` and `ACL DELUSER` in a store with several groups.
//!
//! 1. The client's node authorizes the command, hashes its passwords, and relays it to the root.
//! 2. The root's leader applies it if it has the same rules for the client's user, and announces
//!    the users to all groups. It holds the reply until each group has them, has failed to receive
//!    them, or [`COPIES_WAIT_MAX`] has passed.
//! 3. The client's node catches up with its own leader, so that the connection's next request is
//!    authorized against the changed users, and replies.
//!
//! A client of the root's leader needs only the second step.

use std::collections::HashMap;
use std::time::Duration;

use kvorum_client as client;
use kvorum_core::{Instant, Node, Output, Reply, ReplyTo};
use kvorum_protocol::command::Call;
use kvorum_protocol::{ErrorCode, Response};

use super::Links;
use super::delivery::Undelivered;
use super::links::Write;
use crate::auth::Access;

/// The longest time for which the root holds a reply. It is below the clients' default timeout.
const COPIES_WAIT_MAX: Duration = Duration::from_secs(2);

/// The most changes that a node relays at a time.
const RELAYED_MAX: usize = 1024;

/// The reply to a change, or its error.
#[derive(Debug)]
pub struct ChangeResult(Result<Vec<u8>, (ErrorCode, String)>);

impl ChangeResult {
    /// Converts the result of a relayed change.
    fn of(result: Result<client::Reply, Undelivered>) -> ChangeResult {
        ChangeResult(match result {
            Ok(client::Reply::Value { value, .. }) => Ok(value),
            Ok(client::Reply::Error { code, message }) => Err((code, message)),
            Ok(_) => Err((ErrorCode::QuorumTimeout, "group 1 has sent an invalid reply".into())),
            Err(Undelivered { cause, is_in_doubt: true }) => Err((
                ErrorCode::QuorumTimeout,
                format!("group 1 has not replied: {cause}; the user change may still be applied"),
            )),
            Err(Undelivered { cause, .. }) => Err((
                ErrorCode::Busy,
                format!(
                    "not applied: user changes need group 1, which is unavailable: {cause}; try \
                     again when it has a leader"
                ),
            )),
        })
    }

    /// Returns the response. Its version is an index of this node's own group.
    pub fn response(&self, node: &Node) -> Response<'_> {
        match &self.0 {
            Ok(reply) => Response::Reply { version: node.applied(), reply },
            Err((code, message)) => Response::Error { code: *code, message },
        }
    }
}

/// The request of a change that is in this node's core.
#[derive(Debug)]
enum Submitted {
    /// The write, at the root's leader.
    Write,
    /// The read by which the client's node catches up.
    CatchUp(ChangeResult),
}

/// The user changes that this node has yet to answer.
#[derive(Debug, Default)]
pub struct UserChanges {
    /// The calls that are not passed to the link yet.
    unsent: Vec<(ReplyTo, Write)>,
    /// The number of changes that wait for the root.
    relayed: usize,
    /// By connection and tag.
    submitted: HashMap<(u64, u32), Submitted>,
    /// The replies that wait for the copies, each with the time of its change, oldest first.
    held: Vec<(Instant, ReplyTo, ChangeResult)>,
    ready: Vec<(ReplyTo, ChangeResult)>,
    /// The connections that wait for a reply from here, and whether each must be closed after it.
    connections: HashMap<u64, bool>,
    /// Those of them that have their reply.
    answered: Vec<u64>,
}

impl UserChanges {
    /// Queues a change for the root. Returns false if too many are pending.
    pub fn relay(&mut self, to: ReplyTo, call: Call<'_>, access: &Access) -> bool {
        let has_capacity = self.relayed < RELAYED_MAX;
        if has_capacity {
            self.relayed += 1;
            self.connections.insert(to.connection, false);
            self.unsent.push((to, (call.as_bytes().to_vec(), Some(access.delegation()))));
        }
        has_capacity
    }

    /// Registers a change that the root's leader has admitted, so that its reply is held.
    pub fn note_admitted(&mut self, connection: u64, tag: u32) {
        self.submitted.insert((connection, tag), Submitted::Write);
        self.connections.insert(connection, false);
    }

    /// Returns true if a connection must be closed only after the reply to its user change.
    pub fn defer_closing(&mut self, connection: u64) -> bool {
        self.connections.get_mut(&connection).map(|must_close| *must_close = true).is_some()
    }

    /// Returns the connections that have their reply, and must be closed now.
    pub fn take_closing(&mut self) -> Vec<u64> {
        let mut answered = std::mem::take(&mut self.answered);
        answered.retain(|connection| self.connections.remove(connection) == Some(true));
        answered
    }

    /// Takes the root's result. `catch_up` starts a read whose reply goes to `to`, and returns
    /// whether that reply comes later.
    pub fn on_relayed(
        &mut self,
        to: ReplyTo,
        result: Result<client::Reply, Undelivered>,
        catch_up: impl FnOnce() -> bool,
    ) {
        self.relayed -= 1;
        let outcome = ChangeResult::of(result);
        if outcome.0.is_ok() && catch_up() {
            self.submitted.insert((to.connection, to.tag), Submitted::CatchUp(outcome));
        } else {
            self.ready.push((to, outcome));
        }
    }

    #[inline]
    pub(super) fn awaits_replies(&self) -> bool {
        !self.submitted.is_empty()
    }

    /// Returns true if it keeps a reply of the core, which then must not be sent.
    pub(super) fn hold(&mut self, now: Instant, reply: &Reply, node: &Node, out: &Output) -> bool {
        match self.submitted.remove(&(reply.to.connection, reply.to.tag)) {
            // The change is applied, even if the read has failed.
            Some(Submitted::CatchUp(outcome)) => self.ready.push((reply.to, outcome)),
            Some(Submitted::Write) => match out.response(&reply.answer, node.members()) {
                Response::Reply { reply: bytes, .. } if !bytes.starts_with(b"-") => {
                    self.held.push((now, reply.to, ChangeResult(Ok(bytes.to_vec()))));
                }
                _ => {
                    self.answered.push(reply.to.connection);
                    return false;
                }
            },
            _ => return false,
        }
        true
    }

    /// Returns when a held reply must be sent.
    #[inline]
    pub fn deadline(&self) -> Instant {
        self.held.first().map_or(Instant::NEVER, |(since, ..)| since.after(COPIES_WAIT_MAX))
    }

    /// Sends the queued changes to the root, and returns the replies that need not wait any longer.
    pub fn advance(
        &mut self,
        now: Instant,
        node: &Node,
        links: &mut Links,
    ) -> Vec<(ReplyTo, ChangeResult)> {
        self.unsent.drain(..).for_each(|(to, call)| links.send_user_change(now, node, to, call));
        if !self.held.is_empty() {
            let uninformed = node.shard_status().uninformed;
            let is_settled = |(since, ..): &mut (Instant, ReplyTo, ChangeResult)| {
                now.since(*since) >= COPIES_WAIT_MAX
                    || uninformed.iter().all(|group| links.is_unreachable(*group, *since))
            };
            for (_, to, outcome) in self.held.extract_if(.., is_settled) {
                if !uninformed.is_empty() {
                    log::warn!(
                        "the users have changed, but the groups {uninformed:?} are unreachable; \
                         they keep the previous users until they return"
                    );
                }
                self.ready.push((to, outcome));
            }
        }
        self.answered.extend(self.ready.iter().map(|(to, _)| to.connection));
        std::mem::take(&mut self.ready)
    }
}
