//! A store at 95 % of its disk limit goes through the operations of the manual, in random order.
//! `KVORUM_LIMITS_SEED` selects one run.

use std::fs;
use std::path::Path;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::disks::TIERED;
use super::{VALUE_BYTES, pipeline, run_until_refused, set_large};
use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk};
use crate::support::process::{Run as _, succeeds};
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::{program, until};

const DISK_MIB: u64 = 400;

/// The keys of the cache in database 1, whose limit is above their size.
const CACHED_KEYS: usize = 30;

const OPERATIONS: [fn(&mut Run, usize); 6] =
    [Run::back_up, Run::repair, Run::replace, Run::rebuild, Run::change_limit, Run::restart];

struct Run {
    cluster: Cluster,
    keys: usize,
    percent: u64,
    disks: Vec<SmallDisk>,
}

fn operate(flags: &[&str]) {
    if !disk::is_allowed() {
        return;
    }
    let seed = std::env::var("KVORUM_LIMITS_SEED").map_or(1, |it| it.parse().unwrap());
    let (mut run, mut random) = (Run::start(flags, None), StdRng::seed_from_u64(seed));
    let mut order = Vec::from_iter(0..OPERATIONS.len());
    order.shuffle(&mut random);
    for number in order {
        let id = run.cluster.running().nth(random.random_range(0..3)).unwrap();
        println!("seed {seed}: operation {number} at node {id}");
        OPERATIONS[number](&mut run, id);
        run.check();
    }
}

impl Run {
    fn start(flags: &[&str], release: Option<&Path>) -> Run {
        let own = ["--database-limits=1=4mb:lru", "--quorum-timeout-ms=30000"];
        let cluster = Cluster::prepare(3, 0, &[flags, &own].concat());
        let mut run = Run { cluster, keys: 0, percent: 0, disks: Vec::new() };
        (1..=3).for_each(|id| run.start_on_new_disk(id, release));
        let leader = run.cluster.leader();
        let mut client = run.client(leader);
        assert_eq!(ask(&mut client, "SELECT 1"), "+OK");
        assert_eq!(run_until_refused(&mut client, 10, (0..CACHED_KEYS).map(set_large)), None);
        assert_eq!(ask(&mut client, "SELECT 0"), "+OK");
        while run.percent < 95 {
            let keys = run.keys..run.keys + 5;
            assert_eq!(run_until_refused(&mut client, 5, keys.clone().map(set_large)), None);
            (run.keys, run.percent) = (keys.end, run.disk_percent(leader));
        }
        run
    }

    fn start_on_new_disk(&mut self, id: usize, release: Option<&Path>) {
        let disk = SmallDisk::new(DISK_MIB);
        self.cluster.keep_data_in(id, disk.path().join("data"));
        self.disks.push(disk);
        match release {
            Some(binary) => self.cluster.try_start_release(id, binary).unwrap(),
            None => self.cluster.start_node(id),
        }
    }

    fn client(&self, id: usize) -> Resp {
        Resp::connect(self.cluster.address(id))
    }

    fn disk_percent(&self, id: usize) -> u64 {
        let limit = self.cluster.node(id).status("limit");
        limit.strip_prefix("disk:").map_or(0, |it| it.trim_end_matches('%').parse().unwrap())
    }

    /// Runs a command of the command line until it succeeds, because the leader may be changing.
    fn command(&self, line: &str) {
        let servers = Vec::from_iter(self.cluster.running().map(|id| self.cluster.address(id)));
        until(line, || {
            let output = kvorum().args(line.split(' ')).args(["-u", &servers.join(",")]).run();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(!errors.contains("disk"), "{line}: {errors}");
            output.status.success().then_some(())
        });
    }

    /// Checks that each node has all keys and the same limit, and takes writes.
    fn check(&self) {
        self.cluster.leader();
        for id in self.cluster.running() {
            until("the node has loaded the data", || {
                let keys: usize = self.cluster.node(id).status("keys").parse().unwrap();
                (keys >= self.keys + CACHED_KEYS).then_some(())
            });
            until("the node is healthy", || {
                (!self.cluster.text(id).ask("STATUS").contains("conditions=")).then_some(())
            });
            let mut client = self.client(id);
            assert_eq!(run_until_refused(&mut client, 5, (0..20).map(set_large)), None);
            let lengths = pipeline(&mut client, (0..self.keys).map(|key| format!("STRLEN {key}")));
            assert!(lengths.iter().all(|it| *it == format!(":{VALUE_BYTES}")), "node {id}");
            let percent = self.disk_percent(id);
            assert!(percent.abs_diff(self.percent) <= 2, "node {id} is at {percent} %");
        }
    }

    fn back_up(&mut self, id: usize) {
        let (directory, mut client) = (tempfile::tempdir().unwrap(), self.client(id));
        // All keys are overwritten, so the backup's snapshot is replaced meanwhile.
        let lines = (0..self.keys).map(set_large);
        let writer = std::thread::spawn(move || run_until_refused(&mut client, 5, lines));
        self.command(&format!("backup {}", directory.path().join("b.kv").display()));
        assert_eq!(writer.join().unwrap(), None);
    }

    fn repair(&mut self, id: usize) {
        assert_eq!(ask(&mut self.client(id), "SAVE"), "+OK");
        self.cluster.terminate(id);
        for path in fs::read_dir(self.cluster.data(id)).unwrap().map(|it| it.unwrap().path()) {
            let name = path.file_name().unwrap().to_str().unwrap();
            if name.starts_with("snapshot-") && !name.ends_with(".cold") {
                let mut bytes = fs::read(&path).unwrap();
                bytes[4096 + 20] ^= 1;
                fs::write(&path, bytes).unwrap();
            }
        }
        succeeds(kvorum().args(["repair", "--data"]).arg(self.cluster.data(id)));
        self.cluster.start_node(id);
    }

    fn replace(&mut self, id: usize) {
        self.cluster.kill(id);
        self.command(&format!("member remove {id}"));
        self.add_member();
    }

    fn rebuild(&mut self, survivor: usize) {
        for id in Vec::from_iter(self.cluster.running().filter(|id| *id != survivor)) {
            self.cluster.kill(id);
        }
        self.command("shard rebuild --yes");
        self.check();
        self.add_member();
        self.add_member();
    }

    fn add_member(&mut self) {
        let id = self.cluster.add_node();
        let place = format!("{id}={}/{}", self.cluster.address(id), self.cluster.peer_address(id));
        self.command(&format!("member add --learner {place}"));
        self.start_on_new_disk(id, None);
        self.command(&format!("member add {place}"));
    }

    fn change_limit(&mut self, _: usize) {
        for id in self.cluster.running() {
            assert_eq!(ask(&mut self.client(id), "CONFIG SET database-limits 1=5mb:lfu"), "+OK");
        }
    }

    fn restart(&mut self, id: usize) {
        self.cluster.terminate(id);
        self.cluster.start_node(id);
    }
}

mod programs {
    use super::*;

    #[test]
    fn a_nearly_full_store_of_0_1_5_is_upgraded() {
        let old = disk::is_allowed().then(|| program("kvorum-0.1.5", "kvorum")).flatten();
        let Some(old) = old else { return };
        for flags in [&[][..], &[TIERED]] {
            let mut run = Run::start(flags, Some(Path::new(&old)));
            (1..=3).for_each(|id| run.restart(id));
            until("the limit is as high", || {
                let percent = run.disk_percent(run.cluster.leader());
                (1..=run.percent + 2).contains(&percent).then(|| run.percent = percent)
            });
            run.check();
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_nearly_full_store_stays_operable() {
        operate(&[]);
    }

    #[test]
    fn a_nearly_full_tiered_store_stays_operable() {
        operate(&[TIERED]);
    }
}
