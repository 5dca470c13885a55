//! Groups that have lost their majority. `tests/chaos/rebuild.rs` has the case under load.

use std::fs;
use std::io::Read as _;
use std::net::TcpListener;

use serde_json::Value as Json;

use super::{assert_filled, counts, fill};
use crate::support::cluster::Cluster;
use crate::support::machines::Machines;
use crate::support::process::{Process, Run as _, succeeds};
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::terminal::Terminal;
use crate::support::until;

mod slow {
    use super::*;

    #[test]
    fn the_last_of_three_machines_keeps_all_keys_and_the_others_rejoin() {
        let mut machines = Machines::start(3, "--groups 3 --resident-max 64mb");
        fill(&machines);
        assert!(machines.run("shard rebuild").starts_with("nothing to rebuild"));
        [1, 2].into_iter().for_each(|id| machines.terminate(id));
        assert!(machines.run("shard rebuild --dry-run").contains("removes nodes 1, 2 at 127"));
        for (line, error) in [
            ("shard rebuild", "confirm with --yes"),
            ("shard rebuild 2 --yes", "group 1 has no majority; name it too"),
            ("shard rebuild 9 --yes", "the store has no group 9"),
        ] {
            let output = machines.command(line).run();
            assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
            assert_eq!(output.status.code(), Some(2));
        }
        assert!(machines.run("shard rebuild 1 --yes").contains("rebuilt group 1;"));
        assert!(machines.run("shard rebuild --yes").contains("rebuilt groups 2, 3;"));
        assert_filled(&machines);
        assert_eq!(machines.command("machine remove 1 2").run().status.code(), Some(2));
        [1, 2].into_iter().for_each(|id| machines.launch(id, ""));
        machines.wait_for("all have their voters", |list| counts(list, "voters") == [3, 3, 3]);
        machines.settle();
        machines.kill(3);
        assert_filled(&machines);
    }

    #[test]
    fn returning_machines_keep_the_lost_writes_until_the_operator_discards_them() {
        let mut machines = Machines::start(3, "--groups 2");
        machines.terminate(3);
        // The groups own different halves of the slots, and these keys are in both.
        let keys = ["a", "b"];
        keys.iter().for_each(|key| _ = machines.run(&format!("set {key} paid")));
        [1, 2].into_iter().for_each(|id| machines.kill(id));
        machines.run_machine(3, "");
        machines.run("shard rebuild --yes");
        let get =
            |machines: &Machines| keys.map(|key| machines.client().get(key).unwrap().is_some());
        assert_eq!(get(&machines), [false, false]);
        let recover = |machines: &Machines, path: &str| machines.run(&format!("recover {path}"));
        let whole = format!("{} --dry-run", machines.data(1).display());
        assert!(recover(&machines, &whole).ends_with("would recover 2 keys\n"));

        [1, 2].into_iter().for_each(|id| machines.launch(id, ""));
        let is_complete = |list: &Json| list["set_aside"].as_array().unwrap().len() == 4;
        machines.wait_for("all have their voters", |list| counts(list, "voters") == [2, 2, 2]);
        let list = machines.wait_for("all are listed", is_complete);
        let members = list["set_aside"].as_array().unwrap();
        assert!(members.iter().all(|it| it["bytes"].as_u64() > Some(0)), "{list}");
        let paths = Vec::from_iter(members.iter().map(|it| it["directory"].as_str().unwrap()));
        assert!(machines.run("machine list").contains(paths[3]));
        let all = machines.command(&format!("recover {}", paths.join(" "))).run();
        assert!(String::from_utf8_lossy(&all.stderr).contains("give only one"), "{all:?}");
        let errors = |line: &str| String::from_utf8(machines.command(line).run().stderr).unwrap();
        let (plan, running) = (
            errors(&format!("machine replace 2 {} --dry-run", machines.entry(4))),
            errors(&format!("recover {whole}")),
        );
        assert!(plan.contains(paths[3]) && !plan.contains(paths[0]), "{plan}");
        assert!(
            running.contains(paths[0]) && running.contains("a node is running there"),
            "{running}"
        );
        recover(&machines, &paths[..2].join(" "));
        assert_eq!(get(&machines), [true, true]);

        let exist = || Vec::from_iter(paths.iter().map(|path| fs::exists(path).unwrap()));
        for refused in ["machine discard", "machine discard 9 --yes"] {
            assert_eq!(machines.command(refused).run().status.code(), Some(2));
        }
        assert!(machines.run("machine discard --dry-run").contains(paths[0]));
        assert_eq!(exist(), [true; 4]);
        assert!(machines.run("machine discard 1 --yes").ends_with("deleted 2 members\n"));
        assert_eq!(exist(), [false, false, true, true]);
        machines.run("machine discard --yes");
        assert_eq!(exist(), [false; 4]);
        assert_eq!(machines.run("machine discard"), "no member is set aside\n");

        // An ordinary replacement after the rebuild leaves nothing.
        machines.launch(4, "");
        machines.run(&format!("machine replace 2 {}", machines.entry(4)));
        machines.take(2).stderr.wait_for("has deleted the data of all its groups");
    }

    #[test]
    fn the_archive_of_a_member_that_a_rebuild_has_removed_does_not_expire() {
        let archive = tempfile::tempdir().unwrap();
        let flags = format!("--groups 1 --archive-dir {}", archive.path().display());
        let mut machines = Machines::start(3, &flags);
        machines.run("set a paid");
        let count = || fs::read_dir(archive.path()).unwrap().count();
        let has_segment = |it: fs::DirEntry| {
            let mut names = fs::read_dir(it.path()).unwrap().flatten().map(|it| it.path());
            names.any(|name| name.extension().is_some_and(|it| it == "kva"))
        };
        let is_archived =
            || count() == 3 && fs::read_dir(archive.path()).unwrap().flatten().all(has_segment);
        until("all members have archived entries", || is_archived().then_some(()));
        [1, 2].into_iter().for_each(|id| machines.kill(id));
        machines.run("shard rebuild --yes");
        machines.terminate(3);
        machines.run_machine(3, "--archive-retention 2s");
        machines.take(3).stderr.wait_for("it may have writes that a rebuild has lost");
        assert_eq!(count(), 3);
    }

    #[test]
    fn a_machine_that_returns_during_the_question_cancels_the_rebuild() {
        let mut machines = Machines::start(3, "--groups 2");
        [1, 2].into_iter().for_each(|id| machines.kill(id));
        let mut terminal = Terminal::start(&mut machines.command("shard rebuild"));
        terminal.expect("Proceed?");
        machines.launch(2, "");
        machines.settle();
        terminal.press("y\n");
        terminal.expect("nothing to rebuild");
    }

    /// A busy survivor can miss the short timeout of a single connection attempt.
    #[test]
    fn a_silent_server_is_retried_until_the_timeout() {
        let mut cluster = Cluster::start(1);
        cluster.kill(1);
        let silent = TcpListener::bind(cluster.address(1)).unwrap();
        let arguments = ["shard", "rebuild", "--timeout-ms=60000", "--servers", cluster.address(1)];
        let mut rebuild = Process::start(kvorum().args(arguments));
        silent.accept().unwrap().0.read_to_end(&mut Vec::new()).unwrap();
        drop(silent);
        cluster.start_node(1);
        let output = rebuild.output();
        assert!(output.stdout.starts_with(b"nothing to rebuild"), "{output:?}");
    }

    #[test]
    fn the_removed_majority_of_a_cluster_stays_out_while_the_others_are_down() {
        let mut cluster = Cluster::start(5);
        assert_eq!(cluster.text(cluster.leader()).ask("SET key value"), "OK");
        cluster.wait_until_applied(&[4, 5]);
        [1, 2].into_iter().for_each(|id| cluster.kill(id));
        cluster.pause(3);
        let mut rebuild = kvorum();
        rebuild.args([
            "shard",
            "rebuild",
            "--yes",
            "--timeout-ms=2000",
            "--servers",
            cluster.address(4),
        ]);
        let output = rebuild.run();
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("but sends no status"),
            "{output:?}"
        );
        cluster.kill(3);
        succeeds(&mut rebuild);
        for id in [4, 5] {
            until("it has the key", || cluster.text(id).ask("GET key").find("value"));
        }
        for id in 1..=3 {
            let exit = cluster.try_start_node(id).err().unwrap_or_else(|| cluster.wait_for_end(id));
            assert!(exit.error_line().contains("was removed"), "{exit:?}");
        }
        [4, 5].into_iter().for_each(|id| cluster.kill(id));
        (1..=3).for_each(|id| {
            assert!(cluster.start_and_fail(id).error_line().contains("was removed"))
        });
    }

    #[test]
    fn machines_that_the_survivor_has_never_seen_do_not_return_as_a_second_store() {
        let mut machines = Machines::start(3, "--groups 2");
        machines.kill(3);
        for (old, new) in [(1, 4), (2, 5)] {
            machines.launch(new, "");
            machines.run(&format!("machine replace {old} {}", machines.entry(new)));
            machines.kill(old);
        }
        [4, 5].into_iter().for_each(|id| machines.kill(id));
        machines.run_machine(3, "");
        machines.run("shard rebuild --yes");
        [4, 5].into_iter().for_each(|id| machines.launch(id, ""));
        for id in [4, 5] {
            let markers = ["removed", "group-2/removed"].map(|name| machines.data(id).join(name));
            until("both members are rejected", || {
                markers.iter().all(|it| it.exists()).then_some(())
            });
            machines
                .process(id)
                .stderr
                .wait_for("the store was rebuilt from data that lacks machine");
        }
    }

    #[test]
    fn only_an_administrator_rebuilds_and_the_plan_ignores_uncommitted_entries() {
        let mut cluster = Cluster::start_with(3, 0, &["--election-timeout-ms=1000"]);
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let mut client = Resp::connect(cluster.address(leader));
        assert_eq!(
            ask(&mut client, "ACL SETUSER app on >password ~app:* +@connection +shard"),
            "+OK"
        );
        followers.into_iter().for_each(|id| cluster.kill(id));
        client.send(&["SET", "key", "uncommitted"]);
        let commit = until("it has stepped down", || {
            let number = |name| cluster.node(leader).status_number(name);
            Some(number("commit")).filter(|it| {
                *it < number("last") && cluster.node(leader).status("role") != "leader"
            })
        });
        let mut rebuild = kvorum();
        rebuild.args(["shard", "rebuild", "--yes", "--servers", cluster.address(leader)]);
        let output = rebuild.env("KVORUM_USER", "app").env("KVORUM_PASSWORD", "password").run();
        assert!(
            String::from_utf8_lossy(&output.stdout).contains(&format!("(version {commit})")),
            "{output:?}"
        );
        assert!(String::from_utf8_lossy(&output.stderr).contains("DENIED"), "{output:?}");
    }

    #[test]
    fn a_group_without_a_survivor_is_abandoned_after_the_rebuild_of_the_others() {
        let mut machines = Machines::start(3, "--groups 3");
        (1..=3).for_each(|id| machines.kill(id));
        fs::remove_dir_all(machines.data(3).join("group-3")).unwrap();
        machines.run_machine(3, "");
        let output = machines.command("shard rebuild --yes").run();
        assert!(
            String::from_utf8_lossy(&output.stdout).contains("rebuilt groups 1, 2;"),
            "{output:?}"
        );
        assert!(String::from_utf8_lossy(&output.stderr).contains("no member of group 3 responds"));
        machines.run("shard abandon 3 --yes");
        fill(&machines);
    }
}
