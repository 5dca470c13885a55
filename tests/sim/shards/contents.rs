//! The contents of a slot, in forms that can be compared between groups.

use std::collections::BTreeMap;

use kvorum_commands::run_read;
use kvorum_core::state::store::leases::id_of;
use kvorum_core::state::store::{Item, Store};
use kvorum_core::state::{State, leases};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{DATABASES, LEASES};
use kvorum_protocol::resp::Args;
use kvorum_protocol::shards::{hash_slot, slot_of_lease};
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::workload::{LEASE_DATABASE, TAGS, encode_call};
use crate::world::{Checked, ensure};

/// A database and a key.
type Name = (u8, String);

/// Returns the slot of a key or of a lease.
pub fn slot_of(item: &Item) -> Option<u16> {
    match item.database() {
        LEASES => slot_of_lease(id_of(item.key())?),
        database => (database < DATABASES).then(|| hash_slot(item.key())),
    }
}

/// Returns the keys and the leases of a tag.
fn items(store: &Store, tag: usize) -> impl Iterator<Item = &Item> {
    let items = store.table.sample(0).filter(move |item| slot_of(item) == Some(TAGS[tag].slot));
    items.filter(|item| store.item(item.database(), item.key()).is_some())
}

fn name(item: &Item) -> Name {
    (item.database(), String::from_utf8_lossy(item.key()).into_owned())
}

pub fn read(state: &State, call: Call<'_>) -> Vec<u8> {
    let mut reply = Vec::new();
    run_read(&state.view(call.database()), call, &mut Args::new(), &mut reply);
    reply
}

/// Returns the value and the expiry times of a key, as clients see them.
fn value(state: &State, (database, key): &Name) -> String {
    let ask = |template: &str| {
        let words: Vec<_> = template.split(' ').map(|word| word.replace('@', key)).collect();
        let reply = read(state, Call::written(&encode_call(*database, &words)));
        String::from_utf8_lossy(&reply).replace("\r\n", " ")
    };
    let sorted = |mut elements: Vec<String>| {
        elements.sort_unstable();
        elements.join(" ")
    };
    let elements = |template| -> Vec<String> {
        ask(template).split(' ').skip(2).step_by(2).map(str::to_owned).collect()
    };
    let value = match ask("TYPE @").trim() {
        "+hash" => {
            let field = |pair: &[String]| {
                let expiry = ask(&format!("HPEXPIRETIME @ FIELDS 1 {}", pair[0]));
                format!("{} {expiry}", pair.join("="))
            };
            sorted(elements("HGETALL @").chunks(2).map(field).collect())
        }
        "+set" => sorted(elements("SMEMBERS @")),
        "+zset" => ask("ZRANGE @ 0 -1 WITHSCORES"),
        "+list" => ask("LRANGE @ 0 -1"),
        "+stream" => ask("XINFO STREAM @ FULL COUNT 0"),
        _ => ask("GET @"),
    };
    ask("PEXPIRETIME @") + &value
}

/// Checks that a group has the values of the model. The model has no leased keys.
pub fn check_values(state: &State, model: &State, tag: usize) -> Checked {
    let all = items(&state.store, tag).chain(items(&model.store, tag));
    let names: std::collections::BTreeSet<_> = all.map(name).collect();
    for name in names.iter().filter(|(database, _)| *database < LEASE_DATABASE) {
        let (found, expected) = (value(state, name), value(model, name));
        ensure(found == expected, "a slot has the result of all its writes", || {
            format!("{name:?} is\n{found:.2000}\ninstead of\n{expected:.2000}")
        })?;
    }
    Ok(())
}

/// The properties of a slot's keys and leases that the model does not have.
pub struct Metadata {
    keys: BTreeMap<Name, Key>,
    /// The terms and the remaining time of each lease.
    leases: BTreeMap<LogIndex, (String, u64)>,
}

#[derive(Debug)]
struct Key {
    version: LogIndex,
    created: LogIndex,
    /// The lease, and the value of a leased key.
    lease: Option<(LogIndex, Vec<u8>)>,
}

impl Metadata {
    pub fn of(store: &Store, tag: usize, time: LogTimeMs) -> Metadata {
        let (mut keys, mut all_leases) = (BTreeMap::new(), BTreeMap::new());
        for item in items(store, tag) {
            if item.database() == LEASES {
                let id = id_of(item.key()).expect("it has a slot");
                let lease = leases::look(store, id, time).expect("it has an item");
                let terms = (lease.ttl_ms, lease.token, lease.keys, lease.waits_for);
                all_leases.insert(id, (format!("{terms:?}"), lease.left_ms));
            } else {
                let lease = item.lease().map(|id| (id, item.value().to_vec()));
                let key = Key { version: item.version(), created: item.created(), lease };
                keys.insert(name(item), key);
            }
        }
        Metadata { keys, leases: all_leases }
    }

    /// Checks the slot after `Take` against the slot before `Give`.
    pub fn check_move_from(&self, source: &Metadata) -> Checked {
        for (name, key) in &self.keys {
            let before = source.keys.get(name);
            let what = || format!("{name:?} was {before:?}, and is {key:?}");
            let is_kept = |it: &Key| it.created == key.created && it.lease == key.lease;
            ensure(before.is_some_and(is_kept), "a move keeps tokens and leases", what)?;
            let is_raised = before.is_some_and(|before| before.version < key.version);
            ensure(is_raised, "a move increases the version of a key", what)?;
        }
        let what = || format!("the leases were {:?}, and are {:?}", source.leases, self.leases);
        let are_kept = source.leases.keys().eq(self.leases.keys())
            && source.leases.iter().all(|(id, (terms, _))| self.leases[id].0 == *terms);
        ensure(are_kept, "a move keeps tokens and leases", what)?;
        let have_time = source.leases.iter().all(|(id, lease)| self.leases[id].1 >= lease.1);
        ensure(have_time, "a move does not shorten a lease", what)
    }
}
