//! The port for Redis Cluster clients.

use super::{Nodes, ask, assert_contains, port};
use crate::support::cluster::{Cluster, Place};
use crate::support::ports::free_address;
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::{tool, until};

const CROSS_SLOT: &str = "-CROSSSLOT Keys in request don't hash to the same slot";
const CLUSTER_DOWN: &str = "-CLUSTERDOWN The cluster is down";

#[track_caller]
fn expect(client: &mut Resp, steps: &[(&str, &str)]) {
    for (command, reply) in steps {
        assert_eq!(ask(client, command), *reply, "{command}");
    }
}

#[test]
fn the_keys_of_a_request_share_a_slot() {
    let address = free_address();
    let server = Server::start(&["--cluster-listen", &address]);
    let mut client = Resp::connect(&address);
    expect(
        &mut client,
        &[
            ("CLUSTER KEYSLOT 123456789", ":12739"),
            ("CLUSTER KEYSLOT x{foo}{bar}", ":12182"),
            ("CLUSTER KEYSLOT foo{}{bar}", ":8363"),
            ("MSET a 1 b 2", CROSS_SLOT),
            ("MSET {foo}a 1 {foo}b 2", "+OK"),
            ("EVAL return 2 a b", CROSS_SLOT),
            ("BLPOP a b 0", CROSS_SLOT),
            ("SSUBSCRIBE a b", CROSS_SLOT),
            ("MULTI", "+OK"),
            ("SET a 1", "+QUEUED"),
            ("SET b 1", "+QUEUED"),
            ("EXEC", CROSS_SLOT),
            ("WATCH b", "+OK"),
            ("MULTI", "+OK"),
            ("SET a 1", "+QUEUED"),
            ("EXEC", CROSS_SLOT),
            ("MULTI", "+OK"),
            ("DEL a b", CROSS_SLOT),
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
            ("MULTI", "+OK"),
            ("SET b 1", "+QUEUED"),
            ("EXEC", "*1 +OK"),
            ("GET a", "$-1"),
            ("CLUSTER COUNTKEYSINSLOT 12182", ":2"),
            ("CLUSTER COUNTKEYSINSLOT 16384", "-ERR Invalid slot"),
            ("CLUSTER GETKEYSINSLOT 3300 9", "*1 $1 b"),
            ("CLUSTER GETKEYSINSLOT 3300 0", "*0"),
            ("CLUSTER GETKEYSINSLOT 3300 -1", "-ERR Invalid slot or number of keys"),
        ],
    );
    assert_contains(&ask(&mut client, "SENTINEL masters"), "-ERR unknown command 'SENTINEL'");
    assert_contains(&ask(&mut client, "CLUSTER MEET a 1"), "`kvorum member`");
    assert_contains(&ask(&mut client, "INFO"), "cluster_enabled:1\r\n");
    assert_contains(&ask(&mut client, "HELLO 3"), "$4 mode $7 cluster $4 role $6 master");
    let disabled = "-ERR This instance has cluster support disabled";
    expect(
        &mut Resp::connect(server.address()),
        &[("MSET a 1 b 2", "+OK"), ("CLUSTER SLOTS", disabled)],
    );
}

#[test]
fn a_follower_redirects_to_the_master_that_it_reports() {
    let mut nodes = Nodes::start(&[]);
    let (leader, follower) = (nodes.cluster.leader(), nodes.cluster.followers()[0]);
    let master = nodes.cluster_ports[leader - 1].clone();
    let id = ask(&mut nodes.cluster_client(leader), "CLUSTER MYID");
    let (mut client, moved) = (nodes.cluster_client(follower), format!("-MOVED 12182 {master}"));
    let slots = format!("*1 *5 :0 :16383 *4 $9 127.0.0.1 :{} {id} ", port(&master));
    assert_contains(&ask(&mut client, "CLUSTER SLOTS"), &slots);
    assert_contains(
        &ask(&mut client, "CLUSTER SHARDS"),
        &format!("{id} $4 port :{}", port(&master)),
    );
    assert_contains(
        &ask(&mut client, "CLUSTER NODES"),
        &format!("{} {master}@0 master - ", &id[4..]),
    );
    assert_contains(&ask(&mut client, "CLUSTER INFO"), "cluster_known_nodes:3\r\n");
    assert_contains(&ask(&mut client, "INFO"), &format!("master_port:{}\r\n", port(&master)));
    expect(
        &mut client,
        &[
            ("GET foo", &moved),
            ("SET foo 1", &moved),
            ("FLUSHALL", "+OK"),
            ("SPUBLISH foo message", ":0"),
            ("READONLY", "+OK"),
            ("GET foo", "$-1"),
            ("SET foo 1", &moved),
            ("MULTI", "+OK"),
            ("GET foo", "+QUEUED"),
            ("EXEC", "*1 $-1"),
            ("READWRITE", "+OK"),
            ("GET foo", &moved),
        ],
    );
    let own = &nodes.cluster_ports[follower - 1];
    tool("redis-cli", &["-c", "-e", "-p", port(own), "SET", "foo", "1"]);
    tool("redis-cli", &["--cluster", "check", own]);

    nodes.cluster.kill(leader);
    nodes.cluster.leader();
    tool("redis-cli", &["-c", "-e", "-p", port(own), "INCR", "foo"]);
    assert_eq!(nodes.cluster.text(follower).ask("GET foo"), "VALUE 2");
    nodes.cluster.start_node(leader);
    assert_eq!(ask(&mut nodes.cluster_client(leader), "CLUSTER MYID"), id);
}

#[test]
fn a_request_without_a_leader_gets_clusterdown() {
    let (address, mut cluster) = (free_address(), Cluster::prepare(3, 0, &[]));
    cluster.start_node_with(1, &["--cluster-listen", &address, "--quorum-timeout-ms", "100"]);
    let mut client = Resp::connect(&address);
    expect(&mut client, &[("INCR k", CLUSTER_DOWN), ("GET k", CLUSTER_DOWN)]);
    expect(&mut client, &[("MULTI", "+OK"), ("INCR k", "+QUEUED"), ("EXEC", CLUSTER_DOWN)]);
    assert_contains(&ask(&mut client, "CLUSTER SLOTS"), "*1 *3 :0 :16383 ");
}

#[test]
fn a_request_waits_for_an_election() {
    let mut nodes = Nodes::start(&["--follower-writes", "forward", "--quorum-timeout-ms", "60000"]);
    let leader = nodes.cluster.leader();
    let [survivor, other] = nodes.cluster.followers().try_into().unwrap();
    nodes.cluster.kill(other);
    nodes.cluster.kill(leader);
    until("there is no leader", || {
        (nodes.cluster.node(survivor).status("leader") == "none").then_some(())
    });
    let mut client = nodes.cluster_client(survivor);
    client.send(&["INCR", "k"]);
    until("the node holds the write", || {
        let info = ask(&mut nodes.cluster_client(survivor), "INFO");
        info.contains("forwarded_writes_pending:1\r\n").then_some(())
    });
    nodes.cluster.start_node(leader);
    assert_eq!(client.next(), ":1 ");
}

#[test]
fn the_members_of_a_group_share_a_shard_id_and_count_only_their_own_subscribers() {
    let nodes = Nodes::start(&[]);
    let [mut first, mut second] = [1, 2].map(|id| nodes.cluster_client(id));
    let id = ask(&mut first, "CLUSTER MYSHARDID");
    assert!(id.starts_with("$40 ") && id != ask(&mut first, "CLUSTER MYID"), "{id}");
    assert_eq!(ask(&mut second, "CLUSTER MYSHARDID"), id);
    let mut subscriber = Resp::connect(nodes.cluster.address(1));
    ask(&mut subscriber, "SUBSCRIBE news");
    assert_eq!([first, second].map(|mut it| ask(&mut it, "PUBLISH news m")), [":1", ":0"]);
}

mod slow {
    use super::*;

    #[test]
    fn the_log_has_the_current_addresses_of_the_current_members() {
        let places = (1..=3).map(|_| {
            let place = Place::free();
            Place { arguments: vec!["--cluster-listen".into(), place.client.clone()], ..place }
        });
        let mut cluster = Cluster::prepare_at(places.collect(), 3, &[]);
        (1..=3).for_each(|id| cluster.start_node(id));
        let mut client = Resp::connect(cluster.address(1));
        let mut await_node = |address: &str, is_listed: bool| {
            until("the node's list changes", || {
                (ask(&mut client, "CLUSTER NODES").contains(address) == is_listed).then_some(())
            });
        };
        await_node(cluster.address(2), true);
        await_node(cluster.address(3), true);
        assert_eq!(cluster.node(1).status("keys"), "0");
        cluster.terminate(2);
        cluster.start_node_with(2, &["--cluster-advertise", "localhost:7002"]);
        await_node("localhost:7002@0", true);

        let directory = tempfile::tempdir().unwrap();
        let run = |words: &[&str]| {
            let output = kvorum().args(words).current_dir(&directory).run();
            assert!(output.status.success(), "{output:?}");
        };
        run(&["backup", "backup.kv", "--servers", &cluster.servers()]);
        run(&["member", "remove", "3", "--servers", &cluster.servers()]);
        await_node(cluster.address(3), false);
        drop(cluster);

        // Node 2 of the restored cluster does not start, so only the backup has a record for it.
        let (address, mut restored) = (free_address(), Cluster::prepare(3, 0, &[]));
        let members: Vec<_> =
            restored.member_list().members().iter().map(|it| it.to_string()).collect();
        for id in [1, 3] {
            let (data, id) = (restored.data(id), id.to_string());
            let mut words =
                vec!["restore", "backup.kv", "--data", data.to_str().unwrap(), "--id", &id];
            words.extend(members.iter().flat_map(|member| ["--member", member]));
            run(&words);
        }
        restored.start_node_with(1, &["--cluster-listen", &address]);
        restored.start_node(3);
        restored.leader();
        let mut client = Resp::connect(&address);
        assert_contains(&ask(&mut client, "CLUSTER INFO"), "cluster_known_nodes:1\r\n");
        assert_eq!(ask(&mut client, "INCR k"), ":1", "it serves the request whichever node leads");
    }
}
