//! Kills while the leader sends a snapshot to a node that lags behind the compacted log.

use std::fs;
use std::path::Path;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::ledger::under_load;
use super::{ARGUMENTS, change, file_bytes, part_of_a_snapshot, rounds, servers, write_ballast};
use crate::support::cluster::Cluster;
use crate::support::until;

/// Far more than 16 MB of keys need, and far less than is written during the backoff after a
/// failure.
const DISK_BYTES_MAX: u64 = 800 << 20;

/// The end of the transfer that is killed.
#[derive(Clone, Copy, Debug)]
enum End {
    Receiver,
    Sender,
    Both,
}

/// Writes until these nodes have compacted their logs beyond `index`.
fn compact_log(cluster: &Cluster, ids: &[usize], index: u64) {
    until("the log is given up", || {
        write_ballast(cluster);
        let is_gone = |id: &usize| cluster.node(*id).status_number("log_from") > index + 1;
        ids.iter().all(is_gone).then_some(())
    });
}

/// Waits until a node has received part of a snapshot. Returns false if the transfer has already
/// finished.
fn wait_for_part(cluster: &Cluster, id: usize, part: u64, lacks: u64) -> bool {
    let temporary = cluster.data(id).join("install.tmp");
    until("a snapshot is on its way", || {
        // The whole transfer can pass while a busy node answers one STATUS.
        if let received @ 1.. = file_bytes(&temporary) {
            return (received >= part).then_some(true);
        }
        (cluster.node(id).status_number("snapshot") > lacks).then_some(false)
    })
}

/// Returns the total size of the files in a data directory.
fn directory_bytes(data: &Path) -> u64 {
    let entries = fs::read_dir(data).unwrap();
    // A file may be deleted while the directory is read.
    entries.filter_map(|entry| entry.unwrap().metadata().ok()).map(|file| file.len()).sum()
}

/// Whether a complete snapshot exists.
fn has_snapshot(data: &Path) -> bool {
    let mut names = fs::read_dir(data).into_iter().flatten().map(|entry| entry.unwrap().path());
    names.any(|path| path.extension().is_some_and(|kind| kind == "kv"))
}

fn is_cut_off_at(end: End) {
    let mut cluster = Cluster::start_with(3, 0, &ARGUMENTS);
    write_ballast(&cluster);
    let mut chance = SmallRng::seed_from_u64(end as u64);
    let mut cut_off = 0;
    under_load(&mut cluster, |cluster| {
        // A transfer can outrun its kill, so further rounds follow until one has not.
        for round in 0..4 * rounds() {
            if round >= rounds() && cut_off > 0 {
                break;
            }
            let away = cluster.followers()[chance.random_range(0..2)];
            cluster.kill(away);
            let staying: Vec<usize> = cluster.running().collect();
            let gone_at = cluster.node(cluster.leader()).status_number("last");
            compact_log(cluster, &staying, gone_at);
            let leader = cluster.leader();
            cluster.start_node(away);
            let part = part_of_a_snapshot(&mut chance);
            cut_off += u64::from(wait_for_part(cluster, away, part, gone_at));
            let victims = match end {
                End::Receiver => vec![away],
                End::Sender => vec![leader],
                End::Both => vec![leader, away],
            };
            victims.iter().for_each(|id| cluster.kill(*id));
            victims.iter().for_each(|id| cluster.start_node(*id));
            cluster.node(away).wait_for_status("snapshot", |index| index > gone_at);
            cluster.wait_until_applied(&[1, 2, 3]);
        }
    });
    assert!(cut_off > 0, "none was killed in time");
}

mod slow {
    use super::*;

    #[test]
    fn a_snapshot_install_survives_a_killed_receiver() {
        is_cut_off_at(End::Receiver);
    }

    #[test]
    fn a_snapshot_install_survives_a_killed_sender() {
        is_cut_off_at(End::Sender);
    }

    #[test]
    fn a_snapshot_install_survives_kills_at_both_ends() {
        is_cut_off_at(End::Both);
    }

    /// The new node is empty, and the leader's log is already compacted.
    #[test]
    fn a_joining_node_recovers_from_a_kill_during_its_first_snapshot() {
        let mut cluster = Cluster::start_with(1, 0, &ARGUMENTS);
        let mut chance = SmallRng::seed_from_u64(3);
        let mut cut_off = 0;
        under_load(&mut cluster, |cluster| {
            for round in 0..rounds().min(6) {
                let staying: Vec<usize> = cluster.running().collect();
                let last = cluster.node(cluster.leader()).status_number("last");
                compact_log(cluster, &staying, last);
                for id in &staying {
                    // This includes nodes that have just installed a snapshot, which take their own
                    // immediately.
                    let bytes = directory_bytes(&cluster.data(*id));
                    assert!(bytes < DISK_BYTES_MAX, "{bytes} bytes on the disk of node {id}");
                }
                // Only existing members are used, because the new node receives the member list
                // late.
                let servers = servers(cluster);
                let id = cluster.add_node();
                let place = format!("{id}={}/{}", cluster.address(id), cluster.peer_address(id));
                change(&servers, &["add", "--learner", &place]);
                let part = part_of_a_snapshot(&mut chance);
                let data = cluster.data(id);
                let temporary = data.join("install.tmp");
                cluster.start_node_and_kill(id, || {
                    file_bytes(&temporary) >= part || has_snapshot(&data)
                });
                cut_off += u64::from(temporary.exists());
                // The node resumes joining without any flags.
                cluster.omit_member_flags(id);
                cluster.start_node(id);
                change(&servers, &["add", &place]);
                let node = cluster.node(id);
                assert!(node.status_number("snapshot") > 0, "it came by a snapshot");
                assert!(node.status_number("log_from") > 1, "the log began behind it");
                let voters: Vec<String> = (1..=round + 2).map(|id| id.to_string()).collect();
                until("it is a voter", || {
                    (node.status("voters") == voters.join(",")).then_some(())
                });
            }
        });
        assert!(cut_off > 0, "none was killed in time");
    }
}
