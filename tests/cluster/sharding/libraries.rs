//! Redis Cluster's libraries and tools, unmodified, against one group and against three.

use std::process::{Command, Stdio};

use kvorum_protocol::shards::{SlotSet, hash_slot};

use super::STABLE;
use crate::support::counters::{Counters, LIBRARIES, QUEUE_TAGS};
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::kvorum;
use crate::support::store::{Group, Store};
use crate::support::until;

/// Runs a command line that must succeed, and returns its standard output.
fn run(line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let output = Command::new(words[0]).args(&words[1..]).stdin(Stdio::null()).run();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `redis-cli --cluster check`, which fails unless all nodes agree and all slots are covered.
fn check_cluster(store: &Store) {
    store.await_agreement();
    let report = run(&format!("redis-cli --cluster check {}", store.root().cluster_port(1)));
    assert!(report.contains(&format!(" keys in {} masters", store.groups().len())), "{report}");
}

fn transfer_leadership(group: &Group) {
    // A transfer is abandoned after one election timeout, which a loaded machine can exceed.
    until("the leadership is transferred", || {
        let output = kvorum().args(["transfer", "--servers", &group.servers()]).run();
        output.status.success().then_some(())
    });
}

/// Asserts that no library has hidden an error reply by retrying the command.
fn assert_only_redirects(store: &Store) {
    for group in store.groups() {
        for id in group.running() {
            let errors =
                Resp::connect(group.cluster_port(id)).ask(&["INFO", "errorstats"]).concat();
            // Libraries probe for optional commands, and send a script's digest before its text.
            let expected = ["MOVED:", "ERR:", "NOSCRIPT:"];
            let mut codes = errors.split("errorstat_").skip(1);
            assert!(codes.all(|code| expected.iter().any(|it| code.starts_with(it))), "{errors}");
        }
    }
}

mod programs {
    use super::*;

    #[test]
    fn libraries_count_on_one_group() {
        let mut store = Store::start_with(&[3], &STABLE);
        check_cluster(&store);
        let mut counters = Counters::start(&LIBRARIES, &store.cluster_ports());
        transfer_leadership(store.root());
        counters.assert_undisturbed("a transfer");
        assert_only_redirects(&store);

        let leader = store.root().leader();
        store.group_mut(1).kill(leader);
        counters.assert_nothing_lost("a kill");
    }

    #[test]
    fn libraries_count_while_one_group_becomes_three() {
        let mut store = Store::start_with(&[3], &STABLE);
        store.await_agreement();
        let mut counters = Counters::start(&LIBRARIES, &store.cluster_ports());
        for nodes in [3, 1] {
            let number = store.push(Group::launch(nodes, &STABLE));
            store.group(number).leader();
            store.join(number);
        }
        store.balance();
        counters.assert_undisturbed("the balancing");
        check_cluster(&store);

        // The balancing depends on the sizes of the keys, and each library needs a key in group 2.
        let map = store.root().shard_status(store.root().leader()).map.unwrap();
        let slots = QUEUE_TAGS.iter().map(|tag| hash_slot(tag.as_bytes()));
        let elsewhere: SlotSet = slots.filter(|slot| map.owner(*slot) != 2).collect();
        if !elsewhere.is_empty() {
            store.move_slots(&elsewhere.to_string(), 2);
        }
        transfer_leadership(store.group(2));
        counters.assert_undisturbed("a move and a transfer");
        assert_only_redirects(&store);

        let leader = store.group(2).leader();
        store.group_mut(2).kill(leader);
        counters.assert_nothing_lost("a kill");
    }

    #[test]
    fn redis_benchmark_uses_all_groups() {
        let store = Store::start(&[1, 1, 1]);
        store.balance();
        check_cluster(&store);
        let (host, port) = store.root().cluster_port(1).split_once(':').unwrap();
        let workload = "-c 6 -n 300 -r 1000 -t set,get,incr,lpush,hset,mset";
        run(&format!("redis-benchmark --cluster -h {host} -p {port} -q {workload}"));
        for group in store.groups() {
            assert_ne!(group.cluster_client().ask(&["DBSIZE"]), [":0 "]);
        }
        assert_only_redirects(&store);
    }
}
