//! Links that delay, corrupt or stall their traffic.

use std::time::Duration;

use kvorum_protocol::peer::frame::kind;

use crate::proxy::Fault;
use crate::support::resp::Resp;
use crate::support::until;
use crate::trial::{Plan, Wires};

fn plan(name: &'static str) -> Plan {
    Plan { wires: Wires::Proxies, ..Plan::new(name) }
}

/// Followers must not mistake a distant leader for a dead one.
#[test]
fn delayed_links_cause_no_election() {
    plan("75 +- 50 ms on every link").run(|trial| {
        let leader = trial.cluster.leader();
        let term = trial.cluster.node(leader).status("term");
        let (mean, spread) = (Duration::from_millis(75), Duration::from_millis(50));
        trial.proxies().set_all(Fault::Delay { mean, spread });
        trial.traffic.writes(50);
        assert_eq!(trial.cluster.node(leader).status("term"), term, "an election for nothing");
        trial.proxies().set_all(Fault::Clean);
    });
}

/// A message with any corrupt byte is discarded and resent.
#[test]
fn corrupted_bytes_are_never_accepted() {
    plan("wrong bytes on every link").run(|trial| {
        for share in [0.01, 0.1] {
            trial.proxies().set_all(Fault::Corrupt { share });
            let before = trial.proxies().corrupted();
            while trial.proxies().corrupted() < before + 30 {
                trial.traffic.writes(20);
            }
        }
        trial.proxies().set_all(Fault::Clean);
        let corrupted = trial.proxies().corrupted();
        trial.note(&format!("{corrupted} wrong bytes"));
    });
}

#[test]
fn half_closed_connections_are_opened_again() {
    plan("every connection closed by halves, again and again").run(|trial| {
        for _ in 0..8 {
            trial.proxies().half_close_all();
            trial.traffic.writes(50);
        }
    });
}

/// First a follower, then the leader. The delayed messages are stale when they arrive.
#[test]
fn the_cluster_survives_a_blackholed_node() {
    plan("a black hole around a follower, then the leader").run(|trial| {
        for swallow_leader in [false, true] {
            let leader = trial.cluster.leader();
            let victim = if swallow_leader { leader } else { trial.cluster.followers()[0] };
            for other in (1..=3).filter(|&id| id != victim) {
                trial.proxies().set(victim, other, Fault::BlackHole);
                trial.proxies().set(other, victim, Fault::BlackHole);
            }
            trial.traffic.last(Duration::from_secs(2));
            trial.traffic.writes(50);
            let others: Vec<usize> = (1..=3).filter(|&id| id != victim).collect();
            let leads_on = trial.cluster.leader_of(&others) == leader;
            assert_eq!(leads_on, !swallow_leader);
            trial.proxies().set_all(Fault::Clean);
            trial.cluster.leader();
            trial.traffic.answers(50);
        }
    });
}

#[test]
fn a_slow_link_does_not_slow_other_nodes() {
    plan("a follower behind a line of 4 kB/s").run(|trial| {
        let leader = trial.cluster.leader();
        let follower = trial.cluster.followers()[0];
        trial.proxies().set(leader, follower, Fault::SlowDrain { bytes_per_second: 4_000 });
        until("the leader commits far more than the follower receives", || {
            trial.traffic.writes(200);
            let committed = trial.cluster.node(leader).status_number("commit");
            let applied = trial.cluster.node(follower).status_number("applied");
            (applied + 50 < committed).then_some(())
        });
        trial.proxies().set_all(Fault::Clean);
    });
}

mod long {
    use super::*;

    /// A receiver that waited for the rest of such a frame would take all later frames for its
    /// body.
    #[test]
    fn a_corrupted_length_does_not_block_its_connection() {
        plan("frames that claim 16 MiB more than they have").run(|trial| {
            let (proxies, cluster) = (trial.proxies(), &trial.cluster);
            let connect = |node| Resp::connect(cluster.address(node));
            let recover = || {
                proxies.set_all(Fault::Clean);
                for node in cluster.running() {
                    until("each node takes a write", || {
                        let mut client = connect(node);
                        client.send(&["SET", "other", "1"]);
                        client.try_next().filter(|reply| reply.starts_with("+OK"))
                    });
                }
            };

            // A node sends its presence on each new connection.
            let leader = cluster.leader();
            proxies.set(leader, leader % 3 + 1, Fault::Lengthen { kind: kind::PRESENCE });
            proxies.half_close_all();
            until("a length is corrupted", || (proxies.corrupted() > 0).then_some(()));
            recover();

            let before = proxies.corrupted();
            proxies.set_all(Fault::Lengthen { kind: kind::FORWARD });
            until("a forwarded write is corrupted", || {
                connect(cluster.followers()[0]).send(&["SET", "other", "2"]);
                (proxies.corrupted() > before).then_some(())
            });
            recover();
        });
    }
}
