//! The memory limit and the settings that the members of a machine share.

use rustix::process::{Signal, kill_process};

use super::counts;
use crate::support::machines::Machines;
use crate::support::process::Run as _;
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
fn config_set_reaches_all_members_and_outlasts_their_restarts() {
    let mut machines = Machines::start(1, "--groups 2");
    let settings = [
        ("maxmemory-policy", "volatile-ttl"),
        ("loglevel", "warning"),
        ("client-output-max", "77000000"),
        ("maxclients", "78"),
        ("slowlog-log-slower-than", "-1"),
        ("slowlog-max-len", "79"),
        ("commandlog-request-larger-than", "83"),
        ("commandlog-reply-larger-than", "-1"),
        ("commandlog-large-request-max-len", "84"),
        ("commandlog-large-reply-max-len", "85"),
        ("latency-monitor-threshold", "81"),
        ("tracking-table-max-keys", "82"),
    ];
    let check = |machines: &Machines| {
        let [second] = &mut connect(machines, [2]);
        for (name, value) in settings {
            until(name, || {
                ask(second, &format!("CONFIG GET {name}")).contains(value).then_some(())
            });
        }
    };
    let [first] = &mut connect(&machines, [1]);
    for (name, value) in settings {
        ask(first, &format!("CONFIG SET {name} {value}"));
    }
    check(&machines);
    let former = machines.member(1, 2).unwrap();
    kill_process(former, Signal::KILL).unwrap();
    until("the member restarts", || machines.member(1, 2).filter(|it| *it != former));
    machines.settle();
    check(&machines);
}

mod slow {
    use super::*;

    #[test]
    fn one_group_may_take_the_whole_limit_until_eviction_gives_each_its_share() {
        let machines = Machines::start(1, "--groups 2 --memory-max 16mb --client-output-max 256mb");
        let [first, second] = &mut connect(&machines, [1, 2]);
        assert!(ask(second, "CONFIG GET client-output-max").contains("134217728"));
        write(first, 280);
        assert!(used(first) > LIMIT / 10 * 9);
        until("the machine is full", || {
            (info(second, "maxmemory") < used(second) + VALUE_BYTES as u64).then_some(())
        });
        assert!(write(second, 10) <= 1);
        machines.wait_for("it is reported", |list| {
            list["warnings"].to_string().contains("--memory-max")
        });

        // The first group is idle while it evicts.
        ask(second, "CONFIG SET maxmemory-policy allkeys-lru");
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
        machines
            .set_flags(&format!("--memory-max 16mb --cluster-listen {}", machines.spare_range(1)));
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

    #[test]
    fn the_limit_of_a_machine_without_leaders_applies_while_it_runs() {
        let mut machines = Machines::start(3, "--groups 2 --memory-max 16mb");
        machines.run("machine drain 1");
        let [follower] = &mut connect(&machines, [1]);
        let limit = LIMIT / 4;
        ask(follower, &format!("CONFIG SET maxmemory {limit}"));
        let (client, value) = (machines.client(), "v".repeat(VALUE_BYTES));
        let set = |at: usize| client.set(format!("key:{at}"), &value).is_ok();
        let accepted = (0..200).take_while(|at| set(*at)).count();
        assert!((50..200).contains(&accepted), "{accepted}");

        let set_policy = |policy| {
            for server in machines.servers() {
                ask(&mut Resp::connect(&server), &format!("CONFIG SET maxmemory-policy {policy}"));
            }
        };
        set_policy("allkeys-lru");
        (0..100).for_each(|at| until("keys are evicted", || set(at).then_some(())));
        until("the data fits", || {
            (limit / 2..limit / 16 * 17)
                .contains(&info(follower, "machine_used_memory"))
                .then_some(())
        });
        set_policy("noeviction");
        ask(follower, "CONFIG SET maxmemory 1");
        until("writes are refused", || (!set(0)).then_some(()));
        // The limit has reached the other machines, so it does not end with this one.
        ask(follower, &format!("CONFIG SET maxmemory {LIMIT}"));
        machines.run("machine resume 1");
        machines.terminate(1);
        (0..100).for_each(|at| until("the limit is lifted", || set(at).then_some(())));
    }

    #[test]
    fn an_abandoned_group_is_refilled_within_the_limit_and_is_not_created_again() {
        let mut machines = Machines::start(2, "--groups 3 --memory-max 4mb");
        let (client, value) = (machines.client(), "v".repeat(VALUE_BYTES));
        (0..54).for_each(|at| _ = client.set(format!("key:{at}"), &value).unwrap());
        let backup = machines.data(1).with_extension("kv");
        machines.run(&format!("backup {}", backup.display()));
        machines.terminate(2);
        std::fs::remove_dir_all(machines.data(2).join("group-3")).unwrap();
        machines.set_flags("--groups 3");
        machines.run_machine(2, "--memory-max 3mb");
        let abandon = format!("shard abandon 3 --refill {} --yes", backup.display());
        let preview = || machines.command(&format!("{abandon} --dry-run")).run();
        until("the keys do not fit beside both other groups", || {
            String::from_utf8_lossy(&preview().stderr).contains("enough memory").then_some(())
        });
        ask(&mut Resp::connect(&machines.address(2, 1)), "CONFIG SET maxmemory 4mb");
        until("the keys fit", || preview().status.success().then_some(()));
        // They need the memory of the group's last member, which machine 1 still runs.
        machines.run(&abandon);
        machines.wait_for("the group has no members", |list| counts(list, "voters") == [2, 2]);
        machines.settle();

        for id in 1..=2 {
            machines.terminate(id);
        }
        machines.set_flags("--groups 4");
        (1..=2).for_each(|id| machines.run_machine(id, ""));
        machines.wait_for("a new group replaces it", |list| counts(list, "voters") == [3, 3]);
        machines.settle();
        assert!((1..=2).all(|id| machines.member(id, 3).is_none()));
        assert!((0..54).all(|at| client.get(format!("key:{at}")).unwrap().is_some()));
    }

    #[test]
    fn one_group_has_all_resident_memory_until_another_needs_its_share() {
        let machines = Machines::start(1, "--groups 2 --resident-max 16mb");
        let [first, second] = &mut connect(&machines, [1, 2]);
        assert!(ask(second, "CONFIG GET resident-max").contains(&LIMIT.to_string()));
        let await_all = |member: &mut Resp| {
            until("it has all", || (info(member, "resident_max") > LIMIT / 10 * 9).then_some(()));
        };
        await_all(first);
        assert_eq!(write(first, 200), 200);
        assert_eq!(info(first, "cold_bytes"), 0);

        assert_eq!(write(second, 200), 200);
        until("both fit", || {
            (info(first, "resident_bytes") + info(second, "resident_bytes") <= LIMIT).then_some(())
        });
        assert!(info(first, "cold_bytes") > 0 && info(second, "cold_bytes") > 0);
        ask(first, "FLUSHALL");
        await_all(second);
    }

    #[test]
    fn writes_are_refused_only_when_the_keys_of_all_groups_exceed_the_resident_memory() {
        let mut machines = Machines::prepare(1, "");
        machines.set_flags(&format!(
            "--resident-max 16mb --cluster-listen {}",
            machines.spare_range(1)
        ));
        machines.run_machine(1, "");
        let (client, padding) = (machines.client(), "k".repeat(VALUE_BYTES));
        (0..190).for_each(|at| _ = client.set(format!("{{{at}}}{padding}"), "").unwrap());
        (0..100).for_each(|at| _ = client.set(at.to_string(), &padding).unwrap());

        machines.terminate(1);
        machines.run_machine(1, "--groups 2");
        let client = machines.client();
        machines.wait_for("the slots are divided", |list| {
            ["a", "b", "c", "d"].iter().for_each(|key| _ = client.set(key, "value").unwrap());
            counts(list, "voters") == [2] && list["settled"] == true
        });
        let refusal = (0..200).find_map(|at| client.set(format!("{{a}}{at}{padding}"), "").err());
        assert!(refusal.unwrap().to_string().contains("--resident-max"));
    }

    #[test]
    fn the_remedy_for_a_large_index_is_not_another_machine() {
        let machines = Machines::start(1, "--groups 1 --memory-max 16mb");
        let [member] = &mut connect(&machines, [1]);
        for key in 0..800 {
            let text = String::from_iter((0..300).map(|word| format!("k{key}w{word},")));
            assert_eq!(ask(member, &format!("HSET {key} t {text}")), ":1");
        }
        assert_eq!(ask(member, "FT.CREATE i SCHEMA t TEXT"), "+OK");
        let list = machines.wait_for("the build pauses", |list| {
            list["warnings"].to_string().contains("search index has paused")
        });
        let warnings = list["warnings"].to_string();
        assert!(
            warnings.contains("drop an index") && !warnings.contains("add a machine"),
            "{warnings}"
        );
    }
}
