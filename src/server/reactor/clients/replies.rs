//! Passes replies and pushes to their connections, and sends them.

use kvorum_core::{Answer, Instant, Node, Now, Output, Reply, ReplyTo, TimedRequest};
use kvorum_protocol::{LogIndex, Response};
use kvorum_replica::Origin;
use kvorum_state::store::search::DocumentWalk;

use super::{Clients, Replica, blocked};
use crate::connection::{Next, PushSender, TRANSFERS_MAX};
use crate::request::collect_script_calls;
use crate::shards::refusal_response;
use crate::stats::latencies::reason_of;

impl Clients {
    /// Passes each of the core's replies to its origin.
    pub fn queue_replies(
        &mut self,
        replica: &mut Replica,
        on_health_check: impl Fn(&Node, &Reply),
    ) {
        let (Replica { node, out, waiters, .. }, mut text) = (replica, Vec::new());
        let may_group =
            !DocumentWalk::is_needed(node.store()) && !self.server.searches.has_waiting();
        let mut rest = &out.replies[..];
        while let [reply, later @ ..] = rest {
            let is_grouped =
                |it: &&Reply| it.to.connection == reply.to.connection && it.answer.is_copied();
            if may_group && matches!(Origin::of(reply.to), Origin::Client(_)) && is_grouped(&reply)
            {
                let (group, later) = rest.split_at(1 + later.iter().take_while(is_grouped).count());
                self.on_client_replies(group, out, node);
                rest = later;
                continue;
            }
            rest = later;
            let has_succeeded = || !matches!(reply.answer, Answer::Refused(_));
            match Origin::of(reply.to) {
                Origin::Client(_) => self.on_client_reply(reply, out, node, &mut text),
                Origin::Waiters => self.on_waiter_reply(reply, out, node, waiters),
                Origin::HealthCheck => on_health_check(node, reply),
                Origin::Logins => self.server.users.logins.end_catch_up(has_succeeded()),
                Origin::Confirmations => {
                    self.end_confirmation(reply.to.tag, has_succeeded(), waiters)
                }
                Origin::Discovery => {}
                Origin::Service(_) => match reply.answer {
                    Answer::Refused(refusal) => self.reply_to_service(reply.to, Err(refusal)),
                    _ => self.reply_to_service(
                        reply.to,
                        Ok(&out.response(&reply.answer, node.members())),
                    ),
                },
            }
        }
    }

    /// Encodes consecutive replies of one connection, whose answers are copied.
    #[inline]
    fn on_client_replies(&mut self, replies: &[Reply], out: &Output, node: &Node) {
        let Some(connection) = self.connections.mark_dirty(replies[0].to.connection) else {
            return;
        };
        replies.iter().for_each(|reply| self.server.latencies.complete(reply.to.stamp));
        connection.complete_all((replies, out), node, &mut self.pool);
        connection.send_if_long(&mut self.pool);
    }

    /// Encodes any reply for its connection. `text` is a buffer for error messages.
    #[inline]
    fn on_client_reply(&mut self, reply: &Reply, out: &Output, node: &Node, text: &mut Vec<u8>) {
        if DocumentWalk::is_needed(node.store()) && self.holds_reply(reply, out, node) {
            return;
        }
        let Some(connection) = self.connections.mark_dirty(reply.to.connection) else { return };
        // The reply to a search's read barrier starts the search, and is not sent to the client.
        if self.server.searches.start_after_barrier(reply) {
            return;
        }
        self.server.latencies.complete(reply.to.stamp);
        if let Answer::LongReply { version, number } = reply.answer {
            let long = out.values.long_reply(number);
            connection.complete_long(reply.to.tag, long, version, &mut self.pool);
            return;
        }
        let response = match reply.answer {
            Answer::Refused(refusal) => {
                refusal_response(refusal, connection.client().routing, node, text)
            }
            _ => out.response(&reply.answer, node.members()),
        };
        self.server.latencies.refuse(reason_of(&response));
        if blocked::closes_for_outage(connection, &response, &self.server, node) {
            connection.close_without_replies();
        }
        let item = out.values.item(&reply.answer);
        connection.complete(reply.to.tag, &response, item, node.applied(), &mut self.pool);
        connection.send_if_long(&mut self.pool);
    }

    /// Records the log indexes of forwarded writes, and of those submitted after a dry run.
    pub fn note_write_indexes(&mut self, node: &Node, writes: &[(u64, LogIndex)]) {
        for &(id, index) in writes {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            connection.note_forwarded_write(index);
            if !self.pubsub.trackers.is_empty() {
                self.pubsub.trackers.note_forwarded_write(id, index, node.status().term);
            }
        }
    }

    /// Encodes a reply that does not come from the core.
    pub fn queue_reply(&mut self, to: ReplyTo, response: &Response<'_>, applied: LogIndex) {
        let Some(connection) = self.connections.mark_dirty(to.connection) else {
            return self.reply_to_service(to, Ok(response));
        };
        connection.complete(to.tag, response, None, applied, &mut self.pool);
        self.server.latencies.complete(to.stamp);
    }

    /// Sends the queued replies and pushes, with one write per connection.
    pub fn flush(&mut self, replica: &mut Replica) {
        while let count @ 1.. = self.connections.dirty().len().min(TRANSFERS_MAX) {
            if count > 1 {
                self.send_batch();
            }
            (0..count).for_each(|_| self.deliver_next(replica));
        }
    }

    /// Marks the output that has been held for too long for the next flush.
    pub fn release_holds(&mut self, now: Instant) {
        self.holds.release(now, &mut self.connections);
    }

    /// Sends the output of the next connections to flush, as far as one batch can.
    fn send_batch(&mut self) {
        let Clients { connections, batch, .. } = self;
        let sends = connections.dirty().iter().map(|id| connections.get(*id)?.batched_send());
        for (position, sent) in batch.run(sends).into_iter().enumerate() {
            // After an error, the connection sends again, and handles the result.
            let Some(Ok(bytes)) = sent else { continue };
            let id = connections.dirty()[position];
            connections.get_mut(id).expect("it has just sent").note_sent(bytes);
        }
    }

    fn deliver_next(&mut self, replica: &mut Replica) {
        let Some(connection) = self.connections.pop_dirty() else { return };
        let id = connection.id();
        let next = match connection.holds_output() && self.server.buffers.can_hold_output() {
            true => Next::Wait,
            false => connection.deliver(&mut self.pool),
        };
        connection.update_totals(&mut self.server);
        if connection.unpause_watches() {
            replica.watchers.resume(id);
        }
        self.schedule(id, next, replica);
    }

    /// Notifies subscribers and tracking clients of applied entries. These pushes precede
    /// the replies on their connections.
    pub fn notify_before_replies(&mut self, now: &Now, replica: &mut Replica) {
        collect_script_calls(now, &mut replica.node, &mut self.server, &mut self.pubsub);
        if self.pubsub.is_idle() {
            return;
        }
        let mut sender = PushSender::new(&mut self.connections, &mut self.pool, false);
        let tracked_keys_max = self.server.control.settings.tracked_keys_max;
        self.pubsub.notify_before_replies(&mut replica.node, tracked_keys_max, &mut sender);
        let disconnected = sender.into_disconnected();
        self.disconnect(disconnected, replica);
    }

    /// Sends watch events for the entries applied in this turn.
    pub fn notify_watchers(&mut self, now: &Now, replica: &mut Replica) {
        let is_over_limit = self.server.buffers.is_over_output_max();
        let mut sender = PushSender::new(&mut self.connections, &mut self.pool, is_over_limit);
        replica.watchers.listen(now.monotonic, &replica.node, &mut sender);
        self.flush(replica);
    }

    /// Records the durations that the core has measured, in the statistics and the slow log.
    #[inline]
    pub fn note_applied(&mut self, now: &Now, replica: &mut Replica) {
        for TimedRequest { command, work, took, sender, slow } in replica.out.timed.drain(..) {
            self.server.observers.commands.time(command, work, took);
            let id = sender.map(|to| replica.waiters.connection_of(to));
            let connection = id.and_then(|id| self.connections.get_mut(id));
            let names = || connection.map(|it| it.slow_log_names()).unwrap_or_default();
            self.server.control.slow_log.note(took, now.wall_ms / 1000, || slow, names);
        }
    }

    /// Sends this turn's commands to monitors, and flushes them to the audit log.
    pub fn notify_observers(&mut self, now: &Now, replica: &mut Replica) {
        // This turn's reads may have run scripts, or overfilled the tracking table.
        self.notify_before_replies(now, replica);
        self.server.observers.end_turn();
        if self.server.observers.monitors.is_empty() {
            return;
        }
        let is_over_limit = self.server.buffers.is_over_output_max();
        let mut sender = PushSender::new(&mut self.connections, &mut self.pool, is_over_limit);
        self.server.observers.monitors.send(now.wall_ms, |id, lines| sender.offer(id, lines));
        self.flush(replica);
    }
}
