//! Random writes of Consul's clients at any node. The nodes must agree on the resulting state, and
//! its records must be consistent, also after restarts, snapshots and the expiry of timers.
//!
//! They run only for seeds with the bit [`CONSUL_SEEDS`], and have their own random numbers.

use kvorum_core::{Node, Now, Options, ReplyTo};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op};
use kvorum_test_support::consul::{Writes, assert_consistent};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{World, users};

pub const CONSUL_SEEDS: u64 = 1 << 37;

/// The database of the keys, which the model ignores.
pub const DATABASE: u8 = 5;

/// The chance that a turn has a write. Each write causes further turns, so it must be low.
const WRITE_CHANCE: f64 = 0.02;

pub fn random_numbers(seed: u64) -> Option<SmallRng> {
    (seed & CONSUL_SEEDS != 0).then(|| SmallRng::seed_from_u64(seed))
}

impl World {
    /// Sometimes checks a node's records, and passes a write to its core.
    pub fn serve_consul(&mut self, node: &mut Node, now: &Now) {
        let Some(rng) = self.test.consul.as_mut() else { return };
        if !self.test.clients.are_quiet
            && node.replicated().is_readable()
            && rng.random_bool(WRITE_CHANCE)
        {
            assert_consistent(node.state(), &node.applied().to_string());
            let call =
                Writes { rng, state: node.state(), database: DATABASE, user: "default" }.draw();
            let command = Command::new(Op::Call(Call::trusted(&call)));
            let to = ReplyTo { forwards: true, ..users::CONNECTION.reply_to(0) };
            node.write_as(now, to, &command, &Options::default(), None);
        }
    }
}
