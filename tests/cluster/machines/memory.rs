//! The memory limit that the members of a machine share.

use super::counts;
use crate::support::machines::Machines;
use crate::support::resp::{Resp, ask};
use crate::support::until;

const LIMIT: u64 = 16 << 20;

/// About 256 such values fit into the limit.
const VALUE_BYTES: usize = 63 << 10;

fn info(member: &mut Resp, name: &str) -> u64 {
    let text = ask(member, "INFO");
    let value = text.split_whitespace().find_map(|it| it.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

fn used(member: &mut Resp) -> u64 {
    info(member, "used_memory_dataset")
}

/// Writes `count` keys under one of the member's hash tags. Returns how many it has accepted.
fn write(member: &mut Resp, count: usize) -> usize {
    let tag = (0..100).find(|tag| !ask(member, &format!("GET {tag}")).contains("MOVED")).unwrap();
    let value = "v".repeat(VALUE_BYTES);
    let replies = (0..count).map(|at| ask(member, &format!("SET {{{tag}}}{at} {value}")));
    replies.filter(|reply| reply.contains("OK")).count()
}

fn connect<const N: usize>(machines: &Machines, groups: [u16; N]) -> [Resp; N] {
    groups.map(|group| Resp::connect(&machines.address(1, group)))
}

#[test]
fn one_group_may_take_the_whole_limit_until_eviction_gives_each_its_share() {
    let machines = Machines::start(1, "--groups 2 --memory-max 16mb --client-output-max 64mb");
    let [first, second] = &mut connect(&machines, [1, 2]);
    assert!(ask(second, "CONFIG GET client-output-max").contains("33554432"));
    write(first, 280);
    assert!(used(first) > LIMIT / 10 * 9);
    until("the machine is full", || {
        (info(second, "maxmemory") < used(second) + VALUE_BYTES as u64).then_some(())
    });
    assert!(write(second, 10) <= 1);

    // The first group is idle while it evicts.
    for member in [&mut *first, &mut *second] {
        ask(member, "CONFIG SET maxmemory-policy allkeys-lru");
    }
    until("the second group has space", || (write(second, 10) == 10).then_some(()));
    assert_eq!(write(second, 200), 200);
    for limit in [LIMIT, LIMIT / 2] {
        ask(second, &format!("CONFIG SET maxmemory {limit}"));
        until("both fit", || (info(second, "machine_used_memory") <= limit).then_some(()));
        for member in [&mut *first, &mut *second] {
            assert!((limit / 5 * 2..limit / 5 * 3).contains(&used(member)), "{}", used(member));
            assert!(ask(member, "CONFIG GET maxmemory").contains(&limit.to_string()));
        }
    }
}

#[test]
fn a_nearly_full_node_and_a_full_cache_are_split() {
    let mut machines = Machines::prepare(1, "");
    machines.set_flags(&format!("--memory-max 16mb --cluster-listen {}", machines.spare_range(1)));
    let fill = |machines: &Machines, count: usize| {
        let (client, value) = (machines.client(), "v".repeat(VALUE_BYTES));
        (0..count).for_each(|at| _ = client.set(format!("key:{at}"), &value).unwrap());
    };
    let split = |machines: &mut Machines, groups: usize, policy: &str| {
        machines.terminate(1);
        machines.run_machine(1, &format!("--groups {groups} --evict {policy}"));
        let client = machines.client();
        machines.wait_for("the slots are divided", |list| {
            client.set("small", "value").unwrap();
            counts(list, "voters") == [groups] && list["settled"] == true
        });
    };
    machines.run_machine(1, "");
    fill(&machines, 200);
    split(&mut machines, 2, "none");
    split(&mut machines, 3, "lru");
    for member in &mut connect(&machines, [1, 2, 3]) {
        assert_eq!(info(member, "evicted_keys"), 0);
        assert!(used(member) > LIMIT / 5);
    }
    fill(&machines, 320);
    split(&mut machines, 4, "lru");
    let members = &mut connect(&machines, [1, 2, 3, 4]);
    assert!(members.iter_mut().all(|member| used(member) > LIMIT / 5));

    ask(&mut members[0], "CONFIG SET maxmemory 0");
    until("the limit is lifted", || (info(&mut members[3], "maxmemory") == 0).then_some(()));
}
