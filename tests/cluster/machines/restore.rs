//! Backups, archives and repairs of machines.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value as Json;

use super::{KEYS, assert_divided, assert_filled, counts, fill};
use crate::support::machines::Machines;
use crate::support::process::{Run as _, succeeds};
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::until;

/// Returns `kvorum` with the words of `line`, in the directory that has those of the machines.
fn tool(machines: &Machines, line: &str) -> Command {
    let mut command = kvorum();
    command.current_dir(machines.data(1).parent().unwrap()).args(line.split_whitespace());
    command.env("KVORUM_SERVERS", machines.address(1, 1));
    command
}

/// Returns the command that restores a machine with its settings in a file.
fn restore(machines: &Machines, id: usize, line: &str) -> Command {
    let settings = machines.arguments(id, "").into_iter().map(|flag| {
        match flag[2..].split_once('=').unwrap() {
            ("member", list) => format!("member = {:?}\n", Vec::from_iter(list.split(','))),
            (name, value) => format!("{} = {value:?}\n", name.replace('-', "_")),
        }
    });
    fs::write(machines.data(id).with_extension("toml"), settings.collect::<String>()).unwrap();
    tool(machines, &format!("restore --config machine-{id}.toml {line}"))
}

#[track_caller]
fn assert_fails(mut command: Command, cause: &str) {
    let output = command.run();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(cause), "{command:?}: {error}");
}

/// Stops a machine, and renames its directory.
fn retire(machines: &mut Machines, id: usize, name: impl AsRef<Path>) {
    machines.terminate(id);
    fs::rename(machines.data(id), machines.data(id).with_file_name(name.as_ref())).unwrap();
}

/// Starts machines, and checks that their store is complete.
#[track_caller]
fn assert_starts(machines: &mut Machines, count: usize, groups: u64, voters: usize) {
    (1..=count).for_each(|id| machines.launch(id, ""));
    machines.wait_for("the groups have their voters", |list| {
        counts(list, "voters").iter().sum::<usize>() == usize::try_from(groups).unwrap() * voters
    });
    until("the groups have joined", || {
        machines.command("shard list").run().status.success().then_some(())
    });
    machines.settle();
    assert_divided(machines, groups);
    assert_filled(machines);
}

/// Returns the words that follow each occurrence of a field's name.
fn values(text: &str, field: &str) -> Vec<String> {
    let words = text.split(field).skip(1).filter_map(|rest| rest.split_whitespace().next());
    words.map(str::to_owned).collect()
}

mod slow {
    use super::*;

    #[test]
    fn machines_are_restored_from_a_backup_and_from_survivors() {
        let mut machines = Machines::start(3, "--groups=3 --voters=2");
        fill(&machines);
        assert_fails(
            machines.command(&format!("member add {}", machines.entry(4))),
            "machine add 4=",
        );
        succeeds(&mut tool(&machines, "backup first.kv"));
        for id in 1..=3 {
            retire(&mut machines, id, format!("first-{id}"));
        }
        assert_fails(restore(&machines, 1, "first.kv --groups 2"), "set --groups 3");
        assert_fails(restore(&machines, 1, "first.kv --group 2"), "with all its groups");
        assert_fails(restore(&machines, 4, "first.kv"), "not in the member list");
        assert!(!machines.data(1).exists());
        // A group may have a disk of its own.
        fs::create_dir_all(machines.data(1).join("group-2/lost+found")).unwrap();
        (1..=3).for_each(|id| _ = succeeds(&mut restore(&machines, id, "first.kv")));
        assert_fails(restore(&machines, 1, "first.kv"), "not empty");
        assert_fails(tool(&machines, "restore machine-1 --data new"), "with the groups 1, 2, 3");
        assert_fails(tool(&machines, "restore machine-2 --data new --groups 3"), "has group 3");
        assert_starts(&mut machines, 3, 3, 2);

        succeeds(&mut tool(&machines, "backup second.kv"));
        let later = || (0..KEYS).map(|at| format!("later:{at}"));
        let client = machines.client();
        later().for_each(|key| _ = client.set(key, "").unwrap());
        for id in 1..=3 {
            retire(&mut machines, id, format!("second-{id}"));
        }
        assert_fails(restore(&machines, 1, "second-2 first.kv"), "does not fit");
        machines.change_addresses();
        for id in 1..=3 {
            succeeds(&mut restore(&machines, id, "second-2 second-3 second.kv"));
        }
        assert_starts(&mut machines, 3, 3, 2);
        let client = machines.client();
        assert!(later().all(|key| client.get(key).unwrap().is_some()));
    }

    #[test]
    fn an_unsharded_backup_is_divided_and_one_archive_restores_all_groups() {
        let mut machines = Machines::prepare(1, "");
        machines.run_machine(1, "");
        fill(&machines);
        succeeds(&mut tool(&machines, "backup plain.kv"));
        retire(&mut machines, 1, "plain");
        let archive = machines.data(1).with_file_name("archive");
        machines.set_flags(&format!("--groups=2 --archive-dir={}", archive.display()));
        succeeds(&mut restore(&machines, 1, "plain.kv"));
        assert_starts(&mut machines, 1, 2, 1);

        for group in 1..=2 {
            ask(&mut Resp::connect(&machines.address(1, group)), "FLUSHALL");
        }
        let time = until("both commands are archived", || {
            let found = tool(&machines, "wal find archive --command FLUSHALL --json").run().stdout;
            let found = serde_json::Deserializer::from_slice(&found).into_iter::<Json>().flatten();
            let times = Vec::from_iter(found.map(|it| it["to_time"].as_str().unwrap().to_owned()));
            times.iter().min().filter(|_| times.len() == 2).cloned()
        });
        succeeds(&mut tool(&machines, &format!("recover archive --to-time {time}")));
        assert_filled(&machines);
        retire(&mut machines, 1, "old");
        for line in ["wal verify old", "wal ranges old", "repair --data old"] {
            assert_eq!(succeeds(&mut tool(&machines, line)).lines().count(), 2, "{line}");
        }
        machines.set_flags("--groups=3");
        assert_fails(restore(&machines, 1, &format!("old/group-2 --to-time {time}")), "of group 1");
        succeeds(&mut restore(&machines, 1, &format!("archive --to-time {time}")));

        let own = machines.data(1).join("machine");
        let serve = format!("--data machine-1 --listen {}", machines.address(1, 1));
        assert_fails(tool(&machines, &serve), "directory of a machine");
        fs::write(own.join("restoring"), "").unwrap();
        assert_fails(tool(&machines, &format!("{serve} --groups 3")), "has not finished");
        fs::remove_file(own.join("restoring")).unwrap();
        fs::remove_file(own.join("state")).unwrap();
        assert_starts(&mut machines, 1, 3, 1);
    }

    #[test]
    fn two_restores_into_one_archive_are_told_apart_by_their_starts() {
        let mut machines = Machines::start(2, "--groups=2");
        fill(&machines);
        succeeds(&mut tool(&machines, "backup store.kv"));
        let archive = machines.data(1).with_file_name("archive");
        machines.set_flags(&format!("--groups=2 --archive-dir={}", archive.display()));
        let names = |round| (0..KEYS).map(move |at| format!("{round}:{at}"));
        let restart = |machines: &mut Machines, old: &str, line: &str| {
            (1..=2).for_each(|id| retire(machines, id, format!("{old}-{id}")));
            (1..=2).for_each(|id| _ = succeeds(&mut restore(machines, id, line)));
            assert_starts(machines, 2, 2, 2);
        };
        let mut last_time = String::new();
        for (old, round) in [("original", "first"), ("first", "second")] {
            restart(&mut machines, old, "store.kv");
            let client = machines.client();
            names(round).for_each(|key| _ = client.set(key, "").unwrap());
            last_time = until("the writes are archived", || {
                let found = tool(&machines, &format!("wal find archive --key {round}:*")).run();
                let found = String::from_utf8(found.stdout).unwrap();
                let keys = values(&found, " keys=");
                let has_all = names(round).all(|key| keys.contains(&key));
                values(&found, " time=").into_iter().max().filter(|_| has_all)
            });
        }
        let refusal = tool(&machines, "restore archive --dry-run").run().stderr;
        let refusal = String::from_utf8(refusal).unwrap();
        let mut starts = values(&refusal, " started=");
        starts.sort();
        assert!(starts.len() == 4 && refusal.contains("--started"), "{refusal}");

        // The start of either group names the store.
        for (started, round) in starts.iter().zip(["first", "first", "second", "second"]) {
            let line =
                format!("recover archive --latest --started {started} --dry-run --overwrite");
            let listed = succeeds(&mut tool(&machines, &line));
            for other in ["first", "second"] {
                let expected = if other == round { names(round).count() } else { 0 };
                assert_eq!(listed.matches(&format!("\"{other}:")).count(), expected, "{listed}");
            }
        }
        let line = format!(
            "restore archive --dry-run --to-time {last_time} --allow-idle --started {}",
            starts[2]
        );
        assert_eq!(succeeds(&mut tool(&machines, &line)).lines().count(), 2);

        restart(&mut machines, "second", &format!("archive --latest --started {}", starts[0]));
        let client = machines.client();
        assert!(names("first").all(|key| client.get(key).unwrap().is_some()));
        assert!(names("second").all(|key| client.get(key).unwrap().is_none()));
        retire(&mut machines, 1, "third-1");
        assert_fails(restore(&machines, 1, "first-1 second-2"), "does not fit");
    }

    #[test]
    fn a_group_without_a_majority_is_abandoned_while_a_machine_runs_its_last_member() {
        let mut machines = Machines::start(2, "--groups=2");
        fill(&machines);
        succeeds(&mut tool(&machines, "backup store.kv"));
        let abandon = "shard abandon 2 --refill store.kv --yes";
        assert_fails(tool(&machines, abandon), "group 2 responds");
        machines.terminate(2);
        fs::remove_dir_all(machines.data(2).join("group-2")).unwrap();
        machines.run_machine(2, "");
        until("the group has no leader", || {
            tool(&machines, &format!("{abandon} --dry-run")).run().status.success().then_some(())
        });
        succeeds(&mut tool(&machines, abandon));
        machines.process(1).stderr.wait_for("group 2 has left the store");
        assert!(machines.data(1).join("group-2/identity").exists());
        assert_filled(&machines);
    }
}
