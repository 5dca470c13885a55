//! All features together against one model.
//!
//! A seed draws commands of all [`families`] and sends them alone, in transactions and in scripts,
//! as different users, between expiry, eviction, changes of permissions and restarts from a
//! snapshot. Each reply is compared with the [`model`], and the [`invariants`] are checked after
//! each step. Odd seeds have cold values. `KVORUM_FEATURES_SEEDS=100` searches longer.

mod collections;
mod families;
mod invariants;
mod model;

use std::panic::{AssertUnwindSafe, catch_unwind};

use kvorum_commands::acl::{DEFAULT, User, in_name_of};
use kvorum_core::state::State;
use kvorum_core::state::store::tier::{self, Tier};
use kvorum_protocol::command::{
    Call, Check, Expected, Reason, Removal, Removed, Transaction, TransactionBuilder,
};
use kvorum_protocol::limits::USERS;
use kvorum_protocol::{Command, LogIndex, LogTimeMs, Op, Request, cluster_version};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use crate::one_state::mirror::Mirror;
use crate::support::memory_volume::{MemoryVolume, spill};
use crate::support::replica::Replica;
use families::{FAMILIES, Row};
use model::{Key, Model, Name, Reply};

const SEEDS: u64 = 2;
const STEPS: usize = 400;

/// Few databases and keys, so that commands often meet on the same key.
const DATABASES: u8 = 3;
const KEYS: [&str; 3] = ["a1", "a2", "b1"];
const LIMITED_USERS: [&str; 2] = ["ada", "bob"];

/// Runs each argument as a command, and returns 1 for each that fails.
const SCRIPT: &str = "local failed = {}
    for at, line in ipairs(ARGV) do
        local words = {}
        for word in line:gmatch('%S+') do words[#words + 1] = word end
        local reply = redis.pcall(unpack(words))
        failed[at] = type(reply) == 'table' and reply.err and 1 or 0
    end
    return failed";

/// A drawn command.
enum Drawn {
    Plain(Row, Vec<String>),
    Script(Vec<Drawn>),
}

impl Drawn {
    fn words(&self) -> Vec<String> {
        match self {
            Drawn::Plain(_, words) => words.clone(),
            Drawn::Script(commands) => {
                let lines = commands.iter().map(|command| command.words().join(" "));
                ["EVAL", SCRIPT, "0"].map(String::from).into_iter().chain(lines).collect()
            }
        }
    }

    /// Whether the user may use all keys that the command declares.
    fn is_permitted(&self, model: &Model) -> bool {
        let Drawn::Plain((template, _), words) = self else { return true };
        template.split(' ').zip(words).all(|(kind, word)| kind != "K" || model.permits(word))
    }

    fn run(&self, model: &mut Model) -> Reply {
        match self {
            _ if !self.is_permitted(model) => Err(()),
            Drawn::Plain((_, run), words) => {
                run(model, &words.iter().map(String::as_str).collect::<Vec<_>>())
            }
            Drawn::Script(commands) => {
                model.is_script = true;
                let failed = commands.iter().map(|command| u8::from(command.run(model).is_err()));
                let reply = array(failed.map(|failed| Ok(format!(":{failed}"))).collect());
                model.is_script = false;
                Ok(reply)
            }
        }
    }
}

fn shown(reply: Reply) -> String {
    reply.unwrap_or_else(|()| "-".to_owned())
}

fn array(replies: Vec<Reply>) -> String {
    let head = format!("*{}", replies.len());
    replies.into_iter().fold(head, |text, reply| format!("{text} {}", shown(reply)))
}

/// Returns a mirror that no budget of the history interrupts.
fn mirror_of(state: &mut State) -> Mirror {
    state.history.set_bytes_max(usize::MAX);
    Mirror::of(state, state.store.applied())
}

/// A key that `WATCH` has looked at.
struct Watched {
    name: Name,
    stamp: LogIndex,
    key: Option<Key>,
}

struct World {
    rng: SmallRng,
    replica: Replica,
    model: Model,
    mirror: Mirror,
    watched: Option<Watched>,
    /// The steps so far, for the report of a failure.
    story: Vec<String>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut replica = Replica::at_version(cluster_version::NEWEST);
        if seed % 2 == 1 {
            tier::enable(
                &mut replica.state.store,
                Some(MemoryVolume::default().spilling_everything()),
            );
        }
        let mirror = mirror_of(&mut replica.state);
        let model = Model { time: replica.time_ms, ..Model::default() };
        let rng = SmallRng::seed_from_u64(seed);
        World { rng, replica, model, mirror, watched: None, story: Vec::new() }
    }

    fn name(&mut self) -> Name {
        let database = self.rng.random_range(0..DATABASES) * self.rng.random_range(0..=1);
        (database, KEYS.choose(&mut self.rng).unwrap().to_string())
    }

    fn plain(&mut self) -> Drawn {
        let (_, rows) = FAMILIES.choose_weighted(&mut self.rng, |family| family.0).unwrap();
        let row = *rows.choose(&mut self.rng).unwrap();
        let word = |kind: &str| match kind {
            "K" => self.name().1,
            "V" => format!("v{}", self.rng.random_range(0..1000)),
            // A long element makes its collection large.
            "E" => "e".repeat(*[1, 2, 3, 70].choose(&mut self.rng).unwrap()),
            "T" => self.rng.random_range(1..1500).to_string(),
            "D" => self.rng.random_range(0..DATABASES).to_string(),
            "L" => self.model.leases.keys().choose(&mut self.rng).unwrap_or(&1).to_string(),
            word => word.to_owned(),
        };
        Drawn::Plain(row, row.0.split(' ').map(word).collect())
    }

    /// Draws a command, and the database to run it in.
    fn command(&mut self) -> (u8, Drawn) {
        let command = match self.rng.random_bool(0.15) {
            true => Drawn::Script((0..self.rng.random_range(1..5)).map(|_| self.plain()).collect()),
            false => self.plain(),
        };
        let database = self.name().0;
        let words = command.words().join(" ").replace(SCRIPT, "SCRIPT");
        self.story.push(format!("  database {database}: {words}"));
        (database, command)
    }

    /// Sends a write as the server does for the model's user. Returns the reply without the text
    /// of errors, or `None` if the user's permissions refuse the request.
    fn send(&mut self, op: Op<'_>) -> Option<String> {
        let (request, mut scratch) = (Request::Write(Command::new(op)), Vec::new());
        let mut named = None;
        if let Some(rules) = self.replica.state.store.item(USERS, self.model.user.as_bytes()) {
            let user = User::parse(rules.value());
            user.permits_request(&request).ok()?;
            named = in_name_of(self.model.user, &request, Some(&user), &mut scratch);
        }
        let Request::Write(command) = named.unwrap_or(request) else { unreachable!("a write") };
        self.replica.apply(command.op);
        let reply = String::from_utf8_lossy(&self.replica.state.reply);
        let lines = reply.lines().map(|line| if line.starts_with('-') { "-" } else { line });
        Some(lines.collect::<Vec<_>>().join(" "))
    }

    fn call(&mut self, database: u8, words: &[String]) -> Option<String> {
        let mut bytes = Vec::new();
        Call::encode(database, words.iter().map(String::as_bytes), &mut bytes);
        self.send(Op::Call(Call::written(&bytes)))
    }

    fn single(&mut self) {
        let (database, command) = self.command();
        self.model.database = database;
        let is_permitted = command.is_permitted(&self.model);
        let expected = is_permitted.then(|| shown(command.run(&mut self.model)));
        assert_eq!(self.call(database, &command.words()), expected);
    }

    fn watch(&mut self) {
        let name = self.name();
        self.story.push(format!("  WATCH {name:?}"));
        let Some(reply) = self.call(name.0, &["WATCH".to_owned(), name.1.clone()]) else { return };
        let stamp = LogIndex(reply["*1 :".len()..].parse().unwrap());
        self.watched = Some(Watched { stamp, key: self.model.keys.get(&name).cloned(), name });
    }

    fn transaction(&mut self) {
        let commands: Vec<_> = (0..self.rng.random_range(1..6)).map(|_| self.command()).collect();
        let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
        let watched = self.watched.take().filter(|watched| self.model.permits(&watched.name.1));
        if let Some(Watched { name: (database, key), stamp, .. }) = &watched {
            let expected = Expected::Version(*stamp);
            builder.check(&Check { database: *database, key: key.as_bytes(), expected });
        }
        for (database, command) in &commands {
            builder.call(*database, command.words().iter().map(String::as_bytes));
        }
        builder.encode(&mut bytes);
        let reply = self.send(Op::Transaction(Transaction::decode(&bytes).unwrap()));
        let model = &mut self.model;
        if !commands.iter().all(|(_, command)| command.is_permitted(model)) {
            return assert_eq!(reply, None);
        }
        if watched.is_some_and(|watched| model.keys.get(&watched.name) != watched.key.as_ref()) {
            return assert_eq!(reply.as_deref(), Some("*-1"), "the watched key has changed");
        }
        let run = |(database, command): &(u8, Drawn)| {
            model.database = *database;
            command.run(model)
        };
        assert_eq!(reply, Some(array(commands.iter().map(run).collect())));
    }

    fn change_user(&mut self, user: &str) {
        let prefix = *["a", "b", ""].choose(&mut self.rng).unwrap();
        let line = format!(
            "ACL SETUSER {user} reset on nopass ~{prefix}* +@all -@admin +flushdb +flushall +swapdb"
        );
        assert_eq!(self.replica.call(&line), "+OK");
        self.story.push(line);
        self.model.users.insert(user.to_owned(), prefix.to_owned());
    }

    fn remove(&mut self, reason: Reason, named: &[(u8, LogIndex, Vec<u8>)]) {
        let removed =
            named.iter().map(|&(database, version, ref key)| Removed { database, version, key });
        self.replica.apply(Op::Remove(Removal::encode(reason, removed, &mut Vec::new())));
    }

    /// Lets time pass. Like a busy leader, this leaves some expired keys in the store for later.
    fn expire(&mut self) {
        let ms = self.rng.random_range(0..600);
        self.story.push(format!("  {ms} ms pass"));
        self.replica.time_ms += ms;
        let (state, time) = (&self.replica.state, LogTimeMs(self.replica.time_ms));
        let keys = state.store.expiry().due_items(time).filter(|item| {
            let database = state.metadata.database_at(item.database()).unwrap();
            let name = (database, String::from_utf8_lossy(item.key()).into_owned());
            self.model.is_protected(&name) || self.rng.random_bool(0.3)
        });
        let due = state.store.expiry().due_leases(time).chain(keys);
        let due = due.map(|item| (item.database(), item.version(), item.key().to_vec()));
        let due: Vec<_> = due.collect();
        self.remove(Reason::Ended, &due);
        self.model.advance(ms);
    }

    /// Names any key for eviction, as a leader may that has not applied the latest entries.
    fn evict(&mut self) {
        let Some((name, key)) = self.model.keys.iter().choose(&mut self.rng) else { return };
        let (name, version) = (name.clone(), LogIndex(key.version));
        self.story.push(format!("  evict {name:?}"));
        let place = self.replica.state.metadata.db_index(name.0);
        self.remove(Reason::Evicted, &[(place, version, name.1.clone().into_bytes())]);
        if !self.model.is_protected(&name) {
            self.model.keys.remove(&name);
        }
    }

    fn step(&mut self) {
        spill(&mut self.replica.state.store);
        let limited = *LIMITED_USERS.choose(&mut self.rng).unwrap();
        self.model.user = if self.rng.random_bool(0.6) { DEFAULT } else { limited };
        self.model.index = self.replica.state.store.applied().next().0;
        self.story.push(format!("index {}, user {}", self.model.index, self.model.user));
        match self.rng.random_range(0..40) {
            0 => self.change_user(limited),
            1..3 => self.evict(),
            3..6 => self.watch(),
            6..11 => self.expire(),
            11..22 => self.transaction(),
            _ => self.single(),
        }
        self.model.end_entry();
        if self.rng.random_bool(0.2) {
            self.replica.state.store.do_maintenance();
        }
    }

    fn check(&mut self, seed: u64) {
        let (state, model) = (&mut self.replica.state, &self.model);
        invariants::keys_are_those_of_the_model(state, model);
        invariants::leases_are_those_of_the_model(state, model);
        invariants::each_lock_has_one_holder(state, model);
        self.mirror.read(state, state.store.applied());
        self.mirror.check(state, seed);
        spill(&mut state.store);
        let loaded = invariants::the_export_is_the_state(state, model);
        invariants::keys_are_those_of_the_model(&loaded, model);
        invariants::memory_and_hash_are_counted_right(state, &loaded);
        if self.rng.random_bool(0.02) {
            self.story.push("restart from a snapshot".to_owned());
            *state = loaded;
            self.mirror = mirror_of(state);
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn all_features_together_behave_as_the_model() {
        let seeds = std::env::var("KVORUM_FEATURES_SEEDS").map_or(SEEDS, |it| it.parse().unwrap());
        for seed in 0..seeds {
            let mut world = World::new(seed);
            let result = catch_unwind(AssertUnwindSafe(|| {
                LIMITED_USERS.iter().for_each(|user| world.change_user(user));
                for _ in 0..STEPS {
                    world.step();
                    world.check(seed);
                }
                let tier = Tier::of(&world.replica.state.store);
                let reads = |tier: Tier<'_>| tier.status().files.reads;
                assert!(tier.is_none_or(|tier| reads(tier) > 0), "no value was cold");
            }));
            let last = &world.story[world.story.len().saturating_sub(40)..];
            assert!(result.is_ok(), "seed {seed} failed after these steps:\n{}", last.join("\n"));
        }
    }
}
