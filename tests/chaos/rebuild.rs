//! Two of five machines are destroyed while clients count with INCR, in the setup of the Production
//! page. The documented commands bring all groups back, and the two return with their old disks.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use kvorum::client::{Client, Login, Options, Tls};
use kvorum_protocol::shards::hash_slot;
use serde_json::Value as Json;

use crate::network::{CLIENT_PORT, Network, node_host};
use crate::support::machines::Machines;
use crate::support::production::Production;
use crate::support::{SetOnDrop, skipped, until};

const GROUPS: u32 = 5;

/// The acknowledged counts of a key, each with its version and the number of failed increments
/// before it, which may have been applied.
type History = Mutex<Vec<(i64, u64, i64)>>;

#[test]
fn a_store_survives_the_destruction_of_two_machines_and_their_return() {
    match Network::new(5) {
        Ok(network) => network.hub().inside(|| run(&network)),
        Err(reason) => skipped("the destruction of two machines", &reason),
    }
}

fn run(network: &Network) {
    let production = Production::default();
    let mut machines = start(network, &production);
    let tls =
        Tls { authority: Some(production.authority().into()), identity: None, server_name: None };
    let login = Some(Login::new("app", Production::password("app")));
    let options =
        Options { tls: Some(tls), login, timeout: Duration::from_secs(3), ..Options::default() };
    let client = Client::new(machines.servers(), options).unwrap();
    let map = until("the client has the map", || client.shard_map().ok()?);
    let key_of = |group| {
        (0..)
            .map(|it| format!("app:{it}"))
            .find(|key| map.owner(hash_slot(key.as_bytes())) == group)
    };
    let counters =
        Vec::from_iter((1..=GROUPS).map(|it| (it, key_of(it).unwrap(), History::default())));
    let await_counts = |is_awaited: &dyn Fn(u32) -> bool| {
        for (_, key, history) in counters.iter().filter(|it| is_awaited(it.0)) {
            let before = history.lock().unwrap().len();
            until(key, || (history.lock().unwrap().len() > before + 5).then_some(()));
        }
    };
    let is_done = AtomicBool::new(false);
    let plan = thread::scope(|scope| {
        let _done = SetOnDrop(&is_done);
        for (_, key, history) in &counters {
            scope.spawn(|| count(&client, key, history, &is_done));
        }
        await_counts(&|_| true);
        let (lost, harmed) = choose_victims(&machines.settle());
        // Their groups go on for a moment, so the remaining members lack acknowledged writes.
        for (one, other) in lost.into_iter().flat_map(|it| (1..=5).map(move |other| (it, other))) {
            (!lost.contains(&other)).then(|| network.cut(one, other));
        }
        await_counts(&|group| harmed.contains(&group));
        lost.into_iter().for_each(|id| network.unplug(id));
        lost.into_iter().for_each(|id| machines.kill(id));
        await_counts(&|group| !harmed.contains(&group));
        let rebuild = "shard rebuild --yes --json --timeout-ms 20000";
        let output = production.run("admin", &machines.servers().join(","), rebuild);
        let lines =
            Vec::from_iter(output.lines().map(|it| serde_json::from_str::<Json>(it).unwrap()));
        let [.., plan, result] = &lines[..] else { panic!("{output}") };
        assert_eq!(result["rebuilt"], Json::from(harmed));
        await_counts(&|_| true);
        machines.run(&format!("machine remove {}", lost[0]));
        network.heal();
        lost.into_iter().for_each(|id| network.plug(id));
        lost.into_iter().for_each(|id| network.node(id).inside(|| machines.launch(id, "")));
        let mut removed = machines.take(lost[0]);
        removed.stderr.wait_for("was removed from its store, and has kept its data of groups 1, ");
        machines.wait_for("all groups have their voters", |it| {
            it["settled"] == true && it["warnings"][0].is_null()
        });
        await_counts(&|_| true);
        plan.clone()
    });
    for (group, key, history) in counters {
        let source = plan["groups"].as_array().unwrap().iter().find(|it| it["group"] == group);
        check(&key, &history.into_inner().unwrap(), source.and_then(|it| it["version"].as_u64()));
    }
}

fn start(network: &Network, production: &Production) -> Machines {
    production.certificates.renew_node_for(&Vec::from_iter((1..=5).map(node_host)));
    let mut machines =
        Machines::prepare(5, &format!("--groups {GROUPS} --election-timeout-ms 1000"));
    machines.use_hosts(node_host, CLIENT_PORT);
    machines.flags.extend(production.node_flags());
    let environment = |user| {
        let command = production.command(user);
        let pairs =
            command.get_envs().filter_map(|(name, it)| Some((name.to_str()?, it?.to_str()?)));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    };
    machines.environment = environment("default");
    (1..=5).for_each(|id| network.node(id).inside(|| machines.launch(id, "")));
    machines.settle();
    production.create_users(&machines.servers().join(","));
    machines.environment = environment("admin");
    machines
}

/// Returns the machine of the root's leader and any other, and the groups with a voter on both.
fn choose_victims(list: &Json) -> ([usize; 2], Vec<u32>) {
    let has = |id: usize, role: &str, group: u32| {
        list["machines"][id - 1][role].as_array().unwrap().contains(&group.into())
    };
    let leader = (1..=5).find(|id| has(*id, "leaders", 1)).unwrap();
    let mut choices =
        (1..=5).filter(|id| *id != leader).cycle().skip(rand::random_range(0..4)).map(|other| {
            let shared =
                (1..=GROUPS).filter(|it| has(leader, "voters", *it) && has(other, "voters", *it));
            ([leader, other], Vec::from_iter(shared))
        });
    choices.find(|(_, harmed)| !harmed.is_empty()).unwrap()
}

fn count(client: &Client, key: &str, history: &History, is_done: &AtomicBool) {
    let mut failures = 0;
    while !is_done.load(SeqCst) {
        let counted = client.incr(key, 1).and_then(|count| Ok((count, client.get(key)?)));
        match counted {
            Ok((count, Some(item))) if item.value == count.to_string().as_bytes() => {
                history.lock().unwrap().push((count, item.version.0, failures));
            }
            _ => failures += 1,
        }
        thread::park_timeout(Duration::from_millis(10));
    }
}

/// Checks that the counts are exact, except for the writes after the `announced` version.
fn check(key: &str, history: &[(i64, u64, i64)], announced: Option<u64>) {
    assert!(history.is_sorted_by(|one, next| one.1 < next.1), "{key} repeats a version");
    let lost = announced.map_or(0..0, |last| last + 1..last + kvorum_core::rebuild::VERSION_MARGIN);
    let kept = Vec::from_iter((0..).zip(history).filter(|(_, it)| !lost.contains(&it.1)));
    assert_eq!(kept.len() < history.len(), announced.is_some(), "{key}");
    for pair in kept.windows(2) {
        let [(at, one), (next_at, next)] = [pair[0], pair[1]];
        assert!((1..=next_at - at + next.2 - one.2).contains(&(next.0 - one.0)), "{key}: {pair:?}");
    }
}
