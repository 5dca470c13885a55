//! Incremental snapshots and compactions, with a power cut or an I/O error at each operation, and
//! with damaged files.

use std::collections::BTreeMap;

use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_core::state::store::tier::{self, Tier, Tiering};
use kvorum_protocol::{LogIndex, cluster_version};
use kvorum_storage::disk::Disk as _;
use kvorum_storage::snapshot::{
    self, Fault, LoadOptions, PartReader, SnapshotError, SnapshotInfo, SnapshotWriter,
};
use kvorum_values::linked_segment;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::memory_disk::{Failure, Loss, MemoryDisk};
use crate::support::memory_volume::{MemoryVolume, spill};
use crate::support::replica::{Replica, contents};
use crate::support::snapshot_workload::{CLUSTER, head_of};

type Contents = BTreeMap<&'static str, Option<Vec<u8>>>;

/// The commands that write each kind of key.
const KEYS: [(&str, &str); 7] = [
    ("string", "SET K V EX 9999"),
    ("packed", "SADD K 1 2 3"),
    ("expiring", "HSETEX K EX 9999 FIELDS 1 field short"),
    ("hash", "HSETEX K EX 9999 FIELDS 1 field V"),
    ("list", "RPUSH K V V"),
    ("stream", "XADD K * field V"),
    ("constant", "SETNX K V"),
];

fn contents_of(state: &State) -> Contents {
    KEYS.map(|(key, _)| (key, state.store.item(0, key.as_bytes()).map(contents))).into()
}

fn tiering(disk: &MemoryDisk) -> Tiering {
    MemoryVolume::beside(disk.handle()).spilling_everything()
}

/// A node that keeps one snapshot.
struct Node {
    disk: MemoryDisk,
    replica: Replica,
    /// The contents of its snapshots, whether or not they have succeeded.
    begun: BTreeMap<LogIndex, Contents>,
    durable: Option<SnapshotInfo>,
}

impl Node {
    fn new() -> Node {
        let (disk, mut replica) = (MemoryDisk::new(), Replica::at_version(cluster_version::NEWEST));
        tier::enable(&mut replica.state.store, Some(tiering(&disk)));
        Node { disk, replica, begun: BTreeMap::new(), durable: None }
    }

    fn write(&mut self, rounds: usize, value_bytes: usize) {
        for (key, line) in KEYS.iter().cycle().take(rounds * KEYS.len()) {
            let value =
                format!(" {}{}", self.replica.state.store.applied(), "_".repeat(value_bytes));
            let reply =
                self.replica.call(&line.replace(" V", &value).replace(" K", &format!(" {key}")));
            assert!(!reply.starts_with('-'), "{reply}");
            spill(&mut self.replica.state.store);
        }
    }

    fn save(&mut self) -> Result<SnapshotInfo, SnapshotError> {
        let state = &mut self.replica.state;
        let index = state.store.applied();
        let head = head_of(state);
        self.begun.insert(index, contents_of(state));
        let writer = SnapshotWriter::create(self.disk.handle(), CLUSTER, &head)?.incremental();
        let written = snapshot::write_with(writer, state, drop);
        drop((state.sessions.end_walk(), state.store.end_walk()));
        let older = written.as_ref().ok().and_then(|it| self.durable.replace(it.clone()));
        if let Some(older) = older.filter(|it| it.index < index) {
            snapshot::remove(&self.disk, &older)?;
        }
        snapshot::remove_unused_links(&self.disk, [])?;
        written
    }

    /// Takes three snapshots. A compaction precedes the last one, which has the same index as the
    /// second. An error ends only its snapshot.
    fn run(&mut self) {
        self.write(3, 1500);
        _ = self.save();
        self.write(4, 1500);
        self.replica.call("LTRIM list 12 -1");
        _ = self.save();
        let store = &mut self.replica.state.store;
        Tier::of(store).unwrap().files().set_quota(0);
        (0..20).for_each(|_| spill(store));
        _ = self.save();
    }
}

fn links(disk: &MemoryDisk) -> Vec<String> {
    disk.list().unwrap().into_iter().filter(|name| linked_segment(name).is_some()).collect()
}

/// Loads the newest snapshot, as a start does.
fn start(disk: &MemoryDisk, tiering: Option<Tiering>) -> Result<Option<State>, SnapshotError> {
    snapshot::remove_temporary_files(disk)?;
    snapshot::remove_replaced(disk, CLUSTER, &|_| true)?;
    snapshot::remove_unused_links(disk, [])?;
    tiering.iter().try_for_each(|it| snapshot::skip_linked_numbers(disk, &it.files))?;
    let Some(info) = snapshot::list(disk)?.into_iter().next() else { return Ok(None) };
    let options = LoadOptions { tiering, ..LoadOptions::default() };
    let loaded = snapshot::load_with(disk, &info, None, 1, 5, SessionBounds::default(), options)?;
    Ok(Some(loaded.1))
}

/// Asserts that a disk has the last durable snapshot of a node, or a later one.
fn check(disk: &MemoryDisk, node: &Node) {
    let durable = node.durable.as_ref().map(|info| info.index);
    for tiering in [Some(tiering(disk)), None] {
        let state = start(disk, tiering).unwrap();
        assert!(state.as_ref().map(|state| state.store.applied()) >= durable);
        state.inspect(|it| assert!(contents_of(it) == node.begun[&it.store.applied()]));
    }
    assert_eq!(snapshot::list(disk).unwrap().is_empty(), links(disk).is_empty());
}

fn operations() -> u64 {
    let mut node = Node::new();
    node.disk.crash_at(u64::MAX);
    node.run();
    let files = Tier::of(&node.replica.state.store).unwrap().files().statistics();
    assert!(files.retired_bytes > 0, "a linked segment is compacted: {files:?}");
    node.disk.operations()
}

#[test]
fn a_start_reads_no_value_and_the_next_snapshot_writes_none() {
    let mut node = Node::new();
    node.write(40, 20_000);
    let info = node.save().unwrap();
    assert!(info.keys_bytes.unwrap() < info.bytes / 30, "{info:?}");
    node.disk = node.disk.after_power_cut(Loss::All, 0);
    node.replica.state = start(&node.disk, Some(tiering(&node.disk))).unwrap().unwrap();
    let files = Tier::of(&node.replica.state.store).unwrap().files().statistics();
    assert_eq!((files.reads, files.written_bytes), (0, 0));
    let before = links(&node.disk);
    assert_eq!((node.save().unwrap(), links(&node.disk)), (info, before));
    node.run();
    check(&node.disk.after_power_cut(Loss::All, 0), &node);
}

#[test]
fn a_damaged_or_missing_value_is_damage_of_the_snapshot() {
    let damages: [fn(&MemoryDisk, &str); 3] = [
        |disk, name| disk.tamper(name, vec![0; disk.contents(name).len()]),
        |disk, name| disk.tamper(name, Vec::new()),
        MemoryDisk::lose,
    ];
    for damage in damages {
        let mut node = Node::new();
        node.write(3, 1500);
        let (info, name) = (node.save().unwrap(), links(&node.disk).remove(0));
        damage(&node.disk, &name);
        let error = snapshot::verify(&node.disk, &info.name(), None).unwrap_err();
        assert!(error.is_damage() && error.to_string().contains(&name), "{error}");
        assert!(start(&node.disk, None).err().unwrap().is_damage());
        assert!(start(&node.disk, Some(tiering(&node.disk))).err().unwrap().is_damage());
    }
}

#[test]
fn any_damage_of_the_key_file_is_found_and_keeps_the_links() {
    let mut node = Node::new();
    node.write(3, 1500);
    let (info, all) = (node.save().unwrap(), links(&node.disk));
    let bytes = node.disk.contents(&info.name());
    for at in (0..bytes.len()).step_by(61) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        for changed in [changed, bytes[..at].to_vec()] {
            node.disk.tamper(&info.name(), changed);
            let error = start(&node.disk, Some(tiering(&node.disk))).err().unwrap();
            assert!(error.is_damage() && links(&node.disk) == all, "byte {at}: {error}");
        }
    }
    node.disk.tamper("copy.kv", bytes);
    let error = snapshot::verify(&node.disk, "copy.kv", None).unwrap_err();
    assert!(matches!(error, SnapshotError::Corrupt { fault: Fault::Incremental, .. }), "{error}");
}

mod slow {
    use super::*;

    #[test]
    fn a_failed_operation_harms_neither_an_older_snapshot_nor_the_next() {
        for (at, how) in (1..=operations()).flat_map(|at| [(at, Failure::Io), (at, Failure::Full)])
        {
            println!("operation {at} fails: {how:?}");
            let mut node = Node::new();
            node.disk.fail_at(at, how);
            node.run();
            Loss::EACH
                .into_iter()
                .for_each(|loss| check(&node.disk.after_power_cut(loss, at), &node));
            node.write(1, 1500);
            node.save().unwrap();
            check(&node.disk.after_power_cut(Loss::All, at), &node);
        }
    }

    #[test]
    fn its_parts_in_any_order_make_a_full_snapshot() {
        let (mut node, rng) = (Node::new(), &mut StdRng::seed_from_u64(0));
        node.write(100, 250_000);
        let info = node.save().unwrap();
        let mut reader = PartReader::new(node.disk.handle(), 1 << 20);
        let mut read = |offset: usize| reader.read(None, offset as u64).unwrap();
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < info.bytes {
            bytes.extend(read(bytes.len()).bytes);
        }
        for offset in [(); 12].map(|()| rng.random_range(0..bytes.len())) {
            let part = read(offset);
            assert!(part.total_bytes == info.bytes && bytes[offset..].starts_with(&part.bytes));
        }
        let peer = MemoryDisk::new();
        peer.tamper(&snapshot::snapshot_name(info.index), bytes);
        let state = start(&peer, None).unwrap().unwrap();
        assert!(contents_of(&state) == node.begun[&info.index]);
    }
}

mod long {
    use super::*;

    #[test]
    fn a_power_cut_at_any_operation_leaves_a_complete_snapshot() {
        for at in 1..=operations() + 1 {
            let mut node = Node::new();
            node.disk.crash_at(at);
            node.run();
            for (loss, seed) in Loss::EACH.into_iter().flat_map(|loss| [(loss, 0), (loss, 1)]) {
                println!("power cut at operation {at}, loss {loss:?}, seed {seed}");
                check(&node.disk.after_power_cut(loss, at * 10 + seed), &node);
            }
        }
    }
}
