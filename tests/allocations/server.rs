//! Allocations per request in the decoder, core and encoder, without sockets or disk: none for a
//! GET or a SET that overwrites a value of the same length, and one item for any other SET. Each
//! batch costs two allocations, regardless of its size.

use std::collections::VecDeque;

use kvorum_commands::{Action, ConnectionState, dispatch};
use kvorum_core::{
    Instant, Node, NodeConfig, Now, Options, Output, ReadContext, ReadOutcome, ReplyTo,
    WriteOutcome,
};
use kvorum_protocol::binary::{RequestHead, decode_request, encode_request, encode_response};
use kvorum_protocol::resp::{Args, Decoded, Decoder, Shape, Version, encode};
use kvorum_protocol::{Command, Limits, LogIndex, Op, Read, Request, SessionSequence};

use crate::support::driver::{Driver, lone_config, start};

const KEYS: u32 = 1000;
const REQUESTS_PER_TURN: u32 = 100;
const TURNS: u32 = 100;
const REQUESTS: u64 = (REQUESTS_PER_TURN * TURNS) as u64;

/// The buffer of the next batch, and the reference count of the sealed one.
const PER_BATCH_MAX: u64 = 2;

/// The list of recent batches grows until the oldest ones are dropped.
const GROWTHS_MAX: u64 = 5;

const SHARE_OF_BATCHES_MAX: u64 = PER_BATCH_MAX * TURNS as u64 + GROWTHS_MAX;

/// Turns until every buffer has its size.
const WARM_UP_TURNS: u32 = 20;

/// A leader whose log is always durable at once.
struct Leader {
    node: Node,
    out: Output,
    scratch: Vec<u8>,
    replies: Vec<u8>,
    last_write: LogIndex,
    decoder: Decoder,
    args: Args,
    session: ConnectionState,
    lists: Vec<u8>,
    /// The shape of each pending RESP reply.
    shapes: VecDeque<Shape>,
}

const NOW: Now = Now { monotonic: Instant(0), wall_ms: 1000 };

impl Leader {
    fn new() -> Leader {
        // A history that is not full allocates while it grows.
        let config = NodeConfig { history_bytes: 1, ..lone_config() };
        let mut leader = Leader {
            node: start(config, &[]),
            out: Output::default(),
            scratch: Vec::new(),
            replies: Vec::new(),
            last_write: LogIndex(0),
            decoder: Decoder::default(),
            args: Args::new(),
            session: ConnectionState::default(),
            lists: Vec::new(),
            shapes: VecDeque::new(),
        };
        leader.node.tick(&NOW);
        leader.run_until_idle();
        assert!(leader.node.is_ready());
        leader
    }

    /// One turn of a binary connection.
    fn binary_turn(&mut self, mut input: &[u8]) {
        self.replies.clear();
        let limits = Limits::default();
        while let Some((frame, length)) = decode_request(input, &limits).expect("good frames") {
            input = &input[length..];
            let to = ReplyTo::new(1, frame.head.id);
            match frame.request.expect("a good request") {
                Request::Write(command) => self.write(to, &command),
                Request::Read(read) => {
                    let context = context(to, self.last_write);
                    let outcome = self.node.read(&NOW, &context, &read, &mut self.scratch);
                    let Ok(ReadOutcome::Ready(response, _)) = outcome else {
                        panic!("{outcome:?}")
                    };
                    encode_response(&mut self.replies, frame.head.id, &response);
                }
                other => panic!("unexpected request: {other:?}"),
            }
        }
        self.run_until_idle();
    }

    /// One turn of a RESP connection.
    fn resp_turn(&mut self, mut input: &[u8]) {
        self.replies.clear();
        let limits = Limits::default();
        let mut lists = std::mem::take(&mut self.lists);
        let mut args = std::mem::take(&mut self.args);
        while !input.is_empty() {
            let decoded = self.decoder.decode(input, &limits, &mut args);
            let Ok(Decoded::Command { consumed }) = decoded else { panic!("{decoded:?}") };
            let out = &mut self.replies;
            let action =
                dispatch(&mut self.session, args.of(input), None, &limits, &mut lists, out);
            let Action::Request { request, shape } = action else { panic!("{action:?}") };
            let to = ReplyTo::new(1, 0);
            match request {
                Request::Write(command) => {
                    self.shapes.push_back(shape);
                    self.write(to, &command);
                }
                Request::Read(read) => {
                    let context = context(to, self.last_write);
                    let outcome = self.node.read(&NOW, &context, &read, &mut self.scratch);
                    let Ok(ReadOutcome::Ready(response, _)) = outcome else {
                        panic!("{outcome:?}")
                    };
                    encode(&mut self.replies, Version::Resp2, shape, &response);
                }
                other => panic!("unexpected request: {other:?}"),
            }
            input = &input[consumed..];
        }
        (self.lists, self.args) = (lists, args);
        self.run_until_idle();
    }

    fn write(&mut self, to: ReplyTo, command: &Command<'_>) {
        let outcome = self.node.write(&NOW, to, command, &Options::default());
        let WriteOutcome::Waiting(index) = outcome else { panic!("{outcome:?}") };
        self.last_write = index;
    }
}

impl Driver for Leader {
    fn parts(&mut self) -> (&mut Node, &Now, &mut Output) {
        (&mut self.node, &NOW, &mut self.out)
    }

    fn on_polled(&mut self) {
        for reply in &self.out.replies {
            let response = self.out.response(&reply.answer, self.node.members());
            match self.shapes.pop_front() {
                Some(shape) => encode(&mut self.replies, Version::Resp2, shape, &response),
                None => encode_response(&mut self.replies, reply.to.tag, &response),
            }
        }
    }
}

fn context(to: ReplyTo, after: LogIndex) -> ReadContext {
    ReadContext { to, after, hash: None, options: Options::default() }
}

#[derive(Clone, Copy)]
enum Protocol {
    Binary,
    Resp,
}

#[derive(Clone, Copy)]
enum Work {
    Get,
    /// A value of this many bytes.
    Set(usize),
    /// Like `Set`, in the session with this id.
    SetInSession(usize, u64),
}

fn key(number: u32) -> [u8; 16] {
    let mut key = *b"key:............";
    key[8..].copy_from_slice(format!("{number:08}").as_bytes());
    key
}

/// The requests of one turn.
fn requests(protocol: Protocol, work: Work, turn: u32, keys: u32) -> Vec<u8> {
    let mut input = Vec::new();
    for n in 0..REQUESTS_PER_TURN {
        let id = turn * REQUESTS_PER_TURN + n;
        let key = key(id % keys);
        let value = match work {
            Work::Get => Vec::new(),
            Work::Set(bytes) | Work::SetInSession(bytes, _) => vec![b'v'; bytes],
        };
        match protocol {
            Protocol::Binary => {
                let set = Op::Set { key: &key, value: &value };
                let request = match work {
                    Work::Get => Request::Read(Read::Get(&key)),
                    Work::Set(_) => Request::Write(Command::new(set)),
                    Work::SetInSession(_, session) => {
                        let sequence = u64::from(id) + 1;
                        let name = SessionSequence { session, sequence };
                        Request::Write(Command { session: Some(name), op: set })
                    }
                };
                let head = RequestHead { id, ..RequestHead::default() };
                encode_request(&mut input, &head, &request);
            }
            Protocol::Resp => {
                let words: &[&[u8]] = match work {
                    Work::Get => &[b"GET", &key],
                    Work::Set(_) => &[b"SET", &key, &value],
                    Work::SetInSession(..) => panic!("RESP has no sessions"),
                };
                input.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
                for word in words {
                    input.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
                    input.extend_from_slice(word);
                    input.extend_from_slice(b"\r\n");
                }
            }
        }
    }
    input
}

/// Counts the allocations of the measured turns, whose requests cycle through `keys` keys.
fn allocations(protocol: Protocol, keys: u32, work: impl Fn(u32) -> Work) -> u64 {
    allocations_of(&mut Leader::new(), protocol, keys, work)
}

fn allocations_of(
    leader: &mut Leader,
    protocol: Protocol,
    keys: u32,
    work: impl Fn(u32) -> Work,
) -> u64 {
    for turn in 0..KEYS / REQUESTS_PER_TURN {
        leader.binary_turn(&requests(Protocol::Binary, Work::Set(100), turn, KEYS));
    }
    let mut measured = 0;
    for turn in 0..WARM_UP_TURNS + TURNS {
        let input = requests(protocol, work(turn), turn, keys);
        let before = crate::counting::allocations();
        match protocol {
            Protocol::Binary => leader.binary_turn(&input),
            Protocol::Resp => leader.resp_turn(&input),
        }
        assert!(!leader.replies.is_empty());
        if turn >= WARM_UP_TURNS {
            measured += crate::counting::allocations() - before;
        }
    }
    measured
}

#[test]
fn a_get_allocates_nothing() {
    for protocol in [Protocol::Binary, Protocol::Resp] {
        assert_eq!(allocations(protocol, KEYS, |_| Work::Get), 0);
        // Half of them are absent.
        assert_eq!(allocations(protocol, 2 * KEYS, |_| Work::Get), 0);
    }
}

#[test]
fn a_set_of_the_same_size_class_allocates_nothing_but_its_share_of_a_batch() {
    for protocol in [Protocol::Binary, Protocol::Resp] {
        let length = |turn: u32| 90 + (turn / (KEYS / REQUESTS_PER_TURN) % 2) as usize;
        let counted = allocations(protocol, KEYS, |turn| Work::Set(length(turn)));
        assert!(counted <= SHARE_OF_BATCHES_MAX, "{counted} in {REQUESTS} SETs");
        let counted = allocations(protocol, KEYS, |_| Work::Set(100));
        assert!(counted <= SHARE_OF_BATCHES_MAX, "{counted} in {REQUESTS} SETs");
    }
}

/// Once the window is full, each outcome replaces an older one.
#[test]
fn a_set_in_a_session_allocates_no_more() {
    let mut leader = Leader::new();
    let window = 8 * REQUESTS_PER_TURN;
    let to = ReplyTo::new(1, 0);
    leader.write(to, &Command::new(Op::OpenSession { window }));
    let session = leader.last_write.0;
    let work = |_| Work::SetInSession(100, session);
    let counted = allocations_of(&mut leader, Protocol::Binary, KEYS, work);
    assert!(counted <= SHARE_OF_BATCHES_MAX, "{counted} in {REQUESTS} SETs");
    assert_eq!(leader.node.replicated().sessions().in_order()[0].1.outcomes.len(), window as usize);
}

#[test]
fn a_set_of_another_size_class_allocates_one_item() {
    for protocol in [Protocol::Binary, Protocol::Resp] {
        // The length alternates with each pass over the keys.
        let length = |turn: u32| 90 + 40 * (turn / (KEYS / REQUESTS_PER_TURN) % 2) as usize;
        let counted = allocations(protocol, KEYS, |turn| Work::Set(length(turn)));
        let most = REQUESTS + SHARE_OF_BATCHES_MAX;
        assert!((REQUESTS..=most).contains(&counted), "{counted} in {REQUESTS} SETs");
    }
}
