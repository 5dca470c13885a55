//! Sentinel's protocol, on client ports and on Sentinel ports.

use super::{Nodes, ask, assert_contains, port};
use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

const MASTER: &str = "SENTINEL get-master-addr-by-name mymaster";

/// Returns the reply that names a master at this address.
fn master_at(address: &str) -> String {
    format!("*2 $9 127.0.0.1 $5 {}", port(address))
}

fn port_field(address: &str) -> String {
    format!("$4 port $5 {} ", port(address))
}

#[test]
fn each_port_reports_the_leader_and_the_sentinels_of_its_kind() {
    let nodes = Nodes::start(&["--sentinel-name", "orders"]);
    let cluster = &nodes.cluster;
    let (leader, [asked, other]) = (cluster.leader(), cluster.followers().try_into().unwrap());
    for (mut client, other_sentinel) in [
        (Resp::connect(cluster.address(asked)), cluster.address(other)),
        (nodes.sentinel_client(asked), &nodes.sentinel_ports[other - 1]),
    ] {
        let mut ask = |line| ask(&mut client, line);
        assert_eq!(
            ask("SENTINEL get-master-addr-by-name orders"),
            master_at(cluster.address(leader))
        );
        assert_eq!(ask(MASTER), "*-1");
        assert_eq!(ask("SENTINEL master mymaster"), "-ERR No such master with that name");
        let master = ask("SENTINEL master orders");
        assert_contains(&master, "$5 flags $6 master ");
        assert_contains(&master, "num-slaves $1 2 $19 num-other-sentinels $1 2 $6 quorum $1 2");
        assert_eq!(ask("SENTINEL masters"), format!("*1 {master}"));
        let replicas = ask("SENTINEL replicas orders");
        assert!(replicas.starts_with("*2 "), "{replicas}");
        assert_contains(&replicas, &port_field(cluster.address(other)));
        assert_eq!(ask("SENTINEL slaves orders"), replicas);
        assert_contains(&ask("SENTINEL sentinels orders"), &port_field(other_sentinel));
        assert_contains(&replicas, &ask("SENTINEL myid"));
        assert_contains(&ask("SENTINEL ckquorum orders"), "+OK 3 usable Sentinels.");
    }
}

#[test]
fn a_sentinel_port_serves_no_data() {
    let address = free_address();
    let server = Server::start(&["--sentinel-listen", &address]);
    let (mut sentinel, mut client) = (Resp::connect(&address), Resp::connect(server.address()));
    for command in ["GET k", "SET k v", "MULTI", "PUBLISH c m", "CLUSTER SLOTS"] {
        assert_contains(&ask(&mut sentinel, command), "-ERR unknown command ");
    }
    assert_eq!(ask(&mut sentinel, "ROLE"), "*2 $8 sentinel *1 $8 mymaster");
    assert_contains(&ask(&mut sentinel, "HELLO 2"), "$4 mode $8 sentinel $7 modules");
    let info = ask(&mut sentinel, "INFO");
    assert_contains(&info, "redis_mode:sentinel\r\n");
    assert_contains(
        &info,
        &format!("master0:name=mymaster,status=ok,address={}", server.address()),
    );
    assert!(!info.contains("cluster_enabled"), "{info}");
    assert_eq!(ask(&mut sentinel, MASTER), master_at(server.address()));
    assert_contains(&ask(&mut sentinel, "SENTINEL failover mymaster"), "-NOGOODSLAVE ");
    ask(&mut sentinel, "PSUBSCRIBE *");
    assert_eq!(ask(&mut client, "PUBLISH channel message"), ":0");
    assert_eq!(sentinel.received(), [""; 0]);
}

#[test]
fn a_user_that_may_run_info_is_a_sentinel_client() {
    let address = free_address();
    let server = Server::start(&["--sentinel-listen", &address]);
    let mut admin = Resp::connect(server.address());
    let mut ask_as = |rules: &str, address: &str, command: &str| {
        let user = format!("ACL SETUSER app reset on nopass ~app:* +@all -@admin {rules}");
        assert_eq!(ask(&mut admin, user.trim_end()), "+OK");
        let mut client = Resp::connect(address);
        assert_eq!(ask(&mut client, "AUTH app x"), "+OK");
        !ask(&mut client, command).starts_with("-NOPERM")
    };
    for (rules, command, at_client_port, at_sentinel_port) in [
        ("", MASTER, true, true),
        ("", "SENTINEL sentinels mymaster", true, true),
        ("", "SENTINEL failover mymaster", false, false),
        ("", "SUBSCRIBE +switch-master +replica-reconf-done", true, true),
        ("", "SUBSCRIBE +switch-master news", false, true),
        ("", "PSUBSCRIBE *", false, true),
        ("", "PUBLISH +switch-master x", false, false),
        ("-info", MASTER, false, false),
        ("-info", "SUBSCRIBE +switch-master", false, false),
        ("-sentinel", MASTER, false, false),
        ("-subscribe", "SUBSCRIBE +switch-master", false, false),
    ] {
        let permitted = [server.address(), &address].map(|port| ask_as(rules, port, command));
        assert_eq!(permitted, [at_client_port, at_sentinel_port], "{rules} {command}");
    }
}

#[test]
fn a_single_node_on_a_wildcard_address_names_its_client_port() {
    let [own, sentinel] = [(); 2].map(|()| free_address());
    let [listen, sentinel_listen] = [&own, &sentinel].map(|it| format!("0.0.0.0:{}", port(it)));
    let data = tempfile::tempdir().unwrap();
    let flags = ["--listen", &listen, "--sentinel-listen", &sentinel_listen];
    let _server = Server::try_start_without_listen(data.path(), &flags).unwrap();
    assert_eq!(ask(&mut Resp::connect(&sentinel), MASTER), master_at(&own));
}

#[test]
fn an_anonymous_client_may_only_ask_and_only_on_request() {
    for is_anonymous in [false, true] {
        let (address, flag) = (free_address(), format!("--sentinel-anonymous={is_anonymous}"));
        let server = Server::start(&["--sentinel-listen", &address, "--require-login", &flag]);
        let is_allowed =
            |address, line| !ask(&mut Resp::connect(address), line).starts_with("-NOAUTH");
        for line in [MASTER, "HELLO 3", "PING", "CLIENT SETNAME app", "SUBSCRIBE +switch-master"] {
            assert_eq!(is_allowed(&address, line), is_anonymous, "{line}");
            assert!(!is_allowed(server.address(), line), "{line}");
        }
        for line in ["SENTINEL failover mymaster", "CLIENT LIST", "CLIENT PAUSE 1", "SUBSCRIBE a"] {
            assert!(!is_allowed(&address, line), "{line}");
        }
    }
}

#[test]
fn each_survivor_announces_the_new_leader() {
    let mut nodes = Nodes::start(&[]);
    let (old, followers) = (nodes.cluster.leader(), nodes.cluster.followers());
    let mut subscribers =
        [Resp::connect(nodes.cluster.address(followers[0])), nodes.sentinel_client(followers[1])];
    subscribers.iter_mut().for_each(|client| drop(ask(client, "SUBSCRIBE +switch-master")));
    let mut application = Resp::connect(nodes.cluster.address(followers[0]));
    ask(&mut application, "PSUBSCRIBE *");
    let mut cluster_client = nodes.cluster_client(followers[0]);
    ask(&mut cluster_client, "SUBSCRIBE +switch-master");

    nodes.cluster.kill(old);
    let new = nodes.cluster.leader();
    let [from, to] = [old, new].map(|id| port(nodes.cluster.address(id)));
    for subscriber in &mut subscribers {
        let mut message = subscriber.next();
        assert_contains(&message, &format!(" mymaster 127.0.0.1 {from} "));
        while !message.ends_with(&format!(" 127.0.0.1 {to} ")) {
            message = subscriber.next();
        }
    }
    assert_eq!([application.received(), cluster_client.received()], [[""; 0]; 2]);
    let replicas = ask(&mut nodes.sentinel_client(new), "SENTINEL replicas mymaster");
    assert_contains(&replicas, "s_down,slave");
}

#[test]
fn a_node_without_a_majority_names_no_master_and_announces_the_first_leader() {
    let (address, mut cluster) = (free_address(), Cluster::prepare(3, 0, &[]));
    cluster.start_node_with(1, &["--sentinel-listen", &address, "--quorum-timeout-ms", "100"]);
    let mut client = Resp::connect(&address);
    assert_eq!(ask(&mut client, MASTER), "*-1");
    assert_contains(&ask(&mut client, "SENTINEL masters"), "s_down,master");
    assert_contains(&ask(&mut client, "SENTINEL ckquorum mymaster"), "-NOQUORUM 1 usable");
    // After `READONLY`, a subscriber stays connected while its node has no leader.
    let mut subscriber = Resp::connect(cluster.address(1));
    ask(&mut subscriber, "READONLY");
    ask(&mut subscriber, "SUBSCRIBE +switch-master");
    cluster.start_node_with(2, &["--bootstrap-majority"]);
    assert_contains(&subscriber.next(), " mymaster 127.0.0.1 ");
}

#[test]
fn any_node_starts_a_failover() {
    let nodes = Nodes::start(&["--follower-writes", "redirect"]);
    for asks_leader in [false, true] {
        let old = nodes.cluster.leader();
        let asked = if asks_leader { old } else { nodes.cluster.followers()[0] };
        let mut client = nodes.sentinel_client(asked);
        until("the request is accepted", || {
            (ask(&mut client, "SENTINEL failover mymaster") == "+OK").then_some(())
        });
        until("another node is the leader", || (nodes.cluster.leader() != old).then_some(()));
    }
}

#[test]
fn a_former_leader_closes_ioredis_only_after_a_refused_write_and_outside_a_transaction() {
    // A busy machine must not cause another election.
    let flags = ["--follower-writes", "redirect", "--election-timeout-ms", "3000"];
    let cluster = Cluster::start_with(3, 0, &flags);
    let old = cluster.leader();
    let connect = |library: &str| {
        let mut client = Resp::connect(cluster.address(old));
        assert_eq!(ask(&mut client, &format!("CLIENT SETINFO lib-name {library}")), "+OK");
        client
    };
    let [mut reader, mut writer, mut watcher, mut queuer, mut quitter] =
        ["ioredis"; 5].map(connect);
    let mut other = connect("redis-py");
    assert_eq!(ask(&mut watcher, "WATCH k"), "+OK");
    assert_eq!(ask(&mut queuer, "MULTI"), "+OK");
    until("another node is the leader", || {
        ask(&mut other, "FAILOVER");
        ask(&mut other, "DEL absent").find("-READONLY ")
    });

    let mut late = connect("ioredis");
    for client in [&mut quitter, &mut watcher, &mut late] {
        assert_contains(&ask(client, "SET k v"), "-READONLY ");
    }
    assert_eq!(ask(&mut quitter, "quit"), "+OK");
    // `ROLE` pauses the pipeline until the read is answered.
    let replies = writer.pipeline(&["SET k v", "GET k", "ROLE", "SET k v"]);
    assert_contains(&replies[3], "-READONLY ");
    assert_eq!(ask(&mut watcher, "MULTI"), "+OK");
    for client in [&mut watcher, &mut queuer] {
        assert_eq!(ask(client, "SET k v"), "+QUEUED");
        assert_contains(&ask(client, "EXEC"), "READONLY ");
    }
    for mut client in [writer, watcher, queuer] {
        client.send(&["SET", "k", "v"]);
        assert_eq!(client.try_next(), None);
    }
    for client in [&mut reader, &mut other, &mut late] {
        assert_eq!(ask(client, "GET k"), "$-1");
    }
}
