//! The database of Consul's keys: reserved in a new store, and shared in an older one.

use crate::harness::{Api, cluster, node};
use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::process::succeeds;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::until;
use crate::tools::{redis, run};

fn value(api: &Api, key: &str) -> String {
    api.get(&format!("kv/{key}?raw")).body
}

#[test]
fn flushes_of_one_protocol_spare_the_keys_of_the_other() {
    let (cluster, [one, two, three]) = cluster(&[]);
    let mut redis = Resp::connect(cluster.address(2));
    assert_eq!(one.put("kv/vault", "sealed"), true);
    for line in ["FLUSHDB", "FLUSHALL", "EVAL return(redis.call('FLUSHALL')) 0", "SET session 7"] {
        assert_eq!(ask(&mut redis, line), "+OK", "{line}");
    }
    let in_script = "EVAL redis.call('SELECT',14)redis.call('DEL','vault') 0";
    let copy = "COPY session vault DB 14 REPLACE";
    for line in ["SELECT 14", "SWAPDB 0 14", "MOVE session 14", copy, in_script] {
        assert!(ask(&mut redis, line).contains("reserved for Consul"), "{line}");
    }
    assert_eq!([&one, &two, &three].map(|api| value(api, "vault")), ["sealed"; 3]);
    assert_eq!(three.call("DELETE", "kv/?recurse", "").status, 200);
    assert_eq!((ask(&mut redis, "GET session"), two.get("kv/vault").status), ("$1 7".into(), 404));
}

#[test]
fn eviction_spares_them() {
    let (server, api) = node(&["--memory-max=4mb", "--evict=lru", "--fsync=never"]);
    assert_eq!(api.put("kv/vault", "s".repeat(10_000)), true);
    let lines = Vec::from_iter((0..400).map(|key| format!("SETRANGE {key} 100000 x")));
    let mut redis = Resp::connect(server.address());
    redis.pipeline(&Vec::from_iter(lines.iter().map(String::as_str)));
    assert_eq!((ask(&mut redis, "EXISTS 0"), value(&api, "vault").len()), (":0".into(), 10_000));
}

#[test]
fn a_later_port_takes_an_unused_database() {
    let (mut cluster, api) = (Cluster::start(1), Api::at(&free_address()));
    Resp::connect(cluster.address(1)).pipeline(&["SET k v", "SELECT 14", "SET k v"]);
    cluster.terminate(1);
    cluster.start_node_with(1, &["--consul-listen", &api.address, "--database-limits=13=lru"]);
    assert_eq!(api.get("kv/k").status, 404);
    assert!(ask(&mut Resp::connect(cluster.address(1)), "INFO").contains("consul_database:12"));
}

#[test]
fn an_older_store_keeps_database_0_through_an_upgrade_and_a_restore() {
    let (mut cluster, apis) =
        (Cluster::prepare(3, 0, &[]), [(); 3].map(|()| Api::at(&free_address())));
    let listen = |id: usize| format!("--consul-listen={}", apis[id - 1].address);
    (1..=3).for_each(|id| cluster.start_node_with(id, &[&listen(id), "--hold-cluster-version=11"]));
    assert_eq!(apis[0].put("kv/vault", "sealed"), true);
    let directory = tempfile::tempdir().unwrap();
    let backups = ["11", "12"].map(|name| directory.path().join(name));
    succeeds(kvorum().args(["backup", "--servers", &cluster.servers()]).arg(&backups[0]));
    for id in 1..=3 {
        cluster.terminate(id);
        cluster.start_node_with(id, &[&listen(id)]);
        cluster.leader();
        assert_eq!(value(&apis[id - 1], "vault"), "sealed");
    }
    let mut redis = Resp::connect(cluster.address(1));
    until("version 12 is in effect", || (ask(&mut redis, "CLIENT UNPAUSE") == "+OK").then_some(()));
    assert_eq!(ask(&mut redis, "GET vault"), "$6 sealed");
    succeeds(kvorum().args(["backup", "--servers", &cluster.servers()]).arg(&backups[1]));
    for backup in &backups {
        let (mut restored, api) = (Cluster::prepare(1, 0, &[]), Api::at(&free_address()));
        restored.restore(kvorum(), backup, &[]);
        restored.terminate(1);
        restored.start_node_with(1, &["--consul-listen", &api.address]);
        assert_eq!(value(&api, "vault"), "sealed");
    }
}

#[test]
fn a_pause_holds_the_writes_of_consul_clients() {
    let (server, api) = node(&["--quorum-timeout-ms=500"]);
    let mut redis = Resp::connect(server.address());
    assert_eq!(ask(&mut redis, "CLIENT PAUSE 3600000 WRITE"), "+OK");
    assert!(api.call("PUT", "kv/k", "v").body.contains("client_pause"));
    assert_eq!(api.get("kv/k").status, 404);
}

#[test]
fn the_flushes_of_an_import_spare_them() {
    let (server, api) = node(&[]);
    assert_eq!(api.put("kv/vault", "sealed"), true);
    // The console may select the database, as may the binary protocol of an import.
    redis(&server, "CLIENT SETNAME console|SELECT 14|IMPORT FLUSHSLOTS 0 16383");
    redis(&server, "CLIENT SETNAME console|SELECT 14|IMPORT PRUNE 1000000 0 16383");
    assert_eq!(value(&api, "vault"), "sealed");
}

#[test]
fn only_an_export_of_kvorum_can_fill_the_reserved_database() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path().display();
    let (source, api) = node(&[]);
    assert_eq!(api.put("kv/vault", "sealed"), true);
    run(&source, &format!("export {at}/lines"), 0, &[]);
    run(&source, &format!("export --format rdb {at}/dump.rdb"), 0, &[]);
    let aof = "*2\r\n$6\r\nSELECT\r\n$2\r\n14\r\n*3\r\n$3\r\nSET\r\n$5\r\nvault\r\n$1\r\nv\r\n";
    std::fs::write(directory.path().join("log.aof"), aof).unwrap();

    let (target, api) = node(&[]);
    assert_eq!(api.get("kv/vault").status, 404);
    for file in ["dump.rdb", "log.aof"] {
        run(&target, &format!("import {at}/{file}"), 1, &["reserves database 14"]);
        run(&target, &format!("import --skip-unsupported {at}/{file}"), 0, &[]);
    }
    assert_eq!(api.get("kv/vault").status, 404);
    run(&target, &format!("import {at}/lines"), 0, &[]);
    assert_eq!(value(&api, "vault"), "sealed");

    let empty = Cluster::start(1);
    run(&target, &format!("verify --against redis://{}", empty.address(1)), 0, &[]);
}

#[test]
fn the_database_of_the_flag_stays_shared_without_the_flag() {
    let (mut cluster, api) = (Cluster::start(1), Api::at(&free_address()));
    Resp::connect(cluster.address(1)).pipeline(&["SELECT 14", "SET vault sealed"]);
    for flags in [&["--consul-database=14"][..], &[]] {
        cluster.terminate(1);
        cluster.start_node_with(1, &[&["--consul-listen", &api.address], flags].concat());
        assert_eq!(value(&api, "vault"), "sealed");
        assert_eq!(ask(&mut Resp::connect(cluster.address(1)), "SELECT 14"), "+OK");
    }
}

/// Copies a store that has Consul's key `vault` and Redis's key `k`. Returns the command lines that
/// load the copies.
fn copies(directory: &tempfile::TempDir, flags: &[&str]) -> [String; 3] {
    let ((source, api), at) = (node(flags), directory.path().display());
    assert_eq!(api.put("kv/vault", "sealed"), true);
    redis(&source, "SET k v");
    run(&source, &format!("export {at}/lines"), 0, &[]);
    run(&source, &format!("backup {at}/backup"), 0, &[]);
    run(&source, &format!("export --from {at}/backup {at}/converted"), 0, &[]);
    [format!("import {at}/lines"), format!("import {at}/converted"), format!("recover {at}/backup")]
}

#[test]
fn an_import_before_the_port_opens_keeps_the_exported_database() {
    for (flags, select, reply) in
        [(&[][..], "SELECT 14", "reserved"), (&["--consul-database=3"], "SELECT 3", "+OK")]
    {
        let directory = tempfile::tempdir().unwrap();
        for line in copies(&directory, flags) {
            let (mut cluster, api) = (Cluster::start(1), Api::at(&free_address()));
            for _ in 0..2 {
                succeeds(kvorum().args(line.split(' ')).args(["--servers", &cluster.servers()]));
            }
            cluster.terminate(1);
            cluster.start_node_with(1, &["--consul-listen", &api.address]);
            assert_eq!(value(&api, "vault"), "sealed");
            assert!(ask(&mut Resp::connect(cluster.address(1)), select).contains(reply));
        }
    }
}

#[test]
fn an_import_fails_if_the_target_cannot_serve_the_exported_database() {
    let directory = tempfile::tempdir().unwrap();
    let [import, _, recover] = copies(&directory, &[]);
    let remedy = "--consul-database 14";
    let (other, api) = node(&["--consul-database=3"]);
    assert_eq!(api.get("kv/vault").status, 404);
    for line in [&format!("{import} --dry-run"), &import, &recover] {
        run(&other, line, 1, &["serves database 3", remedy]);
    }
    run(&other, &format!("{recover} --skip-unsupported"), 1, &["--database selects"]);
    run(&other, &format!("{recover} --database 0 --overwrite"), 0, &["recovered 1 key"]);
    for (flag, setup, cause) in [
        ("--fsync=never", "CONFIG RECORD consul-database 13", "another database"),
        ("--fsync=never", "SELECT 14|SET own 1", "other keys"),
        ("--fsync=never", "ACL SETUSER default -config", "config"),
        ("--hold-cluster-version=11", "PING", "cannot serve"),
    ] {
        let target = Server::start(&[flag]);
        redis(&target, setup);
        run(&target, &import, 1, &[cause, remedy]);
        run(&target, &format!("{import} --skip-unsupported"), 0, &[cause, "imported 1 pair"]);
    }
}

#[test]
fn a_copy_that_does_not_name_the_database_says_how_to_serve_the_keys() {
    let directory = tempfile::tempdir().unwrap();
    for line in copies(&directory, &["--consul-database=0"]) {
        let (target, api) = node(&[]);
        assert_eq!(api.get("kv/vault").status, 404);
        run(&target, &line, 0, &["start its nodes with --consul-database 0"]);
    }
    let (source, api) = node(&[]);
    assert_eq!(api.put("kv/vault", "sealed"), true);
    let line = format!("export --keys-only {}/keys", directory.path().display());
    run(&source, &line, 0, &["--consul-database 14"]);
}

#[test]
fn a_shared_database_is_not_copied_into_a_reserved_one() {
    let directory = tempfile::tempdir().unwrap();
    let (target, api) = node(&[]);
    assert_eq!(api.get("kv/vault").status, 404);
    for line in copies(&directory, &["--consul-database=14"]) {
        run(&target, &line, 1, &["reserves database 14"]);
    }
}

#[test]
fn the_redis_keys_of_an_export_stay_out_of_the_reserved_database() {
    let (source, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let at = directory.path().display();
    redis(&source, "SELECT 14|SET vault v");
    for line in ["export {}/lines", "export --keys-only {}/keys", "export --format rdb {}/rdb"] {
        run(&source, &line.replace("{}", &at.to_string()), 0, &[]);
    }
    run(&source, &format!("backup {at}/backup"), 0, &[]);
    let (target, api) = node(&[]);
    assert_eq!(api.get("kv/vault").status, 404);
    run(&target, &format!("recover {at}/backup"), 1, &["reserves database 14"]);
    assert_eq!(api.put("kv/vault", "sealed"), true);
    run(&target, &format!("import {at}/lines"), 1, &["reserves database 14"]);
    run(&target, &format!("import --skip-unsupported {at}/lines"), 0, &["imported 0 pairs"]);

    let aof = "*2\r\n$6\r\nSELECT\r\n$2\r\n14\r\n*2\r\n$3\r\nDEL\r\n$5\r\nvault\r\n";
    std::fs::write(directory.path().join("aof"), aof).unwrap();
    redis(&target, "ACL SETUSER default -info");
    let running = format!("--scan --from redis://{}", source.address());
    for input in [format!("{at}/lines"), format!("{at}/rdb"), format!("{at}/aof"), running] {
        run(&target, &format!("import --skip-unsupported {input}"), 1, &["grant +info"]);
    }
    assert_eq!(value(&api, "vault"), "sealed");

    // A file that does not name Consul's database may be meant for it.
    run(&target, &format!("import {at}/keys"), 0, &[]);
    assert_eq!(value(&api, "vault"), "v");
    redis(&source, "FLUSHALL|SET k v");
    run(&source, &format!("export --format rdb {at}/database0"), 0, &[]);
    run(&target, &format!("import {at}/database0"), 0, &[]);
}
