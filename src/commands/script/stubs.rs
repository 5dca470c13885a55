//! The replies of node-local commands in a script, whose result must be the same on every node.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::shards::hash_slot;

use crate::admin::latency::{empty_array, empty_map};
use crate::command_error::Checked;
use crate::spec::{Answer, CommandSpec};
use crate::words::{integer, is};

/// The sections of `INFO` with the fields that no node, setting or release changes.
const SECTIONS: [(&str, &str); 2] =
    [("Server", "redis_version:7.4.0\r\n"), ("Replication", "role:master\r\n")];

/// Returns the handler that a command has only in scripts.
pub(super) fn of(row: &CommandSpec, cluster_version: u16) -> Option<Answer> {
    match row.name {
        _ if !Rules::of(cluster_version).widens_script_commands => None,
        "info" => Some(info),
        "wait" | "waitaof" => Some(wait),
        "cluster|keyslot" => Some(key_slot),
        _ => None,
    }
}

/// Returns the handler that replaces a command's documentation in scripts, which could store a text
/// that the next release rewords.
pub(super) fn of_help(row: &CommandSpec, cluster_version: u16) -> Option<Answer> {
    match row.name {
        _ if !Rules::of(cluster_version).hides_help_from_scripts => None,
        "command|docs" => Some(empty_map),
        name if name.ends_with("|help") => Some(empty_array),
        _ => None,
    }
}

fn info(args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    let asked = |name: &str| args.from(1).any(|word| is(word, name));
    let all = args.len() == 1 || ["default", "all", "everything"].into_iter().any(asked);
    let sections = SECTIONS.iter().filter(|(name, _)| all || asked(name));
    let texts: Vec<_> = sections.map(|(name, fields)| format!("# {name}\r\n{fields}")).collect();
    reply.verbatim(&texts.join("\r\n"));
    Ok(())
}

/// As in Redis, it does not block, and no node has stored the running script's writes yet.
fn wait(args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    args.from(1).try_for_each(|number| integer(number).map(drop))?;
    if is(args.get(0), "WAITAOF") {
        reply.array(2);
        reply.unsigned(0);
    }
    reply.unsigned(0);
    Ok(())
}

fn key_slot(args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(hash_slot(args.get(2)).into());
    Ok(())
}
