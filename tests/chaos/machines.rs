//! `kvorum machine` commands that lose the root's leader, and with it the controller, while clients
//! count with INCR. Each change is blocked until its fault has happened, so it cannot end earlier.
//!
//! The Rust client retries in a session, so its counts must be exact. A Redis Cluster library may
//! resend an INCR whose reply is lost, so it is checked only for lost increments.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::thread;
use std::time::Instant;

use kvorum::client::Client;
use rustix::process::{Signal, kill_process};
use serde_json::Value as Json;

use crate::network::{CLIENT_PORT, Network, node_host};
use crate::support::counters::{Counters, TAGS};
use crate::support::machines::Machines;
use crate::support::ports::RANGE_PORTS;
use crate::support::process::Process;
use crate::support::{SetOnDrop, skipped, until};

const GROUPS: u16 = 3;

fn count_during_changes(network: &Network) {
    let mut store = Store::start(network);
    // With their defaults, the other libraries can wait for a silent server without a timeout.
    let mut library = Counters::start(&["valkey-glide"], &store.machines.servers().join(","));
    let (client, is_done) = (store.machines.client(), AtomicBool::new(false));
    let counts = TAGS.map(|key| (key, AtomicI64::new(0)));
    thread::scope(|scope| {
        let _done = SetOnDrop(&is_done);
        for (key, count) in &counts {
            scope.spawn(|| increment(&client, key, count, &is_done));
        }
        let changes: [(_, fn(&mut Store)); 4] =
            [("add", add), ("drain", drain), ("replace", replace), ("remove", remove)];
        for (name, change) in changes {
            let start = Instant::now();
            change(&mut store);
            store.assert_healthy();
            println!("{name}: {:.1?}, {counts:?}", start.elapsed());
            for (_, count) in &counts {
                let before = count.load(SeqCst);
                until("the client counts", || (count.load(SeqCst) > before).then_some(()));
            }
        }
    });
    library.assert_nothing_lost("the changes");
    let client = store.machines.client();
    for (key, count) in counts {
        assert_eq!(client.incr(key, 0).unwrap(), count.into_inner(), "{key}");
    }
}

fn increment(client: &Client, key: &str, count: &AtomicI64, is_done: &AtomicBool) {
    while !is_done.load(SeqCst) {
        assert_eq!(client.incr(key, 1).unwrap(), count.fetch_add(1, SeqCst) + 1, "{key}");
    }
}

/// The controller's whole machine is killed, and starts again only after the command has ended.
fn add(store: &mut Store) {
    let mut command = store.command(&format!("add {}", store.machines.entry(4)));
    store.launch_with_blocked_learner(4);
    let victim = store.leader(1);
    store.machines.kill(victim);
    assert!(command.is_running());
    store.network.heal();
    assert_succeeds(command, &format!("balancing waits for machine {victim}"));
    store.launch(victim);
}

/// The root's leader alone is killed.
fn drain(store: &mut Store) {
    store.pause_controllers();
    let drained = store.leader(2);
    let mut command = store.command(&format!("drain {drained}"));
    store.await_field(drained, "state", "drained");
    store.kill_root_leader();
    assert!(command.is_running());
    store.resume_controllers();
    assert_succeeds(command, "can be stopped");
    store.await_field(drained, "leaders", Json::Array(Vec::new()));
    store.machines.run(&format!("machine resume {drained}"));
}

/// The controller's machine is lost without closing its connections, and stays the command's first
/// seed. The root's next leader is killed during the replacement.
fn replace(store: &mut Store) {
    let lost = store.leader(1);
    store.network.unplug(lost);
    store.machines.kill(lost);
    store.machines.settle();
    let seeds = [vec![store.machines.address(lost, 1)], store.machines.servers()].concat();
    let (new, seeds) = (store.machines.entry(5), seeds.join(","));
    let mut command = store.command(&format!("replace {lost} {new} --servers {seeds}"));
    store.launch_with_blocked_learner(5);
    store.kill_root_leader();
    assert!(command.is_running());
    store.network.heal();
    assert_succeeds(command, &format!("removed machine {lost}; machine 5 has its share"));
}

/// A partition separates the controller from the other machines, but not from the clients. It
/// returns after its successor has removed its machine.
fn remove(store: &mut Store) {
    store.pause_controllers();
    let leaving = store.leader(1);
    let mut command = store.command(&format!("remove {leaving}"));
    store.await_field(leaving, "state", "leaving");
    let others = store.machines.running().filter(|id| *id != leaving);
    others.for_each(|other| store.network.cut(leaving, other));
    assert!(command.is_running());
    store.resume_controllers();
    assert_succeeds(command, &format!("removed machine {leaving}"));
    store.network.heal();
    let mut removed = store.machines.take(leaving);
    removed.stderr.wait_for("was removed from its store");
    assert_eq!(removed.wait().code(), Some(2));
}

#[track_caller]
fn assert_succeeds(mut command: Process, result: &str) {
    let output = command.output();
    let has_result = String::from_utf8_lossy(&output.stdout).contains(result);
    assert!(output.status.success() && has_result, "{output:?}");
}

/// Machines that each have a network namespace.
struct Store<'a> {
    machines: Machines,
    network: &'a Network,
}

impl Store<'_> {
    fn start(network: &Network) -> Store<'_> {
        let flags = format!("--groups {GROUPS} --election-timeout-ms 1000 --protected-mode=false");
        let mut store = Store { machines: Machines::prepare(3, &flags), network };
        store.machines.use_hosts(node_host, CLIENT_PORT);
        (1..=3).for_each(|id| store.launch(id));
        store.assert_healthy();
        store
    }

    fn launch(&mut self, id: usize) {
        self.network.node(id).inside(|| self.machines.launch(id, ""));
    }

    /// Starts a new machine on which only the root can replicate, and waits until another group has
    /// started a learner there.
    fn launch_with_blocked_learner(&mut self, id: usize) {
        let root_port = CLIENT_PORT + RANGE_PORTS;
        self.network.block_ports(id, root_port + 1, root_port + GROUPS - 1);
        self.launch(id);
        let data = self.machines.data(id);
        until("a learner has started", || {
            (2..=GROUPS).find(|group| data.join(format!("group-{group}")).exists())
        });
    }

    /// Stops the process of each machine. The members keep running.
    fn pause_controllers(&mut self) {
        for id in Vec::from_iter(self.machines.running()) {
            self.machines.process(id).pause();
        }
    }

    fn resume_controllers(&mut self) {
        for id in Vec::from_iter(self.machines.running()) {
            self.machines.process(id).signal(Signal::CONT);
        }
    }

    fn command(&self, line: &str) -> Process {
        Process::start(&mut self.machines.command(&format!("machine {line}")))
    }

    /// Returns the machine of a group's leader.
    fn leader(&self, group: u16) -> usize {
        let leader = |list: &Json| having(list, "leaders", group).next()?["id"].as_u64();
        let list = self.machines.wait_for("the group has a leader", |it| leader(it).is_some());
        leader(&list).unwrap().try_into().unwrap()
    }

    fn kill_root_leader(&mut self) {
        let member = self.machines.member(self.leader(1), 1).expect("the leader runs");
        kill_process(member, Signal::KILL).unwrap();
    }

    fn await_field(&self, id: usize, name: &str, value: impl Into<Json>) {
        let value = value.into();
        self.machines.wait_for(&format!("machine {id} has {name} {value}"), |list| {
            rows(list).any(|it| it["id"] == id && it[name] == value)
        });
    }

    /// Waits until the store has settled with three voters of each group on the running machines.
    fn assert_healthy(&self) {
        self.machines.wait_for("the store is healthy", |list| {
            list["settled"] == true
                && list["warnings"][0].is_null()
                && rows(list).count() == self.machines.running().count()
                && rows(list).all(|it| it["can_stop"] == true && it["voters"][0].is_number())
                && (1..=GROUPS).all(|group| having(list, "voters", group).count() == 3)
        });
    }
}

/// Yields the machines in `kvorum machine list`.
fn rows(list: &Json) -> impl Iterator<Item = &Json> {
    list["machines"].as_array().unwrap().iter()
}

/// Yields the machines that have a group among their `voters` or `leaders`.
fn having<'a>(list: &'a Json, role: &str, group: u16) -> impl Iterator<Item = &'a Json> {
    rows(list).filter(move |it| it[role].as_array().unwrap().contains(&group.into()))
}

mod programs {
    use super::*;

    #[test]
    fn no_increment_is_lost_or_doubled_while_machines_change_and_fail() {
        match Network::new(5) {
            Ok(network) => network.hub().inside(|| count_during_changes(&network)),
            Err(reason) => skipped("changes of machines", &reason),
        }
    }
}
