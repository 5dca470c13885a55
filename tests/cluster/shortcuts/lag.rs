//! A request that follows a reply sees its effect, although its node has not applied it yet.

use super::PATIENT;
use crate::support::client::{Raw, Text};
use crate::support::cluster::{Cluster, Place};
use crate::support::http::try_send;
use crate::support::ports::free_address;
use crate::support::relay::Relay;
use crate::support::resp::{Resp, ask};
use crate::support::until;

/// Three voters, each behind a relay that can hold the frames for it.
struct Nodes {
    cluster: Cluster,
    relays: Vec<Relay>,
    /// The etcd, Consul and Memcached ports of each node.
    ports: [[String; 3]; 3],
}

impl Nodes {
    fn start(flags: &[&str]) -> Nodes {
        let ports = [(); 3].map(|()| [(); 3].map(|()| free_address()));
        let places = ports.iter().map(|ports| {
            let flags = ["etcd", "consul", "memcached"].iter().zip(ports);
            let arguments = flags.map(|(name, port)| format!("--{name}-listen={port}")).collect();
            Place { arguments, ..Place::free() }
        });
        let mut cluster = Cluster::prepare_at(places.collect(), 3, &[PATIENT, flags].concat());
        let relays = cluster.relay_peers();
        (1..=3).for_each(|id| cluster.start_node(id));
        Nodes { cluster, relays, ports }
    }

    fn connect(&self, id: usize) -> Resp {
        Resp::connect(self.cluster.address(id))
    }

    /// Runs `request` while a node lags, and lets the node catch up once it has received that.
    fn while_lagging(&self, id: usize, request: impl FnOnce() -> String + Send) -> String {
        let received = || {
            let info = ask(&mut self.connect(id), "INFO stats");
            let (_, rest) = info.split_once("total_net_input_bytes:").unwrap();
            rest.lines().next().unwrap().parse::<u64>().unwrap()
        };
        let first = received();
        let mut last = received();
        let own_bytes = last - first;
        std::thread::scope(|scope| {
            let reply = scope.spawn(request);
            until("the node has received the request", || {
                let before = std::mem::replace(&mut last, received());
                (last > before + own_bytes).then_some(())
            });
            self.relays[id - 1].heal();
            reply.join().unwrap()
        })
    }
}

mod long {
    use super::*;

    #[test]
    fn the_leader_admits_a_write_after_a_deletion_that_only_a_follower_has_applied() {
        let limits = [&["--memory-max=8mb"][..], &["--database-limits=0=8mb"]];
        let writes = ["SET greeting hello", "EVAL return(redis.call('set','greeting',1)) 0"];
        for (flags, write) in limits.into_iter().zip(writes) {
            let nodes = Nodes::start(flags);
            let leader = nodes.cluster.leader();
            let [follower, other] = nodes.cluster.followers()[..] else { unreachable!() };
            let mut deleter = nodes.connect(follower);
            assert_eq!(ask(&mut deleter, "SETRANGE blob 20000000 x"), ":20000001");
            nodes.cluster.wait_until_applied(&[1, 2, 3]);
            assert!(ask(&mut deleter, write).contains("OOM"), "{flags:?}");
            let before = nodes.cluster.node(leader).status_number("last");
            nodes.relays[other - 1].cut();
            nodes.relays[follower - 1].cut();
            deleter.send(&["DEL", "blob"]);
            nodes.cluster.node(leader).wait_for_status("durable", |durable| durable > before);
            nodes.relays[leader - 1].cut();
            nodes.relays[follower - 1].heal();
            assert_eq!(deleter.next(), ":1 ");
            let mut client = nodes.connect(leader);
            assert_eq!(nodes.while_lagging(leader, || ask(&mut client, write)), "+OK", "{flags:?}");
        }
    }

    #[test]
    fn a_lagging_member_has_the_new_permissions_and_settings() {
        let nodes = Nodes::start(&[]);
        let follower = nodes.cluster.followers()[0];
        let [etcd, consul, memcached] = &nodes.ports[follower - 1];
        let mut admin = nodes.connect(nodes.cluster.leader());
        ask(&mut admin, "ACL SETUSER admin on nopass ~* &* +@all etcd~*");
        assert_eq!(ask(&mut admin, "AUTH admin none"), "+OK");
        let address = nodes.cluster.address(follower);
        let resp = |lines: &[&str]| Resp::connect(address).pipeline(lines).concat();
        let consul_head = format!("PUT /v1/kv/k HTTP/1.1\r\nHost: {consul}\r\n");
        let etcd_put = || try_send(etcd, "POST /v3/kv/put HTTP/1.1\r\n", r#"{"key":"aw=="}"#);
        let requests: [(&(dyn Fn() -> String + Sync), &str); 6] = [
            (&|| resp(&["SET k v", "GET k"]), "+OK $1 v "),
            (&|| resp(&["MULTI", "GET k", "EXEC"]), "+OK +QUEUED *1 $1 v "),
            (&|| Text::connect(address).ask("GET k"), "VALUE v"),
            (&|| etcd_put().unwrap().status.to_string(), "200"),
            (&|| try_send(consul, &consul_head, "v").unwrap().body, "true"),
            (
                &|| {
                    let mut raw = Raw::connect(memcached);
                    raw.send(b"set k 0 0 1\r\nv\r\n");
                    raw.finish();
                    String::from_utf8(raw.rest()).unwrap()
                },
                "STORED\r\n",
            ),
        ];
        for (request, expected) in requests {
            let revocation = "ACL SETUSER default reset on nopass +@all ~nothing etcd~nothing";
            assert_eq!(ask(&mut admin, revocation), "+OK");
            nodes.cluster.wait_until_applied(&[follower]);
            nodes.relays[follower - 1].cut();
            assert_eq!(ask(&mut admin, "ACL SETUSER default ~* etcd~*"), "+OK");
            assert_eq!(nodes.while_lagging(follower, request), expected);
        }
        assert_eq!(resp(&["ACL LOG"]), "*0 ");
        nodes.relays[follower - 1].cut();
        assert_eq!(ask(&mut admin, "CONFIG SET script-steps-max 7000000"), "+OK");
        let setting = nodes.while_lagging(follower, || resp(&["CONFIG GET script-steps-max"]));
        assert!(setting.ends_with(" 7000000 "), "{setting}");
    }
}
