//! A dry run that finds no change gives the reply of its entry, and that entry changes nothing.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use kvorum_core::state::State;
use kvorum_core::state::apply::{apply, for_each_entry};
use kvorum_core::state::outcome::Applied;
use kvorum_protocol::batch::{BATCH_HEADER_BYTES, MemoryLimit};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::{Command, LogTimeMs, Op};

use super::{BOUNDS, Key, SEEDS, draw, keys_of};
use crate::support::replica::Replica;

/// The requests of `benches/sweep`, which fails unless they include every data command.
const CASES: &str = include_str!("../../../benches/sweep.txt");

/// The keys that those requests use. `@` is each of the names before the colon.
const FIXTURES: &str = "string string2 growing zeros text text2 keys: SET @ value
hash wide: HSET @ m1 1 m2 2 small 1 large value
expiring: HSETEX @ EX 9000 FIELDS 2 m1 1 m2 2
set set2: SADD @ m1 m2
integers integers2: SADD @ 1 2
zset zset2 names: ZADD @ 1 m1 2 m2
list: RPUSH @ m1 m2
stream pending: XADD @ 1-1 field m1
pending: XGROUP CREATE @ g 0
pending: XREADGROUP GROUP g c STREAMS @ >
places: GEOADD @ 10 50 m1
sketch sketch2: PFADD @ m1
array: ARINSERT @ 1 2";

/// The commands that concern more than their keys, and those that only a connection executes.
const ALWAYS_LOGGED: &str = "EXEC FLUSHALL FLUSHDB LEASE LIST MULTI PUBLISH SPUBLISH WATCH";

fn live_keys(state: &State, time: LogTimeMs) -> Vec<Key> {
    let mut keys = keys_of(state);
    keys.retain(|(.., fields, _)| fields.deadline.is_none_or(|deadline| deadline > time));
    keys
}

/// Returns the outcome and the reply of a dry run at `time`.
fn dry_run(state: &mut State, command: &Command<'_>, time: LogTimeMs) -> Option<(Applied, String)> {
    let mut reply = Vec::new();
    state.read_time = time;
    let applied = state.dry_run(command, None, &mut reply)?.applied;
    Some((applied, reply.escape_ascii().to_string()))
}

fn is_random(command: &Command<'_>) -> bool {
    let mut bytes = Vec::new();
    command.encode_with(|part| bytes.extend_from_slice(part));
    bytes.windows(4).any(|it| it.eq_ignore_ascii_case(b"RAND"))
}

fn result(state: &State, applied: Applied) -> (Applied, String) {
    let reply = if applied == Applied::Replied { &state.reply[..] } else { &[] };
    (applied, reply.escape_ascii().to_string())
}

fn words_of(command: &str) -> Vec<String> {
    let mut command = command.to_owned();
    for (name, value) in [("members", "m1 m2"), ("member", "m1"), ("value", "value")] {
        command = command.replace(&format!("{{{name}}}"), value);
    }
    while let Some((start, end)) = command.find('{').zip(command.find('}')) {
        command.replace_range(start..=end, "1");
    }
    let parts = command.split('"').enumerate();
    let words = |(at, part): (usize, &str)| match at % 2 {
        0 => part.split_whitespace().map(str::to_owned).collect(),
        _ => vec![part.to_owned()],
    };
    parts.flat_map(words).collect()
}

/// Applies a command. Returns whether it has needed its entry, although it has neither changed
/// anything nor drawn a random number.
fn is_logged_in_vain(replica: &mut Replica, words: &[String], mode: &str) -> bool {
    let script = ["EVAL", "return redis.pcall(unpack(ARGV))", "0"];
    let script = script.into_iter().filter(|_| mode == "script");
    let all = Vec::from_iter(script.chain(words.iter().map(String::as_str)).map(str::as_bytes));
    let (mut bytes, mut builder) = (Vec::new(), TransactionBuilder::default());
    let op = if mode == "transaction" {
        builder.call(0, all.iter().copied());
        builder.encode(&mut bytes);
        Op::Transaction(Transaction::trusted(&bytes))
    } else {
        Call::encode(0, all.iter().copied(), &mut bytes);
        Op::Call(Call::written(&bytes))
    };
    let time = LogTimeMs(replica.time_ms);
    let dry = dry_run(&mut replica.state, &Command::new(op), time);
    let keys = keys_of(&replica.state);
    replica.apply(op);
    let is_unchanged = keys == keys_of(&replica.state);
    if let Some(dry) = &dry {
        assert!(is_unchanged, "{words:?}, {mode}");
        assert_eq!(*dry, result(&replica.state, Applied::Replied), "{words:?}, {mode}");
    }
    is_unchanged && dry.is_none() && !is_random(&Command::new(op))
}

mod long {
    use super::*;

    #[test]
    fn random_entries_agree_with_their_dry_runs() {
        let mut compared = 0;
        for seed in 0..SEEDS {
            let mut state = State::new(7, BOUNDS);
            for batch in draw::log(seed).0 {
                let (first, time) = (batch.header().first_index, batch.header().log_time);
                let _ = for_each_entry(
                    batch.bytes(),
                    BATCH_HEADER_BYTES,
                    first,
                    &mut state,
                    |state| &state.store,
                    |state, entry| {
                        // The node logs the writes of sessions, and those that a limit may affect.
                        let is_tried = entry.command.session.is_none()
                            && MemoryLimit::of(batch.bytes()).get().is_none();
                        let dry = is_tried.then(|| dry_run(state, &entry.command, time)).flatten();
                        let before = dry.map(|dry| (dry, live_keys(state, time)));
                        let mut outcome = apply(state, time, entry);
                        while state.slice.is_midway() {
                            outcome = apply(state, time, entry);
                        }
                        if let Some((dry, keys)) = before {
                            let command = entry.command;
                            assert_eq!(dry, result(state, outcome.applied), "{command:?}");
                            let after = live_keys(state, time);
                            let lost = Vec::from_iter(keys.iter().filter(|it| !after.contains(it)));
                            assert!(keys == after, "{command:?} has changed {lost:?}");
                            compared += 1;
                        }
                        ControlFlow::Continue(())
                    },
                );
            }
        }
        assert!(compared > 500, "only {compared} entries have changed nothing");
    }

    #[test]
    fn every_command_agrees_with_its_dry_run_and_has_one_if_it_changes_nothing() {
        let mut logged = BTreeSet::new();
        for case in CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let commands =
                Vec::from_iter(case.split(" | ").next().unwrap().split(';').map(words_of));
            for mode in ["plain", "transaction", "script"] {
                for fixtures in ["", FIXTURES] {
                    let mut replica = Replica::at_version(NEWEST);
                    for (keys, line) in fixtures.lines().map(|it| it.split_once(": ").unwrap()) {
                        for key in keys.split(' ').filter(|key| case.contains(key)) {
                            assert!(
                                !replica.call(&line.replace('@', key)).starts_with('-'),
                                "{line}"
                            );
                        }
                    }
                    // A repeated write often finds its work done.
                    for words in commands.iter().flat_map(|words| [words; 3]) {
                        if is_logged_in_vain(&mut replica, words, mode) {
                            logged.insert(words[0].clone());
                        }
                    }
                }
            }
        }
        assert_eq!(Vec::from_iter(logged).join(" "), ALWAYS_LOGGED);
    }
}
