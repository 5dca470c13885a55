//! etcd's own command line, and with it the Go client.

use std::process::Command;

use kvorum_etcd::messages::RangeRequest;
use serde_json::Value;

use crate::harness::{Kvorum, Process, Unary as _, get_from, output};
use crate::support::until;

/// Builds a command from words that are separated by spaces.
pub fn etcdctl(endpoints: &str, words: &str) -> Command {
    let mut command = Command::new("etcdctl");
    command.args(["--dial-timeout=60s", "--command-timeout=60s", "--endpoints", endpoints]);
    command.args(words.split(' '));
    command
}

#[test]
fn keys_leases_and_the_cluster() {
    let kvorum = Kvorum::start(3);
    let run = |words: &str| output(&mut etcdctl(&kvorum.urls(), words));

    assert_eq!(run("put app/a 1"), "OK\n");
    assert_eq!(run("put app/a 2 --prev-kv"), "OK\napp/a\n1\n");
    assert_eq!(run("get app/ --prefix --rev=2"), "app/a\n1\n");
    assert_eq!(run("compact 3"), "compacted revision 3\n");

    let granted = run("lease grant 3600");
    let lease = granted.split(' ').nth(1).unwrap();
    run(&format!("put app/b 1 --lease={lease}"));
    assert!(run(&format!("lease keep-alive --once {lease}")).contains("TTL(3600)"));
    assert!(run(&format!("lease timetolive --keys {lease}")).contains("attached keys([app/b])"));
    assert_eq!(run("lease list"), format!("found 1 leases\n{lease}\n"));
    run(&format!("lease revoke {lease}"));
    assert_eq!(run("del app/ --prefix"), "1\n");

    // Each member publishes its address through the log after it has started.
    let members = until("all addresses are published", || {
        Some(run("member list"))
            .filter(|list| kvorum.urls().split(',').all(|url| list.contains(url)))
    });
    assert_eq!(members.matches(", started, ").count(), 3, "{members}");
    until("all members are healthy", || {
        (run("endpoint health --cluster").matches("is healthy").count() == 3).then_some(())
    });
    until("one endpoint is the leader", || {
        let statuses: Vec<Value> = serde_json::from_str(&run("endpoint status -w json")).unwrap();
        let is_leader = |it: &&Value| it["Status"]["leader"] == it["Status"]["header"]["member_id"];
        (statuses.iter().filter(is_leader).count() == 1).then_some(())
    });
    assert_eq!(run("alarm list"), "");
    assert_eq!(run("defrag").matches("Finished defragmenting").count(), 3);
}

#[test]
fn locks_elections_and_watches_survive_a_failover() {
    let mut kvorum = Kvorum::start(3);
    let urls = kvorum.urls();
    let start = |words| Process::start(&mut etcdctl(&urls, words));
    // The watcher starts at the node that will be killed, and has to reconnect.
    let leader = kvorum.endpoint(kvorum.cluster.leader()).to_owned();
    let watcher = Process::start(&mut etcdctl(&leader, "watch --rev=1 config"));
    let write = |value: &str| {
        output(&mut etcdctl(&urls, &format!("put config {value}")));
    };
    let expect = |value| assert_eq!([(); 3].map(|()| watcher.line()), ["PUT", "config", value]);
    write("before");
    expect("before");

    let (holder, winner) = (start("lock --ttl=600 job"), start("elect primary first"));
    assert!(holder.line().starts_with("job/") && winner.line().starts_with("primary/"));
    let (waiter, candidate) = (start("lock --ttl=600 job"), start("elect primary second"));
    let (client, waiting) =
        (kvorum.client(1), RangeRequest { count_only: true, ..get_from("job") });
    until("all four have a key", || (waiting.send(&client).count == 4).then_some(()));
    let observer = start("elect --listen primary");
    assert_eq!([observer.line(), observer.line()][1], "first");

    let killed = kvorum.kill_leader();
    write("after");
    kvorum.cluster.start_node(killed);
    expect("after");

    assert!(!waiter.has_line() && !candidate.has_line());
    holder.interrupt();
    assert!(waiter.line().starts_with("job/"));
    winner.interrupt();
    assert_eq!([candidate.line(), candidate.line()][1], "second");
    assert_eq!([observer.line(), observer.line()][1], "second");
}
