//! The cost of keeping the slot map of many groups up to date.

use kvorum_core::Node;
use kvorum_protocol::shards::{Map, ROOT};

use super::options::Options;
use super::requests::Traffic;
use super::store::{Store, World};
use super::workload::TAGS;
use crate::world::Checked;
use crate::world::chance::Chance;
use crate::world::time::{MILLISECOND, SECOND, Time};
use crate::{number, variable};

/// The time within which all nodes must have a change in their maps.
const SPREAD_MAX: Time = 100 * MILLISECOND;

/// Runs until one node's map has a change, and then until all have it. Prints the time between,
/// and the steps since the last measurement.
fn measure(world: &mut World, name: &str, has_change: impl Fn(&Map) -> bool) -> Checked {
    let has =
        |node: &Node| node.store().slots.record().is_some_and(|record| has_change(&record.map));
    world.run_until("the change happens", |world| world.nodes().any(has))?;
    let start = world.now;
    world.run_until("all maps have the change", |world| world.nodes().all(has))?;
    let duration = world.now - start;
    let traffic = take_traffic(world)?;
    let total: u64 = traffic.iter().map(|traffic| traffic.sent).sum();
    let (ms, root) = (duration / MILLISECOND, traffic[0]);
    println!("{name}: in all maps after {ms} ms; {total} steps; at the root: {root:?}");
    assert!(duration <= SPREAD_MAX, "{name} takes {ms} simulated ms");
    assert!(total <= 5 * traffic.len() as u64 + 20, "the steps of {name} are not linear");
    Ok(())
}

/// Runs for one more second, and returns the traffic since the last call.
fn take_traffic(world: &mut World) -> Checked<Vec<Traffic>> {
    world.run_for(SECOND)?;
    Ok(world.test.requests.traffic.iter_mut().map(std::mem::take).collect())
}

fn run(groups: usize) -> Checked {
    // The root and group 2 have three nodes.
    let sizes = (0..groups).map(|at| if at < 2 { 3 } else { 1 }).collect();
    let world = &mut Store::unobserved(Options::calm(sizes), Chance::new(1), None);
    world.build_store()?;
    let traffic = take_traffic(world)?;
    println!("{groups} groups have joined after {} ms: {:?}", world.now / MILLISECOND, traffic[0]);

    world.run_for(5 * SECOND)?;
    assert_eq!(take_traffic(world)?, vec![Traffic::default(); groups], "an idle store is silent");

    for (name, group) in [("a new leader", 2), ("a new leader of the root", ROOT)] {
        let leader = world.leader(group).expect("the group has one");
        let term = world.node(leader).expect("it runs").status().term.0;
        world.crash(leader, 1000 * SECOND);
        measure(world, name, |map| map.group(group).is_some_and(|it| it.term > term))?;
    }
    for (name, target) in [("a move from the root", 2), ("a move between other groups", 3)] {
        world.plan(&[0], |_| target)?;
        measure(world, name, |map| map.owner(TAGS[0].slot) == target)?;
    }
    (0..world.machines.len()).for_each(|place| world.crash(place, MILLISECOND));
    world.run_for(5 * SECOND)?;
    let total: u64 = take_traffic(world)?.iter().skip(1).map(|traffic| traffic.received).sum();
    println!("a restart of all groups: {total} steps to the groups other than the root");
    assert!(total <= 8 * groups as u64, "the steps of a restart are not linear");

    world.stop_group(ROOT);
    let leader = world.leader(3).expect("the group has one");
    let term = world.node(leader).expect("it runs").status().term.0;
    world.crash(leader, MILLISECOND);
    let knows = |node: &Node| Some(node.store().slots.record()?.map.group(3)?.term > term);
    world.run_until("a change spreads without the root", |it| {
        it.nodes().all(|it| knows(it) == Some(true))
    })
}

#[test]
fn changes_reach_all_maps_quickly_and_an_idle_store_sends_nothing() {
    run(variable("KVORUM_SIM_GROUPS").map_or(16, |groups| number(&groups))).unwrap();
}
