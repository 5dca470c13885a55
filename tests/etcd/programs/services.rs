//! Vault, Traefik and CoreDNS.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use kvorum_etcd::messages::Operation;
use serde_json::json;
use tempfile::TempDir;

use super::{curl, request};
use crate::harness::{Kvorum, Unary as _, put, txn};
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::{program, until, vault};

/// Writes keys in one revision.
fn store(kvorum: &Kvorum, pairs: &[(&str, &str)]) {
    let write = txn(pairs.iter().map(|(key, value)| Operation::Put(put(key, value))));
    until("the write succeeds", || write.try_send(&kvorum.client(kvorum.cluster.leader())).ok());
}

#[test]
fn a_standby_vault_takes_over_with_the_stored_secrets() {
    let Some(program) = program("vault", "vault") else { return };
    let mut kvorum = Kvorum::start(3);
    let storage = json!({ "etcd": { "address": kvorum.urls(), "ha_enabled": "true" } });
    vault::check_takeover(&program, &storage, || {
        kvorum.kill_leader();
    });
}

#[test]
fn traefik_follows_its_routes() {
    let Some(program) = program("traefik", "traefik") else { return };
    let (mut kvorum, address) = (Kvorum::start(3), free_address());
    let route = |kvorum: &Kvorum, path: &str| {
        let rule = ("traefik/http/routers/test/rule", &*format!("Path(`{path}`)"));
        store(kvorum, &[rule, ("traefik/http/routers/test/service", "ping@internal")]);
    };
    let wait_for = |path: &str| {
        until(path, || (request(curl().arg(format!("{address}{path}"))).0 == 200).then_some(()));
    };
    route(&kvorum, "/before");
    let _traefik = Process::start(Command::new(program).args([
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        "--ping.entrypoint=web",
        "--providers.providersthrottleduration=10ms",
        &format!("--providers.etcd.endpoints={}", kvorum.endpoints.join(",")),
        &format!("--entrypoints.web.address={address}"),
    ]));
    wait_for("/before");
    kvorum.kill_leader();
    route(&kvorum, "/after");
    wait_for("/after");
}

#[test]
fn coredns_answers_with_the_stored_addresses() {
    /// A query for the A record of `www.example.test`.
    const QUERY: &[u8] = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03www\x07example\x04test\0\0\x01\0\x01";

    let Some(program) = program("coredns", "coredns") else { return };
    let (mut kvorum, address, directory) =
        (Kvorum::start(3), free_address(), TempDir::new().unwrap());
    let ((host, port), urls) = (address.split_once(':').unwrap(), kvorum.urls().replace(',', " "));
    let zone = format!("example.test:{port} {{\nbind {host}\netcd {{\nendpoint {urls}\n}}\n}}\n");
    fs::write(directory.path().join("Corefile"), zone).unwrap();
    let _coredns = Process::start(Command::new(program).current_dir(&directory));

    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    let resolves_to = |kvorum: &Kvorum, last: u8| {
        let record = json!({ "host": format!("127.0.0.{last}") }).to_string();
        store(kvorum, &[("/skydns/test/example/www", &record)]);
        until("the name resolves", || {
            socket.send_to(QUERY, &address).unwrap();
            let mut answer = [0; 512];
            let length = socket.recv(&mut answer).ok()?;
            answer[..length].ends_with(&[127, 0, 0, last]).then_some(())
        });
    };
    resolves_to(&kvorum, 7);
    kvorum.kill_leader();
    resolves_to(&kvorum, 8);
}
