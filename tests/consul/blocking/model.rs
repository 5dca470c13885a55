//! Compares [`Waits`] with clients that read their results after every entry.

use kvorum_consul::{Subject, Waits};
use kvorum_core::state::State;
use kvorum_protocol::Op;
use kvorum_protocol::cluster_version::NEWEST;
use rand::RngExt;

use crate::state::workload::{QUERIES, Workload, install_snapshot, read};
use crate::support::replica::Replica;

/// The member with the whole history. The other has a short one, and installs snapshots.
const COMPLETE: usize = 0;

#[derive(Debug)]
struct Client {
    id: u64,
    /// Its position in [`QUERIES`].
    query: usize,
    subject: Subject,
    /// The index and the body of its last response.
    index: u64,
    body: String,
    /// Whether an entry has changed its result or replaced the database since then.
    may_return: bool,
    /// The member at which it waits.
    member: Option<usize>,
}

impl Client {
    /// Begins or continues its query, as the server does.
    fn serve(&mut self, member: usize, waits: &mut Waits, state: &State, bodies: &[String]) {
        self.member = Some(member);
        if waits.must_wait(state, &self.subject, self.index, self.id) {
            return;
        }
        // A topic covers more than one result.
        let is_exact = member == COMPLETE && !matches!(self.subject, Subject::Topic(_));
        assert!(self.may_return || !is_exact, "{self:?} returns without a change");
        let index = waits.index(state, &self.subject, None);
        assert!(index > self.index, "{self:?} gets {index}");
        (self.index, self.body, self.may_return) = (index, bodies[self.query].clone(), false);
        self.leave(waits);
    }

    fn leave(&mut self, waits: &mut Waits) {
        waits.leave(&self.subject, self.id);
        self.member = None;
    }
}

/// Returns the connections that are woken once the search has ended.
fn follow(waits: &mut Waits, state: &State) -> Vec<u64> {
    let mut woken = Vec::new();
    waits.follow(state, &mut woken);
    while waits.is_searching() {
        waits.follow(state, &mut woken);
    }
    woken
}

fn run(mut workload: Workload) {
    let (mut replicas, mut members) =
        ([NEWEST; 2].map(Replica::at_version), [0; 2].map(Waits::new));
    replicas[COMPLETE].state.history.set_bytes_max(1 << 30);
    replicas[1].state.history.set_bytes_max(2000);
    let clients = (0..).zip((0..QUERIES.len()).flat_map(|it| [it; 3])).map(|(id, query)| {
        let (subject, body) = read(&replicas[COMPLETE].state, QUERIES[query]);
        Client { id, query, subject, index: 1, body, may_return: false, member: None }
    });
    let mut clients: Vec<_> = clients.collect();
    let mut earlier = Vec::new();
    for _ in 0..800 {
        let (entry, rng) = (workload.step(&mut replicas), &mut workload.rng);
        let bodies = QUERIES.map(|path| read(&replicas[COMPLETE].state, path).1);
        if rng.random_bool(0.02) {
            install_snapshot(&mut replicas[1].state);
        }
        for client in &mut clients {
            client.may_return |= client.body != bodies[client.query]
                || entry.contains("SWAPDB")
                || entry.contains("FLUSHDB");
            if client.member.is_none() && rng.random_bool(0.2) {
                let member = rng.random_range(0..2);
                client.serve(member, &mut members[member], &replicas[member].state, &bodies);
            }
        }
        // Only one member ends its turn, so a turn can have several entries.
        let member = rng.random_range(0..2);
        let (waits, state) = (&mut members[member], &replicas[member].state);
        earlier.push((state.store.applied(), bodies.clone()));
        let woken = follow(waits, state);
        for Client { subject, query, .. } in &clients {
            let (applied, old) =
                &earlier[rng.random_range(earlier.len().saturating_sub(10)..earlier.len())];
            assert!(old[*query] == bodies[*query] || !waits.is_unchanged(state, subject, *applied));
        }
        for client in
            clients.iter_mut().filter(|it| it.member == Some(member) && woken.contains(&it.id))
        {
            client.serve(member, waits, state, &bodies);
        }
        for client in clients.iter_mut().filter(|it| it.member == Some(member)) {
            assert_eq!(client.body, bodies[client.query], "{client:?} waits after {entry}");
            if rng.random_bool(0.2) {
                assert!(
                    waits.must_wait(state, &client.subject, client.index, client.id),
                    "{client:?}"
                );
                assert_eq!(waits.index(state, &client.subject, Some(client.index)), client.index);
                client.leave(waits);
            }
        }
        if rng.random_bool(0.5) {
            waits.sweep();
        }
    }
    for waits in &mut members {
        clients.iter_mut().for_each(|client| client.leave(waits));
        (0..=u8::MAX).for_each(|_| waits.sweep());
        assert_eq!(waits.bytes(), 0);
    }
}

/// Returns a replica whose search takes several steps. Entries 2 and 3 create and delete `early`.
fn with_long_history() -> Replica {
    let mut replica = Replica::at_version(NEWEST);
    replica.state.history.set_bytes_max(1 << 30);
    replica.call("SET early v");
    replica.call("DEL early");
    (0..9000).for_each(|_| replica.apply(Op::Set { key: b"other", value: b"" }));
    replica.call("SET late v");
    replica
}

#[test]
fn a_query_that_arrives_during_a_search_gets_its_own_pass() {
    let (Replica { state, .. }, mut waits) = (with_long_history(), Waits::new(0));
    assert!(waits.must_wait(&state, &Subject::Prefix("late".into()), 1, 1));
    waits.follow(&state, &mut Vec::new());
    assert!(waits.must_wait(&state, &Subject::Key("early".into()), 2, 2));
    assert_eq!(follow(&mut waits, &state), [1, 2]);
}

#[test]
fn a_search_that_loses_its_history_wakes_only_the_queries_that_need_it() {
    let (Replica { mut state, .. }, mut waits) = (with_long_history(), Waits::new(0));
    assert!(waits.must_wait(&state, &Subject::Prefix("old".into()), 1, 1));
    let (current, applied) = (Subject::Prefix("current".into()), state.store.applied().0);
    assert!(waits.must_wait(&state, &current, applied, 2));
    state.history.set_bytes_max(0);
    assert_eq!(follow(&mut waits, &state), [1]);
}

mod slow {
    use super::*;

    #[test]
    fn a_query_returns_if_and_only_if_its_result_has_changed() {
        Workload::all().for_each(run);
    }
}
