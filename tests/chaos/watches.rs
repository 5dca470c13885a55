//! A watcher stays consistent with the cluster when its server fails.

use std::time::Duration;

use crate::support::mirror::{Told, mirror_during};
use crate::trial::{Plan, Trial, Wires};

/// Longer than a watch takes to notice that its server is of no use any more.
const SILENCE: Duration = Duration::from_secs(4);

/// Watches while `play` does its worst, and says what came of it.
fn watch_during(trial: &mut Trial<'_>, play: impl FnOnce(&mut Trial<'_>)) -> Told {
    let servers = trial.cluster.servers();
    let told = mirror_during(&servers, || play(trial));
    trial.note(&format!("{told:?}"));
    assert!(told.compared > 10, "{told:?}");
    told
}

/// Kills the leader, which tells most, and holds the next one up.
fn kill_and_hold_up(trial: &mut Trial<'_>) {
    let leader = trial.cluster.leader();
    trial.cluster.kill(leader);
    trial.traffic.writes(200);
    trial.cluster.start_node(leader);
    let leader = trial.cluster.leader();
    trial.cluster.pause(leader);
    trial.traffic.last(SILENCE);
    trial.cluster.resume(leader);
    trial.traffic.writes(200);
}

/// Holds up one node after the other, and so the one that tells the mirror, for longer than its
/// history lasts.
fn hold_each_up(trial: &mut Trial<'_>) {
    let all: Vec<usize> = trial.cluster.running().collect();
    for node in all {
        trial.cluster.pause(node);
        trial.traffic.last(SILENCE);
        trial.cluster.resume(node);
        trial.traffic.writes(200);
    }
}

#[test]
fn a_mirror_survives_servers_that_die_and_hang() {
    Plan::new("a mirror, while leaders are killed and stopped").run(|trial| {
        let told = watch_during(trial, kill_and_hold_up);
        assert_eq!(told.resets, 1, "everything is kept");
    });
}

#[test]
fn a_mirror_begins_anew_where_the_history_ends() {
    let arguments =
        &["--election-timeout-ms", "600", "--heartbeat-ms", "60", "--history-bytes", "16kb"];
    let plan = Plan { arguments, ..Plan::new("a mirror, with hardly any history") };
    plan.run(|trial| {
        let told = watch_during(trial, hold_each_up);
        assert!(told.resets > 1, "all was kept");
    });
}

#[test]
fn a_mirror_leaves_a_server_that_is_cut_off() {
    let plan = Plan { wires: Wires::Network, ..Plan::new("a mirror, while the leader is cut off") };
    plan.run(|trial| {
        watch_during(trial, |trial| {
            let old = trial.cluster.leader();
            let others: Vec<usize> = trial.cluster.running().filter(|id| *id != old).collect();
            others.iter().for_each(|&other| trial.network().cut(old, other));
            trial.traffic.writes(200);
            trial.traffic.last(SILENCE);
            trial.network().heal();
            trial.cluster.leader();
        });
    });
}
