//! Sidekiq, a Memcached cache, Vault and etcdctl on one store, each with a user of its own.

use std::process::Command;

use serde_json::json;

use crate::harness::Api;
use crate::support::client::Raw;
use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _, succeeds};
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::{program, until, vault};

/// The applications, with their flags for `kvorum user add`.
const USERS: [(&str, &str); 4] = [
    ("cache", "--database=15"),
    ("etcd", "--database=2 --service=etcd"),
    ("jobs", "--database=1 --service=jobs"),
    ("vault", "--database=14 --service=vault"),
];

const DESTRUCTIVE: [&str; 9] = [
    "FLUSHALL",
    "FLUSHDB",
    "MCFLUSH",
    "SWAPDB 0 1",
    "EVAL redis.call('SELECT',0);redis.call('FLUSHDB') 0",
    "CONSUL REMOVE delete-tree vault v 0 0 s",
    "CONFIG SET database-limits 0=1mb:lru",
    "ACL SETUSER default on",
    "SETRANGE large 8000000 x",
];

/// The ports of one node.
struct Ports {
    redis: String,
    memcached: String,
    consul: String,
    etcd: String,
}

impl Ports {
    fn redis(&self, user: &str) -> Resp {
        let mut client = Resp::connect(&self.redis);
        assert_eq!(ask(&mut client, &format!("AUTH {user} secret")), "+OK");
        client
    }

    /// Sends requests, and returns the first line of each reply.
    fn memcached(&self, user: &str, requests: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut client = Raw::connect(&self.memcached);
        let login = format!("set auth 0 0 {}\r\n{user} secret", user.len() + 7);
        let replies = [login].into_iter().chain(requests).map(|request| {
            client.send(format!("{request}\r\n").as_bytes());
            client.line().unwrap().trim_end().to_owned()
        });
        replies.collect()
    }

    /// Stores ten times the size of the cache.
    fn fill_cache(&self) {
        let sets = (0..200).map(|key| format!("set {key} 0 0 100000\r\n{}", "v".repeat(100_000)));
        assert_eq!(self.memcached("cache", sets), ["STORED"; 201]);
    }

    fn consul(&self, user: &str) -> Api {
        Api::at(&self.consul).with(&format!("X-Consul-Token: {user}:secret"))
    }

    fn etcdctl(&self, user: &str, line: &str) -> String {
        let mut command = Command::new("etcdctl");
        command.args(["--endpoints", &self.etcd, &format!("--user={user}:secret")]);
        String::from_utf8(command.args(line.split(' ')).run().stdout).unwrap()
    }

    fn sidekiq(&self, program: &str, line: &str) -> Command {
        let mut command = Command::new(program);
        command
            .args(line.split(' '))
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster"));
        command.env("REDIS_URL", format!("redis://jobs:secret@{}/1", self.redis));
        command
    }

    /// Returns the data of each application, in the order of [`USERS`].
    fn data(&self) -> [String; 4] {
        let (mut admin, consul) = (self.redis("admin"), self.consul("admin"));
        let [_, cache, _, jobs] =
            ["SELECT 15", "GET marker", "SELECT 1", "SCARD done"].map(|it| ask(&mut admin, it));
        let vault = ["kv/vault/logical/?recurse", "kv/vault/core/lock", "catalog/service/vault"];
        [
            cache,
            self.etcdctl("admin", "get --prefix /"),
            jobs,
            vault.map(|it| consul.get(it).body).concat(),
        ]
    }

    fn destroy_all(&self, user: &str) {
        let (mut redis, consul) = (self.redis(user), self.consul(user));
        for database in [0, 1, 15] {
            ask(&mut redis, &format!("SELECT {database}"));
            DESTRUCTIVE.iter().for_each(|line| _ = ask(&mut redis, line));
        }
        self.memcached(user, ["flush_all".into()]);
        self.etcdctl(user, "del --prefix /");
        self.etcdctl(user, "auth disable");
        consul.call("DELETE", "kv/?recurse", "");
        consul.call("PUT", "agent/service/register", json!({ "Name": "vault", "ID": "other" }));
        consul.call("PUT", "catalog/deregister", json!({ "Node": "ip-127-0-0-1" }));
        for session in consul.get("session/list").json().as_array().unwrap() {
            consul.call("PUT", &format!("session/destroy/{}", session["ID"].as_str().unwrap()), "");
        }
    }

    /// Replaces the data that an application has destroyed, so that the next one could too.
    fn refill(&self) {
        let mut admin = self.redis("admin");
        for line in ["SELECT 15", "DEL large", "SET marker v", "SELECT 1", "SADD done 1"] {
            assert!(!ask(&mut admin, line).starts_with('-'), "{line}");
        }
        assert_eq!(self.etcdctl("etcd", "put /app/k v"), "OK\n");
    }
}

mod programs {
    use super::*;

    #[test]
    fn four_applications_survive_a_failover_and_each_other() {
        let Some(program) = program("vault", "vault") else { return };
        let mut cluster =
            Cluster::prepare(3, 0, &["--memory-max=64mb", "--database-limits=15=2mb:lru"]);
        let all = [1, 2, 3].map(|id| {
            let [memcached, consul, etcd] = [(); 3].map(|()| free_address());
            cluster.start_node_with(
                id,
                &[
                    "--memcached-listen",
                    &memcached,
                    "--consul-listen",
                    &consul,
                    "--etcd-listen",
                    &etcd,
                ],
            );
            Ports { redis: cluster.address(id).to_owned(), memcached, consul, etcd }
        });
        let leader = cluster.leader();
        let (ports, password) = (&all[leader % 3], tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&password, "secret").unwrap();
        for (name, flags) in USERS.into_iter().chain([("admin", "--admin")]) {
            let mut add = kvorum();
            add.args(["user", "add", name, "--servers", &ports.redis]).args(flags.split(' '));
            succeeds(add.arg("--new-password-file").arg(password.path()));
        }
        for rules in ["admin etcd~*", "etcd etcd~/*", "default off"] {
            assert_eq!(ask(&mut ports.redis("admin"), &format!("ACL SETUSER {rules}")), "+OK");
        }

        let _worker = Process::start(&mut ports.sidekiq("sidekiq", "--require ./sidekiq_jobs.rb"));
        let storage = json!({ "consul": { "address": ports.consul, "token": "vault:secret" } });
        let _vault = vault::check_takeover(&program, &storage, || {
            assert!(ports.sidekiq("ruby", "sidekiq_jobs.rb 1 10").run().status.success());
            assert_eq!(ports.etcdctl("etcd", "put /app/k v"), "OK\n");
            ports.fill_cache();
            cluster.kill(leader);
            ports.fill_cache();
            assert!(ports.sidekiq("ruby", "sidekiq_jobs.rb 11 20").run().status.success());
        });
        until("all jobs have run, and one Vault is registered", || {
            let instances = ports.consul("admin").get("catalog/service/vault").json();
            let is_settled = instances[1].is_null()
                && instances[0]["ServiceTags"].to_string().contains("active");
            (ports.data()[1..3] == ["/app/k\nv\n", ":20"] && is_settled).then_some(())
        });
        for (own, (user, _)) in USERS.into_iter().enumerate() {
            ports.refill();
            let before = ports.data();
            ports.destroy_all(user);
            for (at, (before, after)) in before.iter().zip(ports.data()).enumerate() {
                assert_eq!(*before == after, at != own, "{user}: {before} and then {after}");
            }
        }
    }
}
