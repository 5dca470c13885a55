//! The steps between groups, users and leaders.

use kvorum_protocol::shards::{GROUP_USER, Step};

use super::STABLE;
use super::ports::{expect, status};
use super::tap::Tapped;
use crate::support::certificates::Certificates;
use crate::support::cluster::{Cluster, Place};
use crate::support::ports::free_address;
use crate::support::process::Run as _;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::store::{Group, Store};
use crate::support::until;

#[track_caller]
fn shard(server: &str, arguments: &[&str]) {
    let output = kvorum().args(["--servers", server, "shard"]).args(arguments).run();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn no_limit_for_clients_stops_a_move_and_no_observer_sees_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let audit = directory.path().join("audit.log");
    let mut store = Store::start(&[1]);
    let flags = ["--value-bytes-max", "1024", "--audit-log-file", audit.to_str().unwrap()];
    store.push(Group::launch(1, &flags));
    store.group(2).leader();
    store.join(2);
    let (mut source, mut target) = (store.root().cluster_client(), store.group(2).cluster_client());
    let (mut monitor, value) = (store.group(2).cluster_client(), "private".repeat(1000));
    expect(&mut source, &[(&format!("SET foo {value}"), "+OK")]);
    expect(&mut monitor, &[("MONITOR", "+OK")]);
    target.send(&["AUTH", GROUP_USER, "guess"]);
    assert!(target.next().starts_with("-WRONGPASS"));
    expect(&mut target, &[("CONFIG SET slowlog-log-slower-than 0", "+OK")]);
    expect(&mut target, &[("CLIENT PAUSE 600000 WRITE", "+OK")]);
    store.move_key("foo", 2);
    expect(&mut target, &[("STRLEN foo", ":7000")]);

    // The link for messages has no connection yet, and the node admits no further client.
    expect(&mut target, &[("CONFIG SET maxclients 1", "+OK")]);
    let mut seen = ask(&mut target, "SLOWLOG GET 1000");
    expect(&mut target, &[("SUBSCRIBE news", "*3")]);
    expect(&mut source, &[("PUBLISH news private", ":0")]);
    assert!(target.next().contains("private"));
    while !seen.contains("\"SUBSCRIBE\"") {
        seen += &monitor.next();
    }
    let log = store.group_mut(2).terminate(1).stderr;
    seen += &std::fs::read_to_string(audit).unwrap();
    assert!(seen.contains("shard|piece") && !seen.contains("private"), "{seen}");
    assert!(log.contains("move 1: this group now serves its slots"), "{log}");
    let log = store.group_mut(1).terminate(1).stderr;
    assert!(log.contains("move 1 has started: slots 12182 go to group 2"), "{log}");
}

#[test]
fn links_use_the_certificates_of_their_nodes() {
    let certificates = Certificates::new();
    let flags = certificates.flags("node");
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let required = ["--tls", "required", "--tls-require-client-cert"];
    let nodes = [(); 2].map(|()| Server::start(&[&flags[..], &required].concat()));
    let root = nodes[0].address();
    shard(root, &[&["add", nodes[1].address()], &flags[..]].concat());
    shard(root, &[&["move", "0-99", "--to", "2", "--yes", "--force"], &flags[..]].concat());
}

#[test]
fn a_node_on_a_wildcard_address_keeps_the_host_at_which_it_was_added() {
    let [listen, cluster] = [(); 2].map(|()| free_address());
    let on = |address: &str, host| address.replace("127.0.0.1", host);
    let (any_listen, any_cluster) = (on(&listen, "0.0.0.0"), on(&cluster, "0.0.0.0"));
    let flags = ["--listen", &any_listen, "--cluster-listen", &any_cluster];
    let (root, _node) = (Server::start(&[]), Server::start(&flags));
    shard(root.address(), &["add", &on(&listen, "127.0.0.2")]);
    let mut local = Resp::connect(&cluster);
    expect(&mut local, &[("SHARD STATUS", "$")]);
    shard(root.address(), &["move", "0-16383", "--to", "2", "--yes", "--force"]);
    let map = status(&mut root.binary()).map.unwrap();
    let member = &map.groups[1].members[0];
    assert_eq!(member.client, on(&listen, "127.0.0.2"));
    assert_eq!(member.cluster, Some(on(&cluster, "127.0.0.2")));

    // The root has no cluster port.
    shard(root.address(), &["move", "12182", "--to", "1", "--yes", "--force"]);
    expect(&mut local, &[("GET foo", "-CLUSTERDOWN "), ("CLUSTER SLOTS", "*1 *3 :0 :16383 ")]);
}

#[test]
fn the_root_refuses_a_change_that_a_group_relays_for_a_deleted_user() {
    let [root, second] = [Tapped::start(), Tapped::start()];
    shard(root.server.address(), &["add", second.server.address()]);
    let mut admin = Resp::connect(root.server.address());
    expect(&mut admin, &[("ACL SETUSER leaver on >secret ~* +@all", "+OK")]);
    let mut leaver = Resp::connect(second.server.address());
    expect(&mut leaver, &[("AUTH leaver secret", "+OK"), ("ACL SETUSER friend", "+OK")]);

    second.arm(|step| matches!(step, Step::Announce(_)), false);
    expect(&mut admin, &[("ACL DELUSER leaver", ":1")]);
    expect(&mut leaver, &[("ACL SETUSER leaver on nopass +@all", "-NOPERM this user was changed")]);
    expect(&mut admin, &[("ACL USERS", "*2")]);
}

#[test]
fn a_new_user_does_not_inherit_connections_in_a_group_that_has_missed_the_deletion() {
    let [root, second] = [Tapped::start(), Tapped::start()];
    shard(root.server.address(), &["add", second.server.address()]);
    let (mut admin, create) =
        (Resp::connect(root.server.address()), "ACL SETUSER ada on nopass +@all");
    expect(&mut admin, &[(create, "+OK")]);
    let mut ada = Resp::connect(second.server.address());
    expect(&mut ada, &[("AUTH ada any", "+OK")]);
    second.arm(|step| matches!(step, Step::Announce(_)), false);
    expect(&mut admin, &[("ACL DELUSER ada", ":1"), (create, "+OK")]);
    second.disarm();
    assert_eq!(ada.try_next(), None);

    // A user that deletes itself gets the reply first.
    for group in [&root, &second] {
        let mut ada = Resp::connect(group.server.address());
        expect(&mut ada, &[(create, "+OK"), ("AUTH ada any", "+OK"), ("ACL DELUSER ada", ":1")]);
        assert_eq!(ada.try_next(), None);
    }
}

mod slow {
    use super::*;

    #[test]
    fn messages_and_new_leaders_reach_all_groups_while_one_hangs() {
        let mut store = Store::start_with(&[1, 3, 1], &STABLE);
        store.move_key("foo", 2);
        store.await_agreement();
        store.group(3).pause(1);
        let mut subscriber = Resp::connect(store.root().address(1));
        expect(&mut subscriber, &[("SUBSCRIBE news", "*3")]);
        let mut publisher = Resp::connect(store.group(2).address(store.group(2).followers()[0]));
        for message in ["a", "b", "c"] {
            expect(&mut publisher, &[(&format!("PUBLISH news {message}"), ":0")]);
        }
        for message in ["a", "b", "c"] {
            assert_eq!(subscriber.next(), format!("*3 $7 message $4 news $1 {message} "));
        }

        let old = store.group(2).leader();
        store.group_mut(2).kill(old);
        let (group, mut client) = (store.group(2), store.root().cluster_client());
        until("the root redirects to the new leader", || {
            ask(&mut client, "GET foo").ends_with(group.cluster_port(group.leader())).then_some(())
        });
        let mut subscriber = Resp::connect(group.address(group.leader()));
        expect(&mut subscriber, &[("SUBSCRIBE news", "*3")]);
        expect(&mut client, &[("PUBLISH news d", ":")]);
        assert_eq!(subscriber.next(), "*3 $7 message $4 news $1 d ");
    }

    #[test]
    fn any_node_changes_the_users_of_all_groups() {
        let mut store = Store::start_with(&[2, 2, 1], &STABLE);
        store.await_agreement();
        let follower = |group| store.group(group).address(store.group(group).followers()[0]);
        let [mut at_root, mut at_second] = [1, 2].map(|group| Resp::connect(follower(group)));
        let mut at_third = Resp::connect(store.group(3).address(1));
        expect(
            &mut at_second,
            &[("ACL SETUSER ada on >secret", "+OK"), ("ACL SETUSER ada x", "-ERR")],
        );
        expect(&mut at_root, &[("ACL SETUSER bob on", "+OK")]);
        expect(&mut at_third, &[("ACL USERS", "*3"), ("ACL DELUSER bob eve", ":1")]);
        expect(&mut at_second, &[("ACL USERS", "*2")]);

        let mut ada = Resp::connect(store.group(3).address(1));
        expect(&mut ada, &[("AUTH ada secret", "+OK"), ("SHARD MAP", "$"), ("SHARD SLOTS", "$")]);
        expect(&mut ada, &[("SHARD STATUS", "-NOPERM"), ("ACL DELUSER ada", "-NOPERM")]);
        expect(&mut at_third, &[("ACL SETUSER ada +info +shard|step", "+OK")]);
        expect(&mut ada, &[("SHARD STATUS", "$"), ("SHARD STEP x", "-NOPERM")]);

        store.group_mut(3).kill(1);
        expect(&mut at_second, &[("ACL DELUSER ada", ":1")]);
        store.group_mut(3).start_node(1);
        let mut at_third = Resp::connect(store.group(3).address(1));
        until("the group has the users", || {
            ask(&mut at_third, "ACL USERS").starts_with("*1").then_some(())
        });

        let root = store.group_mut(1);
        let leader = root.leader();
        root.kill(3 - leader);
        let log = root.terminate(leader).stderr;
        assert!(log.contains("the groups [3] are unreachable"), "{log}");
        let error = until("the links to the root have failed", || {
            Some(ask(&mut at_second, "ACL SETUSER eve")).filter(|it| !it.starts_with("-INDOUBT"))
        });
        assert!(error.starts_with("-TRYAGAIN not applied: user changes need group 1"), "{error}");
    }

    #[test]
    fn leaders_spread_over_the_hosts_unless_that_is_disabled() {
        let start = |flags: &[&str]| {
            let groups = [(); 2].map(|()| {
                let on = |host| Place {
                    client: free_address().replace("127.0.0.1", host),
                    ..Place::free()
                };
                let mut group =
                    Cluster::prepare_at(vec![on("127.0.0.1"), on("127.0.0.2")], 2, flags);
                (1..=2).for_each(|id| group.start_node(id));
                until("node 1 is the leader", || {
                    let leader = group.leader();
                    let transfer = ["--servers", group.address(leader), "transfer"];
                    if leader != 1 {
                        kvorum().args(transfer).run();
                    }
                    (leader == 1).then_some(())
                });
                group
            });
            shard(groups[0].address(1), &["add", groups[1].address(1)]);
            groups
        };
        let (mut fixed, spread) = (start(&["--spread-leaders=false"]), start(&[]));
        until("the leaders are on two hosts", || {
            let map = status(&mut spread[0].node(1).binary()).map?;
            (map.groups[0].leader != map.groups[1].leader).then_some(())
        });
        for group in &mut fixed {
            let log = group.terminate(1).stderr;
            assert!(!log.contains("whose host has fewer leaders"), "{log}");
        }
    }
}
