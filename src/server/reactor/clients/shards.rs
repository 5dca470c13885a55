//! Runs the server's part of [sharding](crate::shards) in the turn.

use kvorum_core::{Instant, Now};
use kvorum_replica::blocking::End;

use super::{Clients, RETRIED_BYTES_MIN};
use crate::reactor::group::{RaftGroup, Replica};
use crate::shards;

impl Clients {
    /// Returns the next timer deadline of the links, the checks, the logins and the user changes.
    #[inline]
    pub(super) fn store_deadline(&self) -> Instant {
        let shards = &self.server.shards;
        let groups = self.links.deadline().min(self.verifier.deadline());
        groups.min(shards.logins.deadline()).min(shards.users.deadline())
    }

    /// Passes the replies of other groups to the core, and to the user changes that wait for them.
    #[inline]
    pub fn receive_from_groups(&mut self, now: &Now, group: &mut RaftGroup) {
        if !self.server.shards.is_sharded() {
            return;
        }
        self.verifier.receive(now.monotonic, &mut group.replica.node);
        for (to, result) in self.links.receive(now, &mut group.replica.node) {
            let catch_up = || group.read_barrier(now, to, None).is_none();
            self.server.shards.users.on_relayed(to, result, catch_up);
        }
    }

    /// Follows the changes of the record, and sends the core's steps. Runs before the replies in
    /// the same output are delivered.
    #[inline]
    pub fn follow_store(&mut self, now: &Now, replica: &mut Replica) {
        if self.server.shards.is_outdated(&replica.node) {
            self.refresh_shards(now, replica);
        }
        if self.server.shards.logins.end_grace(now.monotonic) {
            let current = replica.node.store().slots.extension().secret_version;
            self.close_groups(replica, Some(current));
        }
        let Replica { node, out, .. } = replica;
        if !out.steps.is_empty() {
            out.steps.drain(..).for_each(|step| self.links.send_step(now.monotonic, node, step));
        }
        if self.server.shards.awaits_replies() {
            self.server.shards.intercept(now.monotonic, node, out);
        }
    }

    #[cold]
    fn refresh_shards(&mut self, now: &Now, replica: &mut Replica) {
        let Replica { node, waiters, .. } = replica;
        self.verifier.follow(now.monotonic, node);
        let changes = self.server.shards.refresh(now.monotonic, node);
        node.store().slots.record().into_iter().for_each(|record| self.links.note_map(&record.map));
        if changes.has_split {
            if self.server.memcached.is_some() {
                log::error!(
                    "--memcached-listen refuses all operations, because the keys are divided among \
                     several groups; give Memcached clients independent clusters instead"
                );
            }
            self.connections.enqueue_if(|connection| {
                connection.check_requests();
                false
            });
        }
        if changes.slots {
            waiters.note_changed_slots();
            self.retry_backlog(node.write_capacity_bytes().max(RETRIED_BYTES_MIN));
        }
    }

    /// Closes the connections of groups and machines, except those with one version of the secret.
    #[cold]
    pub fn close_groups(&mut self, replica: &mut Replica, kept_version: Option<u64>) {
        let Replica { node, out, waiters, .. } = replica;
        let mut closed = Vec::new();
        self.connections.enqueue_if(|connection| {
            let access = &connection.client().access;
            let is_outdated = access.is_group && Some(access.secret_version) != kept_version;
            if is_outdated {
                connection.close();
                waiters.end(connection.id(), &End::Closed);
                closed.push(connection.id());
            }
            is_outdated
        });
        node.refuse_reads(out, |to, _| closed.contains(&to.connection));
    }

    /// Describes the group, spreads the leaders, and advances the user changes.
    #[inline]
    pub fn maintain_store(&mut self, now: &Now, group: &mut RaftGroup) {
        self.server.shards.logins.expire_lost(now.monotonic, &mut group.replica.node);
        if !self.server.shards.is_sharded() {
            return;
        }
        let mut turn = self.turn(now, group);
        let (mut recorder, shards) = turn.recorder();
        shards::maintain(shards, &mut recorder);
        let node = &group.replica.node;
        for (to, outcome) in self.server.shards.users.advance(now.monotonic, node, &mut self.links)
        {
            self.queue_reply(to, &outcome.response(node), node.applied());
        }
        for id in self.server.shards.users.take_closing() {
            self.connections.enqueue(id).into_iter().for_each(|connection| connection.close());
        }
    }
}
