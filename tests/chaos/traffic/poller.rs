//! A Redis client at any node, whose locks, pops and scripts often change nothing.

use std::io::{BufReader, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use super::{Completion, DEADLINE, KEYS, PAUSE, Recorder, key_name, number, value_text};
use crate::support::register::{Action, Answer, Call};
use crate::support::resp::{Reply, encode_text};

/// Its number in the history.
const CLIENT: u32 = 40;

const SET_IF_MISSING: &str = "local old = redis.call('GET', KEYS[1])
    if not old then redis.call('SET', KEYS[1], ARGV[1]) end
    return old";

pub(super) fn run(recorder: &Recorder, addresses: &[String]) {
    let mut streams = Vec::from_iter(addresses.iter().map(|_| None));
    let (mut pause, mut value) = (PAUSE, u64::from(CLIENT) * 10_000_000);
    while recorder.stop.stays_unset_for(pause) {
        if value % 8 == 0 {
            _ = pop(&mut streams, value);
        }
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

/// Polls a new list before and after a push, each time at any connected node. Stops at the first
/// request that fails.
fn pop(streams: &mut [Option<BufReader<TcpStream>>], number: u64) -> Option<()> {
    let key = format!("jobs:{number}:{}", rand::random::<u64>());
    let (pop, push): (&[&str], &[&str]) = (&["LPOP", &key], &["RPUSH", &key, "job"]);
    for (words, expected) in [(pop, "$-1"), (push, ":1"), (pop, "$3"), (pop, "$-1")] {
        let node = rand::random_range(0..streams.len());
        let mut stream = streams[node].take()?;
        stream.get_mut().write_all(encode_text(words).as_bytes()).ok()?;
        let reply = Reply::read(&mut stream).ok().filter(|it| !it.header.starts_with('-'))?;
        assert_eq!(reply.header.trim_end(), expected, "{words:?} at node {node}");
        streams[node] = Some(stream);
    }
    Some(())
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
    let (words, write): (&[&str], _) = match value % 5 {
        0 => (&["GETDEL", &name], Some(Call { key, action: Action::Delete })),
        1 => (&["EVAL", "return redis.call('GET', KEYS[1])", "1", &name], None),
        2 => (&["EVAL", SET_IF_MISSING, "1", &name, &text], Some(set)),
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
