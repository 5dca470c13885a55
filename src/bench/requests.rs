//! Requests as bytes. All requests of one kind, and of one length of values, differ only in a few
//! digits, the id and the checksum, so that each is a copy of a template with these filled in.

use std::io::Write;

use kvorum_protocol::binary::{self, RequestHead};
use kvorum_protocol::{Command, Op, Quorum, Read, Request};

use super::Protocol;
use super::commands::{CommandTemplate, Commands};
use super::keys::{KeyChooser, KeyFormat};
use super::sizes::ValueSizes;
use super::workload::Kind;

/// Encodes the requests of one run.
#[derive(Debug)]
pub(crate) struct Requests {
    keys: KeyFormat,
    sizes: ValueSizes,
    get: Template,
    /// For each of the sizes.
    sets: Vec<Template>,
    delete: Template,
    commands: Option<Commands>,
    /// The filler for values, as long as the longest one. A value starts with its key if that fits,
    /// so that a reply to the wrong request is detected.
    filler: Vec<u8>,
}

/// The variations of the requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestOptions {
    /// The read quorum of the binary protocol; `None` selects the server's.
    pub(crate) read_quorum: Option<Quorum>,
    /// The TTL of a RESP write, in seconds.
    pub(crate) ttl: Option<u32>,
    /// RESP writes push to a list, and reads pop from it.
    pub(crate) is_queue: bool,
}

/// The request for key 0.
#[derive(Debug)]
struct Template {
    bytes: Vec<u8>,
    key_at: usize,
    /// The offset of the key's copy at the start of the value.
    value_key_at: Option<usize>,
    /// Whether the bytes are a binary frame, with an id and a checksum.
    is_frame: bool,
}

const FRAME_ID_AT: usize = 4;
const FRAME_CRC_BYTES: usize = 4;

/// The timeout for WAIT, after which the writes count as failed.
const WAIT_TIMEOUT_MS: u32 = 10_000;

impl Requests {
    /// Requests of `protocol` for the keys of this format with values of these sizes.
    pub(crate) fn new(
        protocol: Protocol,
        keys: KeyFormat,
        sizes: ValueSizes,
        options: RequestOptions,
    ) -> Requests {
        let template = |kind, value: &[u8]| match protocol {
            Protocol::Binary => frame(kind, keys.zero(), value, options.read_quorum),
            Protocol::Text => line(kind, keys.zero(), value),
            Protocol::Resp => resp(kind, keys.zero(), value, options),
        };
        let bytes = sizes.all().iter().map(|size| size.bytes as usize);
        let longest = bytes.clone().max().unwrap_or(0);
        // Printable and without spaces, so that it is the same in every protocol.
        let filler: Vec<u8> = (b'a'..=b'z').cycle().take(longest).collect();
        let set = |bytes| {
            let mut template = template(Kind::Set, &filler[..bytes]);
            if bytes < keys.zero().len() {
                template.value_key_at = None;
            }
            template
        };
        let sets = bytes.map(set).collect();
        let (get, delete) = (template(Kind::Get, &[]), template(Kind::Delete, &[]));
        Requests { keys, sizes, get, sets, delete, commands: None, filler }
    }

    /// Adds the requests of [`Kind::Command`], whose random numbers come from `numbers`.
    pub(crate) fn with_commands(
        self,
        templates: &[CommandTemplate],
        numbers: KeyChooser,
        seed: u64,
    ) -> Requests {
        let values = self.sizes.all().iter().map(|size| &self.filler[..size.bytes as usize]);
        let commands = Commands::new(templates, self.keys.clone(), values, numbers, seed);
        Requests { commands: Some(commands), ..self }
    }

    /// The length of the longest request, in bytes.
    pub(crate) fn bytes_max(&self) -> usize {
        let all = self.sets.iter().chain([&self.get, &self.delete]);
        let commands = self.commands.as_ref().map(Commands::bytes_max);
        all.map(|template| template.bytes.len()).chain(commands).max().unwrap_or(0)
    }

    /// Appends one request. Only the binary protocol carries the id.
    #[inline]
    pub(crate) fn append(&self, out: &mut Vec<u8>, kind: Kind, key: u32, id: u32) {
        let template = match kind {
            Kind::Get => &self.get,
            Kind::Set => &self.sets[self.sizes.index_of(key)],
            Kind::Delete => &self.delete,
            Kind::Command => {
                let commands = self.commands.as_ref().expect("a side adds its commands");
                return commands.append(out, key, self.sizes.index_of(key));
            }
        };
        let start = out.len();
        out.extend_from_slice(&template.bytes);
        let request = &mut out[start..];
        let key_bytes = self.keys.zero().len();
        self.keys.write(key, &mut request[template.key_at..][..key_bytes]);
        if let Some(at) = template.value_key_at {
            request.copy_within(template.key_at..template.key_at + key_bytes, at);
        }
        if template.is_frame {
            request[FRAME_ID_AT..][..4].copy_from_slice(&id.to_le_bytes());
            let (covered, crc) = request
                .split_last_chunk_mut::<FRAME_CRC_BYTES>()
                .expect("every frame has a checksum");
            *crc = crc32fast::hash(covered).to_le_bytes();
        }
    }

    /// Appends the RESP command that is answered when `replicas` hold all that was written.
    pub(crate) fn append_wait(out: &mut Vec<u8>, replicas: u8) {
        out.extend_from_slice(b"*3\r\n$4\r\nWAIT\r\n");
        for number in [u32::from(replicas), WAIT_TIMEOUT_MS] {
            let digits = number.to_string();
            write!(out, "${}\r\n{digits}\r\n", digits.len()).expect("writing to a Vec cannot fail");
        }
    }

    /// Whether `value` is what a SET of this key by these requests stores.
    pub(crate) fn is_value_of(&self, key: u32, value: &[u8]) -> bool {
        let bytes = self.sizes.all()[self.sizes.index_of(key)].bytes as usize;
        let filler = &self.filler[..bytes];
        let key_bytes = self.keys.zero().len();
        if value.len() != bytes || bytes < key_bytes {
            return value == filler;
        }
        let (name, rest) = value.split_at(key_bytes);
        let mut expected = self.keys.zero().to_vec();
        self.keys.write(key, &mut expected);
        name == expected && rest == &filler[key_bytes..]
    }
}

fn frame(kind: Kind, key: &[u8], value: &[u8], read_quorum: Option<Quorum>) -> Template {
    let request = match kind {
        Kind::Get => Request::Read(Read::Get(key)),
        Kind::Set => Request::Write(Command::new(Op::Set { key, value })),
        Kind::Delete => Request::Write(Command::new(Op::Delete { key })),
        Kind::Command => unreachable!("`Commands` encodes it"),
    };
    let mut bytes = Vec::new();
    let level = read_quorum.filter(|_| kind == Kind::Get);
    binary::encode_request(&mut bytes, &RequestHead { level, ..RequestHead::default() }, &request);
    // A frame ends with the key, the value if there is one, and the checksum.
    let value_at = bytes.len() - FRAME_CRC_BYTES - if kind == Kind::Set { value.len() } else { 0 };
    Template {
        bytes,
        key_at: value_at - key.len(),
        value_key_at: (kind == Kind::Set).then_some(value_at),
        is_frame: true,
    }
}

fn line(kind: Kind, key: &[u8], value: &[u8]) -> Template {
    let verb: &[u8] = match kind {
        Kind::Get => b"GET ",
        Kind::Set => b"SET ",
        Kind::Delete => b"DELETE ",
        Kind::Command => unreachable!("`Commands` encodes it"),
    };
    let mut bytes = [verb, key].concat();
    let mut value_key_at = None;
    if kind == Kind::Set {
        bytes.push(b' ');
        value_key_at = Some(bytes.len());
        bytes.extend_from_slice(value);
    }
    bytes.push(b'\n');
    Template { bytes, key_at: verb.len(), value_key_at, is_frame: false }
}

fn resp(kind: Kind, key: &[u8], value: &[u8], options: RequestOptions) -> Template {
    let verb = match kind {
        Kind::Get if options.is_queue => "*2\r\n$4\r\nRPOP\r\n",
        Kind::Set if options.is_queue => "*3\r\n$5\r\nLPUSH\r\n",
        Kind::Set if options.ttl.is_some() => "*5\r\n$3\r\nSET\r\n",
        Kind::Get => "*2\r\n$3\r\nGET\r\n",
        Kind::Set => "*3\r\n$3\r\nSET\r\n",
        Kind::Delete => "*2\r\n$3\r\nDEL\r\n",
        Kind::Command => unreachable!("`Commands` encodes it"),
    };
    let mut bytes = format!("{verb}${}\r\n", key.len()).into_bytes();
    let key_at = bytes.len();
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(b"\r\n");
    let mut value_key_at = None;
    if kind == Kind::Set {
        bytes.extend_from_slice(format!("${}\r\n", value.len()).as_bytes());
        value_key_at = Some(bytes.len());
        bytes.extend_from_slice(value);
        bytes.extend_from_slice(b"\r\n");
        if let Some(ttl) = options.ttl.map(|seconds| seconds.to_string()) {
            bytes.extend_from_slice(format!("$2\r\nEX\r\n${}\r\n{ttl}\r\n", ttl.len()).as_bytes());
        }
    }
    Template { bytes, key_at, value_key_at, is_frame: false }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::Limits;

    use super::*;

    fn requests(protocol: Protocol, key_bytes: usize, value_bytes: &str) -> Requests {
        let keys = KeyFormat::new(key_bytes, 1000).unwrap();
        Requests::new(protocol, keys, value_bytes.parse().unwrap(), RequestOptions::default())
    }

    #[test]
    fn resp_requests_can_have_a_ttl_or_use_a_list() {
        let words = |kind, options| {
            let bytes = resp(kind, b"k", b"v", options).bytes;
            String::from_utf8(bytes).unwrap().replace("\r\n", " ")
        };
        let cache = RequestOptions { ttl: Some(60), ..RequestOptions::default() };
        assert_eq!(words(Kind::Set, cache), "*5 $3 SET $1 k $1 v $2 EX $2 60 ");
        let queue = RequestOptions { is_queue: true, ..RequestOptions::default() };
        assert_eq!(words(Kind::Set, queue), "*3 $5 LPUSH $1 k $1 v ");
        assert_eq!(words(Kind::Get, queue), "*2 $4 RPOP $1 k ");
    }

    fn encoded(requests: &Requests, kind: Kind, key: u32, id: u32) -> Vec<u8> {
        let mut out = b"before".to_vec();
        requests.append(&mut out, kind, key, id);
        out.split_off(6)
    }

    #[test]
    fn frames_are_those_that_the_decoder_reads() {
        let requests = requests(Protocol::Binary, 8, "12");
        for (kind, expected) in [
            (Kind::Get, Request::Read(Read::Get(b"key:0042"))),
            (
                Kind::Set,
                Request::Write(Command::new(Op::Set { key: b"key:0042", value: b"key:0042ijkl" })),
            ),
            (Kind::Delete, Request::Write(Command::new(Op::Delete { key: b"key:0042" }))),
        ] {
            let bytes = encoded(&requests, kind, 42, 0xdead_beef);
            let (frame, length) =
                binary::decode_request(&bytes, &Limits::default()).unwrap().unwrap();
            assert_eq!(length, bytes.len());
            assert_eq!(frame.head, RequestHead { id: 0xdead_beef, ..RequestHead::default() });
            assert_eq!(frame.request, Ok(expected));
        }
    }

    #[test]
    fn lines_and_resp_commands_are_spelled_out() {
        let text = requests(Protocol::Text, 8, "10");
        assert_eq!(encoded(&text, Kind::Get, 7, 0), b"GET key:0007\n");
        assert_eq!(encoded(&text, Kind::Set, 7, 0), b"SET key:0007 key:0007ij\n");
        assert_eq!(encoded(&text, Kind::Delete, 7, 0), b"DELETE key:0007\n");
        let resp = requests(Protocol::Resp, 8, "10");
        assert_eq!(encoded(&resp, Kind::Get, 999, 0), b"*2\r\n$3\r\nGET\r\n$8\r\nkey:0999\r\n");
        assert_eq!(
            encoded(&resp, Kind::Set, 999, 0),
            b"*3\r\n$3\r\nSET\r\n$8\r\nkey:0999\r\n$10\r\nkey:0999ij\r\n"
        );
        assert_eq!(encoded(&resp, Kind::Delete, 999, 0), b"*2\r\n$3\r\nDEL\r\n$8\r\nkey:0999\r\n");
        let mut wait = Vec::new();
        Requests::append_wait(&mut wait, 12);
        assert_eq!(wait, b"*3\r\n$4\r\nWAIT\r\n$2\r\n12\r\n$5\r\n10000\r\n");
        assert_eq!(resp.bytes_max(), encoded(&resp, Kind::Set, 0, 0).len());
    }

    #[test]
    fn a_value_names_its_key_where_it_can() {
        let long = requests(Protocol::Text, 8, "12");
        assert!(long.is_value_of(5, b"key:0005ijkl"));
        assert!(!long.is_value_of(6, b"key:0005ijkl"));
        assert!(!long.is_value_of(5, b"key:0005ijk"));
        assert!(!long.is_value_of(5, b"key:0005ijkx"));
        let short = requests(Protocol::Text, 8, "3");
        assert_eq!(encoded(&short, Kind::Set, 5, 0), b"SET key:0005 abc\n");
        assert!(short.is_value_of(5, b"abc"));
        assert!(!short.is_value_of(5, b"abd"));
    }
    #[test]
    fn a_key_keeps_the_size_of_its_value() {
        let requests = requests(Protocol::Text, 8, "3:1,10:1,12:1");
        let mut lengths = [0; 13];
        for key in 0..100 {
            let line = encoded(&requests, Kind::Set, key, 0);
            let value = line.strip_suffix(b"\n").unwrap().splitn(3, |byte| *byte == b' ').nth(2);
            let value = value.unwrap();
            assert!(requests.is_value_of(key, value), "{key}");
            assert!(!requests.is_value_of(key, &value[1..]), "{key}");
            lengths[value.len()] += 1;
        }
        assert!([3, 10, 12].iter().all(|length| lengths[*length] > 20), "{lengths:?}");
    }
}
