//! The Cluster service, and the transfer of leadership.

use kvorum_core::{Instant, Node, TransferError};
use kvorum_etcd::Error;
use kvorum_etcd::messages::{
    EmptyResponse, Member, MemberListRequest, MemberListResponse, MemberRequest, MoveLeaderRequest,
};
use kvorum_protocol::{Change, ChangeError, NodeId, Role};

use crate::frontends::etcd::queue::Queue;
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{Advanced, Context, Step, Task, task, with_same_users};
use crate::service::{Host, NOT_IN_SYNC, is_wildcard};

pub fn member_list(context: &mut Context<'_, '_>, request: &MemberListRequest) -> Advanced {
    context.read(!request.linearizable, task(respond_with_members))
}

fn respond_with_members(context: &mut Context<'_, '_>) -> Advanced {
    let node = context.host.node();
    let members = node.members().members().iter();
    let members = members
        .filter(|member| member.id != node.config().id || !node.raft().election().is_retired());
    let members = members.map(|member| Member {
        id: member.id.0.into(),
        // etcdctl shows a member without a name as unstarted.
        name: match (member.role, context.host.etcd_address(member.id)) {
            (Role::Learner, None) => String::new(),
            _ => format!("node-{}", member.id),
        },
        peer_urls: Vec::from_iter(
            (!member.peer.is_empty()).then(|| format!("http://{}", member.peer)),
        ),
        client_urls: Vec::from_iter(client_url(context, member.id)),
        is_learner: member.role != Role::Voter,
    });
    let members = members.collect();
    context.respond(MemberListResponse { header: None, members })
}

/// Returns the URL of a member's etcd port, with the scheme that this client uses.
fn client_url(context: &Context<'_, '_>, member: NodeId) -> Option<String> {
    let address = context.host.etcd_address(member)?;
    // Only a single node has a wildcard.
    let address =
        if is_wildcard(address) { &context.client.endpoint.addresses[1] } else { address };
    Some(format!(
        "{}://{address}",
        if context.client.endpoint.is_secure { "https" } else { "http" }
    ))
}

pub fn remove(context: &mut Context<'_, '_>, request: &MemberRequest) -> Advanced {
    change(context, request, Change::Remove)
}

pub fn promote(context: &mut Context<'_, '_>, request: &MemberRequest) -> Advanced {
    change(context, request, Change::Promote)
}

fn change(
    context: &mut Context<'_, '_>,
    request: &MemberRequest,
    of: fn(NodeId) -> Change,
) -> Advanced {
    context.authorize_administrator()?;
    let member = NodeId(request.id.try_into().map_err(|_| Error::MemberNotFound)?);
    let (id, change) = (rand::random(), of(member));
    let changing = Changing { id, member, change, admission_deadline: None, deadline: None };
    context.after_barrier(Box::new(changing))
}

/// A membership change on its way to the leader.
struct Changing {
    /// The ID of the request.
    id: u64,
    member: NodeId,
    change: Change,
    admission_deadline: Option<Instant>,
    /// The end of the wait for the outcome; `None` until the request is submitted.
    deadline: Option<Instant>,
}

impl Changing {
    fn submit(&mut self, context: &mut Context<'_, '_>) -> Result<Option<Step>, Status> {
        context.check_administrator()?;
        context.host.node().members().changed(&self.change).map_err(|error| match error {
            ChangeError::Unknown(_) => Error::MemberNotFound.into(),
            ChangeError::IsVoter(_) => Error::MemberNotLearner.into(),
            other => Status::refused(other),
        })?;
        let access = context.caller.share()?;
        let submit = |queue: &mut Queue, host: &mut Host<'_>, call| {
            queue.command(host, call, |host, tag| {
                host.change_members(tag, self.id, &self.change, with_same_users(&access))
            })
        };
        context.admit(&mut self.admission_deadline, submit)
    }

    fn is_committed(&self, node: &Node) -> bool {
        let role =
            node.raft().membership().committed().1.get(self.member).map(|member| member.role);
        match self.change {
            // The leader does not send a member the entry that removes it.
            Change::Remove(id) => {
                role.is_none() || id == node.config().id && node.raft().election().is_retired()
            }
            _ => role == Some(Role::Voter),
        }
    }
}

impl Task for Changing {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        if self.deadline.is_none()
            && let Some(step) = self.submit(context)?
        {
            return Ok(step);
        }
        let deadline = *self.deadline.get_or_insert(context.deadline());
        if self.is_committed(context.host.node()) {
            return respond_with_members(context);
        }
        context.take_reply()?;
        match context.host.member_refusal(self.id) {
            Some(NOT_IN_SYNC) => Err(Error::LearnerNotReady.into()),
            Some(reason) => Err(Status::refused(reason)),
            None => context.poll_until(deadline),
        }
    }
}

/// Transfers leadership, and responds once the target is the leader. As in etcd, only the leader
/// accepts the call.
pub fn move_leader(context: &mut Context<'_, '_>, request: &MoveLeaderRequest) -> Advanced {
    context.authorize_administrator()?;
    let target = NodeId(request.target_id.try_into().map_err(|_| Error::BadLeaderTransferee)?);
    let started = context.host.transfer(target);
    started.map_err(|error| match error {
        TransferError::NotLeader(_) => Error::NotLeader.into(),
        TransferError::NotVoter(_) | TransferError::Alone => Error::BadLeaderTransferee.into(),
        TransferError::Unfit(condition) => {
            Status::refused(format_args!("member {target} cannot lead: {condition}"))
        }
        TransferError::Silent(_) | TransferError::AllSilent => Status::refused(format_args!(
            "member {target} is not responding; start it, or choose another"
        )),
    })?;
    let deadline = context.deadline();
    Ok(Step::Continue(task(move |context| match context.host.node().leader() == Some(target) {
        true => context.respond(EmptyResponse::default()),
        false => context.poll_until(deadline),
    })))
}
