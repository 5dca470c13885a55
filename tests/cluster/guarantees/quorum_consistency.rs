//! Writes and reads wait for their quorums, W and R.

use crate::settings::await_quorum_timeout;
use crate::support::client::Text;
use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk};
use crate::support::process::Run as _;
use crate::support::server::{Server, kvorum};
use crate::support::strace::{self, DISK_SYNCS, Strace};
use crate::support::until;

/// A quorum timeout above the test's own, so that a write that waits for it fails the test.
const NO_TIMEOUT: [&str; 2] = ["--quorum-timeout-ms", "600000"];

/// For tests in which some writes time out. The others need time for an fsync on a busy disk.
const SHORT_TIMEOUT: [&str; 2] = ["--quorum-timeout-ms", "2000"];

/// The default of `--quorum-timeout-ms`.
const TIMEOUT_MS: u16 = 5000;

/// A long election timeout, so that a busy machine causes no election.
const CALM: [&str; 2] = ["--election-timeout-ms", "1000"];

#[track_caller]
fn is_open(reply: &str) {
    assert!(reply.starts_with("ERROR QUORUM_TIMEOUT ") && reply.contains("may still"), "{reply}");
}

mod long {
    use super::*;

    #[test]
    fn n_w_and_r_are_configurable() {
        let cluster = Cluster::start_with(
            3,
            0,
            &["--write-quorum", "all", "--read-quorum", "2", "--election-timeout-ms", "1000"],
        );
        for id in 1..=3 {
            let node = cluster.node(id);
            let shown = ["voters", "w", "r", "relaxed"].map(|name| node.status(name));
            assert_eq!(shown, ["1,2,3", "all", "2", ""]);
        }
        let mut client = cluster.text(cluster.leader());
        assert_eq!(client.ask("SET k v"), "OK");
        // A connection can override the quorums.
        assert_eq!(client.ask("QUORUM w=1 r=1"), "OK");
        assert_eq!(client.ask("SET k w"), "OK");
        assert_eq!(client.ask("QUORUM w=majority r=majority"), "OK");
        assert_eq!(client.ask("GET k"), "VALUE w");
        assert!(client.ask("QUORUM w=4").starts_with("ERROR BAD_REQUEST "));
        let arguments = ["--member", "1=127.0.0.1:1/127.0.0.1:2", "--write-quorum", "2"];
        let output = kvorum().arg("serve").args(arguments).run();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }

    #[test]
    fn three_nodes_with_w_2_succeed() {
        let cluster = Cluster::start_with(3, 0, &["--write-quorum", "2"]);
        let mut client = cluster.text(cluster.leader());
        assert_eq!(client.ask("SET k v"), "OK");
        assert_eq!(client.ask("GET k"), "VALUE v");
        assert_eq!(client.ask("DELETE k"), "OK");
    }

    #[test]
    fn three_nodes_with_w_3_and_two_up_fail_after_the_timeout() {
        let mut cluster = Cluster::start_with(3, 0, &CALM);
        let leader = cluster.leader();
        cluster.kill(cluster.followers()[0]);
        let (mut client, reply) = await_quorum_timeout(cluster.node(leader), "3", TIMEOUT_MS);
        is_open(&reply);
        // The connection stays open, and writes with a lower W succeed.
        assert_eq!(client.ask("QUORUM w=2"), "OK");
        assert_eq!(client.ask("SET other v"), "OK");
    }

    #[test]
    fn with_one_slow_or_dead_replica_w_2_does_not_wait_for_it() {
        if !strace::is_allowed() {
            return;
        }
        let flags = [CALM, NO_TIMEOUT, ["--write-quorum", "2"]].concat();
        let mut cluster = Cluster::start_with(3, 0, &flags);
        let leader = cluster.leader();
        let followers = cluster.followers();
        let mut client = cluster.text(leader);
        let mut is_quick = |what: &str| {
            for n in 0..20 {
                assert_eq!(client.ask(&format!("SET k {n}")), "OK", "{what}");
            }
        };
        cluster.pause(followers[0]);
        is_quick("one is paused");
        cluster.resume(followers[0]);
        let slow = Strace::inject(cluster.node(followers[0]).pid(), DISK_SYNCS, "delay_enter=600s");
        let before = cluster.node(leader).status_number("last");
        is_quick("the disk of one is slow");
        assert!(cluster.node(followers[0]).status_number("durable") <= before);
        slow.detach();
        cluster.kill(followers[1]);
        is_quick("one is dead");
    }

    #[test]
    fn five_nodes_with_w_3_tolerate_two_failures() {
        let flags = [NO_TIMEOUT, ["--write-quorum", "3"], ["--read-quorum", "3"]].concat();
        let mut cluster = Cluster::start_with(5, 0, &flags);
        let leader = cluster.leader();
        for id in cluster.followers().into_iter().take(2) {
            cluster.kill(id);
        }
        assert_eq!(cluster.text(leader).ask("SET k v"), "OK");
        for id in cluster.running() {
            assert_eq!(cluster.text(id).ask("GET k"), "VALUE v");
        }
    }

    #[test]
    fn with_w_plus_r_over_n_reads_see_every_acknowledged_write() {
        let cluster = Cluster::start_with(3, 0, &CALM);
        let leader = cluster.leader();
        let followers = cluster.followers();
        for (w, r) in [("2", "2"), ("1", "3"), ("all", "2"), ("majority", "majority")] {
            let mut writer = cluster.text(leader);
            assert_eq!(writer.ask(&format!("QUORUM w={w}")), "OK");
            let mut readers: Vec<Text> = followers.iter().map(|&id| cluster.text(id)).collect();
            for reader in &mut readers {
                assert_eq!(reader.ask(&format!("QUORUM r={r}")), "OK");
            }
            for n in 0..50 {
                assert_eq!(writer.ask(&format!("SET k {w}-{n}")), "OK");
                for reader in &mut readers {
                    assert_eq!(reader.ask("GET k"), format!("VALUE {w}-{n}"), "W = {w}, R = {r}");
                }
            }
        }
    }

    /// The disk of one replica is full: two hold a write, the third does not count.
    #[test]
    fn a_replica_with_a_full_disk_counts_as_no_acknowledgement() {
        if !disk::is_allowed() {
            return;
        }
        let disk = SmallDisk::new(256);
        let mut cluster = Cluster::prepare(3, 0, &SHORT_TIMEOUT);
        cluster.keep_data_in(3, disk.path().join("data"));
        // The other two nodes start first, so that the node on the small disk becomes a follower.
        (1..=2).for_each(|id| cluster.start_node_with(id, &["--bootstrap-majority"]));
        cluster.leader();
        cluster.start_node(3);
        let leader = cluster.leader();
        let ballast = disk.fill();
        let mut client = cluster.text(leader);
        let value = "v".repeat(1 << 20);
        let mut written = 0;
        until("the third disk takes no more", || {
            assert_eq!(client.ask(&format!("SET k{} {value}", written % 10)), "OK");
            written += 1;
            let (last, durable) = (
                cluster.node(leader).status_number("last"),
                cluster.node(3).status_number("durable"),
            );
            (last > durable + 20).then_some(())
        });
        assert_eq!(client.ask("QUORUM w=3"), "OK");
        is_open(&client.ask("SET k all"));
        assert_eq!(client.ask("QUORUM w=2"), "OK");
        assert_eq!(client.ask("SET k two"), "OK");
        // The replica catches up once space is freed.
        drop(ballast);
        assert_eq!(client.ask("QUORUM w=3"), "OK");
        until("all three hold a write again", || (client.ask("SET k three") == "OK").then_some(()));
        drop(cluster);
    }

    /// A replica whose log is damaged does not even start.
    #[test]
    fn a_replica_with_bad_data_counts_as_no_acknowledgement() {
        let mut cluster = Cluster::start_with(3, 0, &SHORT_TIMEOUT);
        let leader = cluster.leader();
        let bad = cluster.followers()[0];
        let mut client = cluster.text(leader);
        assert_eq!(client.ask("SET k a value to be found"), "OK");
        assert_eq!(client.ask("SET k something behind it"), "OK");
        cluster.wait_until_applied(&[bad]);
        cluster.kill(bad);
        let segment = cluster.data(bad).join("segment-0000000000000001.log");
        let mut bytes = std::fs::read(&segment).unwrap();
        let at = bytes.windows(16).position(|window| window == b"a value to be fo").unwrap();
        bytes[at] ^= 1;
        std::fs::write(&segment, &bytes).unwrap();
        let exit = cluster.try_start_node(bad).expect_err("its log is damaged");
        assert_eq!(exit.code, Some(1), "{exit:?}");
        assert_eq!(client.ask("QUORUM w=all"), "OK");
        is_open(&client.ask("SET k all"));
        assert_eq!(client.ask("QUORUM w=2"), "OK");
        assert_eq!(client.ask("SET k two"), "OK");
    }

    /// "Not applied" is never applied; "may still be applied" is one or the other, and the same
    /// everywhere.
    #[test]
    fn errors_report_the_outcome_accurately() {
        let mut cluster = Cluster::start_with(3, 0, &SHORT_TIMEOUT);
        let leader = cluster.leader();
        let followers = cluster.followers();
        assert_eq!(cluster.text(leader).ask("SET k before"), "OK");
        // Not applied: another node is the leader.
        let refusal = cluster.text(followers[0]).ask("SET k refused");
        assert_eq!(refusal, format!("NOT_LEADER leader={}", cluster.address(leader)));
        assert_eq!(cluster.text(leader).ask("GET k"), "VALUE before");
        // Unknown: a majority has the write, but W was not reached.
        cluster.kill(followers[1]);
        let mut client = cluster.text(leader);
        assert_eq!(client.ask("QUORUM w=3"), "OK");
        is_open(&client.ask("SET k open"));
        assert_eq!(client.ask("GET k"), "VALUE open");
        // Unknown: the leader loses its quorum and steps down.
        cluster.kill(followers[0]);
        let reply = cluster.text(leader).ask("SET k alone");
        let codes = ["ERROR QUORUM_TIMEOUT ", "ERROR LEADER_CHANGED ", "ERROR NO_LEADER "];
        assert!(codes.iter().any(|code| reply.starts_with(code)), "{reply}");
        // Not applied: there is no leader.
        let server: &Server = cluster.node(leader);
        until("the leader steps down", || (server.status("leader") == "none").then_some(()));
        let refusal = server.text().ask("SET k nobody leads");
        assert!(
            refusal.starts_with("ERROR NO_LEADER ") && refusal.contains("not applied"),
            "{refusal}"
        );
        followers.iter().for_each(|&id| cluster.start_node(id));
        let leader = cluster.leader();
        let found = cluster.text(leader).ask("GET k");
        assert!(["VALUE open", "VALUE alone"].contains(&found.as_str()), "{found}");
        for id in 1..=3 {
            assert_eq!(cluster.text(id).ask("GET k"), found);
        }
    }
}
