//! A leader replaces the `--database-limits` of release 0.1.4 only if that evicts no key.

use std::time::Duration;

use kvorum_core::state::store::Size;
use kvorum_core::{Node, Now, Options, Output, ReplyTo};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op};

use crate::support::driver::{Driver, lone_config, start};

struct Leader {
    node: Node,
    now: Now,
    out: Output,
}

impl Driver for Leader {
    fn parts(&mut self) -> (&mut Node, &Now, &mut Output) {
        (&mut self.node, &self.now, &mut self.out)
    }

    fn on_polled(&mut self) {}
}

impl Leader {
    fn write(&mut self, words: &[&str]) {
        let mut bytes = Vec::new();
        Call::encode(0, words.iter().map(|word| word.as_bytes()), &mut bytes);
        let command = Command::new(Op::Call(Call::written(&bytes)));
        let _ = self.node.write(&self.now, ReplyTo::new(0, 0), &command, &Options::default());
        self.run_until_idle();
    }

    /// Runs for some ticks with these limits. Returns the size that the stored limits count, and
    /// the memory of database 0.
    fn run_with(&mut self, limits: &str) -> (Size, u64) {
        self.node.settings().set_database_limits(limits.parse().unwrap());
        for _ in 0..20 {
            self.now.monotonic = self.now.monotonic.after(Duration::from_millis(50));
            self.node.tick(&self.now);
            self.run_until_idle();
        }
        (self.node.store().limited_size, self.node.state().database_size(0, Size::Memory))
    }
}

#[test]
fn the_old_record_stays_until_the_databases_fit() {
    let now = Now { wall_ms: 1_700_000_000_000, ..Now::default() };
    let mut leader = Leader { node: start(lone_config(), &[]), now, out: Output::default() };
    leader.run_with("none");
    leader.write(&["EVAL", "for i = 1, 4000 do redis.call('XADD', i, '1-1', 'f', 'v') end", "0"]);
    let (_, memory) = leader.run_with("none");
    assert!(memory > 1 << 20);
    leader.write(&["CONFIG", "RECORD", "database-limits", "0=1mb:lru"]);
    assert_eq!(leader.run_with("0=1mb:lru"), (Size::Data, memory));
    assert_eq!(leader.run_with("0=16mb:lru"), (Size::Memory, memory));
    assert!(leader.run_with("0=1mb:lru").1 < memory);
}
