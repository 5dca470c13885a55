//! The contents and the sizes of replies.

use std::collections::BTreeSet;

use kvorum_consul::dns::{Code, Feed, Responder, Transport, Update};
use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_core::state::consul::{Node, Record, Registry, Service};
use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::CONSUL;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::*;
use crate::harness::Consul;

#[test]
fn every_ancestor_of_a_name_exists() {
    let (_server, api, dns) = node(&["--consul-datacenter", "east"]);
    register(&api, 1);
    for name in
        ["v1.2.web.service.east", "_web._tcp.service", "_web._tcp", "n1.node", "7F000101.addr.east"]
    {
        let mut name = &format!("{name}.consul")[..];
        assert_eq!(dns.udp(name, TYPE::A).answers, [format!("{name} 127.0.1.1")]);
        while let Some((_, parent)) = name.split_once('.') {
            name = parent;
            let reply = dns.udp(name, TYPE::NS);
            assert_eq!((reply.code, reply.authorities.len()), (RCODE::NoError, 1), "{name}");
        }
    }
    assert_eq!(dns.udp("consul", TYPE::SOA).answers, ["consul ns.consul hostmaster.consul 0"]);
    for name in ["we.service", "v1.web.service", "web.service.dc1", "7f0001.addr", "_._.service"] {
        assert_eq!(dns.udp(&format!("{name}.consul"), TYPE::A).code, RCODE::NameError, "{name}");
    }
    for name in ["", "web.invalid", "consul.invalid", "1.1.0.127.in-addr.arpa"] {
        assert_eq!(dns.udp(name, TYPE::A).code, RCODE::Refused, "{name}");
    }
}

#[test]
fn aliases_are_followed_within_the_zone() {
    let (_server, api, dns) = node(&[]);
    register(&api, 1);
    for (node, address) in [("alias", "web.service.consul."), ("loop", "loop.node.consul")] {
        api.put("catalog/register", json!({ "Node": node, "Address": address }));
    }
    let chain = ["alias.node.consul web.service.consul", "web.service.consul 127.0.1.1"];
    assert_eq!(dns.udp("alias.node.consul", TYPE::A).answers, chain);
    assert_eq!(dns.udp("loop.node.consul", TYPE::A).answers.len(), 4);
}

/// Returns a state with instances of `web` at these IPv4 addresses.
fn catalog(addresses: impl Iterator<Item = u32>) -> State {
    let mut state = State::new(1, SessionBounds::default());
    let instances = addresses.map(|at| Service {
        node: "n".into(),
        id: at.to_string(),
        name: "web".into(),
        address: Ipv4Addr::from(at).to_string(),
        ..Service::default()
    });
    for record in
        instances.map(Record::from).chain([Node { name: "n".into(), ..Node::default() }.into()])
    {
        let mut value = Vec::new();
        record.encode(&mut value);
        state.store.put(LogIndex(1), CONSUL, record.name().as_bytes(), None, &value);
    }
    state.store.registry = Registry::load(&state.store).unwrap();
    state
}

/// Yields the updates of a new feed.
fn scan(state: &State) -> impl Iterator<Item = Update> {
    let mut feed = Feed::default();
    std::iter::from_fn(move || feed.poll(&state.store))
}

#[test]
fn a_scan_replaces_the_zone_in_slices() {
    let (mut responder, query) = (Responder::new("dc1".into(), 1), query(WEB, TYPE::A));
    for (step, slices) in [(2, 4), (3, 3), (1000, 1)] {
        let (addresses, mut codes) = ((0..1800).step_by(step), Vec::new());
        for update in scan(&catalog(addresses.clone())) {
            responder.update(update);
            codes.push(responder.answer(&query, Transport::Tcp).unwrap().0);
        }
        assert_eq!(codes.pop(), Some(Code::NoError));
        assert_eq!(codes, vec![Code::ServFail; slices - 1]);
        let reply = Reply::parse(responder.answer(&query, Transport::Tcp).unwrap().1);
        let expected = addresses.map(|it| format!("{WEB} {}", Ipv4Addr::from(it)));
        assert_eq!(BTreeSet::from_iter(reply.answers), BTreeSet::from_iter(expected));
    }
}

#[test]
fn the_transport_and_the_source_limit_a_reply() {
    let mut responder = Responder::new("dc1".into(), 1);
    scan(&catalog(0..2000)).for_each(|update| responder.update(update));
    let mut ask = |transport, kind: QTYPE, bytes| {
        let (_, reply) = responder.answer(&with_edns(query(WEB, kind), bytes), transport).unwrap();
        (reply.len(), Reply::parse(reply))
    };
    let from = |source: &str| Transport::Udp(source.parse().unwrap());
    for (transport, accepted, limit, is_truncated) in [
        (from("10.0.0.1"), 8192, 8192, false),
        (from("::ffff:100.64.0.1"), 1232, 1232, false),
        (from("fd00::1"), u16::MAX, 65_507, false),
        (from("192.0.2.1"), 8192, 4 * 47, true),
        (from("2001:db8::1"), 512, 4 * 47, true),
        (Transport::Tcp, 512, 65_535, false),
    ] {
        let (length, reply) = ask(transport, TYPE::SRV.into(), accepted);
        assert!((limit - 84..=limit).contains(&length), "{transport:?}: {length}");
        assert_eq!(reply.is_truncated, is_truncated, "{transport:?}");
        let targets = reply.answers.iter().map(|it| it.rsplit(' ').next());
        assert!(targets.eq(reply.additionals.iter().map(|it| it.split(' ').next())));
        assert_eq!(ask(transport, QTYPE::ANY, accepted).1.answers.len(), 1);
    }
    assert_eq!(BTreeSet::from_iter(ask(Transport::Tcp, TYPE::A.into(), 0).1.answers).len(), 2000);
    let samples = (0..100).flat_map(|_| ask(from("::1"), TYPE::A.into(), 0).1.answers);
    assert!((250..=300).contains(&samples.collect::<BTreeSet<_>>().len()));
}

mod programs {
    use super::*;

    #[test]
    fn random_catalogs_resolve_like_in_consul() {
        let Some(consul) = Consul::start() else { return };
        let ((_server, api, ours), theirs) = (node(&[]), Dns(consul.dns.clone()));
        let mut random = SmallRng::seed_from_u64(1);
        let mut pick = |words: &'static str| {
            *words.split(',').collect::<Vec<_>>().choose(&mut random).unwrap()
        };
        let names = "web.service,WEB.Service.DC1,db.service,a.web.service,v1.2.db.service.dc1,\
            _web._tcp.service,_db._a.service.dc1,_web._udp.service,n1.node,n2.x.node.dc1";
        for step in 0..120 {
            let (node, id) = (pick("n1,N2.x,n3"), pick("1,22"));
            let service = json!({
                "ID": id, "Service": pick("web,Web,db"), "Port": 10 * step + 1,
                "Address": pick(",,127.0.2.1,fd00::1,db.invalid"),
                "Tags": [pick("a,A,b"), pick("a,v1.2")], "Weights": { "Passing": 5, "Warning": 2 },
            });
            let (subject, status) =
                (pick("node,service,service"), pick("passing,passing,warning,critical"));
            let subject = if subject == "node" { "" } else { id };
            let check =
                json!({ "Name": format!("c{subject}"), "ServiceID": subject, "Status": status });
            let address = pick("127.0.2.1,127.0.2.2,fd00::2,db.invalid");
            let (path, body) = match step % 7 {
                6 => ("deregister", json!({ "Node": node, "ServiceID": subject })),
                _ => (
                    "register",
                    json!({
                        "Node": node, "Address": address, "Service": service, "Check": check,
                    }),
                ),
            };
            for api in [&api, &consul.api] {
                api.put(&format!("catalog/{path}"), &body);
            }
            for kind in [TYPE::A, TYPE::AAAA, TYPE::SRV].repeat(3) {
                let name = format!("{}.consul", pick(names));
                let ask = if step % 4 == 0 { Dns::tcp } else { Dns::udp };
                let (ours, mut theirs) = (ask(&ours, &name, kind), ask(&theirs, &name, kind));
                if name.contains(".node") && theirs.answers.is_empty() {
                    // Consul omits the SOA here, and for SRV does not look the node up.
                    if kind == TYPE::SRV {
                        continue;
                    }
                    theirs.authorities.clone_from(&ours.authorities);
                }
                assert_eq!(ours, theirs, "{name} {kind:?} after step {step}: {body}");
            }
        }
        (10..20)
            .for_each(|host| [&api, &consul.api].into_iter().for_each(|api| register(api, host)));
        for dns in [ours, theirs] {
            let reply = Reply::parse(&dns.exchange(&[&query(WEB, TYPE::A)]));
            assert_eq!((reply.answers.len(), reply.is_truncated), (3, false));
        }
    }
}
