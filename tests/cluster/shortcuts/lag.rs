//! A request that follows a reply sees its effect, although its node has not applied it yet.

use tempfile::TempDir;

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
    /// Has the audit log of each node, named like its etcd port.
    audits: TempDir,
}

impl Nodes {
    fn start(flags: &[&str]) -> Nodes {
        Nodes::start_only_with(&[PATIENT, flags].concat())
    }

    fn start_only_with(flags: &[&str]) -> Nodes {
        let ports = [(); 3].map(|()| [(); 3].map(|()| free_address()));
        let audits = tempfile::tempdir().unwrap();
        let places = ports.iter().map(|ports| {
            let flags = ["etcd", "consul", "memcached"].iter().zip(ports);
            let listeners = flags.map(|(name, port)| format!("--{name}-listen={port}"));
            let audit = format!("--audit-log-file={}", audits.path().join(&ports[0]).display());
            Place { arguments: listeners.chain([audit]).collect(), ..Place::free() }
        });
        let mut cluster = Cluster::prepare_at(places.collect(), 3, flags);
        let relays = cluster.relay_peers();
        (1..=3).for_each(|id| cluster.start_node(id));
        Nodes { cluster, relays, ports, audits }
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

/// Begins an etcd call.
fn post(address: &str, path: &str, body: &str) -> Raw {
    let mut raw = Raw::connect(address);
    let head = format!("POST {path} HTTP/1.1\r\nContent-Length: {}", body.len());
    raw.send(format!("{head}\r\nConnection: close\r\n\r\n{body}").as_bytes());
    raw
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
    fn a_burst_gets_the_index_memory_of_documents_that_only_a_follower_has_deleted() {
        let nodes = Nodes::start(&["--memory-max=8mb"]);
        let leader = nodes.cluster.leader();
        let [follower, other] = nodes.cluster.followers()[..] else { unreachable!() };
        let (mut deleter, mut client) = (nodes.connect(follower), nodes.connect(leader));
        assert_eq!(ask(&mut client, "FT.CREATE i SCHEMA t TEXT NOSTEM"), "+OK");
        for key in 0..200 {
            let text = String::from_iter((0..200).map(|word| format!("{key}w{word},")));
            assert_eq!(ask(&mut client, &format!("HSET {key} t {text}")), ":1");
        }
        assert!(ask(&mut client, "FT.SEARCH i * LIMIT 0 0").contains(":200"));
        nodes.cluster.wait_until_applied(&[1, 2, 3]);
        let before = nodes.cluster.node(leader).status_number("last");
        nodes.relays[other - 1].cut();
        nodes.relays[follower - 1].cut();
        deleter.send(&["EVAL", "for key = 0, 199 do redis.call('DEL', key) end return 1", "0"]);
        nodes.cluster.node(leader).wait_for_status("durable", |durable| durable > before);
        nodes.relays[leader - 1].cut();
        nodes.relays[follower - 1].heal();
        assert_eq!(deleter.next(), ":1 ");
        let burst = || client.pipeline(&["SETRANGE a 5000000 x", "SETRANGE b 1 x"]).concat();
        assert_eq!(nodes.while_lagging(leader, burst), ":5000001 :2 ");
    }

    #[test]
    fn a_write_at_a_lagging_member_gets_the_space_that_its_pipeline_frees() {
        for flag in ["--memory-max=8mb", "--database-limits=0=8mb"] {
            let nodes = Nodes::start(&[flag]);
            let follower = nodes.cluster.followers()[0];
            let mut client = nodes.connect(follower);
            assert_eq!(ask(&mut client, "SET greeting hi"), "+OK");
            nodes.relays[follower - 1].cut();
            let mut filler = nodes.connect(nodes.cluster.leader());
            assert_eq!(ask(&mut filler, "SETRANGE blob 20000000 x"), ":20000001");
            assert!(ask(&mut filler, "SET greeting hello").contains("OOM"), "{flag}");
            let pipeline = || client.pipeline(&["DEL blob", "SET greeting hello"]).concat();
            assert_eq!(nodes.while_lagging(follower, pipeline), ":1 +OK ", "{flag}");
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

    #[test]
    fn the_etcd_streams_of_a_lagging_member_have_the_new_permissions() {
        let nodes = Nodes::start(&[]);
        let follower = nodes.cluster.followers()[0];
        let etcd = &nodes.ports[follower - 1][0];
        let mut admin = nodes.connect(nodes.cluster.leader());
        ask(&mut admin, "ACL SETUSER admin on nopass ~* &* +@all etcd~*");
        assert_eq!(ask(&mut admin, "AUTH admin none"), "+OK");
        let mut after_grant = |[before, grant]: [&str; 2], path: &str, requests: &[&str]| {
            assert_eq!(ask(&mut admin, &format!("ACL SETUSER default {before}")), "+OK");
            nodes.cluster.wait_until_applied(&[follower]);
            nodes.relays[follower - 1].cut();
            assert_eq!(ask(&mut admin, &format!("ACL SETUSER default {grant}")), "+OK");
            nodes.while_lagging(follower, || {
                let mut raw = post(etcd, path, &requests.concat());
                let lines = std::iter::from_fn(|| raw.line_bytes());
                let responses = lines.filter(|line| line.starts_with(b"{")).take(requests.len());
                Vec::from_iter(responses.map(|it| String::from_utf8(it).unwrap())).join("|")
            })
        };
        // The keys are `k`, `a` and `z`. Clients match the responses by their order.
        let requests = [
            r#"{"create_request":{"key":"aw==","watch_id":1}}"#,
            r#"{"create_request":{"key":"YQ==","watch_id":2}}"#,
            r#"{"create_request":{"key":"eg==","watch_id":3}}"#,
        ];
        let new_key = ["resetetcd etcd%R~a", "etcd~k"];
        let responses = after_grant(new_key, "/v3/watch", &requests);
        let expected = [r#""watch_id":"1""#, r#""watch_id":"2""#, "permission denied"];
        let each = Vec::from_iter(responses.split('|'));
        assert!(each.len() == 3, "{responses}");
        assert!(each.iter().zip(expected).all(|(it, part)| it.contains(part)), "{responses}");
        let renewal = after_grant(new_key, "/v3/lease/keepalive", &[r#"{"ID":7}"#]);
        assert!(renewal.contains(r#""ID":"7""#), "{renewal}");
        let denials = ask(&mut nodes.connect(follower), "ACL LOG");
        assert!(denials.starts_with("*1 ") && denials.contains("count :1 "), "{denials}");
        let reopening = ["etcdlogin", "etcdnologin"];
        let anonymous = after_grant(reopening, "/v3/watch", &requests[..1]);
        assert!(anonymous.contains(expected[0]), "{anonymous}");
        let anonymous = after_grant(reopening, "/v3/lease/keepalive", &[r#"{"ID":7}"#]);
        assert!(anonymous.contains(r#""ID":"7""#), "{anonymous}");
    }

    #[test]
    fn a_denied_etcd_call_is_logged_once_although_its_client_leaves_before_the_barrier() {
        let nodes = Nodes::start(&[]);
        let follower = nodes.cluster.followers()[0];
        let etcd = &nodes.ports[follower - 1][0];
        let mut client = nodes.connect(follower);
        assert_eq!(ask(&mut client, "ACL SETUSER default resetetcd etcd~a"), "+OK");
        let put = r#"{"key":"aw=="}"#;
        let audited = || {
            let audit = std::fs::read_to_string(nodes.audits.path().join(etcd)).unwrap();
            audit.matches("DENIED").count()
        };
        assert!(post(etcd, "/v3/kv/put", put).line().unwrap().starts_with("HTTP/1.1 403"));
        nodes.relays[follower - 1].cut();
        drop(post(etcd, "/v3/kv/put", put));
        drop(post(etcd, "/v3/watch", r#"{"create_request":{"key":"aw=="}}"#));
        until("the three denials are audited", || (audited() >= 3).then_some(()));
        nodes.relays[follower - 1].heal();
        assert_eq!(ask(&mut client, "SET after 1"), "+OK");
        let denials = ask(&mut client, "ACL LOG");
        assert!(denials.starts_with("*1 ") && denials.contains("count :3 "), "{denials}");
        assert_eq!(audited(), 3);
    }

    #[test]
    fn a_failed_barrier_makes_the_client_of_a_watch_retry() {
        let nodes =
            Nodes::start_only_with(&["--quorum-timeout-ms=2000", "--election-timeout-ms=3000"]);
        let leader = nodes.cluster.leader();
        let mut client = nodes.connect(leader);
        assert_eq!(ask(&mut client, "ACL SETUSER default resetetcd etcd~a"), "+OK");
        assert_eq!(ask(&mut client, "CLIENT PAUSE 600000 ALL"), "+OK");
        let request = r#"{"create_request":{"key":"aw=="}}"#;
        let mut watch = post(&nodes.ports[leader - 1][0], "/v3/watch", request);
        assert_eq!(watch.line().unwrap().trim_end(), "HTTP/1.1 503 Service Unavailable");
        let rest = String::from_utf8(watch.rest()).unwrap();
        assert!(rest.contains("request timed out"), "{rest}");
    }
}
