//! Sessions, locks and the catalog are consistent, and equal in every copy of the state.

pub mod workload;

use kvorum_core::state::State;
use kvorum_core::state::consul::{Check, Lock, Registration, SERF_HEALTH, Service, Session};
use kvorum_protocol::Op;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::Call;
use prost::Message;
use serde_json::json;

use crate::harness::monitored;
use crate::support::consul::{Writes, assert_consistent};
use crate::support::process::succeeds;
use crate::support::replica::Replica;
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::until;
use workload::{QUERIES, Workload, install_snapshot, read};

#[test]
fn random_writes_of_a_limited_user_leave_other_services_and_locks_alone() {
    let others = |state: &State| {
        let registry = &state.store.registry;
        // Any other session may depend on a check of the user.
        let is_independent = |id: &str| {
            registry.session(id).is_some_and(|it| {
                it.owner != "app" && it.checks.iter().all(|it| it.id == SERF_HEALTH)
            })
        };
        let locks = registry.all::<Lock>().filter(|it| is_independent(&it.session));
        let instances = registry.instances("db").map(|it| {
            let checks = Vec::from_iter(registry.checks_of(&it).map(|it| it.record));
            format!("{:?} {:?} {checks:?}", it.record, registry.node(&it.node).unwrap().address)
        });
        Vec::from_iter(instances.chain(locks.map(|it| it.key.clone())))
    };
    for mut workload in Workload::all() {
        let (mut replicas, mut call) = ([Replica::at_version(NEWEST)], Vec::new());
        let words = ["ACL", "SETUSER", "app", "on", "+consul", "+catalog", "service~web"];
        Call::encode(0, words.into_iter().map(str::as_bytes), &mut call);
        replicas[0].apply(Op::Call(Call::written(&call)));
        for _ in 0..3000 {
            workload.step(&mut replicas);
            let state = &replicas[0].state;
            let call = Writes { rng: &mut workload.rng, state, database: 0, user: "app" }.draw();
            // The user may write no key.
            if Call::trusted(&call).database() != 0 {
                let before = others(state);
                replicas[0].apply(Op::Call(Call::trusted(&call)));
                assert_eq!(others(&replicas[0].state), before, "{}", call.escape_ascii());
            }
        }
    }
}

/// Returns a replica that has the session `s`.
fn with_session() -> Replica {
    let mut replica = Replica::at_version(NEWEST);
    let session = Session { id: "s".into(), ..Session::default() }.encode_to_vec();
    let create = Call::encode_consul(&[b"CONSUL", b"CREATE", &session, b"127.0.0.1"]);
    replica.apply(Op::Call(Call::trusted(&create)));
    replica
}

/// A request that is retried after its user's deletion goes on as `default`, with the former name.
#[test]
fn a_deleted_user_destroys_no_session() {
    let (mut replica, destroy) =
        (with_session(), Call::encode_consul(&[b"CONSUL", b"DESTROY", b"s", b"deleted"]));
    replica.apply(Op::Call(Call::trusted(&destroy)));
    assert!(replica.state.store.registry.session("s").is_some());
}

#[test]
fn the_lock_records_of_deleted_keys_do_not_accumulate() {
    const HELD: usize = 200;
    let mut replica = with_session();
    for number in 0..10 * HELD {
        let key = format!("services/{number:04}/leader-lock");
        replica.call(&format!("CONSUL TXN lock {key} v 0 0 s"));
        if number >= HELD {
            assert_eq!(replica.call(&format!("DEL {key}")), ":1");
        }
    }
    let records = replica.state.store.registry.all::<Lock>().count();
    assert!((HELD..2 * HELD).contains(&records), "{records}");
}

#[test]
fn the_checks_of_a_node_announce_its_instances_once() {
    let mut replica = Replica::at_version(NEWEST);
    let mut register = |service, checks| {
        let message =
            Registration { caller: "127.0.0.1".into(), service, checks, ..Registration::default() };
        let (before, call) = (
            replica.state.store.applied(),
            Call::encode_consul(&[b"CATALOG", b"REGISTER", &message.encode_to_vec()]),
        );
        replica.apply(Op::Call(Call::trusted(&call)));
        replica.state.store.registry.changes_after(before).unwrap().count()
    };
    let ids = || (0..50).map(|id| id.to_string());
    for id in ids() {
        register(Some(Service { id, name: "web".into(), ..Service::default() }), Vec::new());
    }
    let changes = register(None, ids().map(|id| Check { id, ..Check::default() }).collect());
    assert!((100..110).contains(&changes), "{changes}");
}

#[test]
fn the_state_survives_a_restart_and_a_restore() {
    let (mut cluster, [member]) = monitored(&[]);
    let (api, backup) = (&member.api, cluster.data(1).with_file_name("backup"));
    let register = |name: &str, ttl: &str| {
        api.put(
            "agent/service/register",
            json!({ "Name": name, "Check": { "TTL": ttl, "Status": "passing" } }),
        )
    };
    let bodies = || QUERIES.map(|path| api.get(path).body);
    register("db", "1h");
    let session = api.session(json!({ "Checks": ["service:db"], "TTL": "1h" }));
    api.put(&format!("kv/a?acquire={session}&flags=7"), "in the snapshot");
    assert_eq!(ask(&mut Resp::connect(cluster.address(1)), "SAVE"), "+OK");
    api.put(&format!("kv/a/1?acquire={session}"), "in the log");
    let expected = bodies();
    cluster.kill(1);
    cluster.start_node(1);
    assert_eq!(bodies(), expected);

    succeeds(kvorum().args(["--servers", cluster.address(1), "backup"]).arg(&backup));
    api.put(&format!("session/destroy/{session}"), "");
    register("web", "1h");
    let lost = ["kv/a?", "kv/?recurse", "session/list?", "health/service/web?"]
        .map(|path| (path, api.get(path).index));
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.restore(kvorum(), &backup, &[]);
    assert_eq!(bodies(), expected);
    // A client that has seen the lost writes must not keep waiting.
    for (path, index) in lost {
        assert_ne!(api.get(&format!("{path}&index={index}")).index, index, "{path}");
    }
    register("db", "1ms");
    until("the check releases the locks", || {
        (!api.get("kv/?recurse").body.contains(&session)).then_some(())
    });
}

mod slow {
    use super::*;

    #[test]
    fn random_entries_keep_the_invariants_and_replay_from_snapshots() {
        for mut workload in Workload::all() {
            let mut replicas = [NEWEST; 2].map(Replica::at_version);
            for _ in 0..20 {
                for _ in 0..100 {
                    let (before, entry) = (replicas[0].state.hash(), workload.step(&mut replicas));
                    let [one, other] = replicas.each_ref().map(|it| &it.state);
                    assert_consistent(one, &entry);
                    assert_eq!(one.hash(), other.hash(), "{entry}");
                    if entry != "expiry" {
                        assert_eq!(one.reply, other.reply, "{entry}");
                        assert!(!one.reply.starts_with(b"-") || one.hash() == before, "{entry}");
                    }
                }
                install_snapshot(&mut replicas[1].state);
                let [one, other] = replicas.each_ref().map(|it| &it.state);
                assert_eq!(one.hash(), one.hash_from_scratch());
                QUERIES.iter().for_each(|path| assert_eq!(read(one, path).1, read(other, path).1));
            }
        }
    }
}
