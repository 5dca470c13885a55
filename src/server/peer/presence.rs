//! Transports [presence](crate::presence) frames. They use the bulk lane, so that a large
//! table delays no heartbeat.

use kvorum_protocol::NodeId;
use kvorum_protocol::peer::{Lane, Presence};

use super::peers::{Peers, mark_dirty};
use super::route::lane_index;

/// No frame is added to a connection with more unsent bytes than this.
const UNSENT_BYTES_MAX: usize = 4 << 20;

impl Peers {
    /// Returns the ids of the open links from a member and to it.
    pub fn presence_links(&self, member: NodeId) -> [Option<u64>; 2] {
        self.routes.get(&member).map_or([None; 2], |route| {
            [route.incoming[lane_index(Lane::Bulk)], route.open_link(Lane::Bulk)]
        })
    }

    /// Takes the frames that have arrived, each with its sender and its link.
    pub fn take_presence(&mut self) -> Vec<(NodeId, u64, Presence)> {
        std::mem::take(&mut self.presence)
    }

    /// Whether the link to a member is open and has capacity.
    pub fn has_bulk_capacity(&self, member: NodeId) -> bool {
        let [_, link] = self.presence_links(member);
        link.and_then(|id| self.links.get(&id)).is_some_and(|it| it.outbox.len() < UNSENT_BYTES_MAX)
    }

    /// Queues a frame, or drops it if the member is not connected.
    pub fn send_presence(&mut self, member: NodeId, frame: &Presence) {
        let [_, link] = self.presence_links(member);
        if let Some(link) = link.and_then(|id| self.links.get_mut(&id)) {
            link.outbox.push_frame(|out| frame.encode_frame(out));
            mark_dirty(link, &mut self.dirty);
        }
    }
}
