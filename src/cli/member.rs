//! `kvorum member`: lists and changes the cluster membership.

use std::time::{Duration, Instant};

use clap::Subcommand;
use kvorum_client::{self as client, Cause, Client, ErrorKind};
use kvorum_machine::polling::pause;
use kvorum_machine::shard::store::placement_of;
use kvorum_protocol::{Change, Member, MembersLine, NodeId, Role};
use serde_json::json;

use crate::Error;
use crate::output::{JsonFlag, Stdout, align};
use crate::servers::{ClientError, ClientFlags};

#[derive(Debug, Subcommand)]
pub(super) enum MemberCommand {
    /// List the members with their ids, roles and addresses
    ///
    /// --json prints an array of objects with `id`, `role`, `client` and `peer`.
    List(ListFlags),
    /// Add a node as a learner, and promote it once it has caught up
    ///
    /// Prints the command that starts the new node, then waits for it. Interrupting the wait is
    /// safe: the node remains a learner until `kvorum member promote`. An id cannot be reused. To
    /// replace a lost node, remove it first, then add a new one.
    Add(AddFlags),
    /// Remove a member permanently; its id cannot be reused
    ///
    /// A leader transfers leadership before it is removed. The removed node shuts down.
    Remove(IdFlags),
    /// Promote a learner that has caught up to a voter
    Promote(IdFlags),
    /// Demote a voter to a learner
    Demote(IdFlags),
}

#[derive(Debug, clap::Args)]
pub(super) struct ListFlags {
    #[command(flatten)]
    json: JsonFlag,
    #[command(flatten)]
    client: ClientFlags,
}

#[derive(Debug, clap::Args)]
pub(super) struct AddFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// The new node, such as 4=127.0.0.1:6384/127.0.0.1:7384
    #[arg(value_name = "ID=CLIENT/PEER", value_parser = new_member)]
    member: Member,
    /// Do not promote the node to a voter
    #[arg(long)]
    learner: bool,
    /// Maximum time to wait for the node to catch up [default: no limit]
    #[arg(long, value_name = "MS")]
    wait_ms: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub(super) struct IdFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// The member's id
    #[arg(value_name = "ID", value_parser = clap::value_parser!(u16).range(1..))]
    id: u16,
}

fn new_member(text: &str) -> Result<Member, String> {
    Member::parse(text, Role::Learner).map_err(|error| error.to_string())
}

pub(super) fn run(command: &MemberCommand) -> Result<(), Error> {
    match command {
        MemberCommand::List(flags) => {
            let line = flags.client.client_of_group()?.members().map_err(ClientError::Call)?;
            let members = line.members.members().iter().map(|member| {
                let (Member { id, client, peer, .. }, role) = (member, role(&line, member));
                json!({ "id": id.0, "role": role, "client": client, "peer": peer })
            });
            flags.json.print(table(&line).trim_end(), &members.collect())
        }
        MemberCommand::Add(flags) => add(flags),
        MemberCommand::Remove(flags) => change(
            flags,
            &Change::Remove(NodeId(flags.id)),
            "was removed, and exits if it is running",
        ),
        MemberCommand::Promote(flags) => {
            check_promotion(&flags.client.client_of_group()?, NodeId(flags.id))?;
            change(flags, &Change::Promote(NodeId(flags.id)), "is a voter now")
        }
        MemberCommand::Demote(flags) => {
            change(flags, &Change::Demote(NodeId(flags.id)), "is a learner now")
        }
    }
}

fn change(flags: &IdFlags, change: &Change, done: &str) -> Result<(), Error> {
    execute(&flags.client, &flags.client.client_of_group()?, change).map_err(failure)?;
    writeln!(Stdout, "node {} {done}", flags.id)
}

/// Refuses a voter on a machine that must have only learners.
fn check_promotion(client: &Client, id: NodeId) -> Result<(), Error> {
    let line = client.members().map_err(ClientError::Call)?;
    let machine = line.leader.and_then(|leader| {
        let (placement, group) = placement_of(client, &line.members.get(leader)?.client)?;
        let machine = placement.machine(placement.group(group)?.member(id)?.machine)?;
        machine.is_learner.then_some(machine.id)
    });
    machine.map_or(Ok(()), |machine| {
        Err(Error::Refused(format!(
            "node {id} runs on machine {machine}, which has only learners; use `kvorum machine \
             promote {machine}`"
        )))
    })
}

fn add(flags: &AddFlags) -> Result<(), Error> {
    let client = flags.client.client_of_group()?;
    let add = Change::Add(flags.member.clone());
    let id = flags.member.id;
    let promote = Change::Promote(id);
    let deadline = flags.wait_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
    let before = client.members().map_err(ClientError::Call)?;
    // Rerunning an interrupted command resumes it.
    let is_added = is_done(&add, &before);
    if !is_added {
        // The machines no longer change a group that has a voter which none of them runs.
        let leader = before.leader.and_then(|id| before.members.get(id));
        if !flags.learner && leader.is_some_and(|it| placement_of(&client, &it.client).is_some()) {
            return Err(Error::Refused(format!(
                "machines choose the voters of this store; use `kvorum machine add {}`",
                flags.member
            )));
        }
    } else if !flags.learner {
        check_promotion(&client, id)?;
    }
    // The list may be uncommitted, but the leader returns BAD_REQUEST only for a committed one.
    let after = if is_added && !flags.learner {
        persist(flags, &client, &add, deadline)?
    } else {
        match execute(&flags.client, &client, &add) {
            Ok(()) => None,
            Err(error) => {
                let list = confirm(&client, &add, &error)
                    .filter(|it| !(flags.learner && is_done(&promote, it)));
                Some(list.ok_or_else(|| failure(error))?)
            }
        }
    };
    if after.is_some_and(|it| is_done(&promote, &it)) {
        return writeln!(Stdout, "node {id} is a voter already");
    }
    let servers: Vec<&str> = before.members.voters().map(|member| member.client.as_str()).collect();
    writeln!(Stdout, "node {id} is a learner now; start it if it is not running:")?;
    let is_sharded = client.shard_map().is_ok_and(|map| map.is_some());
    let port = if is_sharded { " --cluster-listen HOST:PORT" } else { "" };
    writeln!(Stdout, "  kvorum serve --id {id} --data DIR --join {}{port}", servers.join(","))?;
    writeln!(
        Stdout,
        "  (add the settings of the other nodes: --cluster-secret-file, --password-file, TLS and \
         further ports)"
    )?;
    if flags.learner {
        return Ok(());
    }
    writeln!(
        Stdout,
        "waiting for it to catch up; if interrupted, run `kvorum member promote {id}` later"
    )?;
    persist(flags, &client, &promote, deadline)?;
    writeln!(Stdout, "node {id} is a voter now")
}

/// Retries a step toward a new voter until the deadline. Returns the member list if the change was
/// already made.
fn persist(
    flags: &AddFlags,
    client: &Client,
    change: &Change,
    deadline: Option<Instant>,
) -> Result<Option<MembersLine>, Error> {
    let (id, mut printed) = (flags.member.id, String::new());
    while let Err(error) = execute(&flags.client, client, change) {
        if error.kind() == ErrorKind::WrongUsage {
            return confirm(client, change, &error).map(Some).ok_or_else(|| failure(error));
        }
        // The start of the message states the cause. Its rest applies only to the last attempt.
        let cause = error.message().and_then(|it| it.split(", nothing").next()).unwrap_or_default();
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            let cause = format!("{} {cause}", error.cause());
            let message = format!(
                "{}; the promotion is not confirmed: if `kvorum member list` shows node {id} as a \
                 learner, run `kvorum member promote {id}`",
                cause.trim_end()
            );
            return Err(Error::Command(message.into()));
        }
        if *error.cause() == Cause::Busy && printed != cause {
            cause.clone_into(&mut printed);
            writeln!(Stdout, "  {cause}")?;
        }
        pause();
    }
    Ok(None)
}

/// Converts the error of a change.
fn failure(error: client::Error) -> Error {
    if error.kind() != ErrorKind::OutcomeUnknown {
        return ClientError::Call(error).into();
    }
    let remedy = "check `kvorum member list` once a majority is reachable";
    Error::Command(
        format!("{} (the change may or may not be applied); {remedy}", error.cause()).into(),
    )
}

/// Executes a membership change, retrying after a lost reply. That is safe: a leader rejects a
/// repeated change only on the basis of a committed member list.
fn execute(flags: &ClientFlags, client: &Client, change: &Change) -> Result<(), client::Error> {
    let deadline = flags.deadline();
    let mut lost = None;
    loop {
        match client.change_members(change, None) {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::OutcomeUnknown => {
                if Instant::now() >= deadline {
                    return Err(error);
                }
                lost = Some(error);
            }
            Err(error) if error.kind() == ErrorKind::WrongUsage => {
                let Some(lost) = lost else { return Err(error) };
                return if wait_until_done(client, change, deadline).ok_or(lost)? {
                    Ok(())
                } else {
                    Err(error)
                };
            }
            // A rejected retry does not undo an earlier attempt.
            Err(error) => return Err(lost.unwrap_or(error)),
        }
        pause();
    }
}

/// Returns whether the member list shows a change by the deadline, or `None` without a list. A node
/// that has just started may lag.
fn wait_until_done(client: &Client, change: &Change, deadline: Instant) -> Option<bool> {
    loop {
        let result = client.members().ok().map(|line| is_done(change, &line));
        if result == Some(true) || Instant::now() >= deadline {
            return result;
        }
        pause();
    }
}

/// Returns the member list if the leader has rejected a change because it is already made.
fn confirm(client: &Client, change: &Change, error: &client::Error) -> Option<MembersLine> {
    let list = (*error.cause() == Cause::BadRequest).then(|| client.members())?;
    list.ok().filter(|line| is_done(change, line))
}

/// Whether the member list reflects the change.
fn is_done(change: &Change, line: &MembersLine) -> bool {
    let role = |id| line.members.get(id).map(|member| member.role);
    match change {
        Change::Add(new) => line
            .members
            .get(new.id)
            .is_some_and(|member| (&member.client, &member.peer) == (&new.client, &new.peer)),
        Change::Remove(id) => role(*id).is_none(),
        Change::Promote(id) => role(*id) == Some(Role::Voter),
        Change::Demote(id) => role(*id) == Some(Role::Learner),
    }
}

fn role(line: &MembersLine, member: &Member) -> &'static str {
    match member.role {
        _ if line.leader == Some(member.id) => "leader",
        Role::Voter => "voter",
        Role::Learner => "learner",
    }
}

fn table(line: &MembersLine) -> String {
    let mut rows = vec![["id", "role", "client", "peer"].map(str::to_owned)];
    for member in line.members.members() {
        let role = role(line, member);
        let peer = if member.peer.is_empty() { "-" } else { &member.peer };
        rows.push([&member.id.to_string(), role, &member.client, peer].map(str::to_owned));
    }
    align(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_names_everybody() {
        let line = "id=2 leader=1 member=1=a:6381/a:7381 member=12=b:1/b:2 learner=4=d:1/d:2";
        let expected = "\
id  role     client  peer
1   leader   a:6381  a:7381
4   learner  d:1     d:2
12  voter    b:1     b:2
";
        let line = MembersLine::parse(line).unwrap();
        assert_eq!(table(&line), expected);
        assert!(is_done(&Change::parse("add 4=d:1/d:2").unwrap(), &line));
        assert!(!is_done(&Change::parse("add 4=d:1/d:3").unwrap(), &line));
        assert!(is_done(&Change::Remove(NodeId(3)), &line));
        assert!(!is_done(&Change::Promote(NodeId(4)), &line));
        assert!(!is_done(&Change::Demote(NodeId(1)), &line));
    }
}
