//! Three nodes with unequal disks and limits get random writes, restarts and kills.
//! `KVORUM_LIMITS_SEED` selects one run.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::pipeline;
use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk};
use crate::support::resp::{Resp, ask};
use crate::support::{is_exhaustive, until};

const FLAGS: [&[&str]; 4] =
    [&[], &["--resident-max=16mb"], &["--resident-max=32mb"], &["--memory-max=80mb"]];

struct Run {
    cluster: Cluster,
    flags: [&'static [&'static str]; 3],
    random: StdRng,
    /// The lengths that each value may have, with 0 for an absent key.
    model: BTreeMap<usize, Vec<usize>>,
    _disks: [SmallDisk; 3],
}

fn value(key: usize, length: usize) -> String {
    (key % 10).to_string().repeat(length)
}

impl Run {
    fn start(seed: u64) -> Run {
        let mut random = StdRng::seed_from_u64(seed);
        let sizes = [(); 3].map(|()| random.random_range(120..360));
        let flags = [(); 3].map(|()| FLAGS[random.random_range(0..FLAGS.len())]);
        println!("seed {seed}: disks of {sizes:?} MiB, {flags:?}");
        let disks = sizes.map(SmallDisk::new);
        let mut cluster = Cluster::prepare(3, 0, &["--quorum-timeout-ms=2000"]);
        for (id, disk) in (1..).zip(&disks) {
            cluster.keep_data_in(id, disk.path().join("data"));
            cluster.start_node_with(id, flags[id - 1]);
        }
        Run { cluster, flags, random, model: BTreeMap::new(), _disks: disks }
    }

    /// Sets keys to values of a length, or deletes them. Returns whether all writes have succeeded.
    fn write(&mut self, keys: &[usize], length: usize) -> bool {
        let mut client = Resp::connect(self.cluster.address(self.cluster.leader()));
        for key in keys {
            match length {
                0 => client.send(&["DEL", &key.to_string()]),
                _ => client.send(&["SET", &key.to_string(), &value(*key, length)]),
            }
        }
        let succeeded = keys.iter().filter(|key| {
            let reply = client.try_next().unwrap_or_else(|| "-INDOUBT".to_owned());
            let lengths = self.model.entry(**key).or_insert(vec![0]);
            match reply.strip_prefix('-') {
                None => *lengths = vec![length],
                Some(error) => lengths.extend(error.starts_with("INDOUBT").then_some(length)),
            }
            !reply.starts_with('-')
        });
        succeeded.count() == keys.len()
    }

    fn step(&mut self) {
        let (action, id) = (self.random.random_range(0..10), self.random.random_range(1..=3));
        let (end, length) = (self.model.len(), self.random.random_range(20_000..200_000));
        let start = self.random.random_range(0..=end);
        println!("action {action}");
        let (keys, length) = match action {
            0..=4 => (end..end + 500, length),
            5 | 6 => (start..end, length),
            7 => (start..end.min(start + 100), 0),
            _ => {
                match action {
                    8 => self.cluster.kill(id),
                    _ => _ = self.cluster.terminate(id),
                }
                self.cluster.start_node_with(id, self.flags[id - 1]);
                return;
            }
        };
        _ = Vec::from_iter(keys).chunks(10).all(|keys| self.write(keys, length));
    }

    fn recover(&mut self) {
        let present = self.model.iter().filter(|it| *it.1 != [0]).map(|it| *it.0).enumerate();
        for keys in Vec::from_iter(present.filter(|it| it.0 % 10 > 0).map(|it| it.1)).chunks(100) {
            until("the keys are deleted", || self.write(keys, 0).then_some(()));
        }
        until("writes resume", || self.write(&[self.model.len()], 100_000).then_some(()));
        for id in 1..=3 {
            let mut client = until("each node resumes", || {
                let is_healthy = !self.cluster.text(id).ask("STATUS").contains("conditions=");
                let mut client = Resp::connect(self.cluster.address(id));
                (is_healthy && ask(&mut client, "EXISTS absent") == ":0").then_some(client)
            });
            let replies = pipeline(&mut client, self.model.keys().map(|key| format!("GET {key}")));
            for ((key, lengths), reply) in self.model.iter().zip(replies) {
                let found = reply.split_once(' ').map_or("", |(_, value)| value);
                let is_right = lengths.iter().any(|length| found == value(*key, *length));
                assert!(is_right, "node {id} has {reply:.80} at {key}, not one of {lengths:?}");
            }
        }
    }
}

mod long {
    use super::*;

    #[test]
    fn deleting_nine_tenths_of_the_keys_always_brings_writes_back() {
        let seeds = match std::env::var("KVORUM_LIMITS_SEED").map(|it| it.parse().unwrap()) {
            _ if !disk::is_allowed() => return,
            Ok(seed) => seed..=seed,
            Err(_) => 1..=if is_exhaustive() { 8 } else { 1 },
        };
        for seed in seeds {
            let mut run = Run::start(seed);
            for _ in 0..3 {
                (0..run.random.random_range(3..12)).for_each(|_| run.step());
                run.recover();
            }
        }
    }
}
