//! Request bodies of the etcd port, as gRPC and as JSON, in any fragmentation.
#![no_main]

#[path = "../../../src/server/frontends/etcd/wire/framing.rs"]
mod framing;

use bytes::Bytes;
use kvorum_etcd::Write;
use kvorum_etcd::limits::Limits;
use kvorum_etcd::messages::{
    AuthenticateRequest, CampaignRequest, LeaseKeepAliveRequest, ProclaimRequest, RangeRequest,
    WatchRequest,
};
use kvorum_fuzz::{bounded, choice, decoder_bytes};
use libfuzzer_sys::fuzz_target;

use framing::{Encoding, Framer, Invalid, Message};

// The shortest field has two bytes, and its decoded form a few hundred.
fuzz_target!(|input: &[u8]| bounded(8 * decoder_bytes(input), || {
    let (kind, rest) = choice(input);
    let (step, body) = choice(rest);
    let encoding = if kind % 2 == 0 { Encoding::Grpc } else { Encoding::Json };
    let messages = split(encoding, body, body.len() + 1);
    assert_eq!(split(encoding, body, usize::from(step) + 1), messages);
    for message in messages {
        match kind / 2 % 12 {
            0 => check_write(decode(encoding, message).map(Write::Put)),
            1 => check_write(decode(encoding, message).map(Write::DeleteRange)),
            2 if encoding.check_txn(&message, Limits::DEFAULT).is_err() => {}
            2 => check_write(decode(encoding, message).map(Write::Txn)),
            3 => check_write(decode(encoding, message).map(Write::Compact)),
            4 => check_write(decode(encoding, message).map(Write::Grant)),
            5 => check_write(decode(encoding, message).map(Write::Import)),
            6 => _ = decode::<RangeRequest>(encoding, message),
            7 => _ = decode::<WatchRequest>(encoding, message),
            8 => _ = decode::<LeaseKeepAliveRequest>(encoding, message),
            9 => _ = decode::<AuthenticateRequest>(encoding, message),
            10 => _ = decode::<CampaignRequest>(encoding, message),
            _ => _ = decode::<ProclaimRequest>(encoding, message),
        }
    }
}));

/// Returns the messages of a body that arrives in parts of `step` bytes, up to its first error.
fn split(encoding: Encoding, body: &[u8], step: usize) -> Vec<Bytes> {
    let (mut framer, mut messages) = (Framer::default(), Vec::new());
    for part in body.chunks(step).chain([&[][..]]) {
        framer.bytes.extend_from_slice(part);
        framer.has_ended = part.is_empty();
        loop {
            match framer.take(encoding, encoding.bytes_max(Limits::DEFAULT)) {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(_) => return messages,
            }
        }
    }
    assert!(framer.bytes.is_empty(), "a body that has ended is consumed or refused");
    messages
}

fn decode<M: Message>(encoding: Encoding, message: Bytes) -> Option<M> {
    let check = |Invalid(code, text): &Invalid| assert!(*code as u8 > 0 && text.len() < 1 << 14);
    encoding.decode(message, Limits::DEFAULT).inspect_err(check).ok()
}

/// A write that passes its check becomes a command.
fn check_write(write: Option<Write>) {
    if let Some(write) = write.filter(|write| write.check(Limits::DEFAULT).is_ok()) {
        assert!(write.command(&mut Vec::new()).encoded_len() > 0);
    }
}
