//! A kvorum and a memcached that receive the same requests.

use std::collections::BTreeMap;
use std::time::Instant;

use rand::prelude::*;

use super::wire::{CLOSED, Client, Protocol};
use crate::harness::memcached;
use crate::support::process::Process;

pub const VALUE_BYTES_MAX: &str = "32768";
/// The seconds by which two times can differ through rounding and memcached's coarse clock.
const ROUNDING_S: u64 = 3;

pub struct Pair {
    ours: Client,
    theirs: Client,
    _memcached: Process,
    /// The bijection of tokens: from ours to theirs, and back.
    tokens: [BTreeMap<u64, u64>; 2],
    /// Our token and theirs, in the order of the replies.
    seen: Vec<[u64; 2]>,
    /// All requests with memcached's replies.
    history: Vec<String>,
    began: Instant,
    random: StdRng,
}

impl Pair {
    /// Starts a memcached beside the empty kvorum at `address`.
    pub fn start(address: &str, seed: u64) -> Pair {
        let began = Instant::now();
        // The effect of `incr` depends on whether a background thread holds the item.
        let options = "no_lru_maintainer,no_lru_crawler,slab_chunk_max=16384";
        let (process, theirs) = memcached(&["-I", VALUE_BYTES_MAX, "-o", options]);
        Pair {
            ours: Client::new(address),
            theirs: Client::new(&theirs),
            _memcached: process,
            tokens: [[(0, 0)].into(), [(0, 0)].into()],
            seen: vec![[0, 0]],
            history: Vec::new(),
            began,
            random: StdRng::seed_from_u64(!seed),
        }
    }

    /// Sends requests up to the first that closes the connection, and compares their replies.
    pub fn compare(&mut self, protocol: Protocol, requests: &[String]) {
        let (mut pipeline, mut expected) = (Vec::new(), Vec::new());
        for request in requests {
            let [ours, theirs] = *self.seen.iter().rev().take(3).choose(&mut self.random).unwrap();
            let opaque = self.random.random_range(0..u32::MAX);
            pipeline.extend(protocol.encode(request, ours, opaque));
            let bytes = protocol.encode(request, theirs, opaque);
            let lines = self.theirs.exchange(protocol, &bytes, &[]);
            self.history
                .push(format!("{request:.400} ($ is {theirs}) => {:.400}", lines.join("|")));
            expected.extend(lines.into_iter().map(|line| (line, self.history.len())));
            if expected.last().is_some_and(|(line, _)| line == CLOSED) {
                break;
            }
        }
        let count = *[0, 0, 2, 20].choose(&mut self.random).unwrap();
        let mut cuts: Vec<_> =
            (0..count).map(|_| self.random.random_range(0..pipeline.len())).collect();
        cuts.sort_unstable();
        let mut lines = self.ours.exchange(protocol, &pipeline, &cuts).into_iter();
        for (theirs, end) in expected {
            let ours = lines.next();
            assert!(
                ours.as_ref().is_some_and(|ours| self.is_same_line(ours, &theirs)),
                "{:#?}\nkvorum:    {ours:?}\nmemcached: {theirs:?}",
                &self.history[end.saturating_sub(20)..end]
            );
        }
        assert_eq!(lines.next(), None, "an extra reply to {requests:#?}");
    }

    fn is_same_line(&mut self, ours: &str, theirs: &str) -> bool {
        let [ours, theirs] = [ours, theirs].map(|line| line.split(' ').collect::<Vec<_>>());
        ours.len() == theirs.len()
            && (0..ours.len()).all(|at| self.is_same_word(theirs[0], at, [ours[at], theirs[at]]))
    }

    /// Compares the words at position `at` of lines that begin with `code`.
    fn is_same_word(&mut self, code: &str, at: usize, words: [&str; 2]) -> bool {
        let numbers = |prefixes: [&str; 2]| {
            let number = |side: usize| words[side].strip_prefix(prefixes[side])?.parse().ok();
            Some([number(0)?, number(1)?])
        };
        let (tokens, seconds): (_, Option<[u64; 2]>) = match (code, at) {
            ("VALUE", 4) => (numbers([""; 2]), None),
            ("PACKET", 1) => (numbers(["c"; 2]), None),
            ("HD" | "VA", _) => (numbers(["c"; 2]), numbers(["t"; 2]).or(numbers(["l"; 2]))),
            ("ME", 2) => (None, numbers(["exp=", "exp=-"])),
            ("ME", 4) => (numbers(["cas="; 2]), None),
            ("ME", 3..) => return words[0].split('=').next() == words[1].split('=').next(),
            _ => (None, None),
        };
        if let Some([ours, theirs]) = tokens {
            self.seen.extend(tokens.filter(|_| ours != 0));
            *self.tokens[0].entry(ours).or_insert(theirs) == theirs
                && *self.tokens[1].entry(theirs).or_insert(ours) == ours
        } else if let Some([ours, theirs]) = seconds {
            // Either server may have paused for any part of the run.
            ours.abs_diff(theirs) <= self.began.elapsed().as_secs() + ROUNDING_S
        } else {
            words[0] == words[1]
        }
    }
}
