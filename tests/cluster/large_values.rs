//! Large values: they pass on every path, and larger ones get an error that names the setting.

use kvorum::client::{Connection, Reply};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::limits::VALUE_BYTES_MAX;
use kvorum_protocol::{Read, Request};

use crate::support::cluster::Cluster;
use crate::support::deadline;
use crate::support::process::succeeds;
use crate::support::resp::{Resp, ask, bulk, encode_text, numbered};
use crate::support::server::{Server, kvorum};
use crate::support::store::Store;
use crate::support::until;

/// Enough reads to enable zero-copy for a value.
const READS: usize = 20;

/// A write and a read of the largest element of each type, where `#` stands for the element.
const LARGEST: [(&str, &str); 6] = [
    ("SET {k}string #", "GET {k}string"),
    ("HSET {k}hash f #", "HGET {k}hash f"),
    ("RPUSH {k}list a # b", "LINDEX {k}list 1"),
    ("SADD {k}set #", "SRANDMEMBER {k}set"),
    ("ZADD {k}sorted 1 #", "ZRANGE {k}sorted 0 0"),
    ("XADD {k}stream 1 f #", "XRANGE {k}stream - +"),
];

fn write_largest(address: &str, value: &str) {
    let mut client = Resp::connect(address);
    for (write, _) in LARGEST {
        let reply = ask(&mut client, &write.replace('#', value));
        assert!(!reply.starts_with('-'), "{write}: {reply}");
    }
}

fn assert_has_largest(address: &str, value: &str) {
    let mut client = Resp::connect(address);
    for (_, read) in LARGEST {
        let reply = ask(&mut client, read);
        assert!(reply.ends_with(value), "{read}: {reply:.200}");
    }
}

#[test]
fn a_larger_value_is_refused_by_the_name_of_the_setting_and_the_connection_stays_open() {
    let server = Server::start(&["--value-bytes-max", "1mb"]);
    let (mut client, value) = (Resp::connect(server.address()), "x".repeat(3 << 20));
    let (set, push) = (format!("SET k {value}"), format!("RPUSH k {value} a"));
    let replies = client.pipeline(&[&set, "MULTI", &push, "SET k 1", "EXEC", "EXISTS k"]);
    for at in [0, 2] {
        assert!(replies[at].contains("1048576 bytes (--value-bytes-max)"), "{replies:?}");
    }
    assert!(replies[4].starts_with("-EXECABORT") && replies[5] == ":0 ", "{replies:?}");

    let mut text = server.text();
    assert!(text.ask(&set).ends_with("1048576 bytes (--value-bytes-max)"));
    assert_eq!(text.ask("SET k 1"), "OK");

    let limited = Server::start(&["--memory-per-address-max", "2mb"]);
    let mut text = limited.text();
    assert!(text.ask(&set).contains("--memory-per-address-max"));
    assert_eq!(text.ask("SET k 1"), "OK");
}

mod slow {
    use super::*;

    #[test]
    fn every_member_returns_large_values_intact_and_in_order() {
        let cluster = Cluster::start(3);
        let mut writer = Resp::connect(cluster.address(cluster.leader()));
        assert_eq!(writer.ask(&["SET", "small", "v"]), ["+OK "]);
        for bytes in [3_000, 10_000, 70_000, 3_000_000] {
            let value = numbered('a', bytes);
            assert_eq!(writer.ask(&["SET", "k", &value]), ["+OK "]);
            let asked = [
                encode_text(&["GET", "k"]),
                encode_text(&["GET", "small"]),
                encode_text(&["PING"]),
            ]
            .concat();
            let answered = [&bulk(&value), &bulk("v"), "+PONG\r\n"].concat();
            for id in cluster.running() {
                // More than a socket takes at once.
                let mut reader = cluster.node(id).raw();
                reader.send(asked.repeat(READS).as_bytes());
                for _ in 0..READS {
                    assert!(reader.bytes(answered.len()) == answered.as_bytes(), "{bytes} at {id}");
                }
                let mut binary = Connection::open(cluster.address(id), deadline()).unwrap();
                let get = Request::Read(Read::Get(b"k"));
                let reply = binary.call(RequestHead::default(), &get, deadline()).unwrap();
                let is_whole =
                    matches!(reply, Reply::Value { value: got, .. } if got == value.as_bytes());
                assert!(is_whole, "{bytes} at {id}");
            }
        }
    }

    #[test]
    fn the_largest_elements_are_forwarded_and_survive_snapshots_and_backups() {
        let (mut cluster, value) = (Cluster::start(3), "x".repeat(VALUE_BYTES_MAX));
        let [through, absent] = cluster.followers()[..] else { panic!("two followers") };
        cluster.kill(absent);
        write_largest(cluster.address(through), &value);
        let directory = tempfile::tempdir().unwrap();
        let backup = directory.path().join("backup");
        succeeds(kvorum().args(["backup", "--servers", cluster.address(through)]).arg(&backup));
        cluster.start_node(absent);
        cluster.wait_until_applied(&[through, absent]);
        assert_has_largest(cluster.address(absent), &value);
        drop(cluster);

        let data = directory.path().join("data");
        succeeds(kvorum().arg("restore").arg(&backup).arg("--data").arg(&data));
        assert_has_largest(Server::start_in(&data, &[]).address(), &value);
    }

    #[test]
    fn the_largest_elements_stay_readable_as_cold_values() {
        let (mut server, value) =
            (Server::start(&["--resident-max", "16mb"]), "x".repeat(VALUE_BYTES_MAX));
        // A write waits until the last value has returned to the disk.
        let write = |server: &Server, command: &str| {
            let mut client = Resp::connect(server.address());
            until("a write succeeds", || {
                (!ask(&mut client, command).starts_with('-')).then_some(())
            });
        };
        write(&server, &format!("SET string {value}"));
        write(&server, &format!("RPUSH list {value}"));
        write(&server, "SAVE");
        server.kill();
        server.start_again();
        for read in ["GET string", "LINDEX list 0"] {
            assert!(ask(&mut Resp::connect(server.address()), read).ends_with(&value), "{read}");
            until("the value returns to the disk", || {
                let info = ask(&mut Resp::connect(server.address()), "INFO tiering");
                let resident = info.split_once("resident_bytes:").expect(&info).1;
                let bytes: u64 = resident.split_whitespace().next()?.parse().ok()?;
                (bytes < 32 << 20).then_some(())
            });
            write(&server, "SET small 1");
        }
    }

    #[test]
    fn the_largest_elements_move_to_another_group_and_through_an_exported_file() {
        let (store, value) = (Store::start(&[1, 1]), "x".repeat(VALUE_BYTES_MAX));
        write_largest(store.root().address(1), &value);
        store.move_key("k", 2);
        let owner = store.group(2).address(1);
        assert_has_largest(owner, &value);

        let (directory, copy) = (tempfile::tempdir().unwrap(), Server::start(&[]));
        let file = directory.path().join("dump.rdb");
        succeeds(kvorum().args(["export", "--format", "rdb", "--servers", owner]).arg(&file));
        succeeds(kvorum().args(["import", "--servers", copy.address()]).arg(&file));
        assert_has_largest(copy.address(), &value);
    }
}
