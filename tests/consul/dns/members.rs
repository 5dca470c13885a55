//! The freshness of each member's zone.

use super::*;
use crate::support::machines::Machines;
use crate::support::store::{Group, Store};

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
fn a_group_without_the_catalog_does_not_deny_that_services_exist() {
    let (mut store, api, dns) = (Store::start(&[1]), Api::at(&free_address()), Dns(free_address()));
    let flags = ["--consul-listen", &api.address, "--dns-listen", &dns.0];
    let second = store.push(Group::launch(1, &flags));
    store.group(second).leader();
    dns.first_answer();
    store.join(second);
    until("DNS fails", || (dns.udp(WEB, TYPE::A).code == RCODE::ServerFailure).then_some(()));
    for (method, path) in [("GET", "health/service/web"), ("PUT", "agent/check/pass/web")] {
        api.begin(method, path, "").unwrap().assert_next(500, "only group 1 of a sharded store");
    }
}

#[test]
fn the_root_member_of_a_machine_serves_the_ports() {
    let (api, [one, two]) = (Api::at(&free_address()), [(); 2].map(|()| Dns(free_address())));
    let flags = format!("--groups 1 --consul-listen {} --dns-listen {}", api.address, one.0);
    let _single = Machines::start(1, &flags);
    register(&api, 1);
    assert_eq!(one.first_answer().answers.len(), 1);
    let _sharded = Machines::start(1, &format!("--groups 2 --dns-listen {}", two.0));
    assert_eq!(two.first_answer().code, RCODE::NameError);
}

#[test]
fn the_service_consul_has_the_reachable_members() {
    let (mut cluster, [(api, dns), ..]) = super::cluster();
    api.put("agent/service/register", r#"{"Name": "six", "Address": "::1"}"#);
    let count = |name, kind| dns.udp(name, kind).answers.len();
    assert_eq!([TYPE::A, TYPE::AAAA].map(|kind| count("six.service.consul", kind)), [0, 1]);
    until("all are listed", || (count("consul.service.consul", TYPE::SRV) == 3).then_some(()));
    cluster.kill(3);
    until("two are left", || (count("consul.service.consul", TYPE::SRV) == 2).then_some(()));
}

mod slow {
    use super::*;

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
}
