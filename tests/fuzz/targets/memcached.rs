//! Requests in Memcached's three protocols get the same well-formed replies however the input is
//! split. Each operation is a call that its command accepts, and on which two replicas agree.
#![no_main]

use kvorum_fuzz::cluster::Cluster;
use kvorum_fuzz::{LIMITS, bounded, choice, decoder_bytes};
use kvorum_memcached::{
    Action, Context, Decoded, Decoder, Encoder, Failure, Kind, Request, RequestResult, Statistics,
};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::limits::{MEMCACHED_KEY_BYTES_MAX, MEMCACHED_LINE_BYTES_MAX};
use kvorum_protocol::{ErrorCode, LogIndex, Response};
use libfuzzer_sys::fuzz_target;

const REFUSAL: &str = "a message\r\nof two lines";

fuzz_target!(|input: &[u8]| {
    let (choice, stream) = choice(input);
    let context = Context { value_bytes_max: LIMITS.value_bytes_max, needs_login: choice >= 0x80 };
    bounded((16 << 20) + 16 * decoder_bytes(input), || {
        let whole = serve(stream, stream.len(), context);
        let split = serve(stream, usize::from(choice % 0x80) + 1, context);
        // Only an incomplete line has a limit.
        let is_long = |line: &[u8]| line.len() > MEMCACHED_LINE_BYTES_MAX;
        let may_close = stream.split(|byte| *byte == b'\n').any(is_long);
        assert!(whole == split || may_close && whole.starts_with(&split), "{whole:?} {split:?}");
    });
});

/// Returns the reply to each request of a stream that arrives in portions of `step` bytes.
fn serve(stream: &[u8], step: usize, mut context: Context) -> Vec<Vec<u8>> {
    let count = if stream.starts_with(&[0x80]) { count_packets } else { count_lines };
    let (mut cluster, statistics) = (Cluster::new(NEWEST), Statistics::default());
    let (mut decoder, mut key, mut replies) = (Decoder::default(), Vec::new(), Vec::new());
    let (mut start, mut end, mut wanted) = (0, step, 0);
    loop {
        let rest = stream.get(start..end.min(stream.len())).unwrap_or_default();
        let request = match decoder.decode(rest, context, &mut key) {
            Decoded::Request(request) => request,
            Decoded::NeedMore(at_least) => {
                assert!(at_least > rest.len(), "{at_least} bytes have arrived");
                if end >= stream.len() {
                    break;
                }
                (wanted, end) = (at_least, end + step);
                continue;
            }
            Decoded::Foreign => break,
        };
        assert!(request.length > 0 && rest.len().min(request.length) >= wanted);
        (start, wanted) = (start + request.length, 0);

        let mut refusal = Vec::new();
        Encoder { style: request.style, echo: request.echo, out: &mut refusal }
            .finish(RequestResult::Failed(Failure::Refused(ErrorCode::NoLeader, REFUSAL)));
        assert_eq!(count(&refusal), usize::from(!request.style.hides_errors()));

        let (reply, count_max) = answer(&request, &mut cluster, &statistics);
        assert!(count(&reply) <= if request.style.hides_errors() { 0 } else { count_max });
        replies.push(reply);
        match request.action {
            Action::Operate(_) | Action::Stats(_) => assert!(!context.needs_login),
            Action::LogIn(..) => context.needs_login = false,
            Action::Reply(_) => {}
            Action::Close(_) => break,
        }
        cluster.time.0 += 400;
    }
    let mut fatal = Vec::new();
    decoder.encode_fatal(&mut fatal, stream, ErrorCode::Denied, REFUSAL);
    assert_eq!(count(&fatal), 1);
    cluster.compare_contents();
    replies
}

/// Executes a request. Returns its reply, and the most lines or packets that this may have.
fn answer(request: &Request<'_>, cluster: &mut Cluster, counts: &Statistics) -> (Vec<u8>, usize) {
    let (mut out, mut count_max) = (Vec::new(), 1);
    let mut encoder = Encoder { style: request.style, echo: request.echo, out: &mut out };
    match request.action {
        Action::Operate(operation) => {
            let is_valid = |key: &[u8]| (1..=MEMCACHED_KEY_BYTES_MAX).contains(&key.len());
            assert!({ operation.keys }.all(is_valid));
            assert!(operation.value.len() <= LIMITS.value_bytes_max);
            let command = operation.call(0, &mut Vec::new()).iter().map(Vec::from).collect();
            let reply = cluster.ask(0, &command);
            assert!(matches!(reply[..], [b'+' | b'*', ..]), "{}", reply.escape_ascii());
            let outcome = RequestResult::of(
                &Response::Reply { version: LogIndex(1), reply: &reply },
                |item| {
                    assert!({ operation.keys }.any(|key| key == item.key));
                    encoder.item(item, counts);
                    count_max += 1;
                },
            );
            assert!(!outcome.is_refused(), "{outcome:?}");
            counts.count(Kind::of(&operation), operation.keys.count(), outcome);
            encoder.finish(outcome);
        }
        Action::Stats(_) => {
            counts.list(|name, count| {
                encoder.statistic(name, count);
                count_max += 1;
            });
            encoder.finish(RequestResult::Done(0));
        }
        Action::LogIn(..) => encoder.finish(RequestResult::Done(0)),
        Action::Reply(outcome) | Action::Close(outcome) => encoder.finish(outcome),
    }
    (out, count_max)
}

/// Counts the lines of a reply, each with its data block. Panics if the reply is malformed.
fn count_lines(mut reply: &[u8]) -> usize {
    let mut count = 0;
    while !reply.is_empty() {
        let (line, rest) = reply.split_at(memchr::memchr(b'\n', reply).expect("a line end") + 1);
        let line = String::from_utf8_lossy(line.strip_suffix(b"\r\n").expect("a line end"));
        reply = match line.split(' ').collect::<Vec<_>>()[..] {
            ["VALUE", _, _, size, ..] | ["VA", size, ..] => {
                let size: usize = size.parse().expect("a size");
                rest[size..].strip_prefix(b"\r\n").expect("the end of a data block")
            }
            _ => rest,
        };
        count += 1;
    }
    count
}

/// Counts the packets of a reply. Panics if it is malformed.
fn count_packets(mut reply: &[u8]) -> usize {
    let mut count = 0;
    while !reply.is_empty() {
        let [0x81, _, 0, key, extras, 0, ..] = *reply else { panic!("no header: {reply:?}") };
        let length = u32::from_be_bytes(*reply[8..].first_chunk().expect("a length")) as usize;
        assert!(usize::from(key) + usize::from(extras) <= length);
        (reply, count) = (&reply[24 + length..], count + 1);
    }
    count
}
