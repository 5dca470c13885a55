//! Keeps the routes and connections in line with the member list and the cluster version.

use kvorum_core::{Node, Now};
use kvorum_protocol::NodeId;

use super::link::{End, Link, Origin};
use super::peers::Peers;
use super::roster::{Changes, list_members};
use super::route::Route;

impl Peers {
    /// Adds routes for new members, and disconnects removed ones.
    pub(super) fn follow_members(&mut self, now: &Now, node: &mut Node) {
        if let Some(changes) = self.roster.follow(node) {
            self.apply_changes(changes, now);
        }
        if self.leaving.is_empty() {
            return;
        }
        let leader = node.status().leader;
        let left: Vec<NodeId> =
            self.leaving.extract_if(.., |member| Some(*member) != leader).collect();
        left.into_iter().for_each(|member| self.leave(member, now, node));
    }

    fn apply_changes(&mut self, changes: Changes, now: &Now) {
        if changes.list_changed {
            log::info!("cluster members: {}", list_members(self.roster.list()));
        }
        for member in changes.here {
            let route = self.routes.entry(member.id).or_insert_with(|| Route::new(&member));
            if route.logged != member.peer {
                route.logged.clone_from(&member.peer);
                route.redial_now(now.monotonic);
            }
        }
        self.moved = None;
        let mut has_changed = false;
        for id in changes.promoted {
            let is_connected = self.routes.get(&id).is_some_and(Route::has_incoming);
            has_changed |= self.known.promote(id, is_connected);
        }
        for id in changes.gone {
            has_changed |= self.known.forget(id);
            self.leaving.push(id);
        }
        if has_changed {
            self.known_file.submit(&self.known);
        }
    }

    /// Closes all connections to a removed member. If it reconnects, the rejection gives the
    /// reason.
    fn leave(&mut self, member: NodeId, now: &Now, node: &mut Node) {
        self.routes.remove(&member);
        self.disconnect(member, || End::Left, now, node);
        log::info!("node {member} is no longer a member");
    }

    /// Disconnects the members that do not accept a new cluster version. They may have been
    /// admitted before it took effect. If they reconnect, the rejection gives the reason.
    pub(super) fn follow_version(&mut self, now: &Now, node: &mut Node) {
        let version = node.cluster_version();
        if std::mem::replace(&mut self.checked_version, version) == version {
            return;
        }
        let older = node
            .replicated()
            .versions()
            .oldest_members(version)
            .filter_map(|(id, known)| known.and(Some(id)));
        for member in older.collect::<Vec<_>>() {
            self.disconnect(member, || End::OldClusterVersion, now, node);
        }
    }

    pub(super) fn disconnect(
        &mut self,
        member: NodeId,
        end: fn() -> End,
        now: &Now,
        node: &mut Node,
    ) {
        let is_to_member = |link: &Link| match link.origin {
            Origin::Dialed { member: called, .. } => called == member,
            Origin::Accepted(Some(caller)) => caller.member == member,
            Origin::Accepted(None) => false,
        };
        while let Some(link) = self.links.values().find(|link| is_to_member(link)) {
            self.end(link.id, end(), now, node);
        }
    }
}
