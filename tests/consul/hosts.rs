//! Hosts that use the same ids, their names, and the reads of their agents.

use serde_json::json;

use crate::harness::{Api, node};

fn register(api: &Api, id: &str, address: &str) {
    let check = json!({ "TTL": "1h", "Status": "passing" });
    let service = json!({ "Name": "web", "ID": id, "Address": address, "Check": check });
    api.put("agent/service/register", service);
}

#[test]
fn an_id_reaches_another_host_only_through_a_load_balancer() {
    let (_server, api) = node(&[]);
    let [first, second] = [2, 3].map(|host| api.on_host(host));
    for (id, address, status) in [
        ("a", "", 404),
        ("b", "127.0.0.2", 404),
        ("web-80", "first.example", 404),
        ("web", "192.0.2.1", 404),
        ("web-0", "192.0.2.1", 404),
        ("web-1", "192.0.2.1", 200),
        ("web-first", "first.example", 200),
        ("web-0f8fad5b-d9cb-469f-a165-70867728950e", "first.example", 200),
    ] {
        register(&first, id, address);
        for path in ["check/fail/service:", "service/deregister/"] {
            assert_eq!(second.call("PUT", &format!("agent/{path}{id}"), "").status, status, "{id}");
        }
    }
    assert_eq!(api.get("health/service/web?passing").json().as_array().unwrap().len(), 5);
}

#[test]
fn a_named_host_keeps_its_instances_and_locks() {
    let (_server, api) = node(&[]);
    register(&api, "web", "");
    let session = api.session(json!({ "Checks": ["service:web"] }));
    assert_eq!(api.put(&format!("kv/lock?acquire={session}"), ""), true);
    api.put("agent/self", json!({ "NodeName": "web1" }));
    for name in ["web1", "WEB1", "a b", "ip-127-0-0-9", ""] {
        let answer = api.on_host(2).call("PUT", "agent/self", json!({ "NodeName": name }));
        assert_eq!(answer.status, 400, "{name}");
    }
    let (config, nodes) =
        (&api.get("agent/self").json()["Config"], api.get("catalog/nodes").json());
    assert_eq!((&config["NodeName"], &nodes[1]), (&json!("web1"), &json!(null)));
    assert_eq!(
        (&nodes[0]["ID"], config["NodeID"].as_str().unwrap().len()),
        (&config["NodeID"], 36)
    );
    assert_eq!(api.get("catalog/node-services/web1").json()["Services"][0]["ID"], "web");
    assert_eq!(api.get("kv/lock").json()[0]["Session"], session);
    api.put("agent/check/fail/service:web", "");
    assert_eq!(api.get("session/list").body, "[]");
}

#[test]
fn an_agent_reports_the_health_of_its_instances() {
    let (_server, api) = node(&[]);
    assert_eq!(api.get("agent/health/service/name/web").status, 404);
    register(&api, "1", "");
    for (path, status, word) in [
        ("check/pass/service:1", 200, "passing"),
        ("check/warn/service:1", 429, "warning"),
        ("check/fail/service:1", 503, "critical"),
        ("service/maintenance/1?enable=true", 503, "maintenance"),
    ] {
        api.put(&format!("agent/{path}"), "");
        let text = api.get("agent/health/service/id/1?format=text");
        assert_eq!((text.status, &*text.body), (status, word));
        let start = format!(r#"[{{"AggregatedStatus":"{word}","Service":"#);
        assert!(api.get("agent/health/service/name/web").body.starts_with(&start));
    }
    assert!(api.get("agent/service/1").head.contains("X-Consul-ContentHash: "));
}

#[test]
fn an_agent_omits_what_must_be_registered_again() {
    let (_server, api) = node(&[]);
    let check = json!({ "CheckID": "old", "ServiceID": "web", "Status": "warning" });
    let service = json!({ "Service": "web" });
    let imported = json!({
        "Node": "ip-127-0-0-1", "Address": "127.0.0.1", "Service": service, "Check": check,
    });
    api.put("catalog/register", imported);
    assert_eq!(["agent/checks", "agent/services"].map(|it| api.get(it).body), ["{}", "{}"]);
    register(&api, "web", "");
    assert_eq!(api.get("agent/services").json()["web"]["ID"], "web");
    assert_eq!(api.get("health/service/web?passing").json()[0]["Service"]["ID"], "web");
}

#[test]
fn no_missing_feature_looks_like_a_missing_record() {
    let (_server, api) = node(&[]);
    for path in [
        "agent/host",
        "agent/metrics",
        "agent/monitor",
        "agent/reload",
        "agent/token/default",
        "agent/join/a",
        "agent/leave",
        "agent/force-leave/a",
        "agent/connect/ca/roots",
        "catalog/connect/a",
        "catalog/gateway-services/a",
        "health/connect/a",
        "health/ingress/a",
    ] {
        assert_eq!(api.get(path).status, 501, "{path}");
    }
    assert_eq!(api.get("health/service/consul?passing").json()[0]["Node"]["Node"], "kvorum-1");
    for (path, location) in [("kv//a///b?raw", "kv/a/b?raw"), ("/catalog/nodes", "catalog/nodes")] {
        let answer = api.get(path);
        assert_eq!(answer.status, 301);
        assert!(answer.head.contains(&format!("\r\nLocation: /v1/{location}\r\n")), "{answer:?}");
    }
    api.put("kv/a%2F%2Fb", "kept");
    assert_eq!(api.get("kv/a//b?raw").body, "kept");
    assert_eq!(api.get("kv/a//?keys").json(), json!(["a//b"]));
}
