//! Machines that follow the number of replicas in a mock of Kubernetes's API.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use rustix::process::Signal;

use super::*;
use crate::support::bucket::web::{response, serve};
use crate::support::process::succeeds;
use crate::support::server::kvorum;

/// The mock refuses requests while it has this number.
const FORBIDDEN: u32 = u32::MAX;

struct Pods {
    machines: Machines,
    replicas: Arc<AtomicU32>,
}

impl Pods {
    /// Starts a filled store with `count` pods.
    fn start(count: usize, flags: &str) -> Pods {
        let replicas = Arc::new(AtomicU32::new(3));
        let served = Arc::clone(&replicas);
        let url = serve(move |_| match served.load(Relaxed) {
            FORBIDDEN => response(403, "", ""),
            count => response(200, "", format!(r#"{{"spec":{{"replicas":{count}}}}}"#)),
        });
        let machines = Machines::prepare(3, &format!("{flags} --stateful-set={url}"));
        let mut pods = Pods { machines, replicas };
        // These pods share a host, so the first ones could not find the others at their HTTP port.
        (1..=3).for_each(|id| pods.launch(id));
        (1..=3).for_each(|id| _ = pods.machines.process(id).stdout.wait_for("kvorum ready"));
        pods.replicas.store(count.try_into().unwrap(), Relaxed);
        (4..=count).for_each(|id| pods.launch(id));
        pods.await_machines(count);
        fill(&pods.machines);
        pods
    }

    fn launch(&mut self, id: usize) {
        let entry = self.machines.entry(id);
        let (client, peer) = entry[2..].split_once('/').unwrap();
        let listen = format!("--listen={client} --peer-listen={peer}");
        self.machines.launch(id, &format!("{listen} --advertise={client} --peer-advertise={peer}"));
    }

    /// Waits until the store has this many machines, each with a voter of every group.
    #[track_caller]
    fn await_machines(&self, count: usize) {
        self.machines.wait_for("the machines follow the pods", |list| {
            let voters = counts(list, "voters");
            let is_even = voters.iter().all(|it| *it > 0 && *it == voters[0]);
            list["settled"] == true && voters.len() == count && is_even
        });
        self.machines.settle();
    }

    fn await_removal(&mut self, id: usize) {
        let log = String::from_utf8(self.machines.take(id).output().stderr).unwrap();
        assert!(log.contains("joins again at its next start"), "{log}");
    }

    fn lose_volume(&mut self, id: usize) {
        self.machines.kill(id);
        fs::remove_dir_all(self.machines.data(id)).unwrap();
    }
}

fn names_the_role(list: &Json) -> bool {
    list["warnings"].to_string().contains("check the Role")
}

#[test]
fn the_machines_and_voters_follow_the_replicas() {
    let mut pods = Pods::start(5, "--groups=2");
    // Without the two pods that are leaving, the others have no majority.
    pods.machines.kill(3);
    pods.replicas.store(3, Relaxed);
    [4, 5].into_iter().for_each(|id| pods.machines.process(id).signal(Signal::TERM));
    for id in [4, 5] {
        pods.machines.process(id).stderr.wait_for("stopping after the removal");
    }
    assert_filled(&pods.machines);
    pods.launch(3);
    for id in [4, 5] {
        pods.await_removal(id);
    }
    pods.await_machines(3);

    pods.replicas.store(5, Relaxed);
    [4, 5].into_iter().for_each(|id| pods.launch(id));
    pods.await_machines(5);
    [1, 2].into_iter().for_each(|id| pods.machines.kill(id));
    assert_filled(&pods.machines);
}

#[test]
fn a_pod_that_was_down_during_its_removal_returns_with_its_old_volume() {
    let mut pods = Pods::start(5, "--groups=1");
    [4, 5].into_iter().for_each(|id| pods.machines.kill(id));
    pods.replicas.store(3, Relaxed);
    pods.await_machines(3);
    pods.replicas.store(5, Relaxed);
    for id in [4, 5] {
        pods.launch(id);
        pods.await_removal(id);
        pods.launch(id);
    }
    pods.await_machines(5);
    assert_filled(&pods.machines);
}

#[test]
fn a_restart_a_pause_or_a_failing_api_removes_no_machine() {
    let mut pods = Pods::start(5, "--groups=1");
    for replicas in [5, 2, 0, FORBIDDEN] {
        pods.replicas.store(replicas, Relaxed);
        pods.machines.terminate(5);
        pods.launch(5);
        pods.machines.process(5).stdout.wait_for("kvorum ready");
    }
    let list = pods.machines.wait_for("the failure is reported", names_the_role);
    assert_eq!(counts(&list, "voters"), [1; 5]);
    assert_filled(&pods.machines);
}

#[test]
fn empty_pods_wait_for_the_api() {
    let mut pods = Pods::start(3, "--groups=1");
    (1..=3).for_each(|id| pods.lose_volume(id));
    pods.replicas.store(FORBIDDEN, Relaxed);
    let entry = pods.machines.entry(1);
    let (client, peer) = entry[2..].split_once('/').unwrap();
    let http = crate::support::ports::free_address();
    let flags = format!("--advertise={client} --peer-advertise={peer} --http-listen={http}");
    pods.machines.launch(1, &flags);
    [2, 3].into_iter().for_each(|id| pods.launch(id));
    pods.machines.process(1).stderr.wait_for("cannot start a new store: the StatefulSet");
    let ready = crate::support::http::get(&http, "/readyz");
    assert!(ready.status == 503 && ready.body.contains("check the API server"), "{ready:?}");
    pods.replicas.store(3, Relaxed);
    pods.await_machines(3);
}

#[test]
fn a_lost_volume_is_replaced_only_while_the_others_have_a_majority() {
    let mut pods = Pods::start(3, "--groups=2");
    pods.lose_volume(1);
    pods.launch(1);
    pods.machines.process(1).stderr.wait_for("replacing machine 1");
    pods.await_machines(3);

    // Pod 3 may have the only copy of the last writes.
    pods.machines.kill(3);
    pods.lose_volume(2);
    pods.launch(2);
    pods.machines.process(2).stderr.wait_for("may have lost votes and entries");
    pods.launch(3);
    // The kubelet restarts a pod that has exited.
    pods.machines.kill(2);
    pods.launch(2);
    pods.machines.process(2).stderr.wait_for("replacing machine 2");
    pods.await_machines(3);
    pods.machines.kill(3);
    assert_filled(&pods.machines);
}

#[test]
fn a_pod_that_has_been_replaced_before_joins_after_a_rebuild() {
    let mut pods = Pods::start(3, "--groups=1");
    pods.lose_volume(2);
    pods.launch(2);
    pods.machines.process(2).stderr.wait_for("replacing machine 2");
    pods.await_machines(3);

    pods.lose_volume(2);
    pods.lose_volume(3);
    pods.launch(2);
    pods.machines.process(2).stderr.wait_for("was removed from the cluster");
    pods.machines.run("shard rebuild --yes");
    pods.launch(3);
    pods.machines.process(2).stderr.wait_for("replacing machine 2");
    pods.await_machines(3);
    assert_filled(&pods.machines);
    let mut names = fs::read_dir(pods.machines.data(2)).unwrap().map(|it| it.unwrap().file_name());
    assert!(!names.any(|it| it.to_string_lossy().starts_with("before-rebuild")), "it had no data");
}

#[test]
fn a_replaced_pod_sets_aside_a_member_that_has_replicated_before_it_saved_a_placement() {
    let mut pods = Pods::start(3, "--groups=1");
    let (data, copy) = (pods.machines.data(2), pods.machines.data(2).with_extension("old"));
    pods.machines.kill(2);
    fs::rename(&data, &copy).unwrap();
    pods.launch(2);
    pods.machines.process(2).stderr.wait_for("replacing machine 2");
    pods.await_machines(3);

    pods.lose_volume(2);
    fs::rename(&copy, &data).unwrap();
    // A protobuf message with only the machine's id and a token, after its checksum.
    let state = [0x08, 2, 0x28, 7];
    fs::write(data.join("machine/state"), [crc32fast::hash(&state).to_le_bytes(), state].concat())
        .unwrap();
    let identity = fs::read(data.join("identity")).unwrap();
    pods.launch(2);
    pods.machines.process(2).stderr.wait_for("replacing machine 2");
    pods.await_machines(3);
    assert_filled(&pods.machines);
    let mut paths = fs::read_dir(&data).unwrap().map(|it| it.unwrap().path());
    let kept = paths.find(|it| it.to_string_lossy().contains("before-rebuild-")).unwrap();
    assert_eq!(fs::read(kept.join("identity")).unwrap(), identity);
    let mut names = fs::read_dir(&kept).unwrap().map(|it| it.unwrap().file_name());
    assert!(!names.any(|it| it.to_string_lossy().contains("reserve")), "the reserves have no data");
    succeeds(kvorum().args(["wal", "verify"]).arg(kept));
}

#[test]
fn a_scale_down_outlasts_a_failure_of_the_api_and_can_be_canceled() {
    let mut pods = Pods::start(5, "--groups=1");
    // Without a majority, the removal cannot proceed.
    (1..=3).for_each(|id| pods.machines.kill(id));
    pods.replicas.store(3, Relaxed);
    pods.machines.process(5).signal(Signal::TERM);
    pods.machines.process(5).stderr.wait_for("stopping after the removal");
    pods.replicas.store(FORBIDDEN, Relaxed);
    pods.launch(1);
    pods.machines.wait_for("the failure is reported", names_the_role);
    assert_filled(&pods.machines);

    pods.replicas.store(5, Relaxed);
    assert!(pods.machines.take(5).output().status.success());
    [2, 3, 5].into_iter().for_each(|id| pods.launch(id));
    pods.await_machines(5);
}
