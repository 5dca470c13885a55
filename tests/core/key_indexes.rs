//! The memory of the indexes that scans and listings build, on one node in virtual time.

use std::time::Duration;

use kvorum_core::{
    Evict, Instant, Node, NodeConfig, Now, Options, Output, ReadContext, ReadOutcome, ReplyTo,
    WriteOutcome,
};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, LogIndex, Op, Read, Response};

use crate::support::driver::{Driver, lone_config, start};

const KEYS: usize = 20_000;

/// The keys take about 90 % of the tight limit. An index of their names takes as much again.
const TIGHT: u64 = 1_600_000;
const AMPLE: u64 = 3 * TIGHT;

/// Scripts that write nothing.
const REPORTS: [&str; 5] = [
    "for _, key in ipairs(redis.call('SCAN', 0, 'COUNT', 100)[2]) do
         redis.call('MEMORY', 'USAGE', key)
     end",
    "redis.call('SCAN', 0, 'COUNT', 1000000)",
    "local at = '0' repeat at = redis.call('SCAN', at, 'COUNT', 500)[1] until at == '0'",
    "for _ = 1, 100 do redis.call('RANDOMKEY') end",
    "redis.call('LIST', 'session:', 'LIMIT', 10)",
];

/// Scripts that write, and get an index.
const WRITERS: [&str; 2] = [
    "redis.call('DEL', redis.call('RANDOMKEY'))",
    "redis.call('DEL', redis.call('LIST', 'session:', 'LIMIT', 1)[3])",
];

struct Server {
    node: Node,
    now: Now,
    out: Output,
}

impl Driver for Server {
    fn parts(&mut self) -> (&mut Node, &Now, &mut Output) {
        (&mut self.node, &self.now, &mut self.out)
    }

    fn on_polled(&mut self) {
        let reply = &self.out.values.bytes;
        assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
    }
}

fn encode(words: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    Call::encode(0, words.iter().map(|word| word.as_bytes()), &mut bytes);
    bytes
}

impl Server {
    fn filled(memory_max: u64, evict: Evict) -> Server {
        let config = NodeConfig { memory_max: Some(memory_max), evict, ..lone_config() };
        let now = Now { wall_ms: 1_700_000_000_000, ..Now::default() };
        let mut server = Server { node: start(config, &[]), now, out: Output::default() };
        server.wait(Duration::from_secs(1));
        let key = "string.format('session:%032d', i)";
        server.eval(&format!("for i = 1, {KEYS} do redis.call('SET', {key}, 'v') end"));
        let bytes = server.bytes() as u64;
        assert!((TIGHT / 100 * 85..TIGHT / 100 * 95).contains(&bytes), "{bytes}");
        server
    }

    fn turn(&mut self) {
        self.node.tick(&self.now);
        self.run_until_idle();
    }

    /// Lets time pass, with a turn at each deadline of the node.
    fn wait(&mut self, duration: Duration) {
        let end = self.now.monotonic.after(duration);
        while self.node.deadline() <= end {
            let soonest = self.now.monotonic.after(Duration::from_micros(1));
            self.now.monotonic = self.node.deadline().max(soonest);
            self.turn();
        }
        self.now.monotonic = end.max(self.now.monotonic);
    }

    /// Runs a script as a log entry, and then the background work.
    fn eval(&mut self, script: &str) {
        let call = encode(&["EVAL", script, "0"]);
        let command = Command::new(Op::Call(Call::written(&call)));
        let outcome = self.node.write(&self.now, ReplyTo::new(0, 0), &command, &Options::default());
        assert!(matches!(outcome, WriteOutcome::Waiting(_)), "{script}: {outcome:?}");
        self.run_until_idle();
        self.turn();
        self.wait(Duration::from_millis(100));
    }

    /// Returns a page of `LIST`, without its version.
    fn list(&mut self) -> Vec<u8> {
        self.page("session:00000000").0
    }

    /// Returns the page after a key, and the number of times that it had to wait.
    fn page(&mut self, after: &str) -> (Vec<u8>, usize) {
        let call = encode(&["LIST", "session:", "LIMIT", "50", "AFTER", after]);
        let (to, options) = (ReplyTo::new(0, 0), Options::default());
        let context = ReadContext { to, after: LogIndex(0), hash: None, options };
        for waits in 0..100 {
            let (read, mut scratch) = (Read::Call(Call::written(&call)), Vec::new());
            match self.node.read(&self.now, &context, &read, &mut scratch) {
                Ok(ReadOutcome::Ready(Response::Reply { reply, .. }, _)) => {
                    let start = reply.iter().position(|byte| *byte == b'$').unwrap();
                    return (reply[start..].to_vec(), waits);
                }
                Ok(ReadOutcome::Later) => self.wait(Duration::from_millis(100)),
                outcome => panic!("{outcome:?}"),
            }
        }
        panic!("the listing waits forever");
    }

    /// Returns the passes over all keys that have blocked other clients.
    fn passes(&self) -> u64 {
        self.node.store().passed_keys().div_ceil(KEYS as u64)
    }

    fn index_bytes(&self) -> usize {
        self.node.store().key_index_bytes()
    }

    fn bytes(&self) -> usize {
        self.node.store().bytes() + self.index_bytes()
    }

    /// Checks that a write is accepted, and that no key was evicted.
    fn assert_is_unharmed(&mut self, keys: usize) {
        self.eval("redis.call('SET', 'order', 1) redis.call('DEL', 'order')");
        assert_eq!(self.node.store().keys(), keys);
    }
}

#[test]
fn a_script_that_writes_nothing_keeps_no_memory() {
    for (limit, evict) in [(TIGHT, Evict::None), (TIGHT, Evict::Lru), (AMPLE, Evict::None)] {
        let mut server = Server::filled(limit, evict);
        for report in REPORTS {
            let before = server.bytes();
            server.eval(report);
            assert!(server.bytes() < before + 4096, "{report}: {}", server.bytes() - before);
            // A repeated script keeps its window.
            (0..3).for_each(|_| server.eval(report));
            assert!(server.bytes() < before + before / 32, "{report}");
            server.assert_is_unharmed(KEYS);
            server.wait(Duration::from_secs(61));
            assert_eq!(server.index_bytes(), 0, "{report}");
        }
    }
}

#[test]
fn an_index_that_does_not_fit_is_not_kept() {
    let expected = Server::filled(AMPLE, Evict::None).list();
    for evict in [Evict::None, Evict::Lru] {
        let mut server = Server::filled(TIGHT, evict);
        assert_eq!(server.list(), expected);
        server.assert_is_unharmed(KEYS);
        for script in WRITERS.repeat(3) {
            server.eval(script);
            assert!(server.bytes() as u64 <= TIGHT, "{script}");
        }
        server.assert_is_unharmed(KEYS - 6);
    }
}

#[test]
fn an_index_gives_way_to_data() {
    for evict in [Evict::None, Evict::Lru] {
        let mut server = Server::filled(AMPLE, evict);
        let expected = server.list();
        assert!(server.index_bytes() > 40 * KEYS);
        let mut keys = KEYS;
        while (server.node.store().bytes() as u64) < AMPLE / 100 * 95 {
            server.eval(&format!("redis.call('SET', {keys}, string.rep('v', 50000))"));
            assert!(server.bytes() as u64 <= AMPLE);
            keys += 1;
        }
        assert_eq!((server.index_bytes(), server.list()), (0, expected));
        server.assert_is_unharmed(keys);
    }
}

#[test]
fn an_index_stays_while_it_is_used_and_no_longer() {
    let uses: [fn(&mut Server); 3] =
        [|it| _ = it.list(), |it| it.eval(WRITERS[0]), |it| it.eval(WRITERS[1])];
    for use_index in uses {
        let mut server = Server::filled(AMPLE, Evict::None);
        (0..5).for_each(|_| use_index(&mut server));
        for _ in 0..5 {
            use_index(&mut server);
            server.wait(Duration::from_secs(29));
            assert!(server.index_bytes() > 16 * KEYS, "{}", server.index_bytes());
        }
        server.wait(Duration::from_secs(32));
        assert_eq!((server.index_bytes(), server.node.deadline()), (0, Instant::NEVER));
    }
}

#[test]
fn listings_of_a_full_store_wait_for_few_passes_and_block_for_none() {
    let mut ample = Server::filled(AMPLE, Evict::None);
    let mut server = Server::filled(TIGHT, Evict::Lru);
    let mut waits = 0;
    for number in (0..KEYS / 2).step_by(50).flat_map(|number| [number, KEYS / 2 + number]) {
        let after = format!("session:{number:032}");
        let (page, page_waits) = server.page(&after);
        assert_eq!(page, ample.page(&after).0, "{after}");
        assert!(server.bytes() as u64 <= TIGHT, "{after}");
        assert_eq!(server.passes(), 0, "{after}");
        waits += page_waits;
    }
    assert!(waits <= 50, "{waits} waits for 400 pages");
    server.assert_is_unharmed(KEYS);
    server.wait(Duration::from_secs(61));
    assert_eq!((server.index_bytes(), server.node.deadline()), (0, Instant::NEVER));
}

#[test]
fn a_script_that_lists_and_writes_gets_a_window_in_a_full_store() {
    let mut server = Server::filled(TIGHT, Evict::None);
    (0..20).for_each(|_| server.eval(WRITERS[1]));
    assert!(server.passes() <= 3, "{}", server.passes());
    server.assert_is_unharmed(KEYS - 20);
}

#[test]
fn interleaved_scans_keep_their_windows() {
    const POSITIONS: u64 = 1 << 40;
    for limit in [TIGHT, AMPLE] {
        let mut server = Server::filled(limit, Evict::None);
        for (page, scan) in (0..30).flat_map(|page| (0..3).map(move |scan| (page, scan))) {
            let cursor = POSITIONS / 3 * scan + POSITIONS / KEYS as u64 * 10 * page;
            server.eval(&format!("redis.call('SCAN', '{cursor}', 'COUNT', 10)"));
        }
        assert!(server.passes() <= 9, "{} passes for 90 pages", server.passes());
    }
}

#[test]
fn a_script_with_many_random_keys_takes_few_passes_and_keeps_nothing() {
    let mut server = Server::filled(TIGHT, Evict::None);
    server.eval("for _ = 1, 200 do redis.call('DEL', redis.call('RANDOMKEY')) end");
    assert!(server.passes() <= 25, "{} passes", server.passes());
    server.assert_is_unharmed(KEYS - 200);
    assert_eq!(server.index_bytes(), 0);
}

#[test]
fn a_pass_counts_for_the_slice_but_not_for_the_script() {
    let mut server = Server::filled(TIGHT, Evict::None);
    let steps = |it: &Server| it.node.replicated().steps() - it.node.state().script_steps();
    let before = steps(&server);
    server.eval("redis.call('RANDOMKEY')");
    assert!(steps(&server) - before >= KEYS as u64);
}
