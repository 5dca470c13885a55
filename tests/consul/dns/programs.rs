//! Unmodified DNS clients during a failover.

use std::os::unix::net::UnixStream;
use std::process::Command;

use super::*;
use crate::support::process::{Process, succeeds};

fn dig(dns: &Dns, arguments: &[&str]) -> String {
    let (host, port) = dns.0.split_once(':').unwrap();
    succeeds(Command::new("dig").args(["-r", &format!("@{host}"), "-p", port]).args(arguments))
}

#[test]
fn dig_and_haproxy_follow_a_service_while_the_leader_is_killed() {
    let (mut cluster, ports) = cluster();
    (1..=40).for_each(|host| register(&ports[0].0, host));
    let directory = tempfile::tempdir().unwrap();
    let [config, socket] = ["haproxy.cfg", "socket"].map(|name| directory.path().join(name));
    let [one, two, three] = ports.each_ref().map(|(_, dns)| &dns.0);
    let text = format!(
        "global
           maxconn 100
           stats socket {}
         resolvers consul
           nameserver one {one}
           nameserver two {two}
           nameserver three {three}
           accepted_payload_size 8192
           timeout resolve 100ms
         backend web
           server-template web 50 _web._tcp.service.consul resolvers consul init-addr none\n",
        socket.display()
    );
    std::fs::write(&config, text).unwrap();
    let _haproxy = Process::start(Command::new("haproxy").args(["-db", "-f"]).arg(config));
    let await_hosts = |expected: Vec<u8>| {
        until("HAProxy has exactly the registered servers", || {
            let mut stream = UnixStream::connect(&socket).ok()?;
            stream.write_all(b"show servers state\n").ok()?;
            let state = std::io::read_to_string(stream).ok()?;
            let mut hosts: Vec<u8> = state
                .split(' ')
                .filter_map(|it| it.strip_prefix("127.0.1.")?.parse().ok())
                .collect();
            hosts.sort_unstable();
            (hosts == expected).then_some(())
        })
    };
    await_hosts((1..=40).collect());

    let leader = cluster.leader();
    let (api, dns) = &ports[leader % 3];
    register(api, 41);
    cluster.kill(leader);
    for transport in ["+notcp", "+tcp"] {
        assert_eq!(dig(dns, &[WEB, "+short", transport]).lines().count(), 41);
    }
    register(api, 42);
    api.put("catalog/deregister", json!({ "Node": "n1" }));
    await_hosts((2..=42).collect());
    assert!(dig(dns, &[WEB, "SRV", "+tcp"]).contains("1 1 80 n42.node.dc1.consul."));
    assert!(dig(dns, &["n1.node.consul"]).contains("status: NXDOMAIN"));
    assert!(dig(dns, &[WEB, "+edns=1", "+noednsnegotiation"]).contains("status: BADVERS"));
}
