//! The files of release 0.1.3, at cluster version 9, open with all their data.
//!
//! `fixtures/release9` never changes. Each directory is that of a killed process. Its snapshot has
//! the data whose names end in 1, and only its log has those that end in 2: every Redis type, the
//! results of a script, and on a node also users, functions and the data of the other protocols.
//! The `.jsonl` files are that release's sorted exports. `backup` and the archive are the node's.

use std::path::Path;

use crate::fixtures::{Fixtures, restore};
use crate::support::client::Raw;
use crate::support::http::{get, try_send};
use crate::support::machines::Machines;
use crate::support::ports::free_address;
use crate::support::process::{Run as _, succeeds};
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::until;

const FIXTURES: Fixtures = Fixtures("release9");

/// Starts a node, and checks the data of every protocol.
fn assert_serves(data: &Path, flags: &[&str], export: &str) -> Server {
    let [memcached, consul, etcd] = [(); 3].map(|()| free_address());
    let ports =
        ["--memcached-listen", &memcached, "--consul-listen", &consul, "--etcd-listen", &etcd];
    let server = Server::start_in(data, &[&ports, flags].concat());
    FIXTURES.assert_export(server.address(), &format!("{export}.jsonl"));
    for (n, etcd_key) in [(1, "a2V5MQ=="), (2, "a2V5Mg==")] {
        let mut client = Resp::connect(server.address());
        assert_eq!(ask(&mut client, &format!("FCALL answer{n} 0")), format!(":{n}"));
        assert_eq!(ask(&mut client, &format!("AUTH user{n} password{n}")), "+OK");
        assert!(ask(&mut client, "GET ttl1").starts_with("-NOPERM"));

        let (mut items, expected) = (Raw::connect(&memcached), "VA 5 f42\r\nvalue\r\n");
        items.send(format!("mg item{n} f v\r\n").as_bytes());
        assert_eq!(items.bytes(expected.len()), expected.as_bytes());

        for (path, part) in [
            (format!("kv/config/key{n}"), r#""Flags":7"#.to_owned()),
            (format!("kv/lock{n}"), r#""Session":""#.to_owned()),
            ("session/list".to_owned(), format!("session{n}")),
            (format!("catalog/service/web?tag=v{n}"), format!("192.0.2.{n}")),
        ] {
            let body = get(&consul, &format!("/v1/{path}")).body;
            assert!(body.contains(&part), "{path}: {body}");
        }

        let request = format!(r#"{{"key":"{etcd_key}"}}"#);
        let body = try_send(&etcd, "POST /v3/kv/range HTTP/1.1\r\n", &request).unwrap().body;
        assert!(body.contains(r#""value":"dmFsdWU=""#), "{body}");
    }
    server
}

/// The root raises its cluster version after it has announced itself, and before the others join.
#[test]
fn the_groups_of_a_restored_machine_join() {
    let mut machines = Machines::prepare(1, "--groups 3");
    let mut restore = kvorum();
    restore.arg("restore").arg(FIXTURES.path("machine-backup")).arg("--data").arg(machines.data(1));
    succeeds(restore.args(["--groups", "3"]));
    machines.launch(1, "");
    until("the groups have joined", || {
        machines.command("shard list").run().status.success().then_some(())
    });
    machines.settle();
    FIXTURES.assert_export(&machines.address(1, 1), "machine.jsonl");
}

#[test]
fn a_backup_is_restored() {
    let data = restore(&FIXTURES.path("backup"), &[]);
    assert_serves(data.path(), &[], "node");
}

#[test]
fn an_archive_is_restored_to_its_last_two_versions() {
    let archive = FIXTURES.unpack("archive.tar.gz");
    let data = restore(archive.path(), &["--to-version", "67"]);
    assert_serves(data.path(), &[], "node");
    let data = restore(archive.path(), &["--to-version", "68"]);
    assert_eq!(Server::start_in(data.path(), &[]).text().ask("GET archived"), "VALUE later");
}

mod slow {
    use super::*;

    #[test]
    fn a_node_opens_its_directory() {
        assert_serves(FIXTURES.unpack("node.tar.gz").path(), &[], "node");
    }

    #[test]
    fn a_tiered_node_opens_its_directory_with_and_without_tiering() {
        for flags in [&["--resident-max", "16mb"][..], &[]] {
            let data = FIXTURES.unpack("tiered.tar.gz");
            let server = assert_serves(data.path(), flags, "tiered");
            let mut client = Resp::connect(server.address());
            ask(&mut client, "SELECT 5");
            assert_eq!(ask(&mut client, "DBSIZE"), ":240");
            for (digit, number) in (1..=6).flat_map(|digit| (1..=40).map(move |it| (digit, it))) {
                let expected = format!("$100000 {}", digit.to_string().repeat(100_000));
                assert!(ask(&mut client, &format!("GET cold{digit}:{number}")) == expected);
            }
        }
    }

    #[test]
    fn a_machine_opens_the_directories_of_its_groups() {
        let mut machines = Machines::prepare(1, "--groups 3");
        FIXTURES.unpack_into("machine.tar.gz", &machines.data(1));
        machines.launch(1, "");
        machines.settle();
        FIXTURES.assert_export(&machines.address(1, 1), "machine.jsonl");
    }
}
