//! The procedures of the manual, on a sharded store with the setup of the Production page.

use std::fs;
use std::process::Command;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Place};
use crate::support::ports::free_address;
use crate::support::process::output_of;
use crate::support::production::Production;
use crate::support::server::Server;
use crate::support::until;

/// The ports of a node besides those for clients and peers.
const PORTS: [&str; 4] =
    ["--cluster-listen", "--sentinel-listen", "--etcd-listen", "--console-listen"];

/// A group of one node, and the addresses of its [`PORTS`].
fn prepare(production: &Production) -> (Cluster, [String; 4]) {
    let addresses = PORTS.map(|_| free_address());
    let ports =
        PORTS.iter().zip(&addresses).flat_map(|(flag, it)| [(*flag).to_owned(), it.clone()]);
    let arguments = ports.chain(production.node_flags()).collect();
    (Cluster::prepare_at(vec![Place { arguments, ..Place::free() }], 1, &[]), addresses)
}

/// Starts a store of two groups, with `app:a` in the root and `app:b` in group 2.
fn start(production: &Production) -> [(Cluster, [String; 4]); 2] {
    let mut groups = [(); 2].map(|()| prepare(production));
    groups.iter_mut().for_each(|(group, _)| group.start_node(1));
    let [root, second] = [0, 1].map(|at| groups[at].0.address(1));
    production.create_users(root);
    production.run("admin", root, &format!("shard add {second}"));
    let slot = kvorum_protocol::shards::hash_slot(b"app:b");
    production.run("admin", root, &format!("shard move {slot} --to 2 --yes --force"));
    for key in ["app:a", "app:b"] {
        production.run("app", root, &format!("set {key} hello"));
    }
    groups
}

mod slow {
    use super::*;

    #[test]
    fn all_kinds_of_clients_connect() {
        let production = Production::default();
        let [(root, [cluster, sentinel, etcd, console]), _second] = start(&production);
        assert_eq!(production.redis_cli("app", &cluster, "GET app:b"), "hello");
        let master =
            production.redis_cli("app", &sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        assert!(master.starts_with("127.0.0.1\n"), "{master}");

        let (authority, password) = (production.authority(), Production::password("admin"));
        production.run("admin", root.address(1), "user set admin etcd~*");
        let mut etcdctl = Command::new("etcdctl");
        etcdctl.args(["--dial-timeout=60s", "--command-timeout=60s", "--cacert", &authority]);
        etcdctl.args([format!("--endpoints=https://{etcd}"), format!("--user=admin:{password}")]);
        assert_eq!(output_of(etcdctl.args(["put", "key", "value"])), "OK");

        let post = |name: &str, token: &str, body: Value| -> Value {
            let mut curl = Command::new("curl");
            curl.args(["--fail", "--retry", "5", "--noproxy", "*", "--cacert", &authority]);
            curl.args([
                "-H",
                &format!("Authorization: Bearer {token}"),
                "--json",
                &body.to_string(),
            ]);
            serde_json::from_str(&output_of(curl.arg(format!("https://{console}/api/{name}"))))
                .unwrap()
        };
        let login = post("login", "", json!({ "user": "admin", "password": password }));
        let token = login["token"].as_str().unwrap();
        let key = |name: &str| json!({ "key": BASE64_STANDARD.encode(name) });
        assert_eq!(post("key", token, key("app:b"))["in_group"], 2);
        assert_eq!(post("etcd-key", token, key("key"))["version"], "1");
    }

    #[test]
    fn a_member_joins_and_leaves() {
        let (production, directory) = (Production::default(), tempfile::tempdir().unwrap());
        let [(root, _), (second, _)] = start(&production);
        let (servers, Place { client, peer, .. }) = (second.address(1), Place::free());
        let own = ["--id", "2", "--listen", &client, "--join", servers].map(str::to_owned);
        let flags = [own.into(), production.node_flags()].concat();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        std::thread::scope(|scope| {
            let node = scope.spawn(|| {
                Server::try_start_by(
                    production.command("app"),
                    &directory.path().join("data"),
                    &flags,
                )
            });
            production.run("admin", servers, &format!("member add 2={client}/{peer}"));
            let _node = node.join().unwrap().unwrap();
            assert_eq!(production.run("app", &client, "get app:b"), "hello");
            production.run("admin", servers, "member remove 2");
        });
        until("the root has rotated the secret once before", || {
            let rotated = production.run("admin", root.address(1), "shard rotate-secret --json");
            (rotated != r#"{"secret_version":1}"#).then_some(())
        });
        production.run("admin", root.address(1), "shard remove 2 --yes");
        assert_eq!(production.run("app", root.address(1), "get app:b"), "hello");
    }

    #[test]
    fn a_backup_is_restored_refilled_from_and_imported() {
        let (production, directory) = (Production::default(), tempfile::tempdir().unwrap());
        let [backup, pairs] = ["backup.kv", "pairs"].map(|it| directory.path().join(it));
        let [backup, pairs] = [backup.to_str().unwrap(), pairs.to_str().unwrap()];
        let original = start(&production);
        production.run("backup", original[1].0.address(1), &format!("backup {backup}"));
        drop(original);

        let mut groups = ["1", "2"].map(|number| {
            let (mut group, _) = prepare(&production);
            group.restore(production.command("admin"), backup.as_ref(), &["--group", number]);
            group
        });
        let root = groups[0].address(1).to_owned();
        production.run("admin", &root, &format!("shard add {}", groups[1].address(1)));
        assert_eq!(production.run("app", &root, "get app:b"), "hello");
        fs::write(
            pairs,
            "{\"key\":\"app:a\",\"value\":\"new\"}\n{\"key\":\"app:b\",\"value\":\"new\"}",
        )
        .unwrap();
        assert_eq!(production.run("admin", &root, &format!("import {pairs}")), "imported 2 pairs");

        groups[1].kill(1);
        production.run("admin", &root, &format!("shard abandon 2 --refill {backup} --yes"));
        let values = ["a", "b"].map(|key| production.run("app", &root, &format!("get app:{key}")));
        assert_eq!(values, ["new", "hello"]);
    }
}
