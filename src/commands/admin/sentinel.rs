//! `SENTINEL`. Each voter presents itself as a Sentinel that monitors one master, the leader.

use kvorum_protocol::resp::{Arguments, Reply};

use super::cluster::my_id;
use super::lifecycle::ADMIN;
use crate::command_error::{Checked, CommandError, host_and_port};
use crate::effects::After;
use crate::spec::flag::Flag::{Admin, Loading, NoScript, Stale};
use crate::spec::traits::Role;
use crate::spec::{About, CommandContext, CommandSpec, Handler, Kind, argument, help, row};
use crate::stats::facts::{Facts, NodeRole, other_sentinels};
use crate::stats::topology::{MemberFacts, Topology, redis_id};

const SENTINEL: About =
    About { flags: &[Admin, NoScript, Loading, Stale], since: "2.8.4", group: "sentinel", ..ADMIN };

const OF_MASTER: About = About {
    role: Role::ReportsLeader,
    complexity: "O(N) where N is the number of members",
    arguments: &[argument("master-name", Kind::String)],
    ..SENTINEL
};

pub(crate) const ROWS: &[CommandSpec] = &[row("sentinel", -2, Handler::Subcommand, SENTINEL)
    .summary("Commands with which Sentinel clients find the leader.")
    .complexity("Depends on the subcommand.")
    .parent_of(SUBCOMMANDS)];

const SUBCOMMANDS: &[CommandSpec] = &[
    row("sentinel|get-master-addr-by-name", 3, Handler::Barrier(master_address), OF_MASTER)
        .summary("Returns the host and the port of the leader."),
    row("sentinel|master", 3, Handler::Barrier(master), OF_MASTER)
        .summary("Returns the state of the leader."),
    row("sentinel|masters", 2, Handler::Barrier(masters), OF_MASTER)
        .summary("Returns a list with the state of the leader.")
        .arguments(&[]),
    row("sentinel|replicas", 3, Handler::Barrier(replicas), OF_MASTER)
        .summary("Returns the state of the followers and learners.")
        .since("5.0.0"),
    row("sentinel|slaves", 3, Handler::Barrier(replicas), OF_MASTER)
        .summary("The former name of SENTINEL REPLICAS.")
        .since("2.8.0"),
    row("sentinel|sentinels", 3, Handler::Barrier(sentinels), OF_MASTER)
        .summary("Returns the state of the other voters.")
        .role(Role::Plain),
    row("sentinel|ckquorum", 3, Handler::Barrier(check_quorum), OF_MASTER)
        .summary("Checks that a majority of the voters is reachable.")
        .role(Role::Plain),
    row("sentinel|failover", 3, Handler::Barrier(failover), OF_MASTER)
        .summary("Starts a leadership transfer to another voter.")
        .role(Role::Plain),
    row("sentinel|myid", 2, Handler::Barrier(my_id), SENTINEL)
        .summary("Returns the id of this node.")
        .since("6.2.0"),
    row(
        "sentinel|help",
        2,
        Handler::Barrier(|_, context| help(SUBCOMMANDS, &mut context.reply)),
        SENTINEL,
    )
    .summary("Lists the subcommands.")
    .since("6.2.0"),
];

/// Returns the topology if the command names its master.
fn named(args: Arguments<'_>, facts: &Facts<'_>) -> Result<Topology, CommandError<'static>> {
    let topology = Some((facts.topology)()).filter(|it| it.name.as_bytes() == args.get(2));
    topology.ok_or(CommandError::Words("ERR No such master with that name"))
}

/// A server or a Sentinel in a reply.
struct Instance<'a> {
    member: &'a MemberFacts,
    /// `None` names it by its address.
    name: Option<&'a str>,
    address: &'a str,
    role: &'static str,
    is_down: bool,
}

impl Instance<'_> {
    fn of<'a>(member: &'a MemberFacts, address: &'a str, role: &'static str) -> Instance<'a> {
        Instance { member, name: None, address, role, is_down: !member.is_reachable }
    }

    /// Appends the fields that all instances have, and then `more`.
    fn print(&self, facts: &Facts<'_>, more: &[(&str, String)], reply: &mut Reply<'_>) {
        let (host, port) = host_and_port(self.address);
        let down = if self.is_down { "s_down," } else { "" };
        let common = [
            ("name", self.name.unwrap_or(self.address).to_owned()),
            ("ip", host.to_owned()),
            ("port", port.to_string()),
            ("runid", redis_id(facts.cluster.cluster_id, self.member.id)),
            ("flags", format!("{down}{}", self.role)),
        ];
        reply.map(common.len() + more.len());
        for (name, value) in common.iter().chain(more) {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
}

fn majority(facts: &Facts<'_>) -> usize {
    facts.cluster.voters.len() / 2 + 1
}

fn print_master(facts: &Facts<'_>, topology: &Topology, reply: &mut Reply<'_>) {
    let master = Instance {
        name: Some(&topology.name),
        is_down: facts.cluster.leader.is_none(),
        ..Instance::of(&topology.master, &topology.master.address, "master")
    };
    let more = [
        ("down-after-milliseconds", topology.election_timeout_ms.to_string()),
        ("role-reported", "master".to_owned()),
        ("config-epoch", facts.cluster.term.to_string()),
        ("num-slaves", topology.replicas.len().to_string()),
        ("num-other-sentinels", other_sentinels(facts, topology).len().to_string()),
        ("quorum", majority(facts).to_string()),
    ];
    master.print(facts, &more, reply);
}

/// Replies with a null without a leader, so that the client asks its next Sentinel.
fn master_address(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (facts, reply) = (context.facts, &mut context.reply);
    match named(args, facts) {
        Ok(topology) if facts.cluster.leader.is_some() => {
            let (host, port) = topology.master.host_and_port();
            reply.array(2);
            reply.bulk(host.as_bytes());
            reply.bulk(port.to_string().as_bytes());
        }
        _ => reply.null_array(),
    }
    Ok(())
}

fn master(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    print_master(context.facts, &named(args, context.facts)?, &mut context.reply);
    Ok(())
}

fn masters(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.array(1);
    print_master(context.facts, &(context.facts.topology)(), &mut context.reply);
    Ok(())
}

fn replicas(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (facts, topology) = (context.facts, named(args, context.facts)?);
    let (host, port) = topology.master.host_and_port();
    context.reply.array(topology.replicas.len());
    for replica in &topology.replicas {
        let is_linked = replica.is_reachable && facts.cluster.leader.is_some();
        let is_voter = facts.cluster.voters.contains(&replica.id);
        let more = [
            ("role-reported", "slave".to_owned()),
            ("master-link-status", if is_linked { "ok" } else { "err" }.to_owned()),
            ("master-host", host.to_owned()),
            ("master-port", port.to_string()),
            // A replica with priority 0 never becomes the master.
            ("slave-priority", if is_voter { "100" } else { "0" }.to_owned()),
        ];
        Instance::of(replica, &replica.address, "slave").print(facts, &more, &mut context.reply);
    }
    Ok(())
}

fn sentinels(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let topology = named(args, context.facts)?;
    let others = other_sentinels(context.facts, &topology);
    context.reply.array(others.len());
    for (member, address) in others {
        Instance::of(member, address, "sentinel").print(context.facts, &[], &mut context.reply);
    }
    Ok(())
}

fn reachable_voters(facts: &Facts<'_>, topology: &Topology) -> usize {
    let voters = topology.members().filter(|member| facts.cluster.voters.contains(&member.id));
    voters.filter(|voter| voter.is_reachable).count()
}

fn check_quorum(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let usable = reachable_voters(context.facts, &named(args, context.facts)?);
    if usable >= majority(context.facts) {
        context.reply.simple(&format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        ));
    } else {
        let error = format!(
            "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the \
             majority and authorize a failover"
        );
        context.reply.error(error.as_bytes());
    }
    Ok(())
}

/// Replies before the transfer ends, as Sentinel does.
fn failover(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (facts, topology) = (context.facts, named(args, context.facts)?);
    if facts.cluster.leader.is_none() {
        return Err(CommandError::Words("INPROG Failover already in progress"));
    }
    if reachable_voters(facts, &topology) < 2 {
        return Err(CommandError::Words("NOGOODSLAVE No suitable replica to promote"));
    }
    context.after = match facts.cluster.role {
        NodeRole::Leader => After::Transfer(None),
        _ => After::RequestTransfer,
    };
    context.reply.simple("OK");
    Ok(())
}
