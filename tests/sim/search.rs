//! Compares each node's search index with a scan of its keys. Documents are written at any node,
//! while nodes crash, replay their logs and install snapshots. A bulk load then fills the memory
//! limit, and must not outrun the index.

use std::collections::BTreeSet;
use std::ops::Range;

use kvorum_core::search::{Caller, Progress, Search};
use kvorum_core::state::store::search::{DocumentWalk, Indexing};
use kvorum_core::{
    Evict, Node, NodeConfig, Now, Output, Reply, ReplyTo, SessionBounds, WriteOutcome,
};
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, MemberList, Op, Read, Role};
use kvorum_replica::index_pause::WriteWindow;
use kvorum_replica::snapshots::{SnapshotSizes, Trigger};
use kvorum_replica::{Origin, Replica};

use crate::memory_disk::Loss;
use crate::world::chance::Chance;
use crate::world::network::NetworkOptions;
use crate::world::requests::OpNumber;
use crate::world::snapshots::SnapshotOptions;
use crate::world::time::{MICROSECOND, MILLISECOND, SECOND};
use crate::world::{Checked, Death, DiskOptions, Observation, Place, Setup, Test, id_of, member};

pub const SEEDS: Range<u64> = 2_500_000_000..3_000_000_000;

const GROUP: u32 = 1;
const KEYS: usize = 200;
const NUMBERS: usize = 5;

const MEMORY_MAX: u64 = 4 << 20;

/// The index of these documents is several times the memory limit.
const LOADED_DOCUMENTS: u32 = 600;
const LOADER: Origin = Origin::Client(2);

type World = crate::world::World<Searches>;

#[test]
fn every_index_agrees_with_a_scan() {
    let count = if kvorum_test_support::is_exhaustive() { 60 } else { 6 };
    crate::run(SEEDS.start..SEEDS.start + count, |_| {});
}

#[derive(Default)]
pub struct Searches {
    /// Whether each node gets requests in its next turn.
    is_due: [bool; 3],
    /// The documents that the searches at each node have found.
    found: [usize; 3],
    /// The commands that the next due node submits instead of a random one.
    script: Vec<String>,
    evicts: bool,
    loader: Option<Loader>,
}

/// A client that pipelines documents as fast as its window allows.
#[derive(Default)]
struct Loader {
    place: Place,
    window: WriteWindow,
    is_full: bool,
    sent: u32,
    answered: u32,
    held_total: u64,
}

impl Loader {
    fn send(&mut self, replica: &mut Replica, now: &Now) {
        if self.answered == self.sent {
            self.window.clear();
            self.is_full = false;
        }
        while !self.is_full && self.sent < LOADED_DOCUMENTS {
            let text = String::from_iter((0..200).map(|word| format!("{}w{word},", self.sent)));
            let call = encode(&format!("HSET text:{} t {text}", self.sent));
            let command = Command::new(Op::Call(Call::trusted(&call)));
            let to = ReplyTo { forwards: true, ..LOADER.reply_to(self.sent) };
            match replica.node.write_as(now, to, &command, &Default::default(), None) {
                WriteOutcome::Later(_) => break,
                WriteOutcome::Refused(_) => self.answered += 1,
                _ => {
                    let Replica { node, index_pause, .. } = replica;
                    self.is_full = self.window.add(LOADER.id(), call.len(), node, index_pause);
                }
            }
            self.sent += 1;
        }
        self.held_total = replica.index_pause.held_total();
    }
}

impl Test for Searches {
    type Options = ();
    type Event = ();

    fn create(seed: u64, bug: Option<Bug>) -> World {
        let members = (0..3).map(|place| member(GROUP, id_of(place), Role::Voter));
        let setup = Setup {
            groups: vec![MemberList::new(members.collect()).unwrap()],
            spares: 0,
            network: NetworkOptions { delay: 100 * MICROSECOND, ..NetworkOptions::default() },
            disk: DiskOptions {
                sync: MILLISECOND,
                slow_share: 0.0,
                slow_sync: 0,
                segment_bytes: 256 << 10,
                batch_bytes_max: 8 << 10,
                group_bytes_max: 32 << 10,
            },
            snapshots: SnapshotOptions {
                trigger: Trigger { log_percent: 0, log_bytes_min: 20 << 10 },
                sizes: SnapshotSizes { older_bytes_max: 0, ..SnapshotSizes::default() },
                pause: MILLISECOND,
                part_bytes: 4 << 10,
                every: None,
            },
            sessions: SessionBounds::default(),
            retry_interval: 5 * MILLISECOND,
            events_max: 1_000_000,
        };
        let test = Searches { evicts: seed % 2 == 1, ..Searches::default() };
        World::new(test, (), setup, Chance::new(seed), bug)
    }

    fn run(world: &mut World) -> Checked {
        for place in world.places(GROUP) {
            world.start(place)?;
        }
        for round in 0..4000 {
            let place = world.chance.below(3);
            if round < 3000 {
                // Each node must answer searches after its last crash.
                world.test.found = [0; 3];
                if world.nodes().count() == 3 && world.chance.happens(0.01) {
                    let death = world.chance.one_of(&[Death::Process, Death::Power(Loss::Torn)]);
                    let down = world.chance.between(0, 3 * SECOND);
                    world.kill(place, death, down);
                }
            }
            if world.machines[place].process.is_some() {
                world.test.is_due[place] = true;
                world.wake(place);
            }
            world.run_for(5 * MILLISECOND)?;
        }
        let is_deleting = |node: &Node| DocumentWalk::is_needed(node.store());
        world.run_for(SECOND)?;
        world.require(!world.nodes().any(is_deleting), "a leader ends every deletion")?;
        world.require(!world.test.found.contains(&0), "every node rebuilds its index")?;
        drop_documents_during_a_failover(world)?;
        load_in_bulk(world)
    }

    fn handle(_: &mut World, (): ()) -> Checked {
        Ok(())
    }

    fn observe(_: &mut World, _: Place, _: Observation<'_>) -> Checked {
        Ok(())
    }

    fn describe(world: &World) -> String {
        world.nodes().map(|node| format!("\n  {:?}", node.status())).collect()
    }

    fn configure(world: &mut World, _: Place, base: NodeConfig) -> NodeConfig {
        let evict = if world.test.evicts { Evict::Lru } else { Evict::None };
        NodeConfig { log_cache_bytes: 4 << 10, memory_max: Some(MEMORY_MAX), evict, ..base }
    }

    fn on_exit(_: &mut World, _: Place, _: Vec<OpNumber>) {}

    fn serve(world: &mut World, place: Place, replica: &mut Replica, now: &Now) -> Checked {
        if let Some(loader) = world.test.loader.as_mut().filter(|it| it.place == place) {
            loader.send(replica, now);
            let bytes = Indexing::of(replica.node.store()).backlog_bytes();
            let what = format_args!("it has {bytes} bytes");
            world.machines[place].ensure(
                bytes < 400 << 10,
                "the backlog of an index is bounded",
                what,
            )?;
        }
        if !std::mem::take(&mut world.test.is_due[place]) {
            return Ok(());
        }
        let (node, number) = (&mut replica.node, world.chance.below(NUMBERS));
        let script = std::mem::take(&mut world.test.script);
        for line in if script.is_empty() { vec![draw_write(&mut world.chance)] } else { script } {
            let call = encode(&line);
            let to = ReplyTo { forwards: true, ..Origin::Client(1).reply_to(0) };
            let command = Command::new(Op::Call(Call::trusted(&call)));
            node.write_as(now, to, &command, &Default::default(), None);
        }

        let Some(found) = search(node, number) else { return Ok(()) };
        world.test.found[place] += found.len();
        let scanned = scan(node, number);
        let what = format_args!("{found:?} instead of {scanned:?}");
        world.machines[place].ensure(found == scanned, "a search agrees with a scan", what)
    }

    fn on_output(_: &mut World, _: Place, _: &Node, _: &mut Output) -> Checked {
        Ok(())
    }

    fn reply(world: &mut World, _: Place, _: &mut Replica, reply: &Reply) -> Checked {
        if let Some(loader) = world.test.loader.as_mut().filter(|_| Origin::of(reply.to) == LOADER)
        {
            loader.answered += 1;
        }
        Ok(())
    }
}

fn drop_documents_during_a_failover(world: &mut World) -> Checked {
    let leader = world.leader(GROUP).expect("all nodes have run for seconds");
    let before = ["FLUSHALL", "FT.CREATE i PREFIX 1 doc: SCHEMA n NUMERIC"].map(String::from);
    let documents = (0..KEYS).map(|key| format!("HSET doc:{key} n {NUMBERS}"));
    let after = [
        "HSET doc:invalid n text",
        "HSET other n 1",
        "FT.DROPINDEX i DD",
        "HSET doc:0 n 2",
        "SWAPDB 0 1",
        "HSET last n 1",
    ];
    world.test.script = before.into_iter().chain(documents).chain(after.map(From::from)).collect();
    world.test.is_due[leader] = true;
    world.wake(leader);
    let deadline = world.now + SECOND;
    while !world.nodes().any(|node| keys(node, 0) == ["last"]) {
        world.require(world.now < deadline, "the script is applied")?;
        world.run_for(100 * MICROSECOND)?;
    }
    world.kill(leader, Death::Process, SECOND);
    world.run_for(10 * SECOND)?;
    let is_right = |node| keys(node, 1) == ["doc:0", "doc:invalid", "other"];
    world.require(world.nodes().all(is_right), "only the documents of the index are deleted")
}

fn load_in_bulk(world: &mut World) -> Checked {
    let place = world.chance.below(3);
    world.test.script = vec!["FT.CREATE texts PREFIX 1 text: SCHEMA t TEXT NOSTEM".into()];
    world.test.is_due[place] = true;
    world.wake(place);
    world.run_for(SECOND)?;
    world.test.loader = Some(Loader { place, ..Loader::default() });
    let deadline = world.now + 60 * SECOND;
    while world.test.loader.as_ref().is_some_and(|it| it.answered < LOADED_DOCUMENTS) {
        world.require(world.now < deadline, "each paused write is answered")?;
        world.wake(place);
        world.run_for(MILLISECOND)?;
    }
    world.run_for(SECOND)?;
    let has_paused = world.test.loader.take().is_some_and(|it| it.held_total > 0);
    world.require(has_paused, "a bulk load is paused")?;
    let is_complete = |node: &Node| {
        let documents = keys(node, 0).iter().filter(|key| key.starts_with("text:")).count();
        Indexing::of(node.store()).statuses().map(|it| it.documents).eq([documents as u64])
            && (MEMORY_MAX / 8 * 7..MEMORY_MAX / 8 * 9).contains(&(node.store().bytes() as u64))
    };
    world.require(world.nodes().all(is_complete), "a bulk load and its index fill the memory limit")
}

fn keys(node: &Node, database: u8) -> Vec<String> {
    let (state, mut keys) = (node.state(), Vec::new());
    let items = state.store.database(state.metadata.db_index(database));
    items.each(|item| keys.push(String::from_utf8_lossy(item.key()).into_owned()));
    keys.sort();
    keys
}

fn encode(line: &str) -> Vec<u8> {
    let mut call = Vec::new();
    Call::encode(0, Vec::from_iter(line.split(' ').map(str::as_bytes)).into_iter(), &mut call);
    call
}

fn draw_write(chance: &mut Chance) -> String {
    let [key, other] = [(); 2].map(|()| format!("doc:{}", chance.below(KEYS)));
    match chance.below(1000) {
        0 => "FLUSHALL".into(),
        1 => "SWAPDB 0 1".into(),
        2 => chance.one_of(&["FT.DROPINDEX i", "FT.DROPINDEX i DD"]).into(),
        3..50 => "FT.CREATE i SCHEMA n NUMERIC".into(),
        50..150 => format!("DEL {key}"),
        150..250 => format!("RENAME {key} {other}"),
        250..350 => format!("PEXPIRE {key} {}", chance.below(500)),
        _ => format!("HSET {key} n {}", chance.below(NUMBERS)),
    }
}

/// Returns the keys that a search finds, unless the index is missing or the search must wait.
fn search(node: &mut Node, number: usize) -> Option<BTreeSet<String>> {
    let call = encode(&format!("FT.SEARCH i @n=={number} NOCONTENT LIMIT 0 {KEYS} DIALECT 2"));
    let mut search = Search::new(&Read::Call(Call::trusted(&call)));
    let caller = || Caller { connection: 1, user: None, elapsed_ms: 0 };
    (0..10).find(|_| node.clients().search(&mut search, caller()) == Progress::Ready)?;
    let reply = String::from_utf8_lossy(search.reply().unwrap());
    let keys = reply.lines().filter(|line| line.starts_with("doc:"));
    (!reply.starts_with('-')).then(|| keys.map(str::to_owned).collect())
}

fn scan(node: &Node, number: usize) -> BTreeSet<String> {
    let (state, number, mut keys) = (node.state(), number.to_string(), BTreeSet::new());
    state.store.database(state.metadata.db_index(0)).each(|item| {
        let hash = item.collection().and_then(|it| it.hash()).unwrap();
        if hash.iter().any(|field| field.value == number.as_bytes()) {
            keys.insert(String::from_utf8_lossy(item.key()).into_owned());
        }
    });
    keys
}
