//! The wire format of queries and replies (RFC 1035, and RFC 6891 for EDNS).
//!
//! A general DNS library decodes every record and expands compressed names, so a query could cost
//! hundreds of times its size. Its encoder also cannot stop when a datagram is full.

use core::net::IpAddr;

pub const A: u16 = 1;
pub const CNAME: u16 = 5;
pub const SOA: u16 = 6;
pub const AAAA: u16 = 28;
pub const SRV: u16 = 33;
const OPT: u16 = 41;
const IXFR: u16 = 251;
const AXFR: u16 = 252;
/// Any type, or any class.
pub const ANY: u16 = 255;
const CLASS_IN: u16 = 1;

const RESPONSE: u16 = 0x8000;
const OPCODE: u16 = 0x7800;
const AUTHORITATIVE: u16 = 0x0400;
const TRUNCATED: u16 = 0x0200;
const RECURSION_DESIRED: u16 = 0x0100;

/// The longest query, which replies announce as their EDNS size.
pub const QUERY_BYTES_MAX: u16 = 4096;
const NAME_BYTES_MAX: usize = 255;
const LABEL_BYTES_MAX: u8 = 63;
const HEADER_BYTES: usize = 12;
const OPT_BYTES: usize = 11;

/// The offset of the target in the data of an SRV record.
const SRV_TARGET: usize = 6;

/// The label of the zone.
pub const APEX: &[u8] = b"\x06consul";

/// The response code of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants have their standard names")]
pub enum Code {
    NoError = 0,
    FormErr = 1,
    ServFail = 2,
    NxDomain = 3,
    NotImp = 4,
    Refused = 5,
    BadVers = 16,
}

impl Code {
    /// All codes, with their names.
    pub const ALL: [(Code, &str); 7] = [
        (Code::NoError, "NOERROR"),
        (Code::FormErr, "FORMERR"),
        (Code::ServFail, "SERVFAIL"),
        (Code::NxDomain, "NXDOMAIN"),
        (Code::NotImp, "NOTIMP"),
        (Code::Refused, "REFUSED"),
        (Code::BadVers, "BADVERS"),
    ];
}

/// Encodes a name with dots. Returns `None` if a label is empty, or a limit is exceeded.
pub fn encode_name(text: &str) -> Option<Vec<u8>> {
    let mut name = Vec::with_capacity(text.len() + 2);
    for label in text.split_terminator('.') {
        name.push(u8::try_from(label.len()).ok().filter(|it| (1..=LABEL_BYTES_MAX).contains(it))?);
        name.extend(label.bytes());
    }
    name.push(0);
    (2..=NAME_BYTES_MAX).contains(&name.len()).then_some(name)
}

/// Yields the labels of a name with their length bytes, up to the root or an invalid label.
pub fn labels(mut name: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = name.first().filter(|it| (1..=LABEL_BYTES_MAX).contains(it))?;
        name.split_off(..=usize::from(*length))
    })
}

fn take_words<const N: usize>(input: &mut &[u8]) -> Option<[u16; N]> {
    let (words, _) = input.split_off(..2 * N)?.as_chunks();
    Some(std::array::from_fn(|at| u16::from_be_bytes(words[at])))
}

pub fn put_words<const N: usize>(out: &mut Vec<u8>, words: [u16; N]) {
    out.extend_from_slice(words.map(u16::to_be_bytes).as_flattened());
}

/// Returns the compressed form of the name at an offset, if a pointer reaches it.
fn pointer(offset: usize) -> Option<[u8; 2]> {
    u16::try_from(offset).ok().filter(|it| *it < 0x4000).map(|it| (0xc000 | it).to_be_bytes())
}

/// Appends a record with a TTL of 0.
fn put_record(out: &mut Vec<u8>, owner: &[u8], kind: u16, data: &[u8]) {
    out.extend_from_slice(owner);
    let length = u16::try_from(data.len()).expect("a record has at most two names");
    put_words(out, [kind, CLASS_IN, 0, 0, length]);
    out.extend_from_slice(data);
}

/// A record without its owner.
#[derive(PartialEq, Eq, Hash)]
pub struct Record {
    pub kind: u16,
    pub data: Vec<u8>,
    /// The address of the target of an SRV record.
    pub additional: Option<Box<Record>>,
}

impl From<IpAddr> for Record {
    fn from(address: IpAddr) -> Record {
        let (kind, data) = match address.to_canonical() {
            IpAddr::V4(it) => (A, it.octets().into()),
            IpAddr::V6(it) => (AAAA, it.octets().into()),
        };
        Record { kind, data, additional: None }
    }
}

/// A message with one question.
pub struct Query<'a> {
    id: u16,
    flags: u16,
    pub name: &'a [u8],
    pub kind: u16,
    class: u16,
    /// The longest datagram that the client accepts, if it uses EDNS.
    pub edns_bytes: Option<u16>,
    /// The error that it gets regardless of its name.
    pub error: Option<Code>,
}

impl Query<'_> {
    /// Returns `None` for a response, and for a message without exactly one valid question. A
    /// reply to those could start an endless exchange of errors with another server.
    pub fn parse(mut input: &[u8]) -> Option<Query<'_>> {
        let [id, flags, questions, answers, authorities, additionals] = take_words(&mut input)?;
        let length: usize = labels(input).map(<[u8]>::len).sum();
        let name = input.split_off(..=length)?;
        if flags & RESPONSE != 0 || questions != 1 || name[length] != 0 || length >= NAME_BYTES_MAX
        {
            return None;
        }
        let [kind, class] = take_words(&mut input)?;
        let opt = input.strip_prefix(&[0]).and_then(|mut rest| match take_words(&mut rest)? {
            [OPT, bytes, version, _, length] if additionals > 0 && rest.len() >= length.into() => {
                Some((bytes, version & 0xff))
            }
            _ => None,
        });
        let error = if flags & OPCODE != 0 {
            Some(Code::NotImp)
        } else if matches!(kind, AXFR | IXFR) || !matches!(class, CLASS_IN | ANY) {
            Some(Code::Refused)
        } else if [answers, authorities, additionals] != [0, 0, opt.is_some().into()] {
            Some(Code::FormErr)
        } else {
            opt.is_some_and(|(_, version)| version > 0).then_some(Code::BadVers)
        };
        Some(Query { id, flags, name, kind, class, edns_bytes: opt.map(|it| it.0), error })
    }
}

/// Encodes one reply after another into the same buffers.
#[derive(Default)]
pub struct Reply {
    bytes: Vec<u8>,
    additional: Vec<u8>,
    /// The limit on both buffers together.
    bytes_max: usize,
    /// The offset of the name that owns the next answer.
    owner: usize,
    pub answers: u16,
    authorities: u16,
    additionals: u16,
    /// Whether an answer did not fit.
    pub is_full: bool,
}

impl Reply {
    /// Starts a reply with a limit that suffices for the question and an SOA.
    pub fn begin(&mut self, query: &Query<'_>, bytes_max: u16) {
        self.bytes.resize(HEADER_BYTES, 0);
        self.bytes.extend_from_slice(query.name);
        put_words(&mut self.bytes, [query.kind, query.class]);
        self.bytes_max = usize::from(bytes_max) - query.edns_bytes.map_or(0, |_| OPT_BYTES);
        self.owner = HEADER_BYTES;
        self.is_full = false;
        self.answers = 0;
        self.authorities = 0;
        self.additionals = 0;
    }

    /// Adds an answer with its additional record, if both fit. The target of a CNAME owns the
    /// answers after it.
    pub fn push(&mut self, record: &Record) -> bool {
        let lengths = (self.bytes.len(), self.additional.len());
        let owner = pointer(self.owner).expect("only a few aliases precede it");
        put_record(&mut self.bytes, &owner, record.kind, &record.data);
        let data_offset = self.bytes.len() - record.data.len();
        if let Some(address) = &record.additional {
            let short = pointer(data_offset + SRV_TARGET);
            let target = short.as_ref().map_or(&record.data[SRV_TARGET..], |it| it);
            put_record(&mut self.additional, target, address.kind, &address.data);
        }
        if self.bytes.len() + self.additional.len() > self.bytes_max {
            self.bytes.truncate(lengths.0);
            self.additional.truncate(lengths.1);
            self.is_full = true;
            return false;
        }
        if record.kind == CNAME {
            self.owner = data_offset;
        }
        self.answers += 1;
        self.additionals += u16::from(record.additional.is_some());
        true
    }

    /// Adds the SOA as the only record, to the reply for a name in the zone.
    pub fn push_soa(&mut self, query: &Query<'_>, is_answer: bool) {
        let apex = HEADER_BYTES + query.name.len() - APEX.len() - 1;
        let apex = pointer(apex).expect("the question is short");
        // Serial, refresh, retry, expiry, and the TTL of negative answers.
        let numbers = [1, 3600, 600, 86_400, 0].map(u32::to_be_bytes);
        let data = [&b"\x02ns"[..], &apex, b"\x0ahostmaster", &apex, numbers.as_flattened()];
        put_record(&mut self.bytes, &apex, SOA, &data.concat());
        (self.answers, self.authorities) = if is_answer { (1, 0) } else { (0, 1) };
    }

    pub fn finish(&mut self, query: &Query<'_>, code: Code, is_truncated: bool) -> &[u8] {
        self.bytes.append(&mut self.additional);
        if query.edns_bytes.is_some() {
            self.bytes.push(0);
            put_words(&mut self.bytes, [OPT, QUERY_BYTES_MAX, (code as u16 >> 4) << 8, 0, 0]);
            self.additionals += 1;
        }
        let mut flags =
            RESPONSE | (query.flags & (OPCODE | RECURSION_DESIRED)) | (code as u16 & 15);
        flags |= if matches!(code, Code::NoError | Code::NxDomain) { AUTHORITATIVE } else { 0 };
        flags |= if is_truncated { TRUNCATED } else { 0 };
        let header = [query.id, flags, 1, self.answers, self.authorities, self.additionals];
        self.bytes[..HEADER_BYTES].copy_from_slice(header.map(u16::to_be_bytes).as_flattened());
        &self.bytes
    }
}
