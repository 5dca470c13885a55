//! The libraries, Vault, Patroni, Traefik and Prometheus, which `tests/install --all` installs.

use std::path::PathBuf;
use std::{env, fs};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::deployment::{Deployment, token};
use crate::support::http::{try_get, try_send};
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::{program, until, vault};

/// Registers a passing instance of `web`. It has no address, so clients must use its node's.
fn register(deployment: &Deployment, id: &str, address: &str, tags: &[&str]) {
    let port: u16 = address.strip_prefix("127.0.0.1:").unwrap().parse().unwrap();
    let check = json!({ "TTL": "1h", "Status": "passing" });
    let service = json!({ "Name": "web", "ID": id, "Port": port, "Tags": tags, "Check": check });
    deployment.put("agent/service/register", &service.to_string());
}

#[test]
fn a_standby_vault_takes_over_and_registers_as_active() {
    let Some(program) = program("vault", "vault") else { return };
    let mut deployment = Deployment::start("~vault/* +catalog");
    let storage = json!({ "consul": {
        "address": deployment.address,
        "scheme": "https",
        "tls_ca_file": deployment.production.authority(),
        "token": token("app"),
    } });
    let successor = vault::check_takeover(&program, &storage, || deployment.kill_leader());
    until("only the successor is active", || {
        let active = deployment.get("health/service/vault?tag=active&passing");
        let [only] = &active.as_array()?[..] else { return None };
        (only["Service"]["ID"] == format!("vault:{}", successor.address)).then_some(())
    });
}

#[test]
fn patronis_leader_lock_moves() {
    let deployment = Deployment::start("~service/* +catalog");
    // Debian installs Patroni for its own interpreter.
    let mut python = deployment.command("/usr/bin/python3");
    deployment.run_scripts([python.arg("leader_lock.py")]);
}

#[test]
fn traefik_follows_keys_and_the_catalog() {
    let Some(program) = program("traefik", "traefik") else { return };
    let mut deployment = Deployment::start("%R~traefik*");
    let [front, back] = [(); 2].map(|()| free_address());
    let wait_for = |path: &str, status: u16| {
        until(path, || try_get(&front, path).filter(|it| it.status == status));
    };
    // The keys route a path to Traefik's own ping handler, which is also the catalog's instance.
    deployment.put("kv/traefik/http/routers/back/service", "ping@internal");
    deployment.put("kv/traefik/http/routers/back/entrypoints/0", "back");
    let route = |deployment: &Deployment, path: &str| {
        let rule = format!("Path(`{path}`)");
        deployment.put("kv/traefik/http/routers/back/rule", &rule);
        register(deployment, "web", &back, &[&format!("traefik.http.routers.front.rule={rule}")]);
    };
    route(&deployment, "/before");

    let (address, authority) = (&deployment.address, deployment.production.authority());
    let _traefik = Process::start(deployment.command(&program).args([
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        &format!("--entrypoints.back.address={back}"),
        &format!("--entrypoints.front.address={front}"),
        "--entrypoints.front.asdefault",
        "--ping.entrypoint=back",
        "--providers.providersthrottleduration=10ms",
        &format!("--providers.consul.endpoints={address}"),
        &format!("--providers.consul.tls.ca={authority}"),
        &format!("--providers.consulcatalog.endpoint.address=https://{address}"),
        "--providers.consulcatalog.watch",
    ]));
    wait_for("/before", 200);
    deployment.kill_leader();
    route(&deployment, "/after");
    wait_for("/after", 200);
    deployment.put("agent/check/fail/service:web", "");
    wait_for("/after", 404);
}

#[test]
fn prometheus_discovers_its_targets() {
    let Some(program) = program("prometheus", "prometheus") else { return };
    let mut deployment = Deployment::start("resetkeys -@write");
    let (address, directory) = (free_address(), TempDir::new().unwrap());
    let settings = json!({ "scrape_configs": [{
        "job_name": "consul",
        "consul_sd_configs": [{
            "server": deployment.address,
            "scheme": "https",
            "tls_config": { "ca_file": deployment.production.authority() },
            "token": token("app"),
            "refresh_interval": "100ms",
        }],
    }] });
    fs::write(directory.path().join("prometheus.yml"), settings.to_string()).unwrap();
    let wait_for = |id: &str| {
        let labels = until(id, || {
            let answer = try_send(&address, "GET /api/v1/targets HTTP/1.0\r\n", "")?;
            let body: Value = serde_json::from_str(&answer.body).ok()?;
            let [only] = &body["data"]["activeTargets"].as_array()?[..] else { return None };
            Some(only["discoveredLabels"].clone()).filter(|it| it["__meta_consul_service_id"] == id)
        });
        assert_eq!(labels["__address__"], address);
        assert_eq!(labels["__meta_consul_dc"], "dc1");
        assert_eq!(labels["__meta_consul_health"], "passing");
        assert_eq!(labels["__meta_consul_tags"], ",metrics,");
    };

    // The target is Prometheus itself.
    register(&deployment, "before", &address, &["metrics"]);
    let mut command = deployment.command(&program);
    command.current_dir(&directory).args(["--web.listen-address", &address]);
    let _prometheus = Process::start(&mut command);
    wait_for("before");
    deployment.kill_leader();
    register(&deployment, "after", &address, &["metrics"]);
    deployment.put("agent/service/deregister/before", "");
    wait_for("after");
}

#[test]
fn py_consul_and_the_node_library() {
    let programs = env::var_os("TEST_PROGRAMS").expect("tests/environment is sourced");
    let libraries = PathBuf::from(programs).join("consul-clients");
    let deployment = Deployment::start("~python/* ~node/* +catalog");
    let [mut python, mut node] = ["python3", "node"].map(|it| deployment.command(it));
    deployment.run_scripts([
        python.arg("client.py").env("PYTHONPATH", &libraries),
        node.arg("client.js").env("NODE_PATH", libraries.join("node_modules")),
    ]);
}
