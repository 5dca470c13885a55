//! The metrics of a machine: those of its members with a `group` label, and its own.

use std::collections::BTreeSet;

use super::MachineStatus;
use super::fetch::Replies;
use crate::stats::prometheus::Kind::{Counter, Gauge};
use crate::stats::prometheus::Samples;

/// Formats all metrics.
pub fn print(machine: &MachineStatus, replies: &Replies) -> String {
    let mut text = merge(replies);
    let out = &mut text;

    let help = "ID of this machine. Like all machine metrics, absent on a node without --groups.";
    Samples::begin(out, "kvorum_machine_id", Gauge, help).one(machine.id);

    let help = "Whether this machine's member of a group is running and has returned its metrics.";
    let mut up = Samples::begin(out, "kvorum_machine_member_up", Gauge, help);
    replies
        .iter()
        .for_each(|(group, it)| up.labeled("group", group, u8::from(it.body().is_some())));

    let help = "Times that this machine has restarted its member of a group.";
    let mut restarts = Samples::begin(out, "kvorum_machine_member_restarts_total", Counter, help);
    replies.keys().for_each(|it| restarts.labeled("group", it, machine.process(*it).restarts));

    let help = "Always 1. The labels are each machine of the store and its state: active, \
                drained, lost (self-repair replaces its members) or leaving.";
    let mut states = Samples::begin(out, "kvorum_machine_state", Gauge, help);
    for it in machine.placement.iter().flat_map(|placement| &placement.machines) {
        states.with_labels(format_args!("machine=\"{}\",state=\"{}\"", it.id, it.state()), 1);
    }

    let help = "Whether this machine waits for the operator; /readyz has the cause.";
    let is_waiting = machine.waits_for.is_some();
    Samples::begin(out, "kvorum_machine_waiting", Gauge, help).one(u8::from(is_waiting));

    let help = "Whether a step of the placement keeps failing, or the machines' settings differ.";
    let is_blocked = machine.blocked_by().is_some();
    Samples::begin(out, "kvorum_machine_placement_blocked", Gauge, help).one(u8::from(is_blocked));

    let help = "Always 1, on the machine that leads group 1. The labels are a group whose move, \
                removal or repair waits, the machine for which it waits, and the reason: a \
                condition, unreachable, no_memory, other_secret or step_failed.";
    let mut waits = Samples::begin(out, "kvorum_machine_placement_wait", Gauge, help);
    let labels = machine.waits.iter().map(|it| (it.group, it.machine, it.reason.name()));
    for (group, id, reason) in BTreeSet::from_iter(labels) {
        waits
            .with_labels(format_args!("group=\"{group}\",machine=\"{id}\",reason=\"{reason}\""), 1);
    }
    text
}

/// Lists each family once, with the samples of all members. The members run the same program, so
/// they print the same families in the same order.
fn merge(replies: &Replies) -> String {
    let mut families: Vec<String> = Vec::new();
    for (group, body) in replies.iter().filter_map(|(group, it)| Some((group, it.body()?))) {
        for (at, family) in body.split("# HELP ").skip(1).enumerate() {
            let lines = family.split_inclusive('\n');
            if at == families.len() {
                families.push(["# HELP "].into_iter().chain(lines.clone().take(2)).collect());
            }
            families[at].extend(lines.skip(2).map(|sample| with_group(sample, *group)));
        }
    }
    families.concat()
}

fn with_group(sample: &str, group: u32) -> String {
    match sample.split_once('{') {
        // The request latency has a released `group` label, which holds the kind of request.
        Some((name, rest)) if rest.starts_with("group=") => {
            format!("{name}{{shard_group=\"{group}\",{rest}")
        }
        Some((name, rest)) => format!("{name}{{group=\"{group}\",{rest}"),
        None => sample.replacen(' ', &format!("{{group=\"{group}\"}} "), 1),
    }
}
