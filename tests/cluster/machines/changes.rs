//! `kvorum machine`, zones and self-repair.

use std::fs;

use super::{assert_filled, column, counts, fill};
use crate::support::machines::Machines;
use crate::support::process::{Process, Run as _};
use crate::support::terminal::Terminal;
use crate::support::until;

#[test]
fn a_single_group_follows_the_zones() {
    let mut machines = Machines::prepare(3, "--leader-zone b");
    for (id, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        machines.launch(id, &format!("--zone {zone}"));
    }
    assert_eq!(counts(&machines.settle(), "leaders"), [0, 0, 1]);
    until("status warns", || {
        let warnings = String::from_utf8(machines.command("status").run().stderr).unwrap();
        warnings.contains("the loss of zone a would leave no majority").then_some(())
    });

    machines.launch(4, "--zone c");
    machines.run(&format!("machine add {} --zone c", machines.entry(4)));
    let list = machines.settle();
    assert_eq!(counts(&list, "voters")[2..], [1, 1]);
    assert_eq!(list["warnings"].to_string(), "[]");
}

mod slow {
    use super::*;

    #[test]
    fn lost_data_is_rebuilt_only_on_request() {
        let mut machines = Machines::start(3, "--groups 2");
        fill(&machines);
        machines.kill(2);
        fs::remove_dir_all(machines.data(2).join("group-2")).unwrap();
        machines.launch(2, "");
        let line = machines.process(2).stderr.wait_for("has lost the member of group 2");
        machines.run(line.split('`').nth(1).unwrap().trim_start_matches("kvorum"));
        assert_eq!(counts(&machines.settle(), "voters"), [2, 2, 2]);

        // The root's member shares its directory with other files.
        fs::write(machines.data(1).join("peers.txt"), "notes").unwrap();
        machines.run("member remove 1");
        machines.process(1).stderr.wait_for("deleted the data of node 1");
        machines.wait_for("the root has its voters", |list| counts(list, "voters") == [2, 2, 2]);
        assert!(machines.data(1).join("peers.txt").exists());

        machines.kill(3);
        machines.settle();
        fs::rename(machines.data(3), machines.data(4)).unwrap();
        machines.launch(3, "");
        machines.process(3).stderr.wait_for("run `kvorum machine replace 3`");
        assert_eq!(machines.command("machine replace 3").run().status.code(), Some(2));
        machines.run("machine replace 3 --yes");
        machines.kill(1);
        assert_filled(&machines);

        // The old disk must not act as its successor.
        machines.launch(1, "");
        machines.kill(3);
        machines.settle();
        fs::remove_dir_all(machines.data(3)).unwrap();
        fs::rename(machines.data(4), machines.data(3)).unwrap();
        machines.launch(3, "");
        machines.process(3).stderr.wait_for("machine 3 has been replaced");
        assert_eq!(machines.process(3).wait().code(), Some(2));
        assert!(machines.data(3).join("group-2/identity").exists());
    }

    #[test]
    fn self_repair_replaces_a_machine_which_takes_new_members_when_it_returns() {
        let mut machines = Machines::start(4, "--groups 3 --repair-after 2s");
        fill(&machines);
        machines.kill(2);
        let list = machines.wait_for("the members are replaced", |list| {
            counts(list, "voters") == [3, 0, 3, 3] && list["settled"] == true
        });
        assert_eq!(column(&list, "state")[1], "lost");
        assert!(list["warnings"].to_string().contains("self-repair"), "{list}");

        machines.launch(2, "");
        machines.process(2).stderr.wait_for("deleted the data of node");
        let list = machines.settle();
        assert_eq!(column(&list, "state"), ["active"; 4]);
        assert!(counts(&list, "voters")[1] > 0, "{list}");
        assert_filled(&machines);
    }

    #[test]
    fn a_plan_that_changes_during_the_question_is_confirmed_again() {
        let machines = Machines::start(3, "--groups 2 --voters 1");
        let mut terminal = Terminal::start(&mut machines.command("machine remove 3"));
        terminal.expect("Proceed? [y/N] ");
        machines.run("machine drain 2");
        machines.settle();
        terminal.press("y\n");
        assert!(terminal.expect("Proceed? [y/N] ").contains("the store has changed"));
        assert_eq!(column(&machines.settle(), "state"), ["active", "drained", "active"]);
        terminal.press("y\n");
        assert_eq!(terminal.end().0, Some(0));
    }
}

mod long {
    use super::*;

    #[test]
    fn a_machine_is_added_drained_and_removed() {
        let mut machines = Machines::start(3, "--groups 3");
        fill(&machines);
        let add = format!("machine add {}", machines.entry(4));
        assert!(machines.run(&format!("{add} --dry-run")).contains("machine 4"));
        assert_eq!(column(&machines.settle(), "id"), [1, 2, 3]);

        // The store continues without the command, whose repetition can correct the address.
        for place in [5, 4] {
            let entry = format!("4{}", &machines.entry(place)[1..]);
            let _command = Process::start(&mut machines.command(&format!("machine add {entry}")));
            let address = machines.address(place, 1);
            machines
                .wait_for("the machine is recorded", |it| it["machines"][3]["client"] == address);
        }
        machines.launch(4, "");
        assert_eq!(counts(&machines.settle(), "voters")[3], 1);
        assert!(machines.run(&add).contains("No voter moves"));

        // The plan cannot be printed, which must not end the command.
        let (_, closed) = std::io::pipe().unwrap();
        assert!(
            Process::spawn(machines.command("machine drain 2").stdout(closed)).wait().success()
        );
        let list = machines.settle();
        assert_eq!(column(&list, "state")[1], "drained");
        assert_eq!(counts(&list, "leaders")[1], 0);
        machines.run("machine resume 2");

        machines.run("machine remove 1");
        let mut removed = machines.take(1);
        removed.stderr.wait_for("machine 1 was removed from its store");
        assert_eq!(removed.wait().code(), Some(2));
        assert_eq!(counts(&machines.settle(), "voters"), [3, 3, 3]);
        assert_filled(&machines);
    }
}
