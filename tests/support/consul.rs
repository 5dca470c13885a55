//! Seeded random writes of Consul's clients, and the invariants that they must keep.

use std::collections::BTreeSet;

use kvorum_commands::consul::{Operation, Verb};
use kvorum_core::state::State;
use kvorum_core::state::consul::{
    Check, Kind, Lock, Node, Registration, SERF_HEALTH, Service, Session, SessionCheck, Status,
    Update,
};
use kvorum_core::state::store::leases::CONSUL_TIMER;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::LEASES;
use prost::Message;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;

pub const KEYS: &[&str] = &["a", "a/1", "a/2", "b"];
const NODES: &[&str] = &["host", "ip-127-0-0-1"];
const CALLERS: &[&str] = &["", "", "127.0.0.1", "127.0.0.2"];
/// The ids of instances and of checks.
const IDS: &[&str] = &["x", "x", "y", "y", SERF_HEALTH];
const TIMES_MS: &[u64] = &[0, 0, 500, 3000, u64::MAX];

pub struct Writes<'a> {
    pub rng: &'a mut SmallRng,
    /// The state whose sessions and versions the writes name.
    pub state: &'a State,
    pub database: u8,
    pub user: &'a str,
}

impl Writes<'_> {
    /// Returns an encoded call.
    pub fn draw(mut self) -> Vec<u8> {
        let (id, user) = (self.session_id(), self.user.as_bytes());
        match self.rng.random_range(0..16) {
            0..6 => {
                let count = self.pick(&[1, 1, 2, 3]);
                Operation::encode_all(
                    self.database,
                    &Vec::from_iter((0..count).map(|_| self.operation())),
                )
            }
            6..8 => Call::encode_consul(&[b"CONSUL", b"CREATE", &self.session(), b"127.0.0.1"]),
            8 => Call::encode_consul(&[b"CONSUL", b"RENEW", id.as_bytes()]),
            9 => Call::encode_consul(&[b"CONSUL", b"DESTROY", id.as_bytes(), user]),
            10..13 => Call::encode_consul(&[b"CATALOG", b"REGISTER", &self.registration()]),
            _ => Call::encode_consul(&[b"CATALOG", b"UPDATE", &self.update()]),
        }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }

    fn session_id(&mut self) -> String {
        let sessions = self.state.store.registry.all::<Session>();
        sessions.choose(&mut self.rng).map_or("unknown".into(), |it| it.id.clone())
    }

    fn operation(&mut self) -> Operation<'static> {
        let (key, (any, _)) = (self.pick(KEYS), self.pick(&Verb::ALL));
        Operation {
            verb: self.pick(&[Verb::Lock, any, any]),
            key: key.into(),
            value: self.pick(&["", "v"]).as_bytes().into(),
            flags: self.pick(&[0, u64::MAX]),
            index: self
                .state
                .store
                .item(self.state.metadata.db_index(self.database), key.as_bytes())
                .map_or(0, |it| it.version().0),
            session: self.session_id().into(),
        }
    }

    fn session(&mut self) -> Vec<u8> {
        let check = SessionCheck { id: self.pick(IDS).into(), ..SessionCheck::default() };
        let session = Session {
            id: self.rng.random::<u32>().to_string(),
            node: self.pick(NODES).into(),
            ttl_ms: self.pick(TIMES_MS),
            lock_delay_ns: self.pick(&[0, 1_000_000_000]),
            deletes_keys: self.rng.random(),
            checks: vec![check; self.pick(&[0, 1, 2])],
            owner: self.user.into(),
            ..Session::default()
        };
        self.encode(&session)
    }

    fn check(&mut self) -> Check {
        Check {
            id: self.pick(IDS).into(),
            service: self.pick(&["", "x", "y"]).into(),
            status: self.pick(&[0, 1, 2, 2]),
            ttl_ms: self.pick(TIMES_MS),
            deregister_ms: self.pick(TIMES_MS),
            ..Check::default()
        }
    }

    fn registration(&mut self) -> Vec<u8> {
        let registration = Registration {
            caller: self.pick(CALLERS).into(),
            node: Node {
                name: self.pick(NODES).into(),
                address: self.pick(CALLERS).into(),
                is_agent: self.rng.random(),
                ..Node::default()
            },
            keeps_node: self.rng.random(),
            service: self.rng.random_bool(0.7).then(|| Service {
                id: self.pick(IDS).into(),
                name: self.pick(&["web", "Web", "db"]).into(),
                address: self.pick(CALLERS).into(),
                tags: vec![self.pick(IDS).into()],
                ..Service::default()
            }),
            checks: (0..self.pick(&[0, 1, 2])).map(|_| self.check()).collect(),
            replaces_checks: self.rng.random(),
            user: self.user.into(),
            only_adds: self.rng.random_bool(0.1),
        };
        self.encode(&registration)
    }

    fn update(&mut self) -> Vec<u8> {
        let update = Update {
            action: self.rng.random_range(0..8),
            caller: self.pick(CALLERS).into(),
            node: self.pick(NODES).into(),
            id: self.pick(IDS).into(),
            status: self.rng.random_range(0..4),
            user: self.user.into(),
            ..Update::default()
        };
        self.encode(&update)
    }

    /// Encodes a message, and sometimes replaces one of its bytes. A restricted user cannot.
    fn encode(&mut self, message: &impl Message) -> Vec<u8> {
        let mut bytes = message.encode_to_vec();
        if self.user == "default" && self.rng.random_bool(0.1) {
            let (at, any) = (self.rng.random_range(0..bytes.len()), self.rng.random());
            bytes[at] = self.pick(&[0, any]);
        }
        bytes
    }
}

/// Asserts the invariants that `kvorum_state::consul` documents.
pub fn assert_consistent(State { store, .. }: &State, entry: &str) {
    let (registry, mut timed) = (&store.registry, BTreeSet::new());
    for service in registry.all::<Service>() {
        assert!(registry.node(&service.node).is_some(), "{service:?} after {entry}");
    }
    for check in registry.all::<Check>() {
        let has_instance = check.service.is_empty()
            || registry.get::<Service>(&check.node, &check.service).is_some();
        assert!(has_instance && registry.node(&check.node).is_some(), "{check:?} after {entry}");
        timed.insert(Check::name_of(&check.node, &check.id).into_bytes());
    }
    for session in registry.all::<Session>() {
        for check in &session.checks {
            let found = registry.get::<Check>(&check.node, &check.id);
            let passes =
                found.map_or(check.id == SERF_HEALTH, |it| it.status() != Status::Critical);
            assert!(passes, "{session:?} after {entry}");
        }
        timed.insert(Session::name_of("", &session.id).into_bytes());
    }
    for lock in registry.all::<Lock>().filter(|it| !it.session.is_empty()) {
        assert!(registry.session(&lock.session).is_some(), "{lock:?} after {entry}");
    }
    store.database(LEASES).each(|item| {
        if let Some([_, name @ ..]) = item.key().strip_prefix(CONSUL_TIMER) {
            let is_tombstone = name.starts_with(b"x");
            assert!(
                is_tombstone || timed.contains(name),
                "the timer of {} after {entry}",
                name.escape_ascii()
            );
        }
    });
}
