//! Answers DNS queries for `consul.`, without recursion. `zone` has the records, `feed` updates
//! them, and `message` has the wire format.

mod feed;
mod message;
mod zone;

use core::net::IpAddr;

pub use feed::{Feed, Update};
use message::{A, AAAA, ANY, APEX, CNAME, Query, Record, Reply, SOA, labels};
pub use message::{Code, QUERY_BYTES_MAX};
use zone::{Zone, write_path};

/// The size of a datagram that every client accepts.
const SMALL_BYTES: u16 = 512;

/// The most records of a name for a client that accepts no more than that, as in Consul.
const SMALL_RECORDS: usize = 3;

/// The longest UDP payload over IPv4.
const DATAGRAM_BYTES_MAX: u16 = 65_507;

/// A datagram to a public address has at most this many times the size of its query.
const AMPLIFICATION_MAX: u16 = 4;

/// The longest chain of CNAME records in a reply.
const ALIASES_MAX: usize = 4;

const SERVICE: &[u8] = b"\x07service";
const NODE: &[u8] = b"\x04node";
const ADDRESS: &[u8] = b"\x04addr";

/// The transport of a query.
#[derive(Clone, Copy, Debug)]
pub enum Transport {
    /// A datagram with this source address, which may be forged.
    Udp(IpAddr),
    /// A connection.
    Tcp,
}

/// Whether the internet has no route to an address.
fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(it) => {
            let is_shared = matches!(it.octets(), [100, 64..128, ..]);
            it.is_loopback() || it.is_private() || it.is_link_local() || is_shared
        }
        IpAddr::V6(it) => it.is_loopback() || it.is_unique_local() || it.is_unicast_link_local(),
    }
}

/// A copy of the zone, with the buffers for one query.
pub struct Responder {
    zone: Zone,
    /// The path of the name that is being resolved.
    path: Vec<u8>,
    reply: Reply,
}

impl Responder {
    /// Creates a responder, which answers SERVFAIL until it has the whole catalog.
    #[must_use]
    pub fn new(datacenter: String, seed: u64) -> Responder {
        Responder { zone: Zone::new(datacenter, seed), path: Vec::new(), reply: Reply::default() }
    }

    /// Applies the next changes of the registry.
    pub fn update(&mut self, update: Update) {
        self.zone.apply(update);
    }

    /// Returns the reply to a message, unless the message must be ignored.
    pub fn answer(&mut self, message: &[u8], transport: Transport) -> Option<(Code, &[u8])> {
        let query = Query::parse(message)?;
        let accepted = query.edns_bytes.unwrap_or(0).clamp(SMALL_BYTES, DATAGRAM_BYTES_MAX);
        let (accepted, allowed) = match transport {
            Transport::Tcp => (u16::MAX, u16::MAX),
            Transport::Udp(source) if is_private(source) => (accepted, accepted),
            // The source may be the victim of an amplification attack.
            Transport::Udp(_) => {
                let received = u16::try_from(message.len()).ok()?;
                (accepted, accepted.min(received.saturating_mul(AMPLIFICATION_MAX)))
            }
        };
        let count = if accepted == SMALL_BYTES { SMALL_RECORDS } else { usize::MAX };
        self.reply.begin(&query, allowed);
        let code = query.error.unwrap_or_else(|| self.resolve(&query, count));
        // As in Consul, a sample that fills the client's buffer does not make it retry over TCP.
        let is_truncated = self.reply.is_full && (self.reply.answers == 0 || allowed < accepted);
        Some((code, self.reply.finish(&query, code, is_truncated)))
    }

    /// Returns the reply to a client that may not query the zone.
    pub fn refuse(&mut self, message: &[u8]) -> Option<(Code, &[u8])> {
        let query = Query::parse(message)?;
        self.reply.begin(&query, SMALL_BYTES);
        Some((Code::Refused, self.reply.finish(&query, Code::Refused, false)))
    }

    fn resolve(&mut self, query: &Query<'_>, count: usize) -> Code {
        if !self.locate(query.name) {
            return Code::Refused;
        }
        if !self.zone.is_loaded {
            return Code::ServFail;
        }
        self.push_answers(query.kind, count);
        if self.reply.answers > 0 || self.reply.is_full {
            return Code::NoError;
        }
        let is_apex = labels(query.name).count() == 1;
        self.reply.push_soa(query, is_apex && matches!(query.kind, SOA | ANY));
        if self.exists() { Code::NoError } else { Code::NxDomain }
    }

    /// Sets the path to that of a name in the zone. Returns false for any other name.
    fn locate(&mut self, name: &[u8]) -> bool {
        let path = &mut self.path;
        write_path(name, path);
        let Some(rest) = path.strip_prefix(APEX) else { return false };
        let datacenter =
            labels(rest).next().filter(|it| it[1..] == *self.zone.datacenter.as_bytes());
        let length = APEX.len() + datacenter.map_or(0, <[u8]>::len);
        path.drain(..length);
        // `_NAME._TAG.service` means `TAG.NAME.service`.
        if let [Some([tag_length, b'_', tag @ ..]), Some([length, b'_', name @ ..]), None] =
            service_labels(path)
            && !name.is_empty()
            && !tag.is_empty()
        {
            let parts = [SERVICE, &[length - 1], name, &[tag_length - 1], tag];
            *path = parts[..if tag == b"tcp" { 3 } else { 5 }].concat();
        }
        true
    }

    /// Adds up to `count` records of the path, after the aliases that lead to them.
    fn push_answers(&mut self, kind: u16, count: usize) {
        // One record is a valid answer to ANY (RFC 8482).
        let (kinds, count): (&[u16], _) = match kind {
            ANY => (&[A, AAAA, CNAME], 1),
            CNAME => (&[CNAME], 1),
            _ => (&[kind], count),
        };
        for _ in 0..ALIASES_MAX {
            if let Some(record) = hex_address(&self.path).filter(|it| kinds.contains(&it.kind)) {
                self.reply.push(&record);
                return;
            }
            for kind in kinds {
                if let Some(records) = self.zone.shuffled(&mut self.path, *kind) {
                    _ = records.take(count).all(|record| self.reply.push(&record));
                    return;
                }
            }
            let alias = self.zone.shuffled(&mut self.path, CNAME).and_then(|mut all| all.next());
            if !alias.is_some_and(|alias| self.reply.push(&alias) && self.locate(&alias.data)) {
                return;
            }
        }
    }

    /// Whether the name exists. That includes the empty non-terminals, because a resolver takes
    /// NXDOMAIN to apply to all names below (RFC 8020).
    fn exists(&self) -> bool {
        matches!(&self.path[..], [] | SERVICE | NODE | ADDRESS)
            || matches!(service_labels(&self.path), [Some([_, b'_', ..]), None, _])
            || hex_address(&self.path).is_some()
            || self.zone.contains(&self.path)
    }
}

/// Returns the first labels of a path after `service`, which the names of RFC 2782 may omit.
fn service_labels(path: &[u8]) -> [Option<&[u8]>; 3] {
    let mut labels = labels(path.strip_prefix(SERVICE).unwrap_or(path));
    std::array::from_fn(|_| labels.next())
}

/// Returns the record for the path of `HEX.addr`.
fn hex_address(path: &[u8]) -> Option<Record> {
    let (length, digits) = path.strip_prefix(ADDRESS)?.split_first()?;
    let digit =
        |number: u128, it: &u8| Some((number << 4) | u128::from(char::from(*it).to_digit(16)?));
    let bytes = digits.iter().try_fold(0, digit)?.to_be_bytes();
    match (length, digits.len()) {
        (8, 8) => Some(IpAddr::from(*bytes.last_chunk::<4>()?).into()),
        (32, 32) => Some(IpAddr::from(bytes).into()),
        _ => None,
    }
}
