//! Applies damaged and misplaced steps. None may cause a panic, or a state whose snapshot cannot
//! be loaded.
//!
//! The steps come from the logs of a simulated store, because random bytes would not even name the
//! right attempt. Each log is replayed with its indexes spread out, to make room for the mutants.

use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{Envelope, Message as _, Step};
use kvorum_protocol::{Batch, Command, LogIndex, LogTimeMs, Op};
use kvorum_storage::snapshot::{self, SnapshotWriter};
use kvorum_test_support::replica::{apply_batch, batch_of};
use kvorum_test_support::snapshot_workload::head_of;

use super::workload::encode_call;
use super::{RANDOM_SEEDS, Store};
use crate::memory_disk::MemoryDisk;
use crate::world::Test;
use crate::world::chance::Chance;
use crate::world::snapshots::CLUSTER;
use crate::{number, variable};

/// The factor by which indexes are spread out.
const SPREAD: u64 = 4;

type Words = Vec<Vec<u8>>;

fn apply_at(state: &mut State, index: u64, time: LogTimeMs, op: Op<'_>) {
    apply_batch(state, &batch_of(LogIndex(index), time, &Command::new(op)));
}

/// Returns the words of a step, adapted to the new indexes.
fn words_of_step(op: Op<'_>) -> Option<Words> {
    let Op::Call(call) = op else { return None };
    call.iter().next().filter(|name| *name == b"SHARD")?;
    let mut words: Words = call.iter().map(<[u8]>::to_vec).collect();
    let mut envelope = Envelope::decode(&words[2][..]).expect("a leader has sent it");
    if let Some(Step::Give(fence)) = &mut envelope.step {
        *fence *= SPREAD;
        words[2] = envelope.encode_to_vec();
    }
    Some(words)
}

fn mutate(mut words: Words, chance: &mut Chance) -> Words {
    // Mostly the last word, which has the items of a piece.
    let word = if chance.happens(0.8) { words.len() - 1 } else { 2 };
    let bytes = &mut words[word];
    if bytes.is_empty() {
        return words;
    }
    // Headers are at the start.
    let at = usize::try_from(chance.magnitude(1, bytes.len() as u64)).expect("it is a length") - 1;
    let at = if chance.happens(0.5) { at } else { chance.below(bytes.len()) };
    let end = at + chance.below(bytes.len() - at);
    match chance.below(8) {
        0..3 => bytes[at] ^= 1 << chance.below(8),
        3 => bytes[at] = chance.one_of(&[0, 1, 16, 18, 20, 0x7f, 0xff]),
        4 => bytes[at..].iter_mut().take(8).for_each(|byte| *byte = 0xff),
        5 => drop(bytes.drain(at..end)),
        6 => bytes.extend_from_within(..),
        // The largest number that the varint at this place can have.
        _ => drop(bytes.splice(at..=at, [0xff; 9].into_iter().chain([1]))),
    }
    words
}

fn check_snapshot(state: &mut State) {
    let index = state.store.applied();
    assert_eq!(state.hash(), state.hash_from_scratch());
    let head = head_of(state);
    let disk = MemoryDisk::new();
    let mut writer = SnapshotWriter::create(disk.handle(), CLUSTER, &head).unwrap();
    state.store.settle();
    state.store.begin_walk(index);
    loop {
        let mut items = Vec::new();
        let slice = state.store.walk(usize::MAX, 1 << 20, &mut items);
        if slice.items > 0 {
            writer.items(slice.items, &items).unwrap();
        }
        if slice.is_last {
            break;
        }
    }
    drop(state.store.end_walk());
    let info = writer.finish().unwrap();
    let loaded = snapshot::load(&disk, &info, Some(CLUSTER), 1, 7, SessionBounds::default());
    assert_eq!(loaded.unwrap().1.hash(), head.state_hash);
}

fn replay(log: &[Batch], chance: &mut Chance) {
    let (mut state, mut steps) = (State::new(1, SessionBounds::default()), Vec::<Words>::new());
    let (of_pieces, of_others) = (chance.one_of(&[0.05, 0.5]), chance.one_of(&[0.0, 0.02, 0.2]));
    for batch in log {
        let time = batch.header().log_time;
        for (index, Command { op, .. }) in batch.entries() {
            let index = index.0 * SPREAD;
            let Some(step) = words_of_step(op) else {
                if !matches!(op, Op::OpenSession { .. }) {
                    apply_at(&mut state, index, time, op);
                }
                continue;
            };
            let mut calls = Vec::new();
            if !steps.is_empty() && chance.happens(0.1) {
                calls.push(steps[chance.below(steps.len())].clone());
            }
            let probability = if step[1] == b"PIECE" { of_pieces } else { of_others };
            if chance.happens(probability) {
                calls.push(mutate(step.clone(), chance));
            }
            calls.push(step.clone());
            for (index, words) in (index + 1 - calls.len() as u64..).zip(calls) {
                apply_at(&mut state, index, time, Op::Call(Call::written(&encode_call(0, &words))));
            }
            steps.push(step);
            if chance.happens(0.01) {
                check_snapshot(&mut state);
            }
        }
    }
    check_snapshot(&mut state);
}

/// `KVORUM_SIM_MUTATIONS` sets the number of stores.
#[test]
fn damaged_steps_leave_a_sound_state() {
    let stores = variable("KVORUM_SIM_MUTATIONS").map_or(1, |stores| number(&stores));
    for seed in RANDOM_SEEDS.take(stores) {
        println!("seed {seed}");
        let mut world = Store::create(seed, None);
        world.run_scenario().unwrap();
        let observer = world.test.observer.as_ref().expect("a run is observed");
        for group in world.groups() {
            (0..8).for_each(|_| replay(observer.log(group), &mut world.chance));
        }
    }
}
