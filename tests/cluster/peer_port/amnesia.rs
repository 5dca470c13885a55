//! A voter with a lost or outdated data directory must not rejoin as its former self.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::caller::term;
use super::{assert_works, lines};
use crate::support::cluster::Cluster;
use crate::support::process::{Process, Run as _, succeeds};
use crate::support::resp::{Resp, ask};
use crate::support::server::{Exit, Server, kvorum};
use crate::support::until;

/// Asserts that the node has logged the cause, the remedy and the directory once.
#[track_caller]
fn assert_forgot(cluster: &Cluster, id: usize, exit: &Exit) {
    assert_eq!(exit.code, Some(1), "{exit:?}");
    let words = exit.error_line();
    assert!(words.contains(cluster.data(id).to_str().unwrap()), "{words}");
    assert!(words.contains("is empty or older than the state that node"), "{words}");
    assert!(words.contains("restore this node's most recent data directory"), "{words}");
    assert_eq!(lines(exit, "is empty or older").len(), 1, "{}", exit.stderr);
}

/// Waits until node `id` has durably recorded that node `of` has reached `term`.
fn wait_until_known(cluster: &Cluster, id: usize, of: usize, term: u64) {
    until("the term is known", || {
        let text = fs::read_to_string(cluster.data(id).join("peers")).ok()?;
        let start = format!("node {of} ");
        // The file has two versions.
        let lines = text.lines().filter(|line| line.starts_with(&start));
        let known = lines.filter_map(|line| line.rsplit_once(' ')?.1.parse().ok()).max();
        (known >= Some(term)).then_some(())
    });
}

#[test]
fn a_voter_with_an_empty_directory_stops_before_it_counts() {
    let mut cluster = Cluster::start(3);
    assert_works(&cluster);
    let id = cluster.followers()[0];
    cluster.kill(id);
    fs::remove_dir_all(cluster.data(id)).unwrap();
    let exit = cluster.start_and_fail(id);
    assert_forgot(&cluster, id, &exit);
    assert_works(&cluster);
}

#[test]
fn a_voter_with_an_old_directory_stops_before_it_counts() {
    let mut cluster = Cluster::start(3);
    assert_works(&cluster);
    let id = cluster.followers()[0];
    cluster.terminate(id);
    let copy = copy_of(&cluster, id);
    let before = term(&cluster, id).0;
    cluster.start_node(id);
    // On a starved machine this node may be the leader, and then already has a later term.
    let leader = Some(cluster.leader()).filter(|leader| *leader != id);
    if let Some(leader) = leader {
        cluster.kill(leader);
    }
    cluster.node(id).wait_for_status("term", |term| term > before);
    if let Some(leader) = leader {
        cluster.start_node(leader);
    }
    // Both peers must record the term. Otherwise one would admit the node, and an election could
    // raise its term before the other peer checks it.
    for other in (1..=3).filter(|other| *other != id) {
        wait_until_known(&cluster, other, id, before + 1);
    }
    cluster.kill(id);
    bring_back(&cluster, id, &copy);
    let exit = cluster.start_and_fail(id);
    assert_forgot(&cluster, id, &exit);
    assert_works(&cluster);
}

/// Copies the directory of node `id`. A running node may rename its next segment meanwhile.
fn copy_of(cluster: &Cluster, id: usize) -> PathBuf {
    let copy = cluster.data(id).with_extension("old");
    until("no file got another name meanwhile", || {
        let _ = fs::remove_dir_all(&copy);
        let copied = Command::new("cp").arg("-a").args([&cluster.data(id), &copy]).run();
        copied.status.success().then_some(())
    });
    copy
}

/// Replaces the directory of the stopped node `id` with a copy.
fn bring_back(cluster: &Cluster, id: usize, copy: &Path) {
    fs::remove_dir_all(cluster.data(id)).unwrap();
    fs::rename(copy, cluster.data(id)).unwrap();
}

/// Like `bring_back`, for a copy that the node cannot recognize.
fn bring_back_as_volume_snapshot(cluster: &Cluster, id: usize, copy: &Path) {
    fs::remove_file(copy.join("origin")).unwrap();
    succeeds(Command::new("touch").arg(copy.join("identity")));
    bring_back(cluster, id, copy);
}

/// Returns a stopped cluster, in which only the nodes 1 and 2 have the key `invoice` in their last
/// entry, and an earlier copy of node 2.
fn cluster_with_a_write_on_two_nodes() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start(3);
    assert_works(&cluster);
    cluster.wait_until_applied(&[1, 2, 3]);
    [2, 3].into_iter().for_each(|id| _ = cluster.terminate(id));
    let copy = copy_of(&cluster, 2);
    cluster.start_node(2);
    assert_eq!(cluster.text(cluster.leader()).ask("SET invoice paid"), "OK");
    cluster.wait_until_applied(&[1, 2]);
    let follower = cluster.followers()[0];
    [follower, 3 - follower].into_iter().for_each(|id| _ = cluster.terminate(id));
    (cluster, copy)
}

#[test]
fn a_copied_voter_elects_no_leader_without_the_node_that_has_a_write() {
    for overwrites in [false, true] {
        let (mut cluster, copy) = cluster_with_a_write_on_two_nodes();
        match overwrites {
            true => _ = succeeds(Command::new("cp").arg("-aT").args([&copy, &cluster.data(2)])),
            false => bring_back(&cluster, 2, &copy),
        }
        cluster.start_node(3);
        // The second start has no copy to recognize any more.
        for _ in 0..2 {
            cluster.start_node(2);
            until("the nodes await node 1", || {
                cluster.text(2).ask("STATUS").contains("awaiting_voters").then_some(())
            });
            cluster.terminate(2);
        }
        cluster.start_node(1);
        assert_eq!(cluster.text(cluster.leader()).ask("GET invoice"), "VALUE paid");
    }
}

#[test]
fn a_copy_from_a_release_without_an_origin_file_is_recognized() {
    let (mut cluster, copy) = cluster_with_a_write_on_two_nodes();
    bring_back_as_volume_snapshot(&cluster, 2, &copy);
    // The copy of a file that was written long before.
    succeeds(
        Command::new("touch").args(["-d", "1 hour ago"]).arg(cluster.data(2).join("identity")),
    );
    [3, 2].into_iter().for_each(|id| cluster.start_node(id));
    until("the nodes await node 1", || {
        cluster.text(2).ask("STATUS").contains("awaiting_voters").then_some(())
    });
}

#[test]
fn voters_that_have_all_moved_to_new_disks_keep_their_data() {
    let (mut cluster, _) = cluster_with_a_write_on_two_nodes();
    for id in 1..=3 {
        bring_back(&cluster, id, &copy_of(&cluster, id));
    }
    (1..=3).for_each(|id| cluster.start_node(id));
    assert_eq!(cluster.text(cluster.leader()).ask("GET invoice"), "VALUE paid");
    cluster.wait_until_applied(&[1, 2, 3]);
    assert_works(&cluster);
}

#[test]
fn a_node_never_truncates_its_last_committed_entry() {
    let (mut cluster, copy) = cluster_with_a_write_on_two_nodes();
    let former_term = fs::read_to_string(cluster.data(1).join("peers")).unwrap();
    let terms = former_term.lines().filter_map(|it| it.rsplit_once(' ')?.1.parse::<u64>().ok());
    let former_term = terms.filter(|term| *term < 1000).max().unwrap();
    bring_back_as_volume_snapshot(&cluster, 2, &copy);
    [2, 3].into_iter().for_each(|id| cluster.start_node(id));
    while cluster.node(cluster.leader()).status_number("term") <= former_term + 1 {
        let leader = cluster.leader();
        cluster.kill(leader);
        cluster.start_node(leader);
    }
    assert_works(&cluster);
    // Node 2 would otherwise be rejected.
    fs::remove_file(cluster.data(1).join("peers")).unwrap();
    let exit = cluster.start_and_fail(1);
    assert!(exit.error_line().contains("lacks writes that this node"), "{exit:?}");
}

#[test]
fn a_rejected_copy_stays_out_without_its_peers_until_its_files_are_replaced() {
    let mut cluster = Cluster::start_with(3, 0, &["--election-timeout-ms", "1000"]);
    assert_works(&cluster);
    let (leader, id) = (cluster.leader(), cluster.followers()[0]);
    cluster.wait_until_applied(&[id]);
    let copy = copy_of(&cluster, id);
    let mut client = cluster.text(leader);
    assert_eq!(client.ask("QUORUM w=all"), "OK");
    assert_eq!(client.ask("SET forgotten by-one"), "OK");
    cluster.kill(id);
    let latest = cluster.data(id).with_extension("latest");
    fs::rename(cluster.data(id), &latest).unwrap();
    fs::rename(copy, cluster.data(id)).unwrap();
    cluster.start_and_fail(id);

    let others = Vec::from_iter(cluster.running());
    others.iter().for_each(|other| cluster.kill(*other));
    let exit = cluster.try_start_node(id).unwrap_err();
    assert_forgot(&cluster, id, &exit);

    let copied = Command::new("cp").arg("-aT").args([&latest, &cluster.data(id)]).run();
    assert!(copied.status.success());
    (1..=3).for_each(|id| cluster.start_node(id));
    cluster.wait_until_applied(&[id]);
}

/// The copy may be older than the other node, which may have become the only voter since.
#[test]
fn an_old_copy_of_the_only_voter_never_becomes_ready() {
    for (predates_other, is_demoted) in [(false, false), (false, true), (true, true)] {
        let mut cluster = Cluster::start(1);
        let change = |cluster: &Cluster, line: &str| {
            succeeds(kvorum().args(line.split(' ')).args(["-u", cluster.address(1)]));
        };
        let early = predates_other.then(|| copy_of(&cluster, 1));
        let id = cluster.add_node();
        let entry = format!("{id}={}/{}", cluster.address(id), cluster.peer_address(id));
        let mut add = kvorum();
        add.args(["member", "add", "--learner", &entry, "-u", cluster.address(1)]);
        let mut adding = Process::start(&mut add);
        cluster.start_node(id);
        assert!(adding.wait().success());
        let copy = early.unwrap_or_else(|| copy_of(&cluster, 1));
        cluster.kill(1);
        cluster.start_node(1);
        assert_works(&cluster);
        wait_until_known(&cluster, id, 1, 2);
        if is_demoted {
            ["member promote 2", "transfer --to 2", "member demote 1"]
                .into_iter()
                .for_each(|it| change(&cluster, it));
        }
        cluster.kill(1);
        bring_back(&cluster, 1, &copy);
        let exit = cluster.try_start_node(1).unwrap_err();
        assert_forgot(&cluster, 1, &exit);
    }
}

#[test]
fn an_old_copy_of_the_only_voter_stops_when_its_learner_returns() {
    for starts in 1..=2 {
        let mut cluster = Cluster::start_with(1, 1, &[]);
        let old = cluster.data(1).with_extension("older");
        fs::rename(copy_of(&cluster, 1), &old).unwrap();
        cluster.kill(1);
        cluster.start_node(1);
        assert_eq!(cluster.text(cluster.leader()).ask("SET key new"), "OK");
        assert_works(&cluster);
        cluster.wait_until_applied(&[2]);
        let new = copy_of(&cluster, 1);
        [2, 1].into_iter().for_each(|id| _ = cluster.terminate(id));
        bring_back(&cluster, 1, &old);
        cluster.start_node(1);
        for _ in 1..starts {
            cluster.kill(1);
            cluster.start_node(1);
        }
        (0..40).for_each(|_| assert_eq!(cluster.text(1).ask("SET key old"), "OK"));
        cluster.start_node(2);
        let exit = cluster.wait_for_end(1);
        assert_forgot(&cluster, 1, &exit);
        bring_back(&cluster, 1, &new);
        cluster.start_node(1);
        until("the learner has the newer write", || cluster.text(2).ask("GET key").find("new"));
    }
}

#[test]
fn the_only_voter_starts_beside_a_frozen_learner() {
    let mut cluster = Cluster::start_with(1, 1, &[]);
    cluster.kill(1);
    cluster.pause(2);
    cluster.start_node(1);
    assert_eq!(cluster.leader_of(&[1]), 1);
}

/// A leader sends no acknowledgements, so peers infer its log position from its appends.
#[test]
fn a_leader_with_an_old_directory_of_its_own_term_stops_before_it_counts() {
    let mut cluster = Cluster::start(3);
    let id = cluster.leader();
    let copy = copy_of(&cluster, id);
    assert_works(&cluster);
    let last = cluster.node(id).status_number("last");
    cluster.node(id).wait_for_status("durable", |durable| durable >= last);
    // Heartbeats carry the position. A read triggers them, and waits until a follower replies.
    assert_eq!(cluster.text(id).ask("GET still"), "VALUE works");
    cluster.kill(id);
    bring_back(&cluster, id, &copy);
    let exit = cluster.start_and_fail(id);
    assert_forgot(&cluster, id, &exit);
    assert_works(&cluster);
}

#[test]
fn a_learner_can_rejoin_with_an_empty_directory() {
    let mut cluster = Cluster::start_with(1, 1, &[]);
    assert_works(&cluster);
    cluster.wait_until_applied(&[2]);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster.start_node(2);
    cluster.wait_until_applied(&[2]);
    let mut client = cluster.text(2);
    assert_eq!(client.ask("QUORUM r=1"), "OK");
    assert_eq!(client.ask("GET still"), "VALUE works");
}

mod slow {
    use super::*;

    #[test]
    fn a_node_whose_writes_an_undetected_old_copy_has_lost_stops_and_keeps_them() {
        // The length of the new leader's log, relative to the lost one, and how many terms after
        // the lost entries it has its own.
        let in_memory = [(-5, 1, false), (0, 1, false), (5, 1, false)];
        let compacted = [(5, 1, true), (5, 0, true)];
        for (difference, later_terms, is_compacted) in in_memory.into_iter().chain(compacted) {
            let mut cluster = Cluster::start_with(3, 0, &["--snapshot-log-bytes-min=1mb"]);
            assert_works(&cluster);
            let set_until = |cluster: &Cluster, index, value| {
                let leader = cluster.node(cluster.leader());
                while leader.status_number("last") < index {
                    ask(&mut Resp::connect(leader.address()), &format!("SET k {value}"));
                }
            };
            cluster.wait_until_applied(&[1, 2, 3]);
            (1..=3).for_each(|id| cluster.kill(id));
            let copy = copy_of(&cluster, 3);
            [1, 3].into_iter().for_each(|id| cluster.start_node(id));
            set_until(&cluster, 100, "lost");
            cluster.wait_until_applied(&[1, 3]);
            let former_term = cluster.node(1).status_number("term");
            cluster.kill(3);
            cluster.terminate(1);

            bring_back_as_volume_snapshot(&cluster, 3, &copy);
            [2, 3].into_iter().for_each(|id| cluster.start_node(id));
            let elect_until = |cluster: &mut Cluster, term| {
                while cluster.node(cluster.leader()).status_number("term") < term {
                    let leader = cluster.leader();
                    cluster.kill(leader);
                    cluster.start_node(leader);
                }
            };
            elect_until(&mut cluster, former_term + later_terms);
            set_until(&cluster, 100_u64.saturating_add_signed(difference), "later");
            let (leader, large) = (cluster.node(cluster.leader()), "x".repeat(1 << 20));
            if is_compacted {
                // This exceeds the log that the leader keeps in memory.
                let mut client = Resp::connect(leader.address());
                (0..40).for_each(|_| _ = client.ask(&["SET", "large", &large]));
                until("the log is compacted", || {
                    (leader.status_number("log_from") > 110).then_some(())
                });
            }
            // A restarted leader knows the reused term only from its snapshot.
            elect_until(&mut cluster, former_term + 1);
            // Node 3 would otherwise be rejected, if node 1 has had the time to record its
            // progress.
            fs::remove_file(cluster.data(1).join("peers")).unwrap();
            for _ in 0..2 {
                let exit = cluster.start_and_fail(1);
                assert!(exit.error_line().contains("lacks writes that this node"), "{exit:?}");
            }
            assert_works(&cluster);
            let restored = tempfile::tempdir().unwrap();
            succeeds(
                kvorum().args(["restore", "--data"]).args([restored.path(), &cluster.data(1)]),
            );
            let server = Server::start_in(restored.path(), &[]);
            assert_eq!(ask(&mut Resp::connect(server.address()), "GET k"), "$4 lost");
        }
    }

    /// Only writes follow the copy, so its term does not reveal that it is outdated.
    #[test]
    fn a_voter_with_an_old_directory_of_the_same_term_stops_before_it_counts() {
        for stop in [Cluster::kill, |cluster: &mut Cluster, id| _ = cluster.terminate(id)] {
            // A busy machine must not cause an election.
            let mut cluster = Cluster::start_with(3, 0, &["--election-timeout-ms", "1000"]);
            assert_works(&cluster);
            let (leader, id) = (cluster.leader(), cluster.followers()[0]);
            let term = cluster.node(leader).status_number("term");
            cluster.wait_until_applied(&[id]);
            let copy = copy_of(&cluster, id);
            let mut client = cluster.text(leader);
            assert_eq!(client.ask("QUORUM w=all"), "OK");
            assert_eq!(client.ask("SET forgotten by-one"), "OK");
            stop(&mut cluster, id);
            bring_back(&cluster, id, &copy);
            let exit = cluster.start_and_fail(id);
            assert_forgot(&cluster, id, &exit);
            assert_eq!(cluster.text(leader).ask("GET forgotten"), "VALUE by-one");
            assert_works(&cluster);
            assert_eq!(
                cluster.node(leader).status_number("term"),
                term,
                "a new term would reveal the old copy"
            );
        }
    }

    /// A crash, a truncation or a longer log in the same term must not cause a rejection.
    #[test]
    fn a_voter_that_crashes_under_load_can_rejoin() {
        let mut cluster = Cluster::start(3);
        for round in 0..6 {
            let leader = cluster.leader();
            let mut client = cluster.text(leader);
            for write in 0..200 {
                client.send(&format!("SET k{write} {round}"));
            }
            let id = if round % 2 == 0 { leader } else { cluster.followers()[0] };
            cluster.kill(id);
            cluster.start_node(id);
            assert_works(&cluster);
        }
        cluster.wait_until_applied(&[1, 2, 3]);
    }

    #[test]
    fn a_voter_that_crashes_repeatedly_can_rejoin() {
        let mut cluster = Cluster::start(3);
        for round in 0..6 {
            let id = if round % 2 == 0 { cluster.leader() } else { cluster.followers()[0] };
            cluster.kill(id);
            cluster.start_node(id);
            assert_works(&cluster);
        }
        cluster.wait_until_applied(&[1, 2, 3]);
    }
}
