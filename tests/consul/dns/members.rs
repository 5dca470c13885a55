//! The freshness of each member's zone.

use super::*;

#[test]
fn a_member_resolves_each_registration_that_it_has_acknowledged() {
    let (_cluster, ports) = cluster();
    for (host, (api, dns)) in (1..=30).zip(ports.iter().cycle()) {
        register(api, host);
        assert_eq!(dns.udp(WEB, TYPE::A).answers.len(), usize::from(host));
    }
}

#[test]
fn a_member_answers_without_a_majority_only_once_it_has_caught_up() {
    let (mut cluster, [(api, first), ..]) = cluster();
    cluster.kill(3);
    register(&api, 1);
    cluster.kill(2);
    until("the leader is gone", || (api.get("status/leader").json() == "").then_some(()));
    assert_eq!(first.udp(WEB, TYPE::A).answers.len(), 1);

    cluster.kill(1);
    let third = Dns(free_address());
    cluster.start_node_with(3, &["--dns-listen", &third.0]);
    assert_eq!(third.udp(WEB, TYPE::A).code, RCODE::ServerFailure);
    cluster.start_node(1);
    assert_eq!(third.first_answer().answers.len(), 1);
}

#[test]
fn the_zone_is_rebuilt_when_the_journal_overflows() {
    let (_server, api, dns) = node(&["--fsync", "never"]);
    register(&api, 1);
    register(&api, 2);
    for id in (0..300).map(|id| id.to_string()) {
        let checks = (0..16).map(|at| json!({ "Name": format!("{id}-{at}"), "ServiceID": id }));
        let body = json!({
            "Node": "n1", "Address": "127.0.1.1", "Service": { "ID": id, "Service": "web" },
            "Checks": Vec::from_iter(checks),
        });
        api.put("catalog/register", body);
        api.put("agent/service/register", json!({ "Name": id }));
    }
    api.put("catalog/deregister", json!({ "Node": "n1" }));
    until("the scan has ended", || {
        let answers = dns.udp(WEB, TYPE::A).answers;
        assert_eq!(answers.last().unwrap(), "web.service.consul 127.0.1.2");
        (answers.len() == 1).then_some(())
    });
}
