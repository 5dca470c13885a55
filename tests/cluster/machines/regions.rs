//! A standby in a second region, and the zone that clients see.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{assert_filled, column, counts, fill};
use crate::support::machines::Machines;
use crate::support::process::Run as _;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};

/// Starts two machines with the voters of two groups, and two as their standby.
fn start() -> Machines {
    let mut machines = Machines::prepare(2, "");
    let standby = [3, 4].map(|id| machines.entry(id)).join(",");
    machines.set_flags(&format!("--groups 2 --voters 2 --learner {standby}"));
    (1..=4).for_each(|id| machines.launch(id, ""));
    machines.settle();
    fill(&machines);
    machines
}

#[test]
fn a_switch_at_a_plain_node_names_the_cause() {
    let server = Server::start(&[]);
    let words = ["machine", "switch", "1", "--rebuild", "--yes", "-u", server.address()];
    let error = String::from_utf8(kvorum().args(words).run().stderr).unwrap();
    assert!(error.contains("the cluster has no machines yet"), "{error}");
}

#[test]
fn a_machine_reports_its_zone_as_valkey_does() {
    let machines = Machines::start(1, "--zone zone-b");
    let mut client = Resp::connect(&machines.address(1, 1));
    assert!(ask(&mut client, "INFO server").contains("availability_zone:zone-b"));
    assert!(ask(&mut client, "HELLO 2").ends_with("availability_zone $6 zone-b"));
    assert!(ask(&mut client, "CONFIG GET availability-zone").ends_with("$6 zone-b"));
}

mod slow {
    use super::*;

    #[test]
    fn the_voters_switch_to_the_standby_and_back_under_writes() {
        let mut machines = start();
        let refusal = machines.command("machine demote 1").run().stderr;
        let refusal = String::from_utf8_lossy(&refusal);
        assert!(refusal.contains("only 1 of the machines would take voters"), "{refusal}");
        let members = |machines: &mut Machines| [1, 2, 3, 4].map(|id| machines.member(id, 2));
        let (before, client, is_over) =
            (members(&mut machines), machines.client(), AtomicBool::new(false));
        let written = thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let keys = (0..).take_while(|_| !is_over.load(Ordering::Relaxed));
                keys.map(|at: u32| client.set(format!("w{at}"), "1").unwrap()).count()
            });
            let lists = ["3 4", "1 2"].map(|ids| {
                let output = machines.command(&format!("machine switch {ids}")).run();
                (output.status.success(), machines.command("machine list --json").run().stdout)
            });
            is_over.store(true, Ordering::Relaxed);
            for ((succeeds, list), voters) in lists.into_iter().zip([[0, 0, 2, 2], [2, 2, 0, 0]]) {
                let list = serde_json::from_slice(&list).unwrap();
                assert_eq!((succeeds, counts(&list, "voters")), (true, voters.into()), "{list}");
                assert_eq!(column(&list, "learner"), voters.map(|it| it == 0).each_ref());
            }
            writer.join().unwrap()
        });
        assert_eq!(members(&mut machines), before, "no member is replaced");
        assert!(
            written > 0 && (0..written).all(|at| client.get(format!("w{at}")).unwrap().is_some())
        );
        assert_filled(&machines);
    }

    #[test]
    fn a_machine_that_is_replaced_after_a_switch_keeps_its_new_role() {
        let mut machines = Machines::prepare(1, "");
        let standby = [2, 3, 4].map(|id| machines.entry(id)).join(",");
        machines.set_flags(&format!("--voters 1 --learner {standby}"));
        (1..=4).for_each(|id| machines.launch(id, ""));
        machines.settle();
        machines.run("machine switch 2 3");
        let spare = if counts(&machines.settle(), "voters")[1] == 0 { 2 } else { 3 };
        machines.kill(spare);
        fs::remove_dir_all(machines.data(spare)).unwrap();
        machines.launch(spare, "");
        machines.run(&format!("machine replace {spare} --yes"));
        assert_eq!(column(&machines.settle(), "learner"), [true, false, false, true]);
    }

    #[test]
    fn the_standby_continues_after_a_disaster_and_the_lost_machines_become_its_standby() {
        let mut machines = start();
        machines.settle();
        (1..=2).for_each(|id| machines.kill(id));
        for (ids, cause) in [
            ("3", "also name machine 4"),
            ("3 7", "7 is not in the store"),
            ("1 3", "1 does not respond"),
        ] {
            let refusal = machines.command(&format!("machine switch {ids} --rebuild --yes")).run();
            let error = String::from_utf8_lossy(&refusal.stderr);
            assert!(error.contains(cause) && refusal.stdout.is_empty(), "{error}");
        }
        let output = machines.run("machine switch 3 4 --rebuild --yes");
        assert!(output.contains("MAY BE LOST"), "{output}");
        assert!(output.ends_with("all voters are on machines 3, 4\n"), "{output}");
        assert_filled(&machines);
        (1..=2).for_each(|id| machines.launch(id, ""));
        let list = machines.wait_for("the machines have returned", |list| {
            list["settled"] == true && column(list, "reachable") == [true; 4]
        });
        assert_eq!(counts(&list, "voters"), [0, 0, 2, 2]);
        machines.run("machine switch 1 2");
        (3..=4).for_each(|id| machines.kill(id));
        assert_filled(&machines);
    }
}
