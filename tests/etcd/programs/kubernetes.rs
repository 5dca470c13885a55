//! kube-apiserver. It serves ConfigMaps from its watch cache, and Secrets directly from the store.

use std::fs;
use std::process::Command;
use std::thread;

use serde_json::{Value, json};

use super::{curl, request};
use crate::harness::{Kvorum, Unary as _, get, output};
use crate::support::certificates::Certificates;
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::{program, until};

const RESOURCES: [&str; 2] = ["configmaps", "secrets"];
const OBJECTS: usize = 30;
const PAGE_OBJECTS: usize = 4;

struct ApiServer {
    address: String,
    certificates: Certificates,
}

impl ApiServer {
    fn start(&self, program: &str, kvorum: &Kvorum) -> Process {
        let file = |name| self.certificates.word(name);
        fs::write(file("tokens"), "secret,admin,1,system:masters\n").unwrap();
        let (host, port) = self.address.split_once(':').unwrap();
        let process = Process::start(Command::new(program).args([
            &format!("--etcd-servers={}", kvorum.urls()),
            &format!("--bind-address={host}"),
            &format!("--advertise-address={host}"),
            &format!("--secure-port={port}"),
            &format!("--tls-cert-file={}", file("node.crt")),
            &format!("--tls-private-key-file={}", file("node.key")),
            &format!("--token-auth-file={}", file("tokens")),
            &format!("--service-account-key-file={}", file("ada.crt")),
            &format!("--service-account-signing-key-file={}", file("ada.key")),
            "--service-account-issuer=https://localhost",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--endpoint-reconciler-type=none",
            "--watch-cache-sizes=secrets#0",
            "--etcd-compaction-interval=0",
        ]));
        for path in ["/readyz", "/api/v1/namespaces/default"] {
            until(path, || (request(&mut self.curl(path)).0 == 200).then_some(()));
        }
        process
    }

    fn curl(&self, path: &str) -> Command {
        let mut command = curl();
        command.args(["--no-buffer", "--cacert", &self.certificates.word("ca.crt")]);
        command.args([
            "-H",
            "Authorization: Bearer secret",
            "-H",
            "Content-Type: application/json",
        ]);
        command.arg(format!("https://{}{path}", self.address));
        command
    }

    fn objects(&self, resource: &str, suffix: &str) -> Command {
        self.curl(&format!("/api/v1/namespaces/default/{resource}{suffix}"))
    }

    /// Creates an object. A conflict means that an attempt with an unknown outcome was applied.
    fn create(&self, resource: &str, name: &str) {
        let object = json!({ "metadata": { "name": name } }).to_string();
        let create = || request(self.objects(resource, "").args(["--data", &object])).0;
        until("the object is created", || [201, 409].contains(&create()).then_some(()));
    }

    fn list(&self, resource: &str, query: &str) -> Value {
        until("the list succeeds", || {
            let (status, list) = request(&mut self.objects(resource, &format!("?{query}")));
            (status == 200).then_some(list)
        })
    }
}

fn metadata<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

#[test]
fn objects_are_created_listed_and_watched_while_the_leader_is_killed() {
    let Some(program) = program("k8s", "kube-apiserver") else { return };
    let mut kvorum = Kvorum::start(3);
    let api = ApiServer { address: free_address(), certificates: Certificates::new() };
    let _process = api.start(&program, &kvorum);
    let names: Vec<String> = (0..OBJECTS).map(|number| format!("object-{number:02}")).collect();
    let create = |names: &[String]| {
        names.iter().for_each(|name| RESOURCES.iter().for_each(|it| api.create(it, name)));
    };
    let watchers = RESOURCES.map(|resource| {
        let version = metadata(&api.list(resource, ""), "resourceVersion").to_owned();
        Process::start(&mut api.objects(resource, &format!("?watch=1&resourceVersion={version}")))
    });

    let (before, during) = names.split_at(OBJECTS / 2);
    create(before);
    let first_pages = RESOURCES.map(|it| api.list(it, &format!("limit={PAGE_OBJECTS}")));
    thread::scope(|scope| {
        scope.spawn(|| create(during));
        kvorum.kill_leader();
    });

    for ((resource, mut watcher), mut page) in RESOURCES.into_iter().zip(watchers).zip(first_pages)
    {
        // The later pages show the revision of the first, from before the failover.
        assert_eq!(page["metadata"]["remainingItemCount"], before.len() - PAGE_OBJECTS);
        let mut listed = Vec::new();
        loop {
            let items = page["items"].as_array().unwrap();
            listed.extend(items.iter().map(|item| metadata(item, "name").to_owned()));
            match metadata(&page, "continue") {
                "" => break,
                token => {
                    page = api.list(resource, &format!("limit={PAGE_OBJECTS}&continue={token}"))
                }
            }
        }
        assert_eq!(listed, before, "{resource}");
        assert_eq!(api.list(resource, "")["items"].as_array().unwrap().len(), OBJECTS);

        let (status, _) = request(api.objects(resource, "/object-00").args(["-X", "DELETE"]));
        assert_eq!(status, 200);
        let added = names.iter().map(|name| ("ADDED", name));
        for (kind, name) in added.chain([("DELETED", &names[0])]) {
            let event: Value = serde_json::from_str(&watcher.line()).unwrap();
            assert!(event["type"] == kind && metadata(&event["object"], "name") == name, "{event}");
        }
    }

    let stored = get("/registry/secrets/default/object-01");
    assert_eq!(stored.send(&kvorum.client(kvorum.cluster.leader())).count, 1);
    // The last write was to a Secret, so only a progress notification can show that the cache of
    // ConfigMaps is current.
    let reads_from_cache = || {
        let metrics = output(&mut api.curl("/metrics"));
        let parts =
            ["consistent_read_total", "fallback=\"false\"", "configmaps", "success=\"true\""];
        metrics.lines().find(|line| parts.iter().all(|it| line.contains(it))).map(str::to_owned)
    };
    let earlier = reads_from_cache();
    until("a consistent list is served from the cache", || {
        api.list("configmaps", "");
        (reads_from_cache() != earlier).then_some(())
    });
}
