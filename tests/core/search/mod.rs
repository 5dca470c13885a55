//! Searches on a state without a node.

mod backlog;
mod beside_redis;
mod costs;
mod eviction;
mod features;
mod limits;
mod model;
mod under_writes;
mod vectors;

use kvorum_core::search::{Caller, Progress, Search};
use kvorum_core::state::store::search::ExceededLimit;
use kvorum_protocol::command::Call;
use kvorum_protocol::resp::{Version, convert_neutral};
use kvorum_protocol::{Op, Read, cluster_version};

use crate::support::is_exhaustive;
use crate::support::memory_volume::spill;
use crate::support::replica::Replica;

const FULL: ExceededLimit = ExceededLimit { flag: "--memory-max", can_evict: false };

/// Returns `count` seeds, or as many as `KVORUM_SEARCH_SEEDS` asks for.
fn seeds(count: u64) -> std::ops::Range<u64> {
    let count = if is_exhaustive() { 10 * count } else { count };
    0..std::env::var("KVORUM_SEARCH_SEEDS").map_or(count, |it| it.parse().unwrap())
}

/// Splits a command at its spaces. Backquotes enclose one argument.
fn words(line: &str) -> Vec<&str> {
    let split = line.split('`').enumerate().flat_map(|(at, part)| match at % 2 {
        0 => part.split_whitespace().collect(),
        _ => vec![part],
    });
    split.collect()
}

fn encode(line: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Call::encode(0, words(line).into_iter().map(str::as_bytes), &mut bytes);
    bytes
}

/// Returns a reply on one line, without the lengths of its strings.
fn compact(reply: &str) -> String {
    let is_length = |it: &str| it.strip_prefix('$').is_some_and(|it| it.parse::<u32>().is_ok());
    Vec::from_iter(reply.split_whitespace().filter(|it| !is_length(it))).join(" ")
}

fn search(line: &str) -> Search {
    Search::new(&Read::Call(Call::written(&encode(line))))
}

fn reply_of(search: &Search, version: Version) -> String {
    let mut reply = search.reply().unwrap().to_vec();
    convert_neutral(&mut reply, 0, version, &mut Vec::new());
    compact(&String::from_utf8_lossy(&reply))
}

struct Node {
    replica: Replica,
    version: Version,
}

impl Node {
    fn new() -> Node {
        Node { replica: Replica::at_version(cluster_version::NEWEST), version: Version::Resp2 }
    }

    fn write(&mut self, line: &str) -> String {
        self.replica.apply(Op::Call(Call::written(&encode(line))));
        compact(&String::from_utf8_lossy(&self.replica.state.reply))
    }

    /// Takes a step, and returns the reply after the last one.
    fn step(&mut self, search: &mut Search) -> Option<String> {
        let state = &mut self.replica.state;
        state.store.do_maintenance();
        spill(&mut state.store);
        let caller = Caller { connection: 1, user: None, elapsed_ms: 2 };
        (search.step(state, caller) == Progress::Ready).then(|| reply_of(search, self.version))
    }

    /// Returns the reply of a search, and the number of its steps.
    fn finish(&mut self, search: &mut Search) -> (String, usize) {
        (1..100_000).find_map(|steps| Some((self.step(search)?, steps))).expect("the search ends")
    }

    fn ask(&mut self, line: &str) -> String {
        self.finish(&mut search(line)).0
    }
}
