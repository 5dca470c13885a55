//! Determines the members at startup: from the log, from the cluster being joined, or on first boot
//! from the flags.

use kvorum_core::Recovery;
use kvorum_protocol::{ClusterId, LogIndex, Member, MemberList, NodeId};

use super::join::Invitation;
use crate::peer::list_members;
use crate::startup::addresses::{advertised, lone};
use crate::startup::error::ServeError;
use kvorum_config::Config;

/// The membership that a node uses until its log has a newer one.
#[derive(Debug)]
pub struct Start {
    /// The members.
    pub members: MemberList,
    /// The log index of the list, if the node is joining; otherwise 0.
    pub join_index: LogIndex,
    /// Whether the node is joining, and gets its first entries from the cluster.
    pub joins: bool,
}

/// Whether the log does not mention node `id` yet, as when a joining node has not received the
/// entry that adds it.
pub fn may_be_joining(id: NodeId, recovery: &Recovery) -> bool {
    let mentions = |list: &MemberList| list.get(id).is_some() || list.is_retired(id);
    !recovery.members().is_some_and(mentions) && recovery.earlier_member(id).is_none()
}

/// Returns the members from the log, the invitation or, on first boot, the flags. `cluster` is the
/// directory's cluster.
///
/// # Errors
/// The members belong to another cluster.
pub fn at_start(
    config: &Config,
    recovery: &Recovery,
    cluster: ClusterId,
    invitation: Option<Invitation>,
) -> Result<Start, ServeError> {
    let other_cluster = |found: Option<&MemberList>| ServeError::OtherCluster {
        directory: config.data.clone(),
        found: found.cloned(),
    };
    let own = |members| Start { members, join_index: LogIndex(0), joins: false };
    let logged = recovery.members().filter(|_| invitation.is_none());
    match (logged, invitation, &config.members) {
        (Some(logged), _, configured) => {
            if let Some(configured) = configured.as_ref().filter(|list| *list != logged) {
                // An initial, outdated or edited list still shares some members or addresses with
                // the log. A list with unknown members and no shared address describes another
                // cluster.
                let has_been = |member: &Member| {
                    logged.get(member.id).is_some() || logged.is_retired(member.id)
                };
                if is_cluster_unverified(config, logged, cluster)
                    && !configured.members().iter().all(has_been)
                {
                    return Err(other_cluster(Some(logged)));
                }
            }
            Ok(own(logged.clone()))
        }
        (None, Some(Invitation { cluster: theirs, members, index }), _) => {
            if theirs != cluster {
                return Err(other_cluster(Some(&members)));
            }
            Ok(Start { members, join_index: index, joins: true })
        }
        (None, None, Some(configured)) => {
            if configured.members().len() > 1 && configured.cluster_id() != cluster {
                return Err(other_cluster(None));
            }
            Ok(own(configured.clone()))
        }
        (None, None, None) => {
            let lone = advertised(config, &lone(config));
            Ok(own(MemberList::new(vec![lone]).expect("a single member is a valid list")))
        }
    }
}

/// Warns if the flags have another member list than the log.
pub fn warn_if_outdated(config: &Config, start: &Start) {
    if !start.joins && config.members.as_ref().is_some_and(|list| *list != start.members) {
        log::warn!(
            "--member differs from the membership in the log and is used only for addresses; the \
             members are {}",
            list_members(&start.members)
        );
    }
}

/// Whether the flags share no address with the current list. Then either the cluster has moved or
/// the directory belongs to another one; the peer handshake decides.
pub fn is_cluster_unverified(config: &Config, members: &MemberList, cluster: ClusterId) -> bool {
    let configured = config.members.as_ref();
    configured.is_some_and(|configured| {
        configured.cluster_id() != cluster && !share_an_address(configured, members)
    })
}

/// Whether two lists share a client or peer address.
fn share_an_address(one: &MemberList, other: &MemberList) -> bool {
    let is_there = |member: &Member| {
        let at = |there: &Member| {
            there.client == member.client || !there.peer.is_empty() && there.peer == member.peer
        };
        other.members().iter().any(at)
    };
    one.members().iter().any(is_there)
}
