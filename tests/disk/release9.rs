//! The files of release 0.1.3, at cluster version 9, open with all their data.
//!
//! `fixtures/release9` never changes. Each directory is that of a killed process. Its snapshot has
//! the data whose names end in 1, and only its log has those that end in 2: every Redis type, the
//! results of a script, and on a node also users, functions and the data of the other protocols.
//! The `.jsonl` files are that release's sorted exports. `backup` and the archive are the node's.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::support::client::Raw;
use crate::support::http::{get, try_send};
use crate::support::machines::Machines;
use crate::support::ports::free_address;
use crate::support::process::{Run as _, output_of, succeeds};
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::{tool, until};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/release9").join(name)
}

fn unpack_into(name: &str, directory: &Path) {
    let packed = fixture(&format!("{name}.tar.gz"));
    let [packed, directory] = [&*packed, directory].map(|path| path.to_str().unwrap());
    std::fs::create_dir_all(directory).unwrap();
    tool("tar", &["-xzf", packed, "-C", directory, "--strip-components=1", "--no-same-owner"]);
}

fn unpack(name: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    unpack_into(name, directory.path());
    directory
}

/// Compares an export with a stored one. The stored one omits the large values in database 5.
#[track_caller]
fn assert_export(address: &str, name: &str) {
    let export = output_of(kvorum().args(["export", "-u", address, "-"]));
    let mut lines: Vec<&str> =
        export.lines().filter(|it| !it.contains(r#""database":5"#)).collect();
    lines.sort_unstable();
    let expected = std::fs::read_to_string(fixture(&format!("{name}.jsonl"))).unwrap();
    lines.iter().zip(expected.lines()).for_each(|(found, line)| assert_eq!(*found, line));
    assert_eq!(lines.len(), expected.lines().count());
}

/// Starts a node, and checks the data of every protocol.
fn assert_serves(data: &Path, flags: &[&str], export: &str) -> Server {
    let [memcached, consul, etcd] = [(); 3].map(|()| free_address());
    let ports =
        ["--memcached-listen", &memcached, "--consul-listen", &consul, "--etcd-listen", &etcd];
    let server = Server::start_in(data, &[&ports, flags].concat());
    assert_export(server.address(), export);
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

fn restore(source: &Path, flags: &[&str]) -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    succeeds(kvorum().arg("restore").arg(source).arg("--data").arg(&data).args(flags));
    (directory, data)
}

/// The root raises its cluster version after it has announced itself, and before the others join.
#[test]
fn the_groups_of_a_restored_machine_join() {
    let mut machines = Machines::prepare(1, "--groups 3");
    let mut restore = kvorum();
    restore.arg("restore").arg(fixture("machine-backup")).arg("--data").arg(machines.data(1));
    succeeds(restore.args(["--groups", "3"]));
    machines.launch(1, "");
    until("the groups have joined", || {
        machines.command("shard list").run().status.success().then_some(())
    });
    machines.settle();
    assert_export(&machines.address(1, 1), "machine");
}

#[test]
fn a_backup_is_restored() {
    let (_directory, data) = restore(&fixture("backup"), &[]);
    assert_serves(&data, &[], "node");
}

#[test]
fn an_archive_is_restored_to_its_last_two_versions() {
    let archive = unpack("archive");
    let (_directory, data) = restore(archive.path(), &["--to-version", "67"]);
    assert_serves(&data, &[], "node");
    let (_directory, data) = restore(archive.path(), &["--to-version", "68"]);
    assert_eq!(Server::start_in(&data, &[]).text().ask("GET archived"), "VALUE later");
}

mod slow {
    use super::*;

    #[test]
    fn a_node_opens_its_directory() {
        assert_serves(unpack("node").path(), &[], "node");
    }

    #[test]
    fn a_tiered_node_opens_its_directory_with_and_without_tiering() {
        for flags in [&["--resident-max", "16mb"][..], &[]] {
            let data = unpack("tiered");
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
        unpack_into("machine", &machines.data(1));
        machines.launch(1, "");
        machines.settle();
        assert_export(&machines.address(1, 1), "machine");
    }
}
