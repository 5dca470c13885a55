//! MemberList, and the supported methods of the Maintenance service.

use kvorum_etcd::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentResponse, Member,
    MemberListRequest, MemberListResponse, StatusResponse,
};
use kvorum_etcd::{Code, Error};
use kvorum_protocol::{NodeId, Role};

use crate::config::is_wildcard;
use crate::server::discovery::etcd_address;
use crate::server::frontends::etcd::status::Status;
use crate::server::frontends::etcd::task::{Advanced, Context, task, view};

/// The release of etcd whose API this is. Clients parse it as three numbers.
pub const VERSION: &str = "3.6.0";

pub fn member_list(context: &mut Context<'_, '_>, request: &MemberListRequest) -> Advanced {
    let read = task(|context| {
        let members = context.turn.node.members().members().iter().map(|member| Member {
            id: member.id.0.into(),
            name: format!("node-{}", member.id),
            peer_urls: Vec::from_iter(
                (!member.peer.is_empty()).then(|| format!("http://{}", member.peer)),
            ),
            client_urls: Vec::from_iter(client_url(context, member.id)),
            is_learner: member.role != Role::Voter,
        });
        let members = members.collect();
        context.respond(MemberListResponse { header: None, members })
    });
    context.read(!request.linearizable, read)
}

/// Returns the URL of a member's etcd port, with the scheme that this client uses.
fn client_url(context: &Context<'_, '_>, member: NodeId) -> Option<String> {
    let address = etcd_address(context.turn, member)?;
    // Only a single node has a wildcard.
    let address = if is_wildcard(address) { &context.endpoint.local } else { address };
    Some(format!("{}://{address}", if context.endpoint.is_secure { "https" } else { "http" }))
}

pub fn status(context: &mut Context<'_, '_>) -> Advanced {
    let (node, stats) = (&context.turn.node, view(context.turn).stats());
    let (status, signed) = (node.status(), |bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
    context.respond(StatusResponse {
        header: None,
        version: VERSION.into(),
        // Tools divide by the size.
        db_size: signed(stats.bytes.max(1)),
        db_size_in_use: signed(stats.live_bytes.max(1)),
        db_size_quota: signed(node.config().memory_max.unwrap_or_default()),
        leader: node.leader().map_or(0, |leader| leader.0.into()),
        raft_index: status.committed.0,
        raft_term: status.term.0,
        raft_applied_index: node.applied().0,
        errors: Vec::from_iter(node.leader().is_none().then(|| Error::NoLeader.to_string())),
        is_learner: !node.voters().contains(&node.config().id),
        storage_version: VERSION.into(),
    })
}

/// Lists NOSPACE while this node is at its memory limit. The alarm needs no disarming.
pub fn alarm(context: &mut Context<'_, '_>, request: &AlarmRequest) -> Advanced {
    if request.action() == AlarmAction::Activate {
        let message = "kvorum does not implement raising an alarm; NOSPACE follows --memory-max";
        return Err(Status::fixed(Code::Unimplemented, message));
    }
    let node = &context.turn.node;
    let is_listed = request.action() == AlarmAction::Get
        && request.alarm() != AlarmType::Corrupt
        && node.is_out_of_memory();
    let alarm =
        AlarmMember { member_id: node.config().id.0.into(), alarm: AlarmType::NoSpace.into() };
    context
        .respond(AlarmResponse { header: None, alarms: Vec::from_iter(is_listed.then_some(alarm)) })
}

/// Succeeds at once, because compaction itself frees the memory.
pub fn defragment(context: &mut Context<'_, '_>) -> Advanced {
    context.respond(DefragmentResponse::default())
}
