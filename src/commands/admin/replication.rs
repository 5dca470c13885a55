//! Replication commands: `WAIT`, `WAITAOF`, `READONLY`, `READWRITE` and `ROLE`.

use kvorum_protocol::limits::Limits;
use kvorum_protocol::resp::{Arguments, Shape};

use crate::command_error::{Checked, CommandError, host_and_port};
use crate::connection::Mode;
use crate::effects::{Action, Wait};
use crate::spec::flag::Flag;
use crate::spec::{ABOUT, About, CommandContext, CommandSpec, Handler, Kind, argument, row};
use crate::words::number;

const WAIT: About = About { categories: &["@slow", "@connection"], group: "generic", ..ABOUT };

const CLUSTER: About = About {
    flags: &[Flag::Loading, Flag::Stale, Flag::Fast],
    categories: &["@fast", "@connection"],
    since: "3.0.0",
    group: "cluster",
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("wait", 3, Handler::Request(wait), WAIT)
        .summary("Waits until enough replicas have stored the connection's last write.")
        .since("3.0.0")
        .arguments(&[argument("numreplicas", Kind::Integer), argument("timeout", Kind::Integer)]),
    row("waitaof", 4, Handler::Request(waitaof), WAIT)
        .summary("Like WAIT, and also reports whether this node has stored the write.")
        .since("7.2.0")
        .arguments(&[
            argument("numlocal", Kind::Integer),
            argument("numreplicas", Kind::Integer),
            argument("timeout", Kind::Integer),
        ]),
    row("readonly", 1, Handler::Barrier(readonly), CLUSTER)
        .summary("Serves the connection's reads from this node's state, which may be stale."),
    row("readwrite", 1, Handler::Barrier(readwrite), CLUSTER)
        .summary("Restores the server's read quorum for the connection."),
    row("role", 1, Handler::Barrier(role), ABOUT)
        .summary("Returns the node's role in the cluster.")
        .flags(&[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast])
        .categories(&["@admin", "@fast", "@dangerous"])
        .since("2.8.12")
        .group("server"),
];

fn wait<'a>(
    args: Arguments<'a>,
    _: &Limits,
    _: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    wait_for(false, args.get(1), args.get(2), Shape::Wait)
}

fn waitaof<'a>(
    args: Arguments<'a>,
    _: &Limits,
    _: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    let here = match number(args.get(1)) {
        Some(here @ 0..=1) => here == 1,
        _ => return Err(CommandError::NotZeroOrOne),
    };
    wait_for(here, args.get(2), args.get(3), Shape::Waitaof)
}

/// Rejects a negative count. Redis treats it as "do not wait", but it is probably a mistake.
fn wait_for<'a>(
    here: bool,
    others: &[u8],
    timeout_ms: &[u8],
    shape: Shape,
) -> Result<Action<'a>, CommandError<'a>> {
    let others = number(others).and_then(|others| usize::try_from(others).ok());
    let others = others.ok_or(CommandError::NotAnInteger)?;
    let timeout_ms = number(timeout_ms).ok_or(CommandError::Timeout)?;
    let timeout_ms = (timeout_ms > 0).then_some(timeout_ms);
    Ok(Action::Wait { wait: Wait { here, others, timeout_ms }, shape })
}

fn readonly(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.session.set_read_only(true);
    context.reply.simple("OK");
    Ok(())
}

fn readwrite(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.session.set_read_only(false);
    context.reply.simple("OK");
    Ok(())
}

/// `master`, offset, replicas; or `slave`, the leader's host and port, the state, the offset.
/// The offset is the commit index. A Sentinel port replies with `sentinel` and the master name.
fn role(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (cluster, reply) = (&context.facts.cluster, &mut context.reply);
    if context.facts.mode == Mode::Sentinel {
        reply.array(2);
        reply.bulk(b"sentinel");
        reply.array(1);
        reply.bulk((context.facts.topology)().name.as_bytes());
        return Ok(());
    }
    if context.facts.is_master {
        reply.array(3);
        reply.bulk(b"master");
        reply.unsigned(cluster.commit.0);
        reply.array(cluster.replicas.iter().filter(|replica| replica.connected).count());
        for replica in cluster.replicas.iter().filter(|replica| replica.connected) {
            let (host, port) = host_and_port(replica.address);
            reply.array(3);
            reply.bulk(host.as_bytes());
            reply.bulk(port.to_string().as_bytes());
            reply.bulk(replica.durable.0.to_string().as_bytes());
        }
        return Ok(());
    }
    let (host, port) = cluster.leader.map_or(("", 0), |leader| host_and_port(leader.address));
    let connected = cluster.leader.is_some_and(|leader| leader.connected);
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(host.as_bytes());
    reply.unsigned(u64::from(port));
    reply.bulk(if connected { b"connected" } else { b"connect" });
    reply.unsigned(cluster.commit.0);
    Ok(())
}
