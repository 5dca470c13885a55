//! The liveness and the readiness of a machine.

use kvorum_core::conditions::Conditions;
use kvorum_protocol::shards::ROOT;

use super::MachineStatus;
use super::fetch::{Replies, Reply};
use crate::admin::health::{Check, STUCK, findings};

/// Fails only for a member that is stuck. The machine itself restarts a member that has exited.
pub fn live(replies: &Replies) -> Vec<Check> {
    let checks = replies.iter().map(|(group, reply)| match reply {
        Reply::Silent(since) => check(*group, reply, since.elapsed() >= STUCK),
        _ => check(*group, reply, !matches!(reply, Reply::Down)),
    });
    checks.collect()
}

/// Returns the path of a member's readiness. The placement does not show the promotion of a new
/// member. A restarted member gets no such exception, because its log may lack its promotion.
pub fn ready_path(machine: &MachineStatus, group: u32) -> &'static str {
    let is_new = group != ROOT && machine.process(group).is_new;
    if is_new { "/readyz?verbose&unless-learner" } else { "/readyz?verbose" }
}

/// Checks that the machine is in service, and that all its established members are ready.
pub fn ready(machine: &MachineStatus, replies: &Replies) -> Vec<Check> {
    let own = if machine.is_stopping {
        Err("the machine is stopping".to_owned())
    } else if let Some(problem) = &machine.waits_for {
        Err(problem.clone())
    } else if machine.is_forming() {
        let cause = machine.blocked_by().map(|cause| format!(": {cause}")).unwrap_or_default();
        Err(format!("the store has not formed yet{cause}"))
    } else {
        Ok("the machine is in service".to_owned())
    };
    let members =
        replies.iter().map(|(group, it)| check(*group, it, !machine.is_in_transit(*group)));
    let conditions = replies.iter().flat_map(|(group, reply)| conditions(*group, reply));
    [("machine", own)].into_iter().chain(members).chain(conditions).collect()
}

/// Lists the conditions in a member's reply. The member's own check decides on the readiness.
fn conditions(group: u32, reply: &Reply) -> Vec<Check> {
    let (Reply::Ok(body) | Reply::Failed(body)) = reply else { return Vec::new() };
    let checks = findings(body).filter_map(|(name, finding)| {
        let condition = Conditions::parse(name).iter().next()?;
        Some((condition.row().name, Ok(format!("group {group}: {finding}"))))
    });
    checks.collect()
}

fn check(group: u32, reply: &Reply, is_required: bool) -> Check {
    let finding = match reply {
        Reply::Ok(body) | Reply::Failed(body) => body.lines().next().unwrap_or_default(),
        Reply::Silent(_) => "the member does not respond",
        Reply::Down => "the member is not running; see the machine's log",
    };
    let finding = format!("group {group}: {finding}");
    ("member", if is_required && reply.body().is_none() { Err(finding) } else { Ok(finding) })
}
