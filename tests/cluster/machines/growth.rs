//! More groups, and the adoption of clusters and stores.

use std::fs;

use super::{assert_divided, assert_filled, counts, fill};
use crate::support::machines::Machines;
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;

mod slow {
    use super::*;

    #[test]
    fn a_cluster_is_adopted_by_a_rolling_restart_and_split_once_its_clients_allow_it() {
        let mut machines = Machines::prepare(3, "");
        (1..=3).for_each(|id| machines.launch(id, ""));
        fill(&machines);
        for id in 1..=3 {
            machines.terminate(id);
            machines.run_machine(
                id,
                &format!("--groups 2 --cluster-listen {}", machines.spare_range(id)),
            );
            assert_filled(&machines);
            if id == 1 {
                ask(&mut Resp::connect(&machines.address(1, 1)), "GET key:1");
            }
        }
        machines.wait_for("the split is blocked", |list| {
            list["warnings"].to_string().contains("would break these recent clients")
        });
        machines.run("shard balance --force");
        assert_eq!(counts(&machines.settle(), "voters"), [2, 2, 2]);
        assert_divided(&machines, 2);
        assert_filled(&machines);
    }

    #[test]
    fn a_sharded_store_is_adopted_and_gets_more_groups() {
        let mut machines = Machines::prepare(1, "");
        let cluster_port = format!("--cluster-listen {}", machines.spare_range(1));
        machines.run_machine(1, &cluster_port);
        let mut second =
            Server::start_in(&machines.data(2), &["--cluster-listen", &free_address()]);
        machines.run(&format!("shard add {}", second.address()));
        machines.run("shard balance");
        fill(&machines);
        second.terminate();
        machines.terminate(1);

        machines.launch(1, &format!("--groups 2 {cluster_port}"));
        machines.process(1).stderr.wait_for("is not running; move its data directory to");
        machines.terminate(1);
        fs::rename(machines.data(2), machines.data(1).join("group-2")).unwrap();
        for groups in [2, 4] {
            machines.launch(1, &format!("--groups {groups} {cluster_port}"));
            machines.wait_for("the groups exist", |list| counts(list, "voters") == [groups]);
            machines.settle();
            assert_divided(&machines, groups as u64);
            assert_filled(&machines);
            machines.terminate(1);
        }
    }

    #[test]
    fn a_removed_group_is_stopped_and_not_created_again() {
        let mut machines = Machines::start(1, "--groups 3");
        fill(&machines);
        machines.run("shard remove 2");
        machines.process(1).stderr.wait_for("group 2 has left the store");
        assert_eq!(machines.settle()["machines"][0]["voters"].to_string(), "[1,3]");
        assert_eq!(machines.member(1, 2), None);
        assert_filled(&machines);
    }

    #[test]
    fn a_move_that_keeps_failing_is_reported_until_it_succeeds() {
        let mut machines = Machines::start(1, "--groups 2");
        // Group 3 cannot take both libraries, because their functions have the same name.
        for group in 1..=2 {
            let code =
                format!("#!lua name=lib{group}\nredis.register_function('f', function() end)");
            let mut member = Resp::connect(&machines.address(1, group));
            member.send(&["FUNCTION", "LOAD", &code]);
            assert!(member.next().contains(&format!("lib{group}")));
        }
        machines.terminate(1);
        machines.set_flags("--groups 3");
        machines.launch(1, "");
        machines.wait_for("the move is blocked", |list| {
            list["warnings"].to_string().contains("cannot move: group 3: the function library")
        });
        for group in 1..=3 {
            ask(&mut Resp::connect(&machines.address(1, group)), "FUNCTION FLUSH");
        }
        assert_eq!(machines.settle()["warnings"].to_string(), "[]");
    }
}
