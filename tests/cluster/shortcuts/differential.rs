//! The same seeded commands have the same replies, versions, events and memory verdicts with and
//! without shortcuts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{Member, last_index, number};
use crate::support::SetOnDrop;
use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, ask};

const FLAGS: [&str; 2] = ["--memory-max=8mb", "--notify-keyspace-events=KEA"];

/// The steps, whose commands are separated by commas. `K` is a key, and `V` is a value. Many of
/// them often change nothing.
const STEPS: &[&str] = &[
    "SET K V",
    "SET K V NX",
    "SET K V XX GET",
    "SET K V PXAT 1",
    "GETEX K PERSIST",
    "PEXPIREAT K 9000000000000 GT",
    "PEXPIREAT K 9000000000000 NX",
    "PEXPIRETIME K",
    "DEL K",
    "GET K",
    "INCR K",
    "SADD set V",
    "SREM set V",
    "RPOP jobs",
    "RPUSH jobs V",
    "LMOVE jobs done RIGHT LEFT",
    "BLPOP jobs 0.001,SET K V,VERSION K,SET K V",
    "ZADD due GT CH V K",
    "EVAL return(redis.call('RPOP','jobs')and(redis.call('INCR','taken'))) 0",
    "MULTI,SET K V NX,RPOP jobs,EXEC",
    "WATCH K,GET K,MULTI,SET K V NX,EXEC",
    "WATCH K,SET K V NX,MULTI,SREM set V,EXEC",
    // Two of these values exceed the limit.
    "SETRANGE large:V 5000000 x",
    "SETRANGE large:1 5000000 x,SETRANGE large:2 5000000 x,SET K V NX",
    "SETRANGE large:1 5000000 x,SETRANGE large:2 5000000 x,SET K V,MSET K V other V",
    "DEL large:V,SET K V NX",
    "DEL large:1 large:2",
    "EVAL return(redis.call('DEL','large:1')) 0,SET K V",
];

/// How a client sends its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Each command waits for its reply, so no read is pinned, and a `PING` after it rules out a
    /// dry run. These go to the leader, so no follower commits them first.
    WithoutShortcuts,
    /// Each command waits for its reply.
    OneByOne,
    /// Several steps are sent together.
    Pipelined,
}

/// Returns pipelines of commands. Some steps end with a read of their key's version.
fn draw(seed: u64) -> Vec<Vec<String>> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut pipelines = vec![Vec::new(); 30];
    for pipeline in &mut pipelines {
        for _ in 0..rng.random_range(1..=4) {
            let key = format!("key{}", rng.random_range(1..=2));
            let value = rng.random_range(1..=2).to_string();
            let version = rng.random_bool(0.5).then_some("VERSION K");
            for command in STEPS.choose(&mut rng).unwrap().split(',').chain(version) {
                let words = command.split(' ').map(|word| match word {
                    "K" => key.clone(),
                    "V" | "large:V" => word.replace('V', &value),
                    _ => word.to_owned(),
                });
                pipeline.push(Vec::from_iter(words).join(" "));
            }
        }
    }
    pipelines
}

fn send(client: &mut Resp, mode: Mode, lines: &[&str]) -> Vec<String> {
    if mode == Mode::Pipelined {
        return client.pipeline(lines);
    }
    let mut is_queued = false;
    let send_one = |line: &&str| {
        is_queued = *line == "MULTI" || is_queued && *line != "EXEC";
        let ping = (mode == Mode::WithoutShortcuts && !is_queued).then_some("PING");
        client.pipeline(&Vec::from_iter([*line].into_iter().chain(ping))).swap_remove(0)
    };
    lines.iter().map(send_one).collect()
}

/// Runs the commands on an empty database. Returns their replies, and then the events.
fn run(address: &str, database: u64, mode: Mode, pipelines: &[Vec<String>]) -> Vec<String> {
    let [mut client, mut listener] = [(); 2].map(|()| Resp::connect(address));
    let select = format!("SELECT {database}");
    assert_eq!(client.pipeline(&["FLUSHALL SYNC", &select]).concat(), "+OK +OK ");
    ask(&mut listener, &format!("PSUBSCRIBE __keyspace@{database}__:* end"));
    listener.next();
    let mut results = Vec::new();
    // Versions are log indexes, so only their equalities can be compared.
    let mut versions = BTreeMap::from([(":0 ".to_owned(), 0)]);
    for pipeline in pipelines {
        let lines = Vec::from_iter(pipeline.iter().map(String::as_str));
        for (line, mut reply) in lines.iter().zip(send(&mut client, mode, &lines)) {
            if line.starts_with("VERSION") {
                let next = versions.len();
                reply = versions.entry(reply).or_insert(next).to_string();
            }
            results.push(format!("{line}: {reply}"));
        }
    }
    ask(&mut client, "PUBLISH end now");
    let events = std::iter::repeat_with(|| listener.next()).take_while(|it| !it.ends_with("now "));
    // As in Redis, an expired key is removed at some later time.
    results.extend(events.filter(|it| !it.ends_with(" expired ")));
    results
}

/// Keeps each member busy with entries in another database while `work` runs.
fn while_busy(cluster: &Cluster, work: impl FnOnce()) {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let _done = SetOnDrop(&is_done);
        for id in cluster.running() {
            let mut client = Resp::connect(cluster.address(id));
            ask(&mut client, "SELECT 2");
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    client.pipeline(&["INCR busy", "DEL busy"]);
                }
            });
        }
        work();
    });
}

fn compare(member: Member) {
    let (cluster, id) = member.start(&FLAGS);
    let mut has_refusal = false;
    // Database 0 has its own entries for `SET` and `DEL`.
    for database in 0..2 {
        let seed = database + 2 * member as u64;
        let pipelines = draw(seed);
        let before = last_index(&cluster);
        let expected =
            run(cluster.address(cluster.leader()), database, Mode::WithoutShortcuts, &pipelines);
        let entries = last_index(&cluster) - before;
        has_refusal |= expected.iter().any(|it| it.contains("OOM"));
        let check = |mode, load| {
            let results = run(cluster.address(id), database, mode, &pipelines);
            let at = (0..).find(|at| results.get(*at) != expected.get(*at) || *at > expected.len());
            let shown = |all: &[String]| {
                all.iter().skip(at.unwrap().saturating_sub(8)).take(9).cloned().collect::<Vec<_>>()
            };
            assert!(
                results == expected,
                "{member:?}, {mode:?}, {load}, seed {seed}: {:#?} instead of {:#?}",
                shown(&results),
                shown(&expected)
            );
        };
        let before = last_index(&cluster);
        check(Mode::OneByOne, "quiet");
        assert!(last_index(&cluster) - before < entries, "some writes have had a dry run");
        check(Mode::Pipelined, "quiet");
        while_busy(&cluster, || {
            check(Mode::OneByOne, "busy");
            check(Mode::Pipelined, "busy");
        });
    }
    assert!(has_refusal, "the commands reach the memory limit");
}

mod long {
    use super::*;

    #[test]
    fn at_the_only_voter() {
        compare(Member::OnlyVoter);
    }

    #[test]
    fn at_a_leader() {
        compare(Member::Leader);
    }

    #[test]
    fn at_a_follower_of_three() {
        compare(Member::FollowerOfThree);
    }

    #[test]
    fn at_a_follower_of_five() {
        compare(Member::FollowerOfFive);
    }

    #[test]
    fn at_a_learner() {
        compare(Member::Learner);
    }

    #[test]
    fn a_large_write_gets_the_space_that_its_pipeline_has_freed() {
        for member in [Member::OnlyVoter, Member::FollowerOfThree] {
            let (cluster, id) = member.start(&FLAGS);
            let mut client = Resp::connect(cluster.address(id));
            let write = format!("SET new {}", "x".repeat(2 << 20));
            for _ in 0..5 {
                assert_eq!(client.pipeline(&["DEL new", "SETRANGE old 7000000 x"])[1], ":7000001 ");
                assert_eq!(client.pipeline(&["DEL old", &write]).concat(), ":1 +OK ", "{member:?}");
            }
        }
    }

    #[test]
    fn a_write_gets_the_memory_that_its_pipeline_has_taken_and_freed() {
        let [first, second] = ["a", "b"].map(|key| format!("SET {key} {}", "x".repeat(100_000)));
        for member in [Member::Leader, Member::FollowerOfThree] {
            let (cluster, id) = member.start(&FLAGS);
            let mut client = Resp::connect(cluster.address(id));
            ask(&mut client, &format!("SETRANGE fill {} x", (8 << 20) - 150_000));
            assert_eq!(ask(&mut client, &first), "+OK");
            assert!(ask(&mut client, &second).contains("OOM"), "only one of them fits");
            for freeing in ["DEL a", "SET a x"].repeat(20) {
                ask(&mut client, "DEL a b");
                assert_eq!(client.pipeline(&[&first, freeing, &second])[2], "+OK ", "{member:?}");
            }
        }
    }

    #[test]
    fn a_write_gets_the_memory_that_a_flush_has_freed() {
        for member in [Member::Leader, Member::FollowerOfThree] {
            let (cluster, id) = member.start(&FLAGS);
            let mut client = Resp::connect(cluster.address(id));
            for write in ["SET key 1", "EVAL return(redis.call('SET','key',1)) 0"].repeat(20) {
                ask(&mut client, "SETRANGE large 9000000 x");
                assert!(ask(&mut client, write).contains("OOM"), "{member:?}");
                assert_eq!(ask(&mut client, "FLUSHALL"), "+OK");
                assert_eq!(ask(&mut client, write), "+OK", "{member:?}");
                ask(&mut client, "DEL key");
            }
        }
    }

    #[test]
    fn a_set_is_stored_if_and_only_if_it_is_acknowledged() {
        let fill = ["SETRANGE large:1 5000000 x", "SETRANGE large:2 5000000 x"];
        for (quorum, more) in
            [("majority", None), ("1", None), ("majority", Some("--evict=volatile-lru"))]
        {
            let flag = format!("--write-quorum={quorum}");
            let flags = [&FLAGS[..], &[&flag], more.as_slice()].concat();
            let (cluster, id) = Member::Leader.start(&flags);
            let [mut client, mut listener] = [(); 2].map(|()| Resp::connect(cluster.address(id)));
            ask(&mut listener, "SUBSCRIBE __keyspace@0__:key");
            let reply = client.pipeline(&[fill[0], fill[1], "SET key 1"]).swap_remove(2);
            let is_stored = reply == "+OK ";
            assert!(reply.starts_with("-OOM") || is_stored && quorum == "1", "{quorum}: {reply}");
            let replies = client.pipeline(&["DEL large:1", "INCR key"]);
            assert_eq!(number(&replies[1]), 1 + i64::from(is_stored), "{quorum}");
            assert!(listener.next().ends_with(if is_stored { " set " } else { " incrby " }));
        }
    }

    #[test]
    fn no_long_reply_is_lost_while_it_waits_for_all_voters() {
        for member in [Member::Leader, Member::FollowerOfThree] {
            let (cluster, id) = member.start(&["--write-quorum=all"]);
            let mut client = Resp::connect(cluster.address(id));
            ask(&mut client, "SETRANGE page 1000000 x");
            let replies = client.pipeline(&["EVAL return(redis.call('GETEX','page')) 0"; 50]);
            assert!(replies.iter().all(|reply| reply.starts_with("$1000001 ")), "{member:?}");
        }
    }

    #[test]
    fn each_command_after_a_blocking_one_is_checked_against_the_limit() {
        let (cluster, id) = Member::FollowerOfThree.start(&FLAGS);
        let mut client = Resp::connect(cluster.address(id));
        ask(&mut client, "RPUSH jobs 1");
        let writes = Vec::from_iter((0..40).map(|n| format!("SETBIT seen:{n} 8000000 1")));
        let lines = ["BLPOP jobs 0"].into_iter().chain(writes.iter().map(String::as_str));
        let replies = client.pipeline(&Vec::from_iter(lines));
        let stored = replies.iter().filter(|it| *it == ":0 ").count();
        assert!((7..=10).contains(&stored), "{stored} values of 1 MB are stored");
    }
}
