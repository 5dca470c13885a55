//! Renders the Helm chart. `tests/kubernetes` runs it.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::containers::{documents, items, path, text, variables};
use crate::support::process::{Run as _, succeeds};
use crate::support::program;

const ALL_FEATURES: &str = "replicas=5,tls.mode=required,tls.issuerRef.name=ca,fsync=100,\
    prometheus.enabled=true,networkPolicy.enabled=true,separateHosts=true,ports.resp=6380,\
    ports.cluster=6400,ports.sentinel=26379,ports.etcd=2379,ports.memcached=11211,\
    ports.consul=8500,ports.dns=8600,ports.console=8443,databaseLimits.1=64mb:lru,\
    bucket.url=s3://backups/kvorum,bucket.existingSecret=aws,restore=s3://backups/kvorum,\
    settings.connections_max=2000000,storage.className=ssd,image.pullSecrets={registry}";

fn helm(verb: &str, values: &str) -> Option<Command> {
    let mut helm = Command::new(program("helm", "helm")?);
    helm.args(verb.split(' ')).arg(path("packaging/helm")).args(["--set", values]);
    helm.env("KUBECONFIG", "/dev/null");
    Some(helm)
}

fn render(values: &str) -> Option<Vec<Value>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, succeeds(&mut helm("template shop --namespace web", values)?)).unwrap();
    Some(documents(file.path()))
}

fn spec<'a>(objects: &'a [Value], kind: &str) -> &'a Value {
    &objects.iter().find(|it| it["kind"] == kind).expect(kind)["spec"]
}

fn settings(objects: &[Value]) -> Vec<(String, String)> {
    variables(&spec(objects, "StatefulSet")["template"]["spec"]["containers"][0], "shop-kvorum-0")
}

#[test]
fn the_chart_passes_its_lint_and_the_generated_files_are_current() {
    for values in ["replicas=3", ALL_FEATURES] {
        let Some(mut lint) = helm("lint --strict", values) else { return };
        succeeds(&mut lint);
    }
    let helm = program("helm", "helm").unwrap();
    let search = format!("{}:/usr/bin:/bin", Path::new(&helm).parent().unwrap().display());
    succeeds(Command::new(path("packaging/generate")).arg("--check").env("PATH", search));
}

#[test]
fn wrong_values_are_refused_by_name() {
    for (values, expected) in [
        ("replicas=2", "replicas"),
        ("replica=5", "replica"),
        ("ports.dns=53", "dns"),
        ("fsync=sometimes", "fsync"),
        ("databaseLimits.16=1gb", "16"),
        ("bucket.url=backups", "bucket/url"),
        ("resources.limits.memory=2GB", "memory"),
        ("resources.limits.memory=100Mi", "below 256Mi"),
        ("ports.console=8443", "needs TLS"),
        ("ports.etcd=6379", "the same number"),
        ("groups=3,ports.resp=6380", "the same number"),
        ("restoreFlags={--latest}", "without restore"),
        ("settings.voters=5", "remove settings.voters"),
        ("groups=2,ports.memcached=11211", "set groups to 1"),
        ("tls.existingSecret=mine", "tls.mode is off"),
    ] {
        let Some(mut template) = helm("template", values) else { return };
        let output = template.run();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(expected), "{values}: {error}");
    }
}

#[test]
fn the_service_prefers_the_zone_of_the_client_only_on_request() {
    for is_set in [false, true] {
        let Some(mut template) = helm("template", &format!("preferSameZone={is_set}")) else {
            return;
        };
        assert_eq!(succeeds(&mut template).contains("trafficDistribution: PreferClose"), is_set);
    }
}

#[test]
fn the_memory_limit_of_the_data_follows_that_of_the_pod() {
    for (values, expected) in [
        ("resources.limits.memory=1.5Gi", Some("1152MiB")),
        ("resources.limits.memory=1G", Some("714MiB")),
        ("settings.memory_max=1gb", Some("1gb")),
        ("settings.resident_max=1gb", None),
    ] {
        let Some(objects) = render(values) else { return };
        let found = settings(&objects).into_iter().find(|it| it.0 == "KVORUM_MEMORY_MAX");
        assert_eq!(found.map(|it| it.1).as_deref(), expected, "{values}");
    }
}

#[test]
fn every_variable_is_a_setting_and_every_port_is_reachable() {
    let Some(objects) = render(ALL_FEATURES) else { return };
    let reference = fs::read_to_string(path("configuration.md")).unwrap();
    let allowed = &spec(&objects, "NetworkPolicy")["ingress"];
    let allowed = Vec::from_iter(items(allowed).flat_map(|it| items(&it["ports"])));
    for (name, value) in settings(&objects) {
        let Some(setting) = name.strip_prefix("KVORUM_") else { continue };
        let flag = format!("--{}", setting.to_lowercase().replace('_', "-"));
        assert!(reference.contains(&flag), "{name}");
        if let Some(port) = value.strip_prefix("[::]:").filter(|_| setting != "PEER_LISTEN") {
            assert!(allowed.iter().any(|it| it["port"].as_u64() == port.parse().ok()), "{name}");
        }
        assert!(setting != "CONNECTIONS_MAX" || value == "2000000", "{value}");
    }
    let names = &spec(&objects, "Certificate")["dnsNames"];
    assert!(items(names).any(|it| *it == json!("*.shop-kvorum-peers.web.svc")), "{names}");
}

#[test]
fn the_alerts_select_only_their_release() {
    let Some(objects) = render(ALL_FEATURES) else { return };
    let groups = items(&spec(&objects, "PrometheusRule")["groups"]);
    for expression in groups.flat_map(|it| items(&it["rules"])).map(|it| text(&it["expr"])) {
        let metrics = expression.matches("kvorum_").count() + expression.matches("up{").count()
            - expression.matches("_up{").count();
        let selectors = expression.matches(r#"{job="web/shop-kvorum""#).count();
        assert!(metrics > 0 && selectors == metrics, "{expression}");
    }
}
