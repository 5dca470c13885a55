//! Machines as asynchronous replicas, and the roles of adopted members.

use std::fs;

use super::{assert_filled, column, counts, fill};
use crate::support::cluster::Cluster;
use crate::support::machines::Machines;
use crate::support::process::Run as _;
use crate::support::until;

mod slow {
    use super::*;

    #[test]
    fn an_adopted_replica_stays_a_learner_until_it_is_promoted() {
        let mut machines = Machines::prepare(2, "");
        (1..=2).for_each(|id| machines.launch(id, ""));
        fill(&machines);
        machines.run("member demote 2");
        for id in [2, 1] {
            machines.terminate(id);
            machines.run_machine(id, "--groups 1");
        }
        let list = machines.settle();
        assert_eq!(
            (counts(&list, "voters"), list["warnings"].to_string()),
            (vec![1, 0], "[]".into())
        );
        assert_eq!(column(&list, "learner"), [false, true]);
        for command in ["machine remove 1", "member promote 2"] {
            let refusal = machines.command(command).run().stderr;
            assert!(String::from_utf8_lossy(&refusal).contains("machine promote 2"), "{command}");
        }
        machines.kill(2);
        fill(&machines);
        machines.run_machine(2, "--groups 1");
        machines.settle();
        machines.run("machine promote 2");
        machines.run("machine remove 1");
        machines.take(1).wait();
        assert_filled(&machines);
    }

    #[test]
    fn an_adopted_group_keeps_its_own_number_of_voters() {
        let mut machines = Machines::prepare(3, "");
        let ports = [1, 2, 3].map(|id| format!("--cluster-listen {}", machines.spare_range(id)));
        (1..=3).for_each(|id| machines.launch(id, &ports[id - 1]));
        let secret = format!("--cluster-secret-file={}", machines.secret_file.display());
        let mut second = Cluster::start_with(1, 1, &["--cluster-listen=127.0.0.1:0", &secret]);
        machines.run(&format!("shard add {}", second.address(1)));
        machines.run("shard balance");
        fill(&machines);
        // Neither member gets the other's new address.
        (1..=2).for_each(|id| _ = second.terminate(id));
        for id in 1..=3 {
            machines.terminate(id);
            if id < 3 {
                fs::rename(second.data(id), machines.data(id).join("group-2")).unwrap();
            }
            machines.run_machine(id, &format!("--groups 2 {}", ports[id - 1]));
            until("the group has the new address", || {
                let list =
                    machines.run(&format!("member list --servers {}", machines.address(1, 2)));
                list.find(&machines.address(id.min(2), 2))
            });
        }
        machines.wait_for("both members are adopted", |list| {
            list["settled"] == true
                && list["machines"][1]["bytes"] == list["machines"][0]["bytes"]
                && counts(list, "voters")[0] == 2
        });
        assert_eq!(counts(&machines.settle(), "voters"), [2, 1, 1]);
        machines.kill(2);
        fill(&machines);
    }

    #[test]
    fn learners_get_every_group_and_one_takes_over_from_a_lost_primary() {
        let mut machines = Machines::prepare(1, "");
        machines.set_flags(&format!("--groups 3 --learner {}", machines.entry(2)));
        (1..=2).for_each(|id| machines.launch(id, ""));
        machines.settle();
        fill(&machines);
        machines.launch(3, "");
        let added = machines.run(&format!("machine add --learner {}", machines.entry(3)));
        assert!(added.ends_with("machine 3 has a learner of every group\n"), "{added}");
        machines.run("machine remove 2");
        machines.take(2).wait();
        let list = machines.settle();
        assert_eq!(
            (counts(&list, "voters"), list["warnings"].to_string()),
            (vec![3, 0], "[]".into())
        );
        machines.kill(1);
        machines.run("shard rebuild --yes");
        assert_filled(&machines);
        machines.run("machine promote 3");
        machines.run("machine remove 1");
        assert_eq!(counts(&machines.settle(), "voters"), [3]);
    }
}
