//! `kvorum import --from etcd://`, with a real etcd as the source.

mod snapshot;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use kvorum_etcd::Error as EtcdError;
use kvorum_etcd::messages::*;
use kvorum_migrate::etcd::{Client, Endpoints, ImportError, Options, Running, Summary};

use crate::etcdctl::etcdctl;
use crate::harness::{
    Etcd, Kvorum, Unary as _, delete, get, get_from, open_watch, output, put, txn, watch_from,
};
use crate::support::certificates::Certificates;
use crate::support::ports::free_address;
use crate::support::process::Run as _;
use crate::support::server::{self, Server};
use crate::support::until;

const TTL: i64 = 3600;

/// Stores keys for several pages, many of which share their revisions.
fn fill(client: &Client) {
    for (keys, value) in [(0..100, "first"), (50..150, "second")] {
        txn(keys.map(|key| Operation::Put(put(&format!("key/{key:03}"), value)))).send(client);
    }
    delete("key/007").send(client);
}

fn import(servers: &str, url: &str, flags: &[&str]) -> (i32, String) {
    run_import(servers, &[&["--from", url], flags].concat())
}

/// Runs the command, and returns its exit code and all that it has printed.
fn run_import(servers: &str, arguments: &[&str]) -> (i32, String) {
    let mut command = server::kvorum();
    command.args(["import", "--timeout-ms=60000", "--servers", servers]).args(arguments);
    let output = command.run();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn assert_exit((code, text): (i32, String), expected_code: i32, part: &str) {
    assert!(code == expected_code && text.contains(part), "exit code {code}: {text}");
}

fn revision(client: &Client) -> i64 {
    get("any").send(client).header.unwrap().revision
}

fn all_keys(client: &Client) -> Vec<KeyValue> {
    get_from("\0").send(client).kvs
}

/// Imports through the library, and calls `interfere` after the first page.
fn import_with(
    etcd: &Etcd,
    ports: &[String],
    interfere: impl FnOnce(),
) -> Result<Summary, ImportError> {
    let endpoints = |addresses| Endpoints::new(addresses, Options::default(), None, || ());
    let (source, target) = (endpoints(vec![etcd.endpoint.clone()]), endpoints(ports.to_vec()));
    let mut interfere = Some(interfere);
    let progress = |_, _| interfere.take().map_or((), |it| it());
    kvorum_migrate::etcd::import(&mut Running::open(source)?, target, false, progress, &mut |_| ())
}

#[test]
fn a_failed_import_leaves_a_target_that_refuses_clients_until_the_next_one() {
    let (etcd, mut kvorum) = (Etcd::start(), Kvorum::start(3));
    let (source, ports) = (etcd.client(), kvorum.endpoints.clone());
    fill(&source);
    LeaseGrantRequest { id: 7, ttl: TTL }.send(&source);
    let failure = import_with(&etcd, &ports, || {
        LeaseRevokeRequest { id: 7 }.send(&source);
        let revision = delete("key/000").send(&source).header.unwrap().revision;
        CompactionRequest { revision, physical: true }.send(&source);
    });
    assert!(failure.unwrap_err().to_string().starts_with("etcd compacted revision 4 during"));
    let target = kvorum.client(1);
    assert!(get("key/001").try_send(&target).unwrap_err().is(EtcdError::Importing));
    assert!(put("key/001", "").try_send(&target).unwrap_err().is(EtcdError::Importing));

    // The second import survives the loss of its node, and ignores writes after its revision.
    let expected = all_keys(&source);
    let summary = import_with(&etcd, &ports, || {
        put("key/149", "too late").send(&source);
        kvorum.cluster.kill(1);
    });
    assert!(matches!(summary, Ok(Summary { revision: 5, final_revision: 6, .. })), "{summary:?}");
    let target = kvorum.client(kvorum.cluster.leader());
    assert_eq!(all_keys(&target), expected);
    assert_eq!(LeaseLeasesRequest {}.send(&target).leases, []);
}

#[test]
fn mistakes_are_explained() {
    let (kvorum, without_port) = (Kvorum::start(1), Server::start(&[]));
    let (servers, own) = (kvorum.cluster.servers(), format!("etcd://{}", kvorum.endpoint(1)));
    assert_exit(import(without_port.address(), &own, &[]), 1, "start them with --etcd-listen");
    let named = ["--etcd-servers", kvorum.endpoint(1)];
    assert_exit(import(without_port.address(), &own, &named), 1, "are one cluster");
    assert_exit(import(&servers, &format!("etcd://{}", free_address()), &[]), 1, "refused");
    assert_exit(import(&servers, &own, &["--follow"]), 2, "does not apply");
    assert_eq!(revision(&kvorum.client(1)), 1);
}

mod slow {
    use super::*;

    #[test]
    fn keys_keep_their_revisions_and_leases_their_remaining_time() {
        let etcd = Etcd::start();
        let source = etcd.client();
        LeaseGrantRequest { id: 7, ttl: TTL }.send(&source);
        LeaseGrantRequest { id: 8, ttl: TTL }.send(&source);
        PutRequest { lease: 7, ..put("leased", "") }.send(&source);
        fill(&source);
        for key in ["\0", "large/1", "large/2"] {
            put(key, &"v".repeat(1_500_000)).send(&source);
        }
        let mut kvorum = Kvorum::start(3);
        let (servers, target) = (kvorum.cluster.servers(), kvorum.client(1));
        let url = format!("etcd://{},{}", free_address(), etcd.endpoint);

        let report = "153 keys (4501909 bytes) and 2 leases at revision 8\n";
        assert_exit(import(&servers, &url, &["--dry-run"]), 0, &format!("would import {report}"));
        assert_eq!(revision(&target), 1);

        let lease = LeaseTimeToLiveRequest { id: 7, keys: true };
        until("the lease has aged", || (lease.send(&source).ttl < TTL - 2).then_some(()));
        assert_exit(import(&servers, &url, &[]), 0, &format!("imported {report}"));
        assert_eq!(revision(&source), 8);
        let LeaseTimeToLiveResponse { ttl, granted_ttl, keys, .. } = lease.send(&target);
        assert!(
            (TTL / 2..TTL - 1).contains(&ttl) && granted_ttl == TTL && keys == ["leased"],
            "{ttl}"
        );
        assert_exit(import(&servers, &url, &[]), 1, "the target's etcd keyspace is not empty");

        (1..=3).for_each(|id| kvorum.cluster.kill(id));
        kvorum.start_all();
        let target = kvorum.client(2);
        assert!(all_keys(&target) == all_keys(&source));
        assert_eq!(LeaseKeepAliveRequest { id: 8 }.send(&target).ttl, TTL);

        // A client that had seen the source's last revision resumes its watch.
        let mut watch = open_watch(&target, [WatchAction::Create(watch_from("key/", 9))]);
        assert!(watch.receive().unwrap().unwrap().created);
        put("key/050", "third").send(&target);
        let kv = watch.receive().unwrap().unwrap().events.remove(0).kv.unwrap();
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (3, 10, 3));
    }

    #[test]
    fn keys_above_the_limits_of_the_target_are_listed() {
        let etcd = Etcd::start_with(|_| vec!["--max-request-bytes=80000000".into()]);
        let (source, kvorum) = (etcd.client(), Kvorum::start(1));
        let url = format!("etcd://{}", etcd.endpoint);
        let run = |flags: &[&str]| import(&kvorum.cluster.servers(), &url, flags);
        // The second value exceeds the client's usual limit for a response.
        for (key, len) in [("a", 3_000_000), ("b", 65 << 20), ("c", 1_800_000), ("d", 1)] {
            put(key, &"v".repeat(len)).send(&source);
        }
        let outcome = run(&["--dry-run"]);
        assert_exit(outcome.clone(), 1, "\"b\" cannot be imported: it needs a request of 68157");
        assert_exit(outcome, 1, "2 keys are too large to import; shorten or delete the keys above");

        delete("b").send(&source);
        for outcome in [run(&["--dry-run"]), run(&[])] {
            for part in [
                "\"a\" cannot be imported: it needs a request of 30000",
                "\"c\" cannot be written again: it needs a request of 1800007 bytes",
                "1 key is too large to import; start all nodes with --etcd-request-bytes-max 3MiB",
            ] {
                assert_exit(outcome.clone(), 1, part);
            }
        }

        delete("a").send(&source);
        let warning = "limit of 1572864 bytes; start all nodes with --etcd-request-bytes-max 2MiB";
        assert_exit(run(&["--dry-run"]), 0, warning);
        assert_exit(run(&[]), 0, warning);
        assert!(all_keys(&kvorum.client(1)) == all_keys(&source));
    }

    #[test]
    fn both_sides_can_require_tls_and_passwords() {
        let (certificates, secure) = (Certificates::new(), free_address());
        let file = |name| certificates.word(name);
        let etcd = Etcd::start_with(|endpoint| {
            vec![
                format!("--listen-client-urls=http://{endpoint},https://{secure}"),
                format!("--cert-file={}", file("node.crt")),
                format!("--key-file={}", file("node.key")),
                format!("--trusted-ca-file={}", file("ca.crt")),
                "--client-cert-auth".into(),
            ]
        });
        for words in ["put key value", "user add root:p@ss", "auth enable"] {
            output(&mut etcdctl(&etcd.endpoint, words));
        }
        let password = format!("--password-file={}", file("password"));
        fs::write(file("password"), "secret").unwrap();
        fs::set_permissions(file("password"), Permissions::from_mode(0o600)).unwrap();
        let (port, tls) = (format!("--etcd-listen={}", free_address()), certificates.flags("node"));
        let flags = [&port, &password].into_iter().chain(&tls[..4]).map(String::as_str);
        let kvorum = Server::start(&flags.collect::<Vec<_>>());

        let flags = [
            &*password,
            &format!("--tls-ca-cert-file={}", file("ca.crt")),
            &format!("--remote-ca-cert-file={}", file("ca.crt")),
            &format!("--remote-cert-file={}", file("ada.crt")),
            &format!("--remote-key-file={}", file("ada.key")),
        ];
        let run = |url: String, flags| import(kvorum.address(), &url, flags);
        let plain = &etcd.endpoint;
        assert_exit(
            run(format!("etcd://{plain}"), &flags[..2]),
            1,
            "user name is empty; put a user",
        );
        assert_exit(run(format!("etcd://{secure}"), &flags[..2]), 1, "use etcds://");
        assert_exit(
            run(format!("etcds://root:p%40ss@{secure}"), &flags[..3]),
            1,
            "cannot read etcd",
        );
        assert_exit(
            run(format!("etcds://root:wrong@{secure}"), &flags),
            1,
            "authentication failed",
        );
        assert_exit(run(format!("etcds://root:p%40ss@{secure}"), &flags), 0, "imported 1 key ");
    }
}
