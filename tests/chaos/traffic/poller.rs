//! A Redis client at any node, whose locks, pops and scripts often change nothing.

use std::io::{BufReader, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use super::{Completion, DEADLINE, KEYS, PAUSE, Recorder, key_name, number, value_text};
use crate::support::register::{Action, Answer, Call};
use crate::support::resp::{Reply, encode_text};

/// Its number in the history.
const CLIENT: u32 = 40;

pub(super) fn run(recorder: &Recorder, addresses: &[String]) {
    let mut streams = Vec::from_iter(addresses.iter().map(|_| None));
    let (mut pause, mut value) = (PAUSE, u64::from(CLIENT) * 10_000_000);
    while recorder.stop.stays_unset_for(pause) {
        let node = rand::random_range(0..addresses.len());
        // Each unknown outcome makes the history harder to check.
        pause = DEADLINE;
        let stream = streams[node].take().or_else(|| connect(&addresses[node]));
        let Some(mut stream) = stream else { continue };
        value += 1;
        if poll(recorder, &mut stream, rand::random_range(0..KEYS), value) {
            (streams[node], pause) = (Some(stream), PAUSE);
        }
    }
}

fn connect(address: &str) -> Option<BufReader<TcpStream>> {
    let stream = TcpStream::connect_timeout(&address.parse().unwrap(), DEADLINE).ok()?;
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    Some(BufReader::new(stream))
}

/// Sends a command that returns a key's former value. The history has it as a read, and as the
/// write that it may make. Returns whether it has succeeded.
fn poll(recorder: &Recorder, stream: &mut BufReader<TcpStream>, key: u32, value: u64) -> bool {
    let (get, set) = (Call { key, action: Action::Get }, Call { key, action: Action::Set(value) });
    let (name, text) = (key_name(key), value_text(&set));
    let (words, write): (&[&str], _) = match value % 4 {
        0 => (&["GETDEL", &name], Some(Call { key, action: Action::Delete })),
        1 => (&["EVAL", "return redis.call('GET', KEYS[1])", "1", &name], None),
        _ => (&["SET", &name, &text, "NX", "GET"], Some(set)),
    };
    let (called, read) = (Instant::now(), recorder.call(CLIENT, &get));
    let write = write.map(|call| (recorder.call(CLIENT, &call), call));
    let sent = stream.get_mut().write_all(encode_text(words).as_bytes());
    let reply = sent.and_then(|()| Reply::read(stream)).ok();
    let Some(Reply { bulk, .. }) = reply.filter(|it| it.header.starts_with('$')) else {
        return false;
    };
    let found = bulk.map(|it| Answer::Value { value: number(&it), version: None });
    recorder.settle(read, called, &Completion::Answer(found.unwrap_or(Answer::NotFound)));
    if let Some((id, call)) = write {
        let completion = match (call.action, found) {
            (Action::Set(_), None) => Completion::Answer(Answer::Written { version: None }),
            (Action::Delete, Some(_)) => {
                Completion::Answer(Answer::Deleted { existed: true, version: None })
            }
            _ => Completion::NotApplied,
        };
        recorder.settle(id, called, &completion);
    }
    true
}
