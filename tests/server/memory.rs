//! `--memory-max` and `--evict` with commands that store more than their own size.

use std::ops::Range;

use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, encode_text};
use crate::support::server::Server;

const MIB: u64 = 1 << 20;
const OK: &str = "+OK ";

fn ask(client: &mut Resp, words: &[&str]) -> String {
    client.send(words);
    client.next()
}

/// Sends the commands that `each` builds from the numbers as one pipeline, and returns all replies.
fn pipeline(server: &Server, numbers: Range<u32>, each: impl Fn(u32) -> String) -> String {
    let mut raw = server.raw();
    raw.send((numbers.map(each).collect::<String>() + &encode_text(&["QUIT"])).as_bytes());
    String::from_utf8(raw.rest()).unwrap()
}

/// Commands that each add a value of 1 MiB under a key, given a value of that size under `src`.
fn growing_commands(key: &str) -> [String; 4] {
    let setrange = encode_text(&["SETRANGE", key, "1048575", "x"]);
    let script = "return redis.call('setrange', KEYS[1], 1048575, 'x')";
    let multi = encode_text(&["MULTI"]) + &setrange + &encode_text(&["EXEC"]);
    [setrange, encode_text(&["COPY", "src", key]), encode_text(&["EVAL", script, "1", key]), multi]
}

#[test]
fn a_cache_takes_a_pipeline_of_growing_commands_within_its_limit() {
    for kind in 0..4 {
        // On a busy machine, the pipeline takes longer than the default timeout.
        let server =
            Server::start(&["--memory-max=8mb", "--evict=lru", "--quorum-timeout-ms=60000"]);
        ask(&mut Resp::connect(server.address()), &["SETRANGE", "src", "1048575", "x"]);
        let replies =
            pipeline(&server, 0..200, |n| growing_commands(&format!("k{n}"))[kind].clone());
        assert!(!replies.contains('-') && !replies.contains(":0"), "command {kind}: {replies}");
        server.wait_for_status("memory_bytes", |bytes| bytes <= 8 * MIB);
        let peak = crate::support::resources::resident_bytes_max(server.pid()) as u64;
        assert!(peak < 150 * MIB, "command {kind}: {peak} bytes were resident");
    }
}

#[test]
fn the_doctor_does_not_count_the_index_of_a_listing() {
    let server = Server::start(&["--memory-max=8mb"]);
    let mut client = Resp::connect(server.address());
    let writes = Vec::from_iter((0..5000).map(|n| format!("SET {n:0100} v")));
    client.pipeline(&Vec::from_iter(writes.iter().map(String::as_str)));
    let used = |client: &mut Resp| {
        let report = ask(client, &["MEMORY", "DOCTOR"]);
        report.split(' ').nth(1).unwrap().parse::<u64>().unwrap()
    };
    let before = used(&mut client);
    ask(&mut client, &["LIST", "0", "LIMIT", "1"]);
    assert!(!ask(&mut client, &["INFO", "memory"]).contains("used_memory_key_indexes:0"));
    assert!(used(&mut client) < before + 100_000);
}

#[test]
fn scripts_follow_the_rules_of_redis_when_the_memory_is_full() {
    let server = Server::start(&[]);
    let client = &mut Resp::connect(server.address());
    let library = "#!lua name=l\n\
        local function set(keys) return redis.call('set', keys[1], 'v') end\n\
        redis.register_function{function_name='plain', callback=set, \
                                description='\\r\\n+allow-oom'}\n\
        redis.register_function{function_name='oom', callback=set, flags={'allow-oom'}}\n\
        redis.register_function{function_name='ro', callback=function() return 1 end, \
                                flags={'no-writes'}}";
    assert_eq!(ask(client, &["FUNCTION", "LOAD", library]), "$1 l ");
    assert_eq!(ask(client, &["SET", "lock", "me"]), OK);
    assert_eq!(ask(client, &["CONFIG", "SET", "maxmemory", "1"]), OK);
    let set = "return redis.call('set', 'k', 'v')";
    for (script, reply) in [
        ("return redis.call('get', 'lock')", "$2 me "),
        (set, "-OOM "),
        (&format!("redis.call('publish', 'c', 'm') {set}"), "-OOM "),
        (&format!("redis.call('del', 'nothing') {set}"), OK),
        ("#!lua\nreturn 1", "-OOM "),
        ("#!lua flags=no-writes\nreturn 1", ":1 "),
        (&format!("#!lua flags=allow-oom\n{set}"), OK),
    ] {
        let got = ask(client, &["EVAL", script, "0"]);
        assert!(got.starts_with(reply), "{script}: {got}");
    }
    for (function, reply) in [("plain", "-OOM "), ("oom", OK), ("ro", ":1 ")] {
        let got = ask(client, &["FCALL", function, "1", "k"]);
        assert!(got.starts_with(reply), "{function}: {got}");
    }
    let loaded = ask(client, &["SCRIPT", "LOAD", "return redis.call('del', KEYS[1])"]);
    let sha = loaded.split(' ').nth(1).unwrap();
    assert_eq!(ask(client, &["EVALSHA", sha, "1", "lock"]), ":1 ");
    assert!(ask(client, &["SCRIPT", "LOAD", &" ".repeat(20_000)]).starts_with("-OOM "));
}

/// Writes five times the limit while `reader` keeps reading 100 keys with a command that takes
/// them all, and returns how many of these are left.
fn hot_keys_left(writer: &Server, reader: &Server, database: &str, read: &[&str]) -> u32 {
    let [writer, reader] = &mut [writer, reader].map(|node| Resp::connect(node.address()));
    ask(writer, &["SELECT", database]);
    ask(reader, &["SELECT", database]);
    let (hot, value): (Vec<_>, _) =
        ((0..100).map(|n| format!("hot{n}")).collect(), "x".repeat(2000));
    let mut write = |keys: &[String]| {
        keys.iter().for_each(|key| writer.send(&["SET", key, &value]));
        keys.iter().for_each(|_| assert_eq!(writer.next(), OK));
    };
    write(&hot);
    let with_keys = |words: &[&'static str]| -> Vec<&str> {
        words.iter().copied().chain(hot.iter().map(String::as_str)).collect()
    };
    let read: Vec<&str> = read.iter().copied().chain(with_keys(&[])).collect();
    for round in 0..50 {
        // A follower reports these reads at least every fourth round, whatever the timing.
        (0..11).for_each(|_| assert!(!ask(reader, &read).starts_with('-')));
        write(&(0..100).map(|n| format!("cold{round}:{n}")).collect::<Vec<_>>());
    }
    ask(writer, &with_keys(&["EXISTS"]))[1..].trim_end().parse().unwrap()
}

mod slow {
    use super::*;

    #[test]
    fn a_pipeline_exceeds_the_limit_by_one_command_at_most() {
        for kind in 0..4 {
            let cluster = Cluster::start_with(3, 0, &["--memory-max", "8mb"]);
            let leader = cluster.node(cluster.leader());
            ask(&mut Resp::connect(leader.address()), &["SETRANGE", "src", "1048575", "x"]);
            let replies =
                pipeline(leader, 0..50, |n| growing_commands(&format!("k{n}"))[kind].clone());
            assert_eq!(replies.matches("-OOM ").count(), 43, "command {kind}: {replies}");
            cluster.wait_until_applied(&[1, 2, 3]);
            for id in 1..=3 {
                assert_eq!(cluster.node(id).status_number("keys"), 8, "command {kind}");
            }
        }
    }

    #[test]
    fn a_writer_that_outruns_eviction_waits() {
        let cluster = Cluster::start_with(3, 0, &["--memory-max", "10mb", "--evict", "lru"]);
        let (leader, value) = (cluster.node(cluster.leader()), "x".repeat(100_000));
        let replies = pipeline(leader, 0..900, |n| encode_text(&["SET", &format!("k{n}"), &value]));
        assert_eq!(replies, "+OK\r\n".repeat(901));
    }

    #[test]
    fn locks_and_leased_keys_are_not_evicted() {
        for policy in ["lru", "lfu", "ttl"] {
            let server = Server::start(&["--memory-max", "1mb", "--evict", policy]);
            let (client, value) = (&mut Resp::connect(server.address()), "x".repeat(10_000));
            ask(client, &["LOCK", "job", "600000", "me"]);
            let lease = ask(client, &["LEASE", "GRANT", "600000"]);
            let lease = lease[1..].trim_end();
            assert_eq!(ask(client, &["SETEX", "service", "600", "here"]), OK);
            assert_eq!(ask(client, &["LEASE", "ATTACH", lease, "service"]), ":1 ");
            let set = |n| encode_text(&["SETEX", &format!("k{n}"), "900", &value]);
            assert_eq!(pipeline(&server, 0..1000, set), "+OK\r\n".repeat(1001));
            assert_eq!(ask(client, &["EXISTS", "job", "service"]), ":2 ", "{policy}");
            // When only leased keys are left, writes are refused.
            let mut fill =
                (0..200).map(|n| ask(client, &["LEASE", "SET", lease, &n.to_string(), &value]));
            assert!(fill.any(|reply| reply.starts_with("-OOM ")), "{policy}");
            ask(client, &["LEASE", "REVOKE", lease]);
            assert_eq!(pipeline(&server, 0..200, set), "+OK\r\n".repeat(201), "{policy}");
        }
    }

    #[test]
    fn every_kind_of_read_keeps_a_key_in_the_cache() {
        let script = "for _, key in ipairs(KEYS) do redis.call('strlen', key) end";
        for (policy, database, read) in [
            ("lru", "0", &["MGET"][..]),
            ("lfu", "3", &["MGET"]),
            ("lru", "0", &["EVAL", script, "100"]),
            ("lfu", "0", &["EVAL_RO", script, "100"]),
        ] {
            let server = Server::start(&["--memory-max", "2mb", "--evict", policy]);
            let left = hot_keys_left(&server, &server, database, read);
            assert!(left >= 90, "{policy}, {read:?}: {left} keys are left");
        }
    }

    #[test]
    fn reads_at_a_follower_keep_a_key_in_the_cache() {
        let cluster = Cluster::start_with(3, 0, &["--memory-max", "2mb", "--evict", "lru"]);
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let left = hot_keys_left(cluster.node(leader), cluster.node(follower), "0", &["EXISTS"]);
        assert!(left >= 90, "{left} keys are left");
    }
}
