//! A command that runs for many election timeouts delays clients, and does nothing else.

use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

const ENDLESS: &str = "while true do end";
const OVER: &str = "-ERR the script is over the limits";

/// The message that a node logs when commands block it for a second or more.
const BLOCKED: &str = "long commands blocked all clients";

fn ask(client: &mut Resp, words: &[&str]) -> String {
    client.send(words);
    client.next()
}

/// Runs an endless script under a growing step limit, until it has lasted longer than a follower
/// waits for a heartbeat. The limit is found by trial, because machines differ in speed.
fn run_long(leader: &mut Resp, client: &mut Resp, command: &str) {
    for steps in (0..8).map(|doublings| 15_000_000_u64 << doublings) {
        assert_eq!(ask(leader, &["CONFIG", "SET", "script-steps-max", &steps.to_string()]), "+OK ");
        let start = std::time::Instant::now();
        client.send(&[command, ENDLESS, "0"]);
        client.send(&["GET", "k"]);
        assert!(client.next().starts_with(OVER));
        assert_eq!(client.next(), "$1 v ", "the next request has waited, and not timed out");
        if start.elapsed().as_secs() >= 3 {
            return;
        }
    }
    panic!("no script lasts for three seconds");
}

/// Starts a script that outlasts the test, and waits until the node executes it.
fn occupy(server: &Server) -> Resp {
    let mut client = Resp::connect(server.address());
    assert_eq!(ask(&mut client, &["CONFIG", "SET", "script-steps-max", "2000000000"]), "+OK ");
    let cpu_ticks = || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", server.pid())).unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(11).unwrap().parse::<u64>().unwrap()
    };
    let before = cpu_ticks();
    client.send(&["EVAL_RO", "while true do string.rep('x', 64):find('%d') end", "0"]);
    until("the script runs", || (cpu_ticks() > before + 30).then_some(()));
    client
}

mod slow {
    use super::*;

    #[test]
    fn long_entries_and_reads_cause_no_election() {
        let mut cluster = Cluster::start_with(3, 0, &["--election-timeout-ms", "1000"]);
        let leader = cluster.leader();
        let term = cluster.node(leader).status_number("term");
        let connect = |id| Resp::connect(cluster.address(id));
        let mut admin = connect(leader);
        assert_eq!(ask(&mut admin, &["SET", "k", "v"]), "+OK ");
        run_long(&mut admin, &mut connect(leader), "EVAL");
        run_long(&mut admin, &mut connect(leader), "EVAL_RO");

        // After a leader change, the node that is killed below could be the one that `admin` uses.
        assert_eq!(cluster.leader(), leader, "a long command has caused a leader change");

        // The leader's majority now depends on the one follower that is busy.
        let followers = cluster.followers();
        let mut follower = connect(followers[0]);
        cluster.kill(followers[1]);
        run_long(&mut admin, &mut follower, "EVAL_RO");

        assert_eq!(cluster.leader(), leader);
        assert_eq!(cluster.node(leader).status_number("term"), term);
        assert!(cluster.terminate(leader).stderr.contains(BLOCKED));
    }

    /// The follower does not sync, so the leader's own sync completes each quorum. The entry is
    /// then applied before the turn has received anything.
    #[test]
    fn a_leader_that_commits_a_long_entry_by_its_own_sync_stays_the_leader() {
        let mut cluster = Cluster::prepare(2, 0, &["--election-timeout-ms", "1000"]);
        cluster.start_node(1);
        cluster.start_node_with(2, &["--fsync", "never"]);
        until("node 1 leads", || {
            let leader = cluster.leader();
            let mut transfer = crate::support::server::kvorum();
            let servers = cluster.address(leader);
            transfer.args(["transfer", "--to", "1", "--servers", servers]).run();
            (leader == 1).then_some(())
        });
        let term = cluster.node(1).status_number("term");
        let mut admin = Resp::connect(cluster.address(1));
        assert_eq!(ask(&mut admin, &["SET", "k", "v"]), "+OK ");
        run_long(&mut admin, &mut Resp::connect(cluster.address(1)), "EVAL");
        assert_eq!((cluster.leader(), cluster.node(1).status_number("term")), (1, term));
    }

    #[test]
    fn a_leader_that_freezes_in_a_long_command_is_replaced() {
        let cluster = Cluster::start(3);
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let _client = occupy(cluster.node(leader));
        cluster.pause(leader);
        until("a follower leads", || {
            followers.iter().find(|id| cluster.node(**id).status("role") == "leader")
        });
    }

    #[test]
    fn sigterm_stops_a_node_in_a_long_command() {
        let mut server = Server::start(&[]);
        let _client = occupy(&server);
        let exit = server.terminate();
        assert_eq!(exit.code, Some(0), "{}", exit.stderr);
        assert!(exit.stderr.contains("stopped during a long command"), "{}", exit.stderr);
    }
}
