//! Member address changes. The log defines membership, but its addresses are only hints, so a
//! cluster can reconnect even if all of them have changed:
//!
//! - A member is dialed in turn at its advertised address, its `--member` address and its address
//!   in the log, until one works. The peer must prove the same cluster, the expected node id and
//!   the known data directory.
//! - A member advertises `--advertise` and `--peer-advertise`, else its own `--member` entry, else
//!   its address in the log.
//! - A leader that is connected to a member at its advertised address writes that address to the
//!   log, as an ordinary member list with unchanged members and roles.
//!
//! So the log never adopts an address that is unreachable or belongs to another cluster.

use kvorum_core::{Node, Now};
use kvorum_protocol::peer::{Introduction, Reason};
use kvorum_protocol::{MemberList, NodeId};

use super::link::End;
use super::peers::Peers;
use super::route::{Advertised, DialState, LANES};

impl Peers {
    /// Returns the address to advertise. It includes the client address while the log has other
    /// addresses.
    pub(super) fn advertised_address(&self) -> String {
        let logged = self.roster.list().get(self.id);
        let is_logged = logged.is_none_or(|logged| {
            (&logged.client, &logged.peer) == (&self.own.client, &self.own.peer)
        });
        match is_logged {
            true => self.own.peer.clone(),
            false => Introduction::address_of(&self.own.client, &self.own.peer),
        }
    }

    /// Records the address that a calling member advertises, and redials there if it is new.
    pub(super) fn on_advertised(&mut self, theirs: &Introduction, now: &Now, node: &mut Node) {
        let (client, peer) = theirs.places();
        let advertised = Advertised { client: client.map(str::to_owned), peer: peer.to_owned() };
        let Some(route) = self.routes.get_mut(&theirs.from) else { return };
        if !route.set_advertised(advertised) {
            return;
        }
        self.moved = None;
        let elsewhere = LANES.map(|lane| {
            let dial = route.dial(lane);
            match dial.state {
                DialState::Busy(link) | DialState::Open(link) if dial.address != peer => Some(link),
                _ => None,
            }
        });
        for link in elsewhere.into_iter().flatten() {
            self.end(link, End::Replaced, now, node);
        }
    }

    /// On the leader, writes changed member addresses to the log.
    pub(super) fn log_moves(&mut self, now: &Now, node: &mut Node) {
        // A single node logs its address before it serves.
        if !node.leads() || node.raft().membership().is_alone() {
            return;
        }
        if self.moved.is_none() {
            self.moved = Some(self.moved_list());
        }
        if let Some(Some(list)) = &self.moved
            && node.move_members(now, list)
        {
            self.moved = None;
        }
    }

    /// Returns the member list with the verified new addresses, if any differ from the log.
    fn moved_list(&self) -> Option<MemberList> {
        let list = self.roster.list();
        let mut moves: Vec<(NodeId, &str, &str)> = Vec::new();
        for member in list.members() {
            let (client, peer) = if member.id == self.id {
                (self.own.client.as_str(), self.own.peer.as_str())
            } else {
                let verified = self.routes.get(&member.id).and_then(|route| route.verified());
                let Some(Advertised { client, peer }) = verified else { continue };
                (client.as_deref().unwrap_or(&member.client), peer.as_str())
            };
            if (client, peer) != (member.client.as_str(), member.peer.as_str()) {
                moves.push((member.id, client, peer));
            }
        }
        // Two members that swap addresses must be logged together. Otherwise log one move, so that
        // a clash with an unreachable member's address does not block the rest.
        let all = list.with_places(&moves);
        let one = || moves.iter().find_map(|one| list.with_places(std::slice::from_ref(one)));
        if moves.is_empty() { None } else { all.or_else(one) }
    }

    /// Whether every `--member` address leads to another cluster, while it is still unconfirmed
    /// that this data directory belongs to the configured one.
    pub(super) fn is_of_another_cluster(&mut self, member: NodeId, end: &End) -> bool {
        let (End::Refused { refusal, .. } | End::Refuses(refusal)) = end else { return false };
        let Some(route) = self.routes.get_mut(&member) else { return false };
        let is_configured =
            route.dials.iter().any(|dial| Some(&dial.address) == route.configured.as_ref());
        route.is_foreign |= is_configured && refusal.reason == Reason::Cluster;
        self.is_cluster_unverified && self.routes.values().all(|route| route.is_foreign)
    }
}
