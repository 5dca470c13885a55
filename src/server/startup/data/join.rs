//! Joining a running cluster: a node with an empty directory requests the cluster's id and members.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::{ClusterId, LogIndex, MemberList, MembersLine, NodeId};
use kvorum_storage::disk::Disk;

use crate::service_manager::ServiceManager;

/// The file that records the servers to join, in case the process is killed before it has a log and
/// restarts without the flag.
pub const NAME: &str = "join";

/// The pause between requests.
const PAUSE: Duration = Duration::from_millis(500);

/// The interval at which an unchanged waiting message is logged again.
const REMINDER: Duration = Duration::from_secs(60);

/// Requests the member list from one of the given servers.
pub type AskMembers<'a> = &'a (dyn Fn(&[String]) -> Result<MembersLine, String> + Sync);

/// The cluster's reply to a new member.
#[derive(Clone, Debug)]
pub struct Invitation {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its members, including the new one.
    pub members: MemberList,
    /// The log index of that list.
    pub index: LogIndex,
}

/// Polls the cluster until its member list includes node `id`.
pub fn wait_for_invitation(
    id: NodeId,
    servers: &[String],
    ask: AskMembers<'_>,
    manager: &ServiceManager,
) -> Invitation {
    let mut last_logged: Option<(String, Instant)> = None;
    loop {
        let line = match ask(servers).map(|line| check_membership(id, line)) {
            Ok(Ok(invitation)) => return invitation,
            Ok(Err(line)) => line,
            Err(error) => format!("cannot get the member list from the --join servers: {error}"),
        };
        let should_log =
            |(before, at): &(String, Instant)| *before != line || at.elapsed() >= REMINDER;
        if last_logged.as_ref().is_none_or(should_log) {
            log::warn!("{line}; retrying");
            // The operator adds the node after `systemctl start` has returned.
            manager.ready(&line);
            last_logged = Some((line, Instant::now()));
        }
        manager.progress();
        thread::sleep(PAUSE);
    }
}

/// Returns the invitation if the node is a member, or else the message to log.
fn check_membership(id: NodeId, line: MembersLine) -> Result<Invitation, String> {
    let (Some(cluster), Some(index)) = (line.cluster, line.index) else {
        return Err(
            "the cluster to join runs an older release that cannot add members; upgrade it".into(),
        );
    };
    if line.members.get(id).is_none() && kvorum_storage::replacement::is_run_by_machine() {
        return Err(format!("node {id} is not a member of its group yet; see kvorum machine list"));
    }
    if line.members.get(id).is_none() {
        return Err(format!(
            "node {id} is not a member of the cluster yet; run kvorum member add {id}=CLIENT/PEER \
             --servers ... (a removed node needs a new id and an empty --data)"
        ));
    }
    Ok(Invitation { cluster, members: line.members, index })
}

/// Durably records the servers to join.
///
/// # Errors
/// An I/O operation fails.
pub fn note(disk: &dyn Disk, servers: &[String]) -> io::Result<()> {
    disk.write_file(NAME, (servers.join(",") + "\n").as_bytes())?;
    disk.sync_dir()
}

/// Returns the recorded servers, if the directory was created to join a cluster.
///
/// # Errors
/// The file cannot be read.
pub fn recorded(disk: &dyn Disk) -> io::Result<Option<Vec<String>>> {
    let bytes = match disk.read(NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let servers: Vec<String> =
        text.trim().split(',').filter(|server| !server.is_empty()).map(str::to_owned).collect();
    Ok((!servers.is_empty()).then_some(servers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_joins_when_it_is_a_member() {
        let line = |line: &str| MembersLine::parse(line).unwrap();
        let whole = "id=1 member=1=a:1/a:2 learner=4=d:1/d:2 index=9 cluster=00000000000000ff";
        let invitation = check_membership(NodeId(4), line(whole)).unwrap();
        assert_eq!((invitation.cluster, invitation.index), (ClusterId(255), LogIndex(9)));
        let missing = check_membership(NodeId(5), line(whole)).unwrap_err();
        assert!(missing.contains("member add 5="), "{missing}");
        assert!(missing.contains("needs a new id"), "{missing}");
        let old = "id=1 member=1=a:1/a:2 learner=4=d:1/d:2";
        assert!(check_membership(NodeId(4), line(old)).is_err());
    }
}
