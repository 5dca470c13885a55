//! Seeded random log entries, and the API's reads, for states without a server.

use std::net::Ipv4Addr;

use kvorum_consul::target::Networks;
use kvorum_consul::{Action, Context, Rendering, Route, Settings, Slice, Subject};
use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_core::state::store::tier::Waiter;
use kvorum_protocol::command::{Call, Reason, Removal, Removed};
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{ClusterId, Limits, MemberList, NodeId, Op};
use kvorum_storage::snapshot::{self, SnapshotWriter};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::support::consul::{KEYS, Writes};
use crate::support::is_exhaustive;
use crate::support::memory_disk::MemoryDisk;
use crate::support::replica::Replica;
use crate::support::snapshot_workload::head_of;

pub const RESPONSE_BYTES_MAX: usize = 2 << 20;

/// `K` stands for a key.
const REDIS: &[&str] = &[
    "SET K v",
    "SET K v PX 1500",
    "MSET K v K w",
    "APPEND K v",
    "DEL K",
    "UNLINK K K",
    "PEXPIRE K 500",
    "PERSIST K",
    "RENAME K K",
    "COPY K K REPLACE",
    "SADD set v",
    "SUNIONSTORE K set",
    "RENAME set K",
    "MCSET K v FLAGS 7",
    "EVAL redis.call('SET',KEYS[1],'s') 1 K",
    "MOVE K 1",
    "COPY K K DB 1 REPLACE",
    "SWAPDB 0 1",
    "FLUSHDB",
];

/// Reads that together cover the workload's state, and each kind of subject.
pub const QUERIES: [&str; 14] = [
    "kv/a",
    "kv/a/1",
    "kv/a/?recurse",
    "kv/b?recurse",
    "kv/?recurse",
    "session/list",
    "catalog/nodes",
    "catalog/services",
    "catalog/node/host",
    "catalog/service/db",
    "health/service/web",
    "health/checks/db",
    "health/node/ip-127-0-0-1",
    "health/state/any",
];

pub struct Workload {
    pub rng: SmallRng,
}

impl Workload {
    /// Returns one workload for each seed, which it prints.
    pub fn all() -> impl Iterator<Item = Workload> {
        let seeds =
            (0..if is_exhaustive() { 30 } else { 2 }).inspect(|seed| println!("seed {seed}"));
        seeds.map(|seed| Workload { rng: SmallRng::seed_from_u64(seed) })
    }

    /// Applies one entry to equal replicas, and returns its text.
    pub fn step(&mut self, replicas: &mut [Replica]) -> String {
        let state = &replicas[0].state;
        let call = match self.rng.random_range(0..20) {
            0..3 => self.redis(),
            3..19 => Writes { rng: &mut self.rng, state, database: 0, user: "default" }.draw(),
            _ => {
                replicas.iter_mut().for_each(pass_a_second);
                return "expiry".into();
            }
        };
        replicas.iter_mut().for_each(|it| it.apply(Op::Call(Call::trusted(&call))));
        call.escape_ascii().to_string()
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }

    fn redis(&mut self) -> Vec<u8> {
        let (words, mut call) = (self.pick(REDIS).split(' '), Vec::new());
        let words: Vec<_> = words.map(|it| if it == "K" { self.pick(KEYS) } else { it }).collect();
        Call::encode(0, words.into_iter().map(str::as_bytes), &mut call);
        call
    }
}

/// Applies the entry in which a leader names the keys and the timers that have expired.
fn pass_a_second(replica: &mut Replica) {
    replica.time_ms += 1000;
    let mut expired = Vec::new();
    for database in [0, 1, LEASES] {
        replica.state.store.database(database).each(|item| {
            if item.deadline().is_some_and(|it| it.0 <= replica.time_ms) {
                expired.push((database, item.version(), item.key().to_vec()));
            }
        });
    }
    expired.sort();
    let expired =
        expired.iter().map(|&(database, version, ref key)| Removed { database, version, key });
    replica.apply(Op::Remove(Removal::encode(Reason::Ended, expired, &mut Vec::new())));
}

fn members() -> MemberList {
    MemberList::lone(NodeId(1), "127.0.0.1:6379").unwrap()
}

/// Executes a GET, and returns its subject and the body of its response.
pub fn read(state: &State, path: &str) -> (Subject, String) {
    let mut rendering = Rendering::default();
    loop {
        if let Some(result) = read_slice(state, path, &mut rendering) {
            return result;
        }
    }
}

/// Like `read`, but executes one slice.
pub fn read_slice(
    state: &State,
    path: &str,
    rendering: &mut Rendering,
) -> Option<(Subject, String)> {
    let caller = Ipv4Addr::LOCALHOST.into();
    let settings = &Settings {
        database: 0,
        datacenter: "dc1".into(),
        check_networks: Networks::default(),
        has_exact_timers: true,
        address: caller,
        limits: Limits::MAX,
    };
    let head = kvorum_http::Request::parse(format!("GET /v1/{path} HTTP/1.1\r\n\r\n").as_bytes());
    let (route, request) = &Route::find(&head.unwrap().unwrap().0, settings).unwrap();
    let context = Context {
        request,
        caller,
        user: "default",
        rules: None,
        settings,
        state,
        members: &members(),
        leader: None,
        random: || 0,
        response_bytes_max: RESPONSE_BYTES_MAX,
        free: drop,
    };
    let Ok(Action::Read(read)) = route.plan(&context) else { panic!("{path} is not a read") };
    let Slice::Last(response) = rendering.advance(&read, &context, Waiter::Connection(0)) else {
        return None;
    };
    Some((read.subject.unwrap(), String::from_utf8(response.body()).unwrap()))
}

/// Replaces a state with its own snapshot, under another hash secret.
pub fn install_snapshot(state: &mut State) {
    let (index, disk, mut items) = (state.store.applied(), MemoryDisk::new(), Vec::new());
    let head = head_of(state);
    while !state.store.table.is_settled() {
        state.store.do_maintenance();
    }
    state.store.begin_walk(index);
    let count = state.store.walk(usize::MAX, usize::MAX, &mut items).items;
    let mut writer = SnapshotWriter::create(disk.handle(), ClusterId(1), &head).unwrap();
    writer.items(count, &items).unwrap();
    let (info, history) = (writer.finish().unwrap(), state.history.restarted());
    *state = snapshot::load(&*disk.handle(), &info, None, 1, index.0, SessionBounds::default())
        .unwrap()
        .1;
    state.history = history;
}
