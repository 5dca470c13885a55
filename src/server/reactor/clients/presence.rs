//! Connects [presence](crate::presence) to the peers, the waiters and the connections.

use kvorum_core::{Node, Now};
use kvorum_protocol::peer::{NamedClient, PRESENCE_BYTES_MAX};

use super::Clients;
use crate::presence::Topic;
use crate::reactor::group::RaftGroup;
use crate::request::facts::each_named_client;

/// The lines of named clients fill half of a frame at most.
const CLIENT_LINE_BYTES_MAX: usize = PRESENCE_BYTES_MAX / 2;

impl Clients {
    /// Applies the other members' frames, and resumes the connections whose round has ended.
    #[inline]
    pub fn receive_presence(&mut self, now: &Now, group: &mut RaftGroup) {
        self.note_audience(now, &mut group.replica.node);
        let presence = &mut self.pubsub.subscribers.presence;
        if group.peers.is_none() && presence.is_idle() {
            return;
        }
        presence.receive(now.monotonic, &group.replica.node, group.peers.as_mut());
        if let Some(pool) = &mut self.server.memory_pool {
            pool.exchange_limits(&group.replica.node, presence);
        }
        presence.report_subscribers(&mut group.replica.node);
        group.replica.node.cluster().set_watching_members(|id| presence.has_waiting_clients(id));
        presence
            .take_changed_queues(|name, tickets| group.replica.waiters.set_rivals(name, tickets));
        while let Some((id, round)) = presence.end_round(now.monotonic) {
            self.connections.enqueue(id).into_iter().for_each(|it| it.end_round(round));
        }
    }

    /// Passes the state of the subscribers to the core, before and after each turn's changes.
    #[inline]
    fn note_audience(&mut self, now: &Now, node: &mut Node) {
        self.pubsub.subscribers.presence.report_subscribers(node);
        if self.server.shards.is_sharded() {
            let empty_at = self.pubsub.subscribers.presence.empty_at(now.monotonic, node);
            node.answers().note_audience(now.monotonic, empty_at);
        }
    }

    /// Queues this node's conditions for the other members, and passes theirs to the core.
    pub fn exchange_conditions(&mut self, node: &mut Node) {
        let presence = &mut self.pubsub.subscribers.presence;
        presence.set_health(node.replicated().report_of(node.config().id));
        for at in 0..node.members().members().len() {
            let id = node.members().members()[at].id;
            node.cluster().set_report(id, presence.health_of(id));
        }
    }

    /// Sends this turn's changes to the other members.
    #[inline]
    pub fn send_presence(&mut self, now: &Now, group: &mut RaftGroup) {
        self.note_audience(now, &mut group.replica.node);
        if group.peers.is_none() {
            return group.replica.waiters.forget_changed_tickets();
        }
        let has_watchers = !group.replica.watchers.is_empty()
            || !self.pubsub.trackers.is_empty()
            || self.services().any(|service| service.has_watchers());
        let presence = &mut self.pubsub.subscribers.presence;
        presence.set_has_watchers(has_watchers);
        let waiters = &mut group.replica.waiters;
        waiters.take_changed_tickets(|name, ticket| presence.set(Topic::Queue, name, ticket));
        let (mut clients, mut bytes) = (Vec::new(), 0);
        if presence.owes_clients() {
            each_named_client(&self.turn(now, group), |client: NamedClient| {
                bytes += client.line.len();
                clients.extend((bytes <= CLIENT_LINE_BYTES_MAX).then_some(client));
            });
        }
        if let Some(peers) = &mut group.peers {
            let interval = group.replica.node.config().election_timeout;
            self.pubsub.subscribers.presence.send(now.monotonic, interval, &clients, peers);
        }
    }
}
