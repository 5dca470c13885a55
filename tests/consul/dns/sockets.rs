//! Binding, malformed messages, and the limits of TCP.

use std::net::{Shutdown, TcpListener};

use super::*;
use crate::support::http::metric;

#[test]
fn a_reply_comes_from_the_queried_address() {
    for (bound, queried) in
        [("0.0.0.0", "127.0.0.9"), ("[::]", "127.0.0.9"), ("localhost", "127.0.0.1")]
    {
        let address = free_address();
        let _server = Server::start(&["--dns-listen", &address.replace("127.0.0.1", bound)]);
        for dns in [Dns(address.replace("127.0.0.1", queried)), Dns(address)] {
            assert_eq!(dns.first_answer(), dns.tcp(WEB, TYPE::SRV));
        }
    }
}

#[test]
fn a_port_in_use_stops_the_start() {
    let (udp, tcp) = (free_address(), free_address());
    let _taken = (UdpSocket::bind(&udp).unwrap(), TcpListener::bind(&tcp).unwrap());
    for (address, transport) in [(udp, " (UDP)"), (tcp, "")] {
        let data = tempfile::tempdir().unwrap();
        let Err(exit) = Server::try_start(data.path(), &["--dns-listen", &address]) else {
            panic!("it has started")
        };
        let line = exit.error_line();
        assert!(
            line.contains(&format!("{address}{transport}: ")) && line.contains("--dns-listen"),
            "{line}"
        );
    }
}

#[test]
fn malformed_messages_are_ignored_or_rejected() {
    let monitoring = free_address();
    let (_server, _, dns) = node(&["--http-listen", &monitoring]);
    let (valid, probe) = (with_edns(query(WEB, TYPE::A), 1232), query("invalid", TYPE::A));
    let changed =
        |at: usize, bytes: &[u8]| [&valid[..at], bytes, &valid[at + bytes.len()..]].concat();
    let opt = valid.len() - 11;
    let [response, many, cycle] =
        [changed(2, &[0x80]), changed(4, &[255; 8]), changed(12, &[0xc0, 12])];
    let long = query(&("a.".repeat(124) + "consul"), TYPE::A);
    for ignored in (0..opt).map(|end| valid[..end].to_vec()).chain([response, many, cycle, long]) {
        assert_eq!(Reply::parse(&dns.exchange(&[&ignored, &probe])).code, RCODE::Refused);
        let mut stream = dns.connect();
        stream.write_all(&framed(&ignored)).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    }
    for (message, code) in [
        (changed(2, &[5 << 3]), RCODE::NotImplemented),
        (changed(6, &[255; 6]), RCODE::FormatError),
        (changed(opt + 9, &[255]), RCODE::FormatError),
        (changed(opt - 1, &[3]), RCODE::Refused),
        (query("consul", QTYPE::AXFR), RCODE::Refused),
    ] {
        let reply = dns.exchange(&[&message]);
        assert!(reply.len() <= message.len());
        assert_eq!(Reply::parse(&reply).code, code);
    }
    let name = "kvorum_dns_queries_total{transport=\"udp\",code=\"FORMERR\"}";
    until("the errors are counted", || metric(&monitoring, name).filter(|count| *count == 2.0));
}

#[test]
fn slow_connections_delay_no_other_client() {
    let (_server, api, dns) = node(&[]);
    (1..=50).for_each(|host| register(&api, host));
    let (query, [mut unread, mut split, mut idle]) =
        (framed(&query(WEB, TYPE::SRV)), [(); 3].map(|()| dns.connect()));
    unread.write_all(&query.repeat(300)).unwrap();
    unread.shutdown(Shutdown::Write).unwrap();
    idle.write_all(&query[..9]).unwrap();
    for part in [&query[..1], &query[1..9], &query[9..]] {
        split.write_all(part).unwrap();
        assert_eq!(dns.udp(WEB, TYPE::SRV), dns.tcp(WEB, TYPE::SRV));
    }
    assert_eq!(Reply::read(&mut split).answers.len(), 50);
    let mut replies = Vec::new();
    unread.read_to_end(&mut replies).unwrap();
    assert_eq!(
        replies.len(),
        300 * (2 + usize::from(u16::from_be_bytes([replies[0], replies[1]])))
    );
    assert_eq!(idle.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_connection_over_the_limit_replaces_an_idle_one() {
    let (_server, _, dns) = node(&[]);
    let mut idle: Vec<_> = (0..300).map(|_| dns.connect()).collect();
    assert_eq!(dns.tcp(WEB, TYPE::A).code, RCODE::NameError);
    idle[0].set_nonblocking(true).unwrap();
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
}
