//! The parts of the catalog that differ from Consul's: nodes without agents, and timers.

use serde_json::{Value, json};

use crate::harness::{Api, cluster, node};
use crate::support::until;

const REGISTER: &str = "agent/service/register";

fn web(ttl: &str) -> Value {
    json!({ "Name": "web", "Check": { "TTL": ttl, "Status": "passing" } })
}

/// Returns one field of each element of a list.
fn column(api: &Api, path: &str, field: &str) -> Vec<Value> {
    api.get(path).json().as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

#[test]
fn the_source_address_is_the_same_node_at_every_member() {
    let (_cluster, [one, two, three]) = cluster(&[]);
    one.on_host(2).put(REGISTER, web("1h"));
    one.on_host(3).put(REGISTER, json!({ "Name": "web", "Address": "localhost" }));
    assert_eq!(column(&two, "catalog/service/web", "Address"), ["127.0.0.2", "127.0.0.3"]);
    assert_eq!(column(&two, "catalog/service/web", "ServiceAddress"), ["", "127.0.0.3"]);
    assert_eq!(column(&two, "health/node/ip-127-0-0-3", "CheckID"), ["serfHealth"]);
    assert_eq!(two.get("agent/services").json(), json!({}));

    let client = three.on_host(2);
    let own = client.get("agent/self").json();
    let names = [&own["Config"]["NodeName"], &own["Member"]["Name"], &own["Member"]["Addr"]];
    assert_eq!(names, ["ip-127-0-0-2", "ip-127-0-0-2", "127.0.0.2"]);
    let session = client.session("");
    client.put("agent/service/deregister/web", "");
    assert_eq!(column(&one, "catalog/nodes", "Node"), ["ip-127-0-0-3"]);
    assert_eq!(column(&one, "session/node/ip-127-0-0-2", "ID"), [session]);
}

#[test]
fn members_appear_as_servers() {
    let (_cluster, [api, ..]) = cluster(&["--consul-datacenter=east"]);
    assert_eq!(column(&api, "agent/members?dc=east", "Status"), [1, 1, 1]);
    let tags = json!({ "role": "consul", "dc": "east", "build": "1.8.0:kvorum", "vsn": "2" });
    assert_eq!(column(&api, "agent/members", "Tags")[0], tags);
    let peers = api.get("status/peers").json();
    until("all routes name the same leader", || {
        let servers = api.get("operator/raft/configuration").json()["Servers"].take();
        let at = (0..3).find(|at| servers[at]["Leader"] == true)?;
        assert_eq!(servers[at]["Address"], peers[at]);
        (api.get("status/leader").json() == peers[at]).then_some(())
    });
}

#[test]
fn a_unique_id_works_from_each_address_of_a_load_balancer() {
    let (_server, api) = node(&[]);
    let (first, second, mut service) = (api.on_host(2), api.on_host(3), web("1h"));
    service["Address"] = json!("127.0.0.9");
    first.put(REGISTER, &service);
    service["Tags"] = json!(["new"]);
    second.put(REGISTER, &service);
    assert_eq!(column(&api, "health/checks/web", "ServiceTags"), [json!(["new"])]);
    assert_eq!(second.get("agent/service/web").json()["Address"], "127.0.0.9");

    second.session(json!({ "Checks": ["service:web"] }));
    second.put("agent/check/warn/service:web", "");
    second.put("agent/service/maintenance/web?enable=true", "");
    second.put("agent/service/register?replace-existing-checks", &service);
    assert_eq!(column(&api, "health/checks/web", "Status"), ["critical", "warning"]);
    assert_eq!(column(&api, "catalog/nodes", "Node"), ["ip-127-0-0-2"]);
    second.put("agent/service/deregister/web", "");
    for path in ["catalog/nodes", "health/state/any", "session/list"] {
        assert_eq!(api.get(path).body, "[]", "{path}");
    }
}

#[test]
fn an_id_on_several_other_nodes_is_unknown() {
    let (_server, api) = node(&[]);
    for host in [2, 3] {
        api.on_host(host).put(REGISTER, web("1h"));
    }
    for path in ["agent/service/deregister/web", "agent/check/fail/service:web"] {
        assert_eq!(api.call("PUT", path, "").status, 404, "{path}");
    }
    api.on_host(3).put("agent/check/fail/service:web", "");
    assert_eq!(column(&api, "health/checks/web", "Status"), ["passing", "critical"]);
}

#[test]
fn a_host_whose_instance_is_gone_does_not_reach_that_of_another_host() {
    let (_server, api) = node(&[]);
    let (hosts, remove) = ([2, 3].map(|it| api.on_host(it)), "agent/service/deregister/web");
    let assert_unknown = |host: &Api| {
        for path in
            [remove, "agent/check/fail/service:web", "agent/service/maintenance/web?enable=1"]
        {
            assert_eq!(host.call("PUT", path, "").status, 404, "{path}");
        }
        assert_eq!(host.get("agent/service/web").status, 404);
    };
    hosts.iter().for_each(|host| _ = host.put(REGISTER, web("1h")));
    hosts[0].put(remove, "");
    assert_unknown(&hosts[0]);
    hosts[1].put(remove, "");
    let mut service = web("1h");
    service["Address"] = json!("127.0.0.9");
    hosts[0].put(REGISTER, &service);
    assert_unknown(&hosts[1]);
    // The same address shows that both are addresses of a load balancer.
    hosts[1].put(REGISTER, &service);
    hosts[1].put("agent/check/pass/service:web", "");
    hosts[1].put(remove, "");
    assert_eq!(api.get("catalog/nodes").body, "[]");
}

#[test]
fn a_check_is_critical_from_its_expiry_to_its_next_renewal() {
    let (_server, api) = node(&[]);
    let renew = || {
        api.put("agent/check/pass/service:web?note=fine", "");
        api.get("health/checks/web").index
    };
    api.put(REGISTER, web("1h"));
    assert_eq!(renew(), renew());
    api.put(REGISTER, web("20ms"));
    let output = until("it expires", || column(&api, "health/state/critical", "Output").pop());
    assert_eq!(output, "TTL expired (last output before timeout follows): fine");
    api.put(REGISTER, web("1h"));
    assert_eq!(column(&api, "health/checks/web", "Status"), ["critical"]);
    renew();
    assert_eq!(column(&api, "health/checks/web", "Status"), ["passing"]);
}

#[test]
fn by_default_sessions_and_critical_instances_get_the_grace_periods_of_consul() {
    let (_server, api) = node(&[]);
    let check = json!({ "TTL": "1ms", "DeregisterCriticalServiceAfter": "1ms" });
    api.put(REGISTER, json!({ "Name": "critical", "Check": check }));
    api.put(REGISTER, web("1500ms"));
    api.session(json!({ "TTL": "1s" }));
    until("the session expires", || (api.get("session/list").body == "[]").then_some(()));
    assert_eq!(column(&api, "health/state/critical", "ServiceID"), ["critical", "web"]);
}

#[test]
fn only_an_instance_that_stays_critical_is_deregistered() {
    let (_server, api) = node(&["--consul-exact-timers"]);
    let register = |name, mut check: Value| {
        check["DeregisterCriticalServiceAfter"] = json!("500ms");
        api.put(REGISTER, json!({ "Name": name, "Check": check }));
    };
    let fail = |name| {
        register(name, json!({ "TTL": "1h" }));
        api.put(&format!("agent/check/fail/service:{name}"), "");
    };
    fail("failed");
    fail("restarted");
    register("restarted", json!({ "TTL": "1h" }));
    register("new", json!({ "TTL": "1h" }));
    until("a renewal arrives in time", || {
        fail("recovered");
        (api.call("PUT", "agent/check/warn/service:recovered", "").status == 200).then_some(())
    });
    register("maintained", json!({ "TTL": "1h", "Status": "passing" }));
    api.put("agent/service/maintenance/maintained?enable=true", "");
    // This URL fails, but the check gets more than one attempt.
    let url = format!("http://{}/v1/kv/missing", api.address);
    register("starting", json!({ "HTTP": url, "Interval": "1m" }));
    register("expired", json!({ "TTL": "20ms", "Status": "passing" }));

    let names = until("it is removed", || {
        Some(api.get("catalog/services").json()).filter(|all| all["expired"].is_null())
    });
    let names = Vec::from_iter(names.as_object().unwrap().keys());
    assert_eq!(names, ["maintained", "new", "recovered", "restarted", "starting"]);
    assert_eq!(api.call("PUT", "agent/check/pass/service:expired", "").status, 404);
}

#[test]
fn a_check_in_the_catalog_is_only_stored() {
    let (_server, api) = node(&[]);
    let check = json!({ "Name": "c", "TCP": api.address, "Interval": "1s", "TTL": "1ms" });
    api.put("catalog/register", json!({ "Node": "n", "Address": "127.0.0.2", "Check": check }));
    assert_eq!(column(&api, "health/node/n", "Type"), [""]);
    assert_eq!(api.call("PUT", "agent/check/pass/c", "").status, 404);
}

#[test]
fn the_tags_of_an_instance_are_limited() {
    let (_server, api) = node(&[]);
    for (count, bytes, status) in [(1025, 1, 413), (1024, 65, 413), (1024, 64, 200)] {
        assert_eq!(api.get("catalog/nodes").body, "[]");
        let service = json!({ "Name": "web", "Tags": vec!["t".repeat(bytes); count] });
        assert_eq!(api.call("PUT", REGISTER, service).status, status);
    }
}

#[test]
fn an_instance_can_be_drained_while_the_memory_is_full() {
    let (_server, api) = node(&["--memory-max", "100kb"]);
    api.put(REGISTER, web("1h"));
    api.put(REGISTER, json!({ "Name": "large", "Meta": { "text": "x".repeat(60_000) } }));
    until("the memory is full", || {
        (api.call("PUT", REGISTER, web("1h")).status == 500).then_some(())
    });
    api.put("agent/service/maintenance/web?enable=true&reason=full", "");
    assert_eq!(column(&api, "health/state/critical", "Notes"), ["full"]);
}

#[test]
fn a_mistaken_request_removes_nothing_and_names_the_remedy() {
    let (_server, api) = node(&[]);
    api.put(REGISTER, web("1h"));
    let body = json!({ "Node": "ip-127-0-0-1", "Service": "db", "Name": "disk" });
    for (path, status, remedy) in [
        ("catalog/deregister", 400, "use ServiceID"),
        ("agent/check/register", 400, "TTL, HTTP, TCP and GRPC"),
        ("agent/force-leave/ip-127-0-0-1", 501, "/v1/catalog/deregister"),
        ("operator/autopilot/configuration", 501, "/readyz"),
    ] {
        api.begin("PUT", path, &body).unwrap().assert_next(status, remedy);
    }
    assert_eq!(api.get("catalog/services").json(), json!({ "web": [] }));
}
