//! Machines with a failing disk, or with an old copy of their data.

use std::fs;
use std::os::unix::fs::symlink;

use kvorum_core::conditions::Conditions;

use super::{assert_filled, column, fill};
use crate::support::disk::{self, SmallDisk};
use crate::support::http::get;
use crate::support::machines::Machines;
use crate::support::ports::free_address;
use crate::support::process::Run as _;
use crate::support::{tool, until};

/// Makes the disk of machine 3 `fail`, and then drains and replaces that machine.
fn drain_and_replace<T>(condition: &str, fail: impl FnOnce(&SmallDisk) -> T) {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(400)) else { return };
    let (mut machines, http) =
        (Machines::prepare(3, "--groups 2"), [(); 3].map(|()| free_address()));
    fs::create_dir(disk.path().join("data")).unwrap();
    symlink(disk.path().join("data"), machines.data(3)).unwrap();
    (1..=3).for_each(|id| machines.launch(id, &format!("--http-listen {}", http[id - 1])));
    machines.settle();
    fill(&machines);
    let (_fault, client) = (fail(&disk), machines.client());
    let list = machines.wait_for(condition, |list| {
        // The keys are in different groups.
        ["a", "b"].iter().for_each(|key| _ = client.set(key, vec![0; 2 << 20]));
        list["warnings"].to_string().contains("groups 1, 2: machine 3: the disk")
    });
    assert!(column(&list, "conditions")[2].to_string().contains(condition), "{list}");
    assert_eq!(column(&list, "can_stop")[..2], [false, false]);
    let errors = |line: &str| String::from_utf8(machines.command(line).run().stderr).unwrap();
    until("status has the condition once", || {
        let problem = Conditions::parse(condition).iter().next().unwrap().row().problem;
        (errors("status").matches(problem).count() == 1).then_some(())
    });
    until("the machine lists it", || get(&http[2], "/readyz?verbose").body.find(condition));
    let refusal = errors("machine drain 1");
    assert!(refusal.contains("first repair machine 3: the disk"), "{refusal}");
    machines.run("machine drain 3");

    let replace = format!("machine replace 3 {}", machines.entry(4));
    errors(&format!("{replace} --wait-ms 1"));
    machines.wait_for("the list names the cause", |list| {
        list["warnings"].to_string().contains("waits for machine 4: its member is unreachable")
    });
    let sample = r#"kvorum_machine_placement_wait{group="2",machine="4",reason="unreachable"} 1"#;
    until(sample, || http.iter().find(|it| get(it, "/metrics").body.contains(sample)));
    machines.launch(4, "");
    machines.run(&replace);
    assert_eq!(column(&machines.settle(), "id"), [1, 2, 4]);
    assert_filled(&machines);
}

mod slow {
    use super::*;

    #[test]
    fn a_machine_with_a_full_disk_is_drained_and_replaced() {
        drain_and_replace("disk_too_small", SmallDisk::fill_completely);
    }

    #[test]
    fn a_machine_with_a_stalled_disk_is_drained_and_replaced() {
        drain_and_replace("log_disk_stalled", SmallDisk::freeze);
    }

    #[test]
    fn an_old_copy_of_a_lone_voter_does_not_serve_beside_its_successor() {
        for (group, key) in [(1, "b"), (2, "a")] {
            let mut machines = Machines::start(3, "--groups 2 --voters 1 --quorum-timeout-ms 1000");
            machines.client().set(key, "old").unwrap();
            let list = machines.settle();
            let leads = |it: &&serde_json::Value| it.as_array().unwrap().contains(&group.into());
            let id = 1 + column(&list, "leaders").iter().position(leads).unwrap();
            let (data, copy) = (machines.data(id), machines.data(id).with_extension("old"));
            machines.terminate(id);
            tool("cp", &["-a", data.to_str().unwrap(), copy.to_str().unwrap()]);
            machines.run_machine(id, "");
            machines.settle();
            machines.run(&format!("machine drain {id}"));
            machines.settle();
            machines.client().set(key, "new").unwrap();
            machines.kill(id);
            fs::remove_dir_all(&data).unwrap();
            fs::rename(copy, &data).unwrap();

            machines.launch(id, "");
            let address = machines.address(id, group);
            until("the copy is rejected or deleted", || {
                for line in [format!("GET {key}"), format!("SET {key} lost")] {
                    let mut command = std::process::Command::new("redis-cli");
                    command.args(["-u", &format!("redis://{address}")]).args(line.split(' '));
                    let reply = command.run().stdout;
                    assert!(reply != b"old\n" && reply != b"OK\n", "group {group}: {line}");
                }
                let is_deleted = group == 2 && !data.join("group-2").exists();
                (is_deleted || data.join("rejected").exists()).then_some(())
            });
            assert_eq!(machines.client().get(key).unwrap().unwrap().value, &b"new"[..]);
        }
    }

    #[test]
    fn status_names_a_failed_check_of_the_machines() {
        let mut machines = Machines::start(3, "--groups 1");
        [2, 3].into_iter().for_each(|id| machines.kill(id));
        let errors = until("the machine has no leader", || {
            let errors = String::from_utf8(machines.command("status").run().stderr).unwrap();
            errors.contains("no leader: 1 of 3 voters").then_some(errors)
        });
        assert!(errors.contains("cannot check the machines: "), "{errors}");
    }

    #[test]
    fn a_machine_that_is_too_small_does_not_join() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(64)) else { return };
        let mut machines = Machines::start(3, "--groups 2");
        let client = machines.client();
        (0..40).for_each(|key| _ = client.set(key.to_string(), vec![0; 1 << 20]).unwrap());
        machines.command(&format!("machine add {} --wait-ms 1", machines.entry(4))).run();
        fs::create_dir(disk.path().join("data")).unwrap();
        symlink(disk.path().join("data"), machines.data(4)).unwrap();
        for (flags, limit) in [("--memory-max 20mb", "--memory-max is 20"), ("", "disk limit is")] {
            machines.launch(4, flags);
            let log = String::from_utf8(machines.take(4).output().stderr).unwrap();
            assert!(log.contains(limit), "{log}");
        }
        let list = machines.wait_for("a list", |_| true);
        assert!(
            column(&list, "disk_free")[0].is_u64() && column(&list, "limit")[0]["name"] == "disk"
        );
        client.set("key", "value").unwrap();
    }

    #[test]
    fn the_members_of_a_machine_share_its_disk() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(300)) else { return };
        let mut machines = Machines::prepare(1, "--groups 3 --evict lru --resident-max 48mb");
        fs::create_dir(disk.path().join("data")).unwrap();
        symlink(disk.path().join("data"), machines.data(1)).unwrap();
        machines.run_machine(1, "");
        let client = machines.client();
        // One group takes all the space before the others get their first key.
        for key in
            (0..2000).map(|it| format!("{{a}}{it}")).chain((0..5000).map(|it| it.to_string()))
        {
            client.set(key, vec![0; 100_000]).unwrap();
        }
        let list = machines.settle();
        assert!(list["machines"][0]["bytes"].as_u64() > Some(30 << 20), "{list}");
    }
}
