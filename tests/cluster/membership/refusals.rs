//! Invalid or ill-timed membership changes fail with a clear error and have no effect.

use std::thread;

use super::{CALM, assert_works, change, failure, grow, place, refusal, wait_for_voters};
use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::server::kvorum;

mod long {
    use super::*;

    #[test]
    fn invalid_changes_are_rejected_without_effect() {
        let mut cluster = Cluster::start_with(3, 0, &CALM);
        let index = cluster.node(1).status("members");
        let [one, two] = [1, 2].map(|id| place(&cluster, id));
        let client = cluster.address(3).to_owned();
        for (words, expected) in [
            (&["remove", "9"][..], "there is no member 9"),
            (&["promote", "9"], "there is no member 9"),
            (&["promote", "2"], "member 2 is a voter already"),
            (&["add", "--learner", "3=127.0.0.1:1/127.0.0.1:2"], "member 3 exists already"),
            (&["add", &format!("4={client}/127.0.0.1:2")], "is an address of member 3"),
            (&["add", &one.replacen("1=", "7=", 1)], "is an address of member 1"),
            (&["add", &two.replacen("2=", "8=", 1)], "is an address of member 2"),
        ] {
            let line = refusal(&cluster, words);
            assert!(line.contains(expected), "{words:?}: {line}");
        }
        // Adding an existing voter at its address succeeds, unless it is added as a learner.
        assert_eq!(change(&cluster, &["add", &two]), "node 2 is a voter already\n");
        assert!(refusal(&cluster, &["add", "--learner", &two]).contains("member 2 exists already"));
        assert_eq!(cluster.node(1).status("members"), index);
        let line = refusal(&cluster, &["promote", "9"]);
        assert!(line.contains("nothing changed"), "{line}");

        let [gone, here] = cluster.followers()[..] else { panic!("two follow") };
        cluster.kill(gone);
        let mut client = cluster.text(cluster.leader());
        assert_eq!(client.ask(&format!("MEMBER remove {gone}")), "OK");
        // An id is never used again.
        let line = refusal(&cluster, &["add", &place(&cluster, gone)]);
        assert!(line.contains("an id is never used again"), "{line}");
        assert_eq!(client.ask(&format!("MEMBER remove {here}")), "OK");
        let exit = cluster.wait_for_end(here);
        assert_eq!(exit.code, Some(1));
        let leader = cluster.leader();
        let line = refusal(&cluster, &["remove", &leader.to_string()]);
        assert!(line.contains("is the only voter"), "{line}");
        assert_works(&cluster);
    }

    #[test]
    fn an_unreachable_learner_is_not_promoted() {
        let mut cluster = Cluster::start_with(1, 0, &CALM);
        let id = cluster.add_node();
        change(&cluster, &["add", "--learner", &place(&cluster, id)]);
        let output = super::super::member(&cluster, &["promote", "2", "--timeout-ms", "1000"]);
        assert_eq!(output.status.code(), Some(1));
        let line = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(line.contains("member 2 is not responding"), "{line}");
        let words = ["add", &place(&cluster, id), "--wait-ms", "200", "--timeout-ms", "1000"];
        let output = super::super::member(&cluster, &words);
        assert!(failure(&output, 1).contains("run `kvorum member promote 2`"), "{output:?}");
        // It was added, and the cluster works without it.
        assert_works(&cluster);
        cluster.start_node(id);
        change(&cluster, &["add", &place(&cluster, id)]);
        wait_for_voters(&cluster, "1,2");
    }

    /// A temporary condition is not a usage error.
    #[test]
    fn a_change_waits_until_the_new_voters_have_a_quorum() {
        let mut cluster = Cluster::start_with(3, 0, &CALM);
        let [gone, here] = cluster.followers()[..] else { panic!("two follow") };
        cluster.kill(gone);
        let words = ["remove", &here.to_string(), "--timeout-ms", "1500"];
        let line = failure(&super::super::member(&cluster, &words), 1);
        assert!(line.contains("BUSY the voters that would be left have no majority"), "{line}");
        cluster.start_node(gone);
        change(&cluster, &["remove", &here.to_string(), "--timeout-ms", "30000"]);
        let left: Vec<String> =
            cluster.running().filter(|id| *id != here).map(|id| id.to_string()).collect();
        crate::support::until("two voters are left", || {
            (cluster.node(gone).status("voters") == left.join(",")).then_some(())
        });
    }

    /// The command retries the change, and the leader rejects that because it is in flight.
    #[test]
    fn an_uncommitted_change_has_an_unknown_outcome() {
        let mut cluster = Cluster::start_with(1, 0, &["--election-timeout-ms", "60000"]);
        let (followers, learner) = ([(); 2].map(|()| grow(&mut cluster)), cluster.add_node());
        let place = place(&cluster, learner);
        change(&cluster, &["add", "--learner", &place]);
        cluster.start_node(learner);
        cluster.wait_until_applied(&[1, learner]);
        followers.into_iter().for_each(|id| cluster.pause(id));
        // The second command finds the node in the uncommitted list of voters.
        for (words, expected) in [
            (&["promote", &learner.to_string()][..], "may or may not be applied"),
            (&["add", &place, "--wait-ms=1500"], "the promotion is not confirmed"),
        ] {
            let flags = ["--timeout-ms=1000", "--servers", cluster.address(1)];
            let line = failure(&kvorum().arg("member").args(words).args(flags).run(), 1);
            assert!(line.contains(expected) && !line.contains("nothing"), "{line}");
        }
    }

    /// The node is added once.
    #[test]
    fn concurrent_additions_of_one_node_both_succeed() {
        let mut cluster = Cluster::start_with(1, 0, &CALM);
        let id = cluster.add_node();
        let (place, servers) = (place(&cluster, id), cluster.address(1).to_owned());
        let add = || {
            let mut command = kvorum();
            command.args(["member", "add", &place, "--servers", &servers]);
            thread::spawn(move || command.run())
        };
        let operators = [add(), add()];
        crate::support::until("it is a learner", || {
            (cluster.node(1).status("learners") == "2").then_some(())
        });
        cluster.start_node(id);
        for operator in operators {
            let output = operator.join().unwrap();
            assert!(output.status.success(), "{output:?}");
            assert!(String::from_utf8_lossy(&output.stdout).contains("node 2 is a voter "));
        }
        wait_for_voters(&cluster, "1,2");
    }

    /// Concurrent changes are serialized, or refused with the reason.
    #[test]
    fn only_one_change_is_in_flight_at_a_time() {
        let mut cluster = Cluster::start_with(3, 0, &CALM);
        let leader = cluster.leader();
        let followers = cluster.followers();
        // Nothing can be committed.
        followers.iter().for_each(|id| cluster.pause(*id));
        let (mut first, mut second) = (cluster.text(leader), cluster.text(leader));
        first.send("MEMBER add 8=127.0.0.1:1/127.0.0.1:2\n");
        crate::support::until("it is in flight", || {
            (cluster.node(leader).status("learners") == "8").then_some(())
        });
        let line = second.ask("MEMBER add 9=127.0.0.1:3/127.0.0.1:4");
        let in_flight = "BUSY another change of the members is in flight";
        assert!(line.starts_with(&format!("ERROR {in_flight}")), "{line}");
        // A command with a long timeout succeeds later, and one with a short timeout gets the
        // reason.
        let at_leader = ["--servers", cluster.address(leader)];
        let command = |words: &[&str]| {
            let mut command = kvorum();
            command.arg("member").args(words).args(at_leader);
            command
        };
        let add = ["add", "--learner", "9=127.0.0.1:3/127.0.0.1:4"];
        let hasty = command(&[&add[..], &["--timeout-ms", "300"]].concat()).run();
        assert!(failure(&hasty, 1).contains(in_flight), "{hasty:?}");
        let mut patient = command(&[&add[..], &["--timeout-ms", "60000"]].concat());
        let patient = thread::spawn(move || patient.run());
        followers.iter().for_each(|id| cluster.resume(*id));
        assert_eq!(first.reply(), "OK");
        let patient = patient.join().unwrap();
        assert!(patient.status.success(), "{patient:?}");
        change(&cluster, &["remove", "8"]);
        change(&cluster, &["remove", "9"]);
        grow(&mut cluster);
        assert_works(&cluster);
    }
}
