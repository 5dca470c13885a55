//! Applies changes of the users to the connections, and starts password checks.

use foldhash::HashMap;
use kvorum_core::{Now, ReplyTo};
use kvorum_protocol::{Read, Request};
use kvorum_replica::Origin;
use kvorum_replica::blocking::{End, Waiters};

use super::{Clients, RETRIED_BYTES_MIN};
use crate::auth::{Access, Answer};
use crate::discovery;
use crate::reactor::group::{RaftGroup, Replica};

/// The number of election timeouts for which a correct password waits for its barrier.
const CONFIRMATION_ELECTION_TIMEOUTS: u32 = 2;

impl Clients {
    /// Follows the user changes that the core has applied. Runs after each poll, before its replies
    /// and pushes are delivered.
    #[inline]
    pub fn follow_users(&mut self, replica: &mut Replica) {
        if self.server.users.are_outdated(&replica.node) {
            self.reload_users(replica);
        }
        let node = &replica.node;
        if self.last_user_change != node.last_user_change() && !node.awaits_user_change() {
            // The held writes precede the next change of the connection that is answered now.
            self.last_user_change = node.last_user_change();
            self.retry_backlog(node.write_capacity_bytes().max(RETRIED_BYTES_MIN));
        }
    }

    #[cold]
    fn reload_users(&mut self, replica: &mut Replica) {
        self.server.users.reload(&replica.node);
        self.services().for_each(|mut service| service.on_users_changed());
        // The new access of each affected connection; `None` if it is closed.
        let mut changed = HashMap::default();
        self.connections.enqueue_if(|connection| {
            let (id, former) = (connection.id(), connection.client().access.without_quota());
            let watches = replica.watchers.has(id);
            let must_close = !connection.renew_access(&self.server.users, watches);
            let access = &connection.client().access;
            if must_close {
                let peer = connection.client().peer;
                log::info!("{peer}: closed: its user was changed, disabled or deleted");
                if !self.server.shards.users.defer_closing(id) {
                    connection.close();
                }
                replica.waiters.end(id, &End::Closed);
                changed.insert(id, None);
            } else {
                authorize(&mut replica.waiters, id, access);
                changed.extend(
                    (!access.is_same_as(&former)).then(|| (id, Some(access.without_quota()))),
                );
            }
            must_close
        });
        replica.node.refuse_reads(&mut replica.out, |to, read| match changed.get(&to.connection) {
            None => false,
            // A barrier returns no data.
            Some(_) if matches!(read, Read::Exists(keys) if keys.is_empty()) => false,
            Some(access) => {
                !access.as_ref().is_some_and(|it| it.still_permits(&Request::Read(*read)))
            }
        });
    }

    /// Stores the password of a single node. The checks of a cluster do that for its voters.
    #[inline]
    pub fn follow_password(&mut self, now: &Now, group: &mut RaftGroup) {
        let is_alone = group.replica.node.raft().membership().is_alone();
        if is_alone && self.server.users.has_unstored_password() {
            discovery::store_password(&mut self.turn(now, group).recorder().0);
        }
        self.server.users.is_password_changing =
            !is_alone && self.server.discovery.password.is_changing();
    }

    /// Passes this turn's passwords to the hash thread. Before a wrong password is refused, starts
    /// a linearizable read, after which this node has every user that was created earlier.
    pub fn check_passwords(&mut self, now: &Now, group: &mut RaftGroup) {
        let logins = &mut self.server.users.logins;
        for job in logins.take_jobs() {
            self.hash_thread.submit(job);
        }
        let to = Origin::Logins.reply_to(0);
        if logins.begin_catch_up()
            && let Some(result) = group.read_barrier(now, to, None)
        {
            logins.end_catch_up(result.is_ok());
        }
        if let Some(tag) =
            self.server.users.confirmations.begin(|| group.replica.node.leader().is_some())
        {
            // The barrier outlasts a change of leader.
            let to = ReplyTo { forwards: true, ..Origin::Confirmations.reply_to(tag) };
            let config = group.replica.node.config();
            let timeout = config.election_timeout * CONFIRMATION_ELECTION_TIMEOUTS;
            let timeout = timeout.min(config.quorum_timeout);
            if let Some(result) = group.read_barrier(now, to, Some(timeout)) {
                self.end_confirmation(tag, result.is_ok(), &mut group.replica.waiters);
            }
        }
    }

    /// Takes the result of a barrier that confirms correct passwords.
    pub(super) fn end_confirmation(
        &mut self,
        tag: u32,
        has_succeeded: bool,
        waiters: &mut Waiters<Access>,
    ) {
        let (tickets, barrier) = self.server.users.confirmations.end(tag, has_succeeded);
        for ticket in tickets {
            if let Some(connection) = self.connections.enqueue(ticket.connection) {
                connection.wake(Answer::Confirmed(ticket.digest, has_succeeded));
            }
        }
        let Some(barrier) = barrier else { return };
        self.connections.enqueue_if(|connection| {
            connection.confirm_login(barrier);
            authorize(waiters, connection.id(), &connection.client().access);
            false
        });
    }
}

/// Ends the waits of a connection that its new permissions do not allow.
fn authorize(waiters: &mut Waiters<Access>, connection: u64, access: &Access) {
    waiters.authorize(connection, |blocked| {
        blocked.credentials = access.without_quota();
        access.denial_of(&blocked.request()).map(|denial| denial.to_string())
    });
}
