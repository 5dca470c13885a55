//! `SLOWLOG` gets the requests of every protocol, also those that a follower executes later.

use kvorum::client::{Client, Options};

use crate::harness::Api;
use crate::support::client::Raw;
use crate::support::cluster::{Cluster, Place};
use crate::support::http::try_send;
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::until;

#[test]
fn each_request_gets_one_entry_on_the_node_that_received_it() {
    let mut places: Vec<Place> = (0..2).map(|_| Place::free()).collect();
    let ports = [(); 2].map(|()| [(); 3].map(|()| free_address()));
    for (place, ports) in places.iter_mut().zip(&ports) {
        let flags = ["etcd", "consul", "memcached"].iter().zip(ports);
        place.arguments = flags.map(|(name, port)| format!("--{name}-listen={port}")).collect();
    }
    let mut cluster = Cluster::prepare_at(places, 2, &[]);
    (1..=2).for_each(|id| cluster.start_node(id));
    let leader = cluster.leader();
    for (id, [etcd, consul, memcached]) in (1..).zip(&ports) {
        let mut admin = Resp::connect(cluster.address(id));
        assert_eq!(ask(&mut admin, "CONFIG SET slowlog-log-slower-than 0"), "+OK");
        let mut expect = |logged: &str, has_address: bool, send: &mut dyn FnMut()| {
            ask(&mut admin, "SLOWLOG RESET");
            send();
            let log = ask(&mut admin, "SLOWLOG GET -1");
            let entries: Vec<&str> = log.split(logged).skip(1).collect();
            assert_eq!(entries.len(), 1, "node {id}, {logged}: {log}");
            let rest = entries[0].split(" *6 ").next().unwrap();
            assert_eq!(rest.contains("127.0.0.1:"), has_address, "node {id}, {logged}: {log}");
            assert!(!log.contains("secret") && !log.contains("c2VjcmV0"), "{log}");
        };
        let mut resp = Resp::connect(cluster.address(id));
        expect("KEYS $1 *", true, &mut || _ = ask(&mut resp, "KEYS *"));
        expect("GET $4 text", true, &mut || _ = cluster.text(id).ask("GET text"));
        expect("MCGET $4 item", true, &mut || {
            let mut client = Raw::connect(memcached);
            client.send(b"get item\r\n");
            assert_eq!(client.bytes(5), b"END\r\n");
        });
        expect("MCSET $5 other", true, &mut || {
            let mut client = Raw::connect(memcached);
            client.send(b"set other 0 0 1\r\nv\r\n");
            assert_eq!(client.bytes(8), b"STORED\r\n");
        });
        let mut waiter = Resp::connect(cluster.address(id));
        expect("XREAD $5 BLOCK", true, &mut || {
            let stream = format!("stream{id}");
            waiter.send(&["XREAD", "BLOCK", "0", "STREAMS", &stream, "0"]);
            until("it blocks", || ask(&mut resp, "INFO clients").find("blocked_clients:1"));
            assert!(!ask(&mut resp, "SLOWLOG GET -1").contains("XREAD"), "it has not run yet");
            ask(&mut resp, &format!("XADD {stream} * field value"));
            assert!(waiter.next().contains("value"));
        });
        let post = |path: &str, body: &str| {
            let head = format!("POST /v3/kv/{path} HTTP/1.1\r\n");
            assert_eq!(try_send(etcd, &head, body).unwrap().status, 200);
        };
        let key = r#"{"key":"c2VjcmV0"}"#;
        expect("etcd.put", false, &mut || post("put", key));
        expect("etcd $5 Range", true, &mut || post("range", key));
        let reads = format!(r#"{{"success":[{{"request_range":{key}}}]}}"#);
        expect("etcd $3 Txn", true, &mut || post("txn", &reads));
        expect("CONSUL $3 TXN", false, &mut || _ = Api::at(consul).call("PUT", "kv/secret", "v"));
        expect("consul $3 kv/", true, &mut || _ = Api::at(consul).call("GET", "kv/secret", ""));
        if id == leader {
            expect("SET $4 text", true, &mut || _ = cluster.text(id).ask("SET text v"));
            let client = Client::connect([cluster.address(id)], Options::default()).unwrap();
            expect("GET $6 binary", true, &mut || _ = client.get("binary").unwrap());
            expect("SET $6 binary", true, &mut || _ = client.set("binary", "v").unwrap());
        }
    }
}
