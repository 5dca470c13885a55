//! Measures the round trip between the leader and each other member, for the operator.
//!
//! A probe is a `DURABLE_REQUEST`, which every release answers at once. Its ID has the time.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_core::{Instant, Node};
use kvorum_protocol::NodeId;
use kvorum_protocol::peer::Message;

const INTERVAL: Duration = Duration::from_secs(1);

/// The two highest bits of a probe's ID. Those of the core's queries begin with a 0, and that of an
/// announcement with two 1s.
const PROBE: u64 = 0b10;
const TIME_BITS: u32 = 62;

#[derive(Debug, Default)]
pub struct RoundTrips {
    probe_at: Instant,
    /// The last results of each member. The shortest has waited least for a busy node.
    samples: BTreeMap<NodeId, [Duration; 3]>,
}

impl RoundTrips {
    /// Returns the probes that are due, with their recipients.
    #[inline]
    pub(super) fn probes(&mut self, now: Instant, node: &Node) -> Vec<(NodeId, Message)> {
        if now < self.probe_at {
            return Vec::new();
        }
        let members = match node.leads() {
            true => Vec::from_iter(node.raft().progress().map(|member| member.id)),
            false => Vec::from_iter(node.leader()),
        };
        self.probe_at = if members.is_empty() { now } else { now.after(INTERVAL) };
        self.samples.retain(|id, _| members.contains(id));
        let (term, id) = (node.raft().term(), (PROBE << TIME_BITS) | (now.0 / 1000));
        members.into_iter().map(|to| (to, Message::DurableRequest { term, id })).collect()
    }

    /// Takes a message if it is the reply to a probe, and returns whether it is.
    #[inline]
    pub(super) fn take(&mut self, now: Instant, from: NodeId, message: &Message) -> bool {
        let Message::DurableReply { id, .. } = *message else { return false };
        if id >> TIME_BITS == PROBE {
            let took =
                Duration::from_micros((now.0 / 1000).saturating_sub(id ^ (PROBE << TIME_BITS)));
            let samples = self.samples.entry(from).or_insert([took; 3]);
            *samples = [took, samples[0], samples[1]];
        }
        id >> TIME_BITS == PROBE
    }

    /// Returns the round trip to the leader, or on the leader that to the nearest majority.
    pub fn of_requests(&self, node: &Node) -> Option<Duration> {
        let time = |id: &NodeId| {
            self.samples.get(id).filter(|_| node.raft().is_reachable(*id))?.iter().min().copied()
        };
        if !node.leads() {
            return time(&node.leader()?);
        }
        let voters = node.raft().voters();
        let mut times = Vec::from_iter(voters.iter().filter_map(time));
        times.sort_unstable();
        times.get((voters.len() / 2).checked_sub(1)?).copied()
    }
}
