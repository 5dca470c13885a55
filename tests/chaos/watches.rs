//! A watcher stays consistent with the cluster when its server fails.

use std::time::Duration;

use crate::support::mirror::{MirrorStats, mirror_during};
use crate::trial::{Plan, Trial, Wires};

/// Longer than a watch takes to detect a failed server.
const SILENCE: Duration = Duration::from_secs(4);

/// Runs a watch while `play` injects faults, and reports its statistics.
fn watch_during(trial: &mut Trial<'_>, play: impl FnOnce(&mut Trial<'_>)) -> MirrorStats {
    let servers = trial.cluster.servers();
    let stats = mirror_during(&servers, || play(trial));
    trial.note(&format!("{stats:?}"));
    assert!(stats.compared > 10, "{stats:?}");
    stats
}

/// Kills the leader, which usually serves the watch, and pauses its successor.
fn kill_and_pause(trial: &mut Trial<'_>) {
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

/// Pauses each node in turn, including the mirror's server, for longer than the history lasts.
fn pause_each(trial: &mut Trial<'_>) {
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
        let stats = watch_during(trial, kill_and_pause);
        assert_eq!(stats.resets, 1, "everything is kept");
    });
}

#[test]
fn a_mirror_resets_when_it_falls_behind_the_history() {
    let arguments =
        &["--election-timeout-ms", "600", "--heartbeat-ms", "60", "--history-bytes", "16kb"];
    let plan = Plan { arguments, ..Plan::new("a mirror, with hardly any history") };
    plan.run(|trial| {
        let stats = watch_during(trial, pause_each);
        assert!(stats.resets > 1, "all was kept");
    });
}

#[test]
fn a_mirror_leaves_a_partitioned_server() {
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
