//! The server as a cache: eviction and expiry.

use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::until;

const MIB: u64 = 1 << 20;

/// The amount by which memory may briefly exceed its limit.
const SLACK_BYTES: u64 = 2 * MIB;

/// Samples the memory only occasionally, because that is slower than a write.
fn server_memory(server: &Server, number: u32) -> u64 {
    if number.is_multiple_of(500) { server.status_number("memory_bytes") } else { 0 }
}

#[test]
fn volatile_eviction_refuses_writes_when_no_key_has_a_ttl() {
    let server = Server::start(&["--memory-max", "1mb", "--evict", "ttl"]);
    let mut client = server.text();
    let value = "x".repeat(100_000);
    for number in 0..100 {
        assert_eq!(client.ask(&format!("SETEX k{number} {} {value}", 1000 + number)), "OK");
    }
    server.wait_for_status("memory_bytes", |bytes| bytes <= MIB);
    assert_eq!(client.ask("GET k0"), "NOT_FOUND", "it would have ended first");
    assert_eq!(client.ask("GET k99"), format!("VALUE {value}"));
    // Keys without a TTL are never evicted, and eventually fill the memory.
    let stored = (0..100).take_while(|n| client.ask(&format!("SET p{n} {value}")) == "OK").count();
    assert!((9..=11).contains(&stored), "{stored} values of 100 kB are in 1 MB");
    assert!(client.ask("SET p x").starts_with("ERROR MEMORY_LIMIT "));
    assert_eq!(client.ask("GET k99"), "NOT_FOUND");
    assert_eq!(client.ask("GET p0"), format!("VALUE {value}"));
    assert_eq!(client.ask("DELETE p0"), "OK");
    assert_eq!(client.ask("DELETE p1"), "OK");
    assert_eq!(client.ask("SET p x"), "OK");
}

/// Active expiry frees the keys without any access.
#[test]
fn keys_that_expire_together_are_freed_promptly() {
    let server = Server::start(&[]);
    let mut client = server.raw();
    let lines: String = (0..20_000).map(|number| format!("SETEX k{number} 1 v\n")).collect();
    client.send(lines.as_bytes());
    (0..20_000).for_each(|_| assert_eq!(client.line().as_deref(), Some("OK")));
    server.wait_for_status("keys", |keys| keys == 0);
    assert_eq!(server.text().ask("GET k7"), "NOT_FOUND");
}

fn number(client: &mut Resp, line: &str) -> u64 {
    let reply = ask(client, line);
    reply[1..].parse().unwrap_or_else(|_| panic!("{line}: {reply}"))
}

fn wait_until_idle(client: &mut Resp, key: &str, seconds: u64) {
    let line = format!("OBJECT IDLETIME {key}");
    until("the key is idle", || (number(client, &line) >= seconds).then_some(()));
}

/// Runs a command for each of some keys, whose number replaces `#`. Returns the replies `:1`.
fn for_keys(client: &mut Resp, line: &str, keys: std::ops::Range<usize>) -> usize {
    let lines = Vec::from_iter(keys.map(|at| line.replace('#', &at.to_string())));
    let replies = lines
        .chunks(100)
        .flat_map(|lines| client.pipeline(&Vec::from_iter(lines.iter().map(String::as_str))));
    replies
        .inspect(|it| assert!(!it.starts_with('-'), "{it}"))
        .filter(|it| it.trim() == ":1")
        .count()
}

#[test]
fn only_the_commands_that_use_a_key_in_redis_end_its_idle_time() {
    // Each line has commands, and whether they are a use of the key `#`.
    let cases = [
        ("EXISTS #; EXISTS # #; TYPE #; TTL #; PTTL #; EXPIRETIME #; WATCH #; UNWATCH", false),
        ("OBJECT ENCODING #; OBJECT REFCOUNT #; MEMORY USAGE #; SCAN 0 TYPE string", false),
        ("MULTI; TTL #; EXISTS #; SET other 1; EXEC", false),
        ("EVAL redis.call('set','other',redis.call('ttl',KEYS[1])) 1 #", false),
        ("CLIENT NO-TOUCH ON; GET #; GET #; MGET # #; GETRANGE # 0 1; MULTI; GET #; EXEC", false),
        ("CLIENT NO-TOUCH ON; EVAL_RO return(redis.call('get',KEYS[1])) 1 #", false),
        ("MULTI; CLIENT NO-TOUCH ON; EXEC; GET #", false),
        ("CLIENT NO-TOUCH ON; TOUCH #", true),
        ("CLIENT NO-TOUCH ON; CLIENT NO-TOUCH OFF; GET #", true),
        ("CLIENT NO-TOUCH ON; RESET; GET #", true),
        ("STRLEN #", true),
        ("SET # 2", true),
        ("EXPIRE # 1000", true),
        ("SETNX # 2", true),
    ];
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    for_keys(&mut client, "SET k# 1", 0..cases.len());
    wait_until_idle(&mut client, &format!("k{}", cases.len() - 1), 3);
    for (at, (lines, is_use)) in cases.into_iter().enumerate() {
        let (mut client, key) = (Resp::connect(server.address()), format!("k{at}"));
        let before = number(&mut client, &format!("OBJECT IDLETIME {key}"));
        for line in lines.split("; ") {
            let reply = ask(&mut client, &line.replace('#', &key));
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
        let after = number(&mut client, &format!("OBJECT IDLETIME {key}"));
        assert_eq!(after < before, is_use, "{lines}");
    }
}

#[test]
fn a_count_follows_its_value_to_another_name_and_to_the_disk() {
    let server = Server::start(&["--evict", "lfu", "--resident-max", "32mb"]);
    let (mut client, value) = (Resp::connect(server.address()), "x".repeat(50_000));
    ask(&mut client, &format!("SET old {value}"));
    for_keys(&mut client, "STRLEN old", 0..2000);
    assert_eq!(client.pipeline(&["RENAME old new", "MOVE new 1"]).concat().trim(), "+OK :1");
    for_keys(&mut client, &format!("SET other# {value}"), 0..2000);
    until("most values are cold", || {
        let info = ask(&mut client, "INFO tiering");
        let bytes = info.split_whitespace().find_map(|it| it.strip_prefix("cold_bytes:")).unwrap();
        (bytes.parse::<u64>().unwrap() > 50 * MIB).then_some(())
    });
    ask(&mut client, "SELECT 1");
    assert!(number(&mut client, "OBJECT FREQ new") > 12);
    assert!(ask(&mut client, "GET new").ends_with(&value));
    assert!(number(&mut client, "OBJECT FREQ new") > 12);
}

#[test]
fn the_expiry_of_a_field_does_not_count_as_a_use() {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    client.pipeline(&["HSET hash a 1 b 2", "HEXPIRE hash 2 FIELDS 1 a", "SET mark 1"]);
    wait_until_idle(&mut client, "mark", 4);
    assert!(number(&mut client, "OBJECT IDLETIME hash") >= 4);
}

#[test]
fn a_single_node_keeps_the_use_of_its_keys_across_a_restart() {
    let mut server = Server::start(&["--evict", "lfu"]);
    let mut client = Resp::connect(server.address());
    ask(&mut client, "MSET hot 1 cold 1");
    for_keys(&mut client, "GET hot", 0..2000);
    assert!(ask(&mut client, "OBJECT IDLETIME hot").starts_with("-ERR An LFU maxmemory policy is"));
    let count = number(&mut client, "OBJECT FREQ hot");
    server.terminate();
    server.start_again();
    let mut client = Resp::connect(server.address());
    assert!(count > 15 && (count - 2..=count).contains(&number(&mut client, "OBJECT FREQ hot")));
    assert!(number(&mut client, "OBJECT FREQ cold") <= 5);
    assert!(!server.data().join("usage").exists());
}

/// The hot keys are neighbors in the index of deadlines, and in that of their database's names.
#[test]
fn few_evictable_keys_among_many_others_are_chosen_by_their_use() {
    for (flags, database, ttl) in
        [(["--evict", "volatile-lru"], 0, " EX 1000"), (["--database-limits", "1=lru"], 1, "")]
    {
        let server = Server::start(&flags);
        let mut client = Resp::connect(server.address());
        let pairs = Vec::from_iter((0..1000).map(|at| format!("other#-{at} 1")));
        for_keys(&mut client, &format!("MSET {}", pairs.join(" ")), 0..170);
        ask(&mut client, &format!("SELECT {database}"));
        let value = "x".repeat(1000);
        for_keys(&mut client, &format!("SET a# {value}{ttl}"), 0..5000);
        for_keys(&mut client, &format!("SET b# {value}{ttl}"), 0..5000);
        wait_until_idle(&mut client, "b4999", 1);
        for_keys(&mut client, "STRLEN a#", 0..5000);
        let limit = server.status_number("memory_bytes") - MIB;
        assert_eq!(ask(&mut client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
        server.wait_for_status("memory_bytes", |bytes| bytes <= limit);
        let left = ["EXISTS a#", "EXISTS b#"].map(|it| for_keys(&mut client, it, 0..5000));
        assert!(left[0] >= 4950 && left[1] < 4500, "{flags:?}: {left:?}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_full_cache_evicts_and_keeps_hot_keys() {
        for policy in ["lru", "lfu"] {
            let server = Server::start(&["--memory-max", "16mb", "--evict", policy]);
            let mut client = server.text();
            let value = "x".repeat(10_000);
            assert_eq!(client.ask("SET popular 1"), "OK");
            for number in 0..4000 {
                assert_eq!(client.ask(&format!("SET k{number} {value}")), "OK");
                if number % 10 == 0 {
                    assert_eq!(client.ask("GET popular"), "VALUE 1", "{policy}: after {number}");
                }
                assert!(server_memory(&server, number) < 16 * MIB + SLACK_BYTES, "{policy}");
            }
            server.wait_for_status("memory_bytes", |bytes| bytes <= 16 * MIB);
            assert_eq!(client.ask("GET k3999"), format!("VALUE {value}"));
        }
    }
}
