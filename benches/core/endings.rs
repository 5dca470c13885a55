//! The core's time per event loop iteration during a one-second mass expiry, with 50 writers.
//! `benches/endings.rs` measures this with sockets and a disk.

use std::time::{Duration, Instant};

use kvorum_core::{Now, Options, WriteOutcome};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op};

use super::pauses::Steps;
use super::{NOW, TO, VALUE, commit, key, leader, set};

const WRITERS: usize = 50;

/// From the start of one turn to that of the next, about as in a server.
const TURN: Duration = Duration::from_micros(500);

/// Turns before the first deadline, and after the removal of the last key.
const QUIET_TURNS: u32 = 4000;

/// Lets `keys` keys expire, and prints how long their removal takes.
pub fn run(keys: u64, steps: &mut Steps) {
    kvorum_server::allocator::start();
    let (mut node, mut out) = leader();
    let (staying, mut call) = (node.store().len(), Vec::new());
    let first_ms = NOW.wall_ms + u64::try_from((TURN * QUIET_TURNS).as_millis()).unwrap();
    for number in 0..keys {
        let (key, deadline) = (format!("end:{number:012}"), (first_ms + number % 1000).to_string());
        let words = [b"SET", key.as_bytes(), &VALUE, b"PXAT", deadline.as_bytes()];
        call.clear();
        Call::encode(0, words.into_iter(), &mut call);
        let set = Command::new(Op::Call(Call::written(&call)));
        assert!(matches!(
            node.write(&NOW, TO, &set, &Options::default()),
            WriteOutcome::Waiting(_)
        ));
        commit(&mut node, &NOW, &mut out);
        node.tick(&NOW);
    }
    let (start, mut written, mut turns, mut quiet_turns) = (Instant::now(), 0, 0, 0);
    while quiet_turns < QUIET_TURNS {
        // The allocator uses the real clock.
        while start.elapsed() < TURN * turns {}
        let wall_ms = NOW.wall_ms + u64::try_from((TURN * turns).as_millis()).unwrap();
        let now = Now { monotonic: NOW.monotonic.after(TURN * turns), wall_ms };
        let began = Instant::now();
        node.tick(&now);
        for _ in 0..WRITERS {
            written += 1;
            set(&mut node, &now, &key(written));
        }
        commit(&mut node, &now, &mut out);
        steps.add(began.elapsed());
        turns += 1;
        quiet_turns += u32::from(node.store().len() == staying);
    }
    println!("{keys} keys were removed in {:.1?}", TURN * (turns - 2 * QUIET_TURNS));
}
