//! The DNS port. `simple-dns` encodes the queries and decodes the replies.

mod answers;
mod members;
mod programs;
mod sockets;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, TcpStream, UdpSocket};

use serde_json::json;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, Question, RCODE, ResourceRecord, TYPE};

use crate::harness::{self, Api};
use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::server::Server;
use crate::support::{PATIENCE, until};

const WEB: &str = "web.service.consul";

fn query(name: &str, kind: impl Into<QTYPE>) -> Vec<u8> {
    let mut packet = Packet::new_query(7);
    packet.questions.push(Question::new(
        Name::new_unchecked(name),
        kind.into(),
        CLASS::IN.into(),
        false,
    ));
    packet.build_bytes_vec().unwrap()
}

fn with_edns(mut query: Vec<u8>, bytes: u16) -> Vec<u8> {
    query[11] = 1;
    [&query[..], &[0, 0, 41], &bytes.to_be_bytes(), &[0; 6]].concat()
}

fn framed(query: &[u8]) -> Vec<u8> {
    [&u16::try_from(query.len()).unwrap().to_be_bytes(), query].concat()
}

/// A reply with sorted sections, and without the TXT records in which Consul lists node metadata.
#[derive(Debug, PartialEq)]
struct Reply {
    code: RCODE,
    is_authoritative: bool,
    is_truncated: bool,
    answers: Vec<String>,
    authorities: Vec<String>,
    additionals: Vec<String>,
}

impl Reply {
    fn parse(bytes: &[u8]) -> Reply {
        let packet = Packet::parse(bytes).unwrap();
        assert_eq!(packet.id(), 7);
        let sections = [&packet.answers, &packet.name_servers, &packet.additional_records];
        let [answers, authorities, additionals] = sections.map(|records| {
            let mut lines: Vec<_> = records.iter().filter_map(describe).collect();
            lines.sort();
            lines
        });
        let [is_authoritative, is_truncated] =
            [PacketFlag::AUTHORITATIVE_ANSWER, PacketFlag::TRUNCATION]
                .map(|it| packet.has_flags(it));
        Reply {
            code: packet.rcode(),
            is_authoritative,
            is_truncated,
            answers,
            authorities,
            additionals,
        }
    }

    fn read(stream: &mut TcpStream) -> Reply {
        let mut length = [0; 2];
        stream.read_exact(&mut length).unwrap();
        let mut bytes = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut bytes).unwrap();
        Reply::parse(&bytes)
    }
}

fn describe(record: &ResourceRecord<'_>) -> Option<String> {
    assert_eq!((record.ttl, record.class), (0, CLASS::IN));
    let data = match &record.rdata {
        RData::A(it) => Ipv4Addr::from(it.address).to_string(),
        RData::AAAA(it) => Ipv6Addr::from(it.address).to_string(),
        RData::CNAME(it) => it.0.to_string(),
        RData::SRV(it) => format!("{} {} {} {}", it.priority, it.weight, it.port, it.target),
        RData::SOA(it) => format!("{} {} {}", it.mname, it.rname, it.minimum),
        RData::TXT(_) => return None,
        other => panic!("{other:?}"),
    };
    Some(format!("{} {data}", record.name))
}

/// A client of the DNS port at an address.
struct Dns(String);

impl Dns {
    /// Sends datagrams, and returns the first reply that comes from the address.
    fn exchange(&self, messages: &[&[u8]]) -> Vec<u8> {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.connect(&self.0).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        messages.iter().for_each(|message| _ = socket.send(message).unwrap());
        let mut bytes = vec![0; 1 << 16];
        let length = socket.recv(&mut bytes).unwrap();
        bytes[..length].to_vec()
    }

    fn udp(&self, name: &str, kind: impl Into<QTYPE>) -> Reply {
        Reply::parse(&self.exchange(&[&with_edns(query(name, kind), 8192)]))
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.0).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream
    }

    fn tcp(&self, name: &str, kind: TYPE) -> Reply {
        let mut stream = self.connect();
        stream.write_all(&framed(&query(name, kind))).unwrap();
        Reply::read(&mut stream)
    }

    /// Returns the first reply for the service `web` that is not SERVFAIL.
    fn first_answer(&self) -> Reply {
        until("the zone is loaded", || {
            Some(self.udp(WEB, TYPE::SRV)).filter(|it| it.code != RCODE::ServerFailure)
        })
    }
}

fn node(flags: &[&str]) -> (Server, Api, Dns) {
    let dns = Dns(free_address());
    let (server, api) = harness::node(&[&["--dns-listen", &dns.0], flags].concat());
    dns.first_answer();
    (server, api, dns)
}

fn start_member(cluster: &mut Cluster, id: usize) -> (Api, Dns) {
    let (api, dns) = (Api::at(&free_address()), Dns(free_address()));
    cluster.start_node_with(id, &["--consul-listen", &api.address, "--dns-listen", &dns.0]);
    (api, dns)
}

fn cluster() -> (Cluster, [(Api, Dns); 3]) {
    let mut cluster = Cluster::prepare(3, 0, &[]);
    let ports = [1, 2, 3].map(|id| start_member(&mut cluster, id));
    ports.iter().for_each(|(_, dns)| _ = dns.first_answer());
    (cluster, ports)
}

/// Registers an instance of `web` at 127.0.1.`host`, also during an election.
fn register(api: &Api, host: u8) {
    let body = json!({
        "Node": format!("n{host}"), "Address": format!("127.0.1.{host}"),
        "Service": { "Service": "web", "Port": 80, "Tags": ["v1.2"] },
    });
    until("the instance is registered", || {
        (api.call("PUT", "catalog/register", &body).status == 200).then_some(())
    });
}
