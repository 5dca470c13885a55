//! Stores whose machines place their own members.

mod changes;
mod durability;
mod faults;
mod growth;
mod learners;
mod links;
mod memory;
mod monitoring;
mod moves;
mod process;
mod rebuild;
mod refusals;
mod regions;
mod restore;
mod stateful_set;

use serde_json::Value as Json;

use crate::support::machines::Machines;

const KEYS: usize = 40;

/// Writes keys of all groups.
fn fill(machines: &Machines) {
    let client = machines.client();
    (0..KEYS).for_each(|at| _ = client.set(format!("key:{at}"), at.to_string()).unwrap());
}

#[track_caller]
fn assert_filled(machines: &Machines) {
    let client = machines.client();
    for at in 0..KEYS {
        assert_eq!(
            client.get(format!("key:{at}")).unwrap().unwrap().value,
            at.to_string().as_bytes()
        );
    }
}

/// Returns a field of each machine in `kvorum machine list`.
fn column<'a>(list: &'a Json, name: &str) -> Vec<&'a Json> {
    list["machines"].as_array().unwrap().iter().map(|machine| &machine[name]).collect()
}

/// Returns how many `voters` or `leaders` each machine has.
fn counts(list: &Json, name: &str) -> Vec<usize> {
    column(list, name).iter().map(|groups| groups.as_array().unwrap().len()).collect()
}

/// Checks that this many groups have about equally many slots.
#[track_caller]
fn assert_divided(machines: &Machines, groups: u64) {
    let list: Json = serde_json::from_str(&machines.run("shard list --json")).unwrap();
    let slots = list["groups"].as_array().unwrap().iter().map(|it| it["slots"].as_u64().unwrap());
    let even = slots.filter(|slots| slots.abs_diff(16384 / groups) < 300);
    assert_eq!(even.count() as u64, groups, "{list}");
}
