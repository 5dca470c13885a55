//! Databases with their own limits and their own users.

use crate::support::cluster::Cluster;
use crate::support::http::metric;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::{program, until};

const MIB: u64 = 1 << 20;

fn start(flags: &str) -> Server {
    Server::start(&Vec::from_iter(flags.split(' ').chain(["--fsync=never"])))
}

fn connect(address: &str, database: u8) -> Resp {
    let mut client = Resp::connect(address);
    assert_eq!(ask(&mut client, &format!("SELECT {database}")), "+OK");
    client
}

/// Sends a command once for each number, which replaces `#`. `V` is a value of 4,000 bytes. Returns
/// the number of errors.
fn repeat(client: &mut Resp, line: &str, numbers: std::ops::Range<u32>) -> usize {
    let line = line.replace(" V", &format!(" {}", "v".repeat(4000)));
    let batch = |numbers: &[u32]| {
        for number in numbers {
            client.send(&Vec::from_iter(line.replace('#', &number.to_string()).split(' ')));
        }
        numbers.iter().filter(|_| client.next().starts_with('-')).count()
    };
    Vec::from_iter(numbers).chunks(100).map(batch).sum()
}

fn used(client: &mut Resp, database: u8) -> u64 {
    let info = ask(client, "INFO memory");
    let (_, rest) = info.split_once(&format!("memory_db{database}:used=")).unwrap();
    rest.split(',').next().unwrap().parse().unwrap()
}

#[test]
fn a_cache_evicts_only_its_own_keys_at_any_limit() {
    for flags in [
        "--database-limits=1=2mb:lru",
        "--database-limits=1=lfu --memory-max=8mb",
        "--database-limits=1=100mb:ttl --memory-max=8mb",
        "--database-limits=0=none --memory-max=8mb --evict=lru",
    ] {
        let server = start(flags);
        let [mut data, mut cache] = [0, 1].map(|it| connect(server.address(), it));
        for round in 0..5 {
            assert_eq!(repeat(&mut data, "SET # V EX 1000", round * 100..round * 100 + 100), 0);
            let line = format!("SET {round}:# V EX 9000");
            assert_eq!(repeat(&mut cache, &line, 0..1000), 0, "{flags}");
        }
        // These outgrow the leader's estimate, so that the entries themselves must evict.
        let script = "EVAL redis.call('SETEX',KEYS[1],9000,('x'):rep(500000)) 1 #";
        assert_eq!(repeat(&mut cache, script, 0..100), 0, "{flags}");
        until("the cache has shrunk", || (used(&mut data, 1) < 7 * MIB).then_some(()));
        assert_eq!(ask(&mut data, "DBSIZE"), ":500", "{flags}");
    }
}

#[test]
fn small_caches_among_many_keys_keep_their_hot_keys() {
    let server = start("--database-limits=1=1mb:lru,2=1mb:lfu");
    assert_eq!(repeat(&mut connect(server.address(), 0), "MSET a# 1 b# 1 c# 1 d# 1", 0..10_000), 0);
    for database in [1, 2] {
        let mut cache = connect(server.address(), database);
        repeat(&mut cache, "SET hot# V", 0..3);
        for round in 0..50 {
            assert_eq!(repeat(&mut cache, &format!("SET {round}:# V"), 0..20), 0);
            assert!(!ask(&mut cache, "MGET hot0 hot1 hot2").contains("$-1"), "{database} {round}");
        }
        until("the cache fits", || (used(&mut cache, database) <= MIB).then_some(()));
    }
}

#[test]
fn a_full_database_refuses_only_its_own_growth() {
    let monitor = free_address();
    let server = start(&format!("--database-limits=0=1mb,2=1mb:ttl --http-listen={monitor}"));
    let [mut full, mut other, mut volatile] = [0, 1, 2].map(|it| connect(server.address(), it));
    assert_eq!(repeat(&mut full, "SETRANGE # 600000 x", 0..50), 48);
    for (line, reply) in [
        ("SET k v", "-OOM"),
        ("EVAL redis.call('SET','k','v') 0", "-OOM the limit of the database"),
        ("ACL SETUSER ada", "+OK"),
        ("EVAL return(redis.call('DEL','0')) 0", ":1"),
        ("SET k v", "+OK"),
    ] {
        assert_eq!(ask(&mut other, "SET k v"), "+OK");
        assert!(ask(&mut full, line).starts_with(reply), "{line}");
    }
    assert!(repeat(&mut volatile, "SET # V", 0..500) > 100, "no key has a TTL");
    assert!(ask(&mut full, "CONFIG SET database-limits 2=1").starts_with("-ERR"));
    assert_eq!(ask(&mut full, "CONFIG SET database-limits 2=4mb"), "+OK");
    until("the limit has risen", || {
        metric(&monitor, "kvorum_database_limit_bytes{database=\"2\"}").filter(|it| *it > 4e6)
    });
    assert_eq!(repeat(&mut volatile, "SET # V", 0..500), 0);
}

#[test]
fn the_limits_hold_at_a_follower_and_after_a_failover() {
    let mut cluster = Cluster::start_with(3, 0, &["--database-limits=1=1mb:lru,2=1mb"]);
    let address = cluster.address(cluster.followers()[0]).to_owned();
    let [mut cache, mut queue] = [1, 2].map(|it| connect(&address, it));
    until("the limits apply", || ask(&mut cache, "INFO memory").find("memory_db2"));
    assert_eq!(repeat(&mut cache, "SET # V", 0..1000), 0);
    let stored = 400 - repeat(&mut queue, "RPUSH jobs V", 0..400);
    assert!((200..270).contains(&stored), "{stored}");
    cluster.kill(cluster.leader());
    assert_eq!(repeat(&mut cache, "SET # V", 1000..2000), 0);
    until("the cache fits", || (used(&mut cache, 1) <= MIB).then_some(()));
    assert_eq!(ask(&mut queue, "LLEN jobs"), format!(":{stored}"));
}

#[test]
fn the_list_of_a_minority_evicts_nothing() {
    let mut cluster = Cluster::prepare(3, 0, &[]);
    for (id, list) in [(1, "2=1mb:lru"), (2, "2=1mb:lru"), (3, "1=1mb:lru")] {
        cluster.start_node_with(id, &["--database-limits", list]);
    }
    let [mut data, mut cache] = [1, 2].map(|it| connect(cluster.address(3), it));
    let run =
        |line: &str| kvorum().args(line.split(' ')).args(["--servers", &cluster.servers()]).run();
    until("node 3 leads", || run("transfer --to 3").status.success().then_some(()));
    assert_eq!(repeat(&mut data, "SET # V", 0..500) + repeat(&mut cache, "SET # V", 0..500), 0);
    until("the cache fits", || (used(&mut cache, 2) <= MIB).then_some(()));
    assert_eq!(ask(&mut data, "DBSIZE"), ":500");
    assert!(format!("{:?}", run("status")).contains("--database-limits"));
}

#[test]
fn only_stored_data_displaces_the_keys_of_a_cache() {
    let server = start("--database-limits=1=1mb:lru");
    let (mut cache, large) = (connect(server.address(), 1), "v".repeat(2 << 20));
    repeat(&mut cache, "SET # V", 0..100);
    assert_eq!(ask(&mut cache, &format!("PUBLISH channel {large}")), ":0");
    assert!(ask(&mut cache, &format!("SET k {large}")).starts_with("-OOM the limit of the data"));
    assert_eq!(ask(&mut cache, "DBSIZE"), ":100");
}

#[test]
fn the_unlisted_databases_share_one_order_of_eviction() {
    let server = start("--database-limits=0=none --evict=lru --memory-max=4mb");
    let [mut idle, mut busy] = [1, 2].map(|it| connect(server.address(), it));
    assert_eq!(repeat(&mut idle, "SET # V", 0..100) + repeat(&mut busy, "SET # V", 0..3000), 0);
    assert!(ask(&mut idle, "DBSIZE")[1..].parse::<u32>().unwrap() < 50);
}

#[test]
fn an_import_reports_the_keys_that_its_database_has_evicted() {
    let (source, target) = (start("--evict=none"), start("--database-limits=1=1mb:lru"));
    repeat(&mut connect(source.address(), 1), "SET # V", 0..1000);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("dump.rdb");
    let run = |verb: &[&str], server: &Server| {
        kvorum().args(verb).arg(&file).args(["--servers", server.address()]).run()
    };
    assert!(run(&["export", "--format=rdb"], &source).status.success());
    let output = run(&["import"], &target);
    let is_reported = String::from_utf8_lossy(&output.stderr).contains("evicted in database 1");
    assert!(is_reported && !output.status.success(), "{output:?}");
}

#[test]
fn a_full_database_leaves_the_others_their_memory() {
    for line in ["ZADD z # #-V", "HSET # f V", "XADD # * f v", "SET # V EX 1000"] {
        let server = start("--memory-max=7mb --database-limits=1=4mb,2=2mb:lru");
        let [mut queue, mut cache] = [1, 2].map(|it| connect(server.address(), it));
        assert_eq!(repeat(&mut cache, "SET # V", 0..400), 0);
        let line = line.replace('V', &"v".repeat(1030));
        (0..).step_by(500).find(|first| repeat(&mut queue, &line, *first..first + 500) > 0);
        assert!(used(&mut queue, 1).abs_diff(4 * MIB) < MIB / 8, "{line:.12}");
        assert_eq!(ask(&mut cache, "DBSIZE"), ":400", "{line:.12}");
        let total = server.status_number("memory_bytes");
        assert!(total < used(&mut queue, 1) + used(&mut queue, 2) + MIB / 4, "{line:.12}: {total}");
    }
}

#[test]
fn a_limit_binds_scripts_and_commands_of_other_databases() {
    for line in [
        "EVAL redis.call('SELECT',1);redis.call('DEL','k');redis.call('SET',ARGV[1],ARGV[2]) 0 # V",
        "EVAL redis.call('SELECT',1);redis.call('APPEND','k',ARGV[1]) 0 V",
        "COPY source # DB 1",
    ] {
        let server = start("--database-limits=1=1mb");
        let [mut other, mut full] = [0, 1].map(|it| connect(server.address(), it));
        assert_eq!(repeat(&mut other, "SET source V", 0..1), 0);
        assert!(repeat(&mut other, line, 0..1000) > 0, "{line}");
        assert!(used(&mut full, 1) < 4 * MIB, "{line}");
        assert!(ask(&mut other, "MOVE source 1").starts_with("-OOM the limit of the database"));
        assert_eq!(ask(&mut full, "EVAL return(redis.call('DEL','k','0')) 0"), ":1", "{line}");
    }
}

#[test]
fn a_script_is_limited_by_the_memory_of_a_collection() {
    let server = start("--database-limits=0=1mb");
    let mut client = connect(server.address(), 0);
    // A sorted set holds each member twice.
    let script = "redis.call('DEL','k')
        for i=1,ARGV[1] do redis.call('ZADD','z',i,('x'):rep(1000)..i) end";
    let mut run = |count: &str| {
        client.send(&["EVAL", script, "0", count]);
        client.next()
    };
    assert!(run("1500").starts_with("-OOM the limit of the database"));
    assert!(run("400").starts_with("$-1"));
}

#[test]
fn a_large_job_leaves_the_reserve_to_the_workers() {
    let server = start("--database-limits=0=1mb");
    let mut client = connect(server.address(), 0);
    let add = "EVAL redis.call('DEL','k');redis.call('RPUSH','jobs',('x'):rep(900000)) 0";
    assert_eq!(repeat(&mut client, add, 0..5), 3);
    let take = "EVAL redis.call('DEL','k');return(redis.call('SET','lock','1')) 0";
    assert_eq!(ask(&mut client, take), "+OK");
}

#[test]
fn a_lower_limit_is_reached_in_steps_that_keep_the_hot_keys() {
    let server = start("--database-limits=0=60mb:lru");
    let mut cache = connect(server.address(), 0);
    assert_eq!(repeat(&mut cache, "SET # V", 0..10_000), 0);
    // An entry that evicts the excess itself takes the oldest keys, and these are the hot ones.
    let turn = ["MGET 0 1 2", "CONFIG SET database-limits 0=4mb:lru", "INCR n", "INCR n"];
    until("the cache has shrunk", || {
        assert!(!cache.pipeline(&turn).concat().contains("$-1"));
        (used(&mut cache, 0) <= 4 * MIB).then_some(())
    });
    until("it has its limit", || ask(&mut cache, "INFO memory").find(",max=4194304,"));
}

#[test]
fn workers_drain_a_queue_whose_limit_is_lowered_far() {
    let server = start("--database-limits=0=60mb");
    let mut client = connect(server.address(), 0);
    assert_eq!(repeat(&mut client, "RPUSH jobs V", 0..8000), 0);
    assert_eq!(ask(&mut client, "CONFIG SET database-limits 0=1mb"), "+OK");
    until("the limit applies", || ask(&mut client, "INFO memory").find(",max=1048576,"));
    let take = "EVAL redis.call('DEL','k');return(redis.call('SET','lock#','1')) 0";
    for round in 0..80 {
        assert!(round > 40 || ask(&mut client, "RPUSH jobs 1").starts_with("-OOM"), "{round}");
        assert_eq!(repeat(&mut client, take, round..round + 1), 0);
        assert_eq!(ask(&mut client, "LTRIM jobs 100 -1"), "+OK");
    }
    assert_eq!(ask(&mut client, "RPUSH jobs 1"), ":1");
}

#[test]
fn a_volatile_policy_evicts_only_keys_with_a_ttl() {
    for policy in ["volatile-lru", "volatile-lfu", "volatile-lrm", "volatile-random"] {
        for (flags, permanent) in [
            (format!("--memory-max=2mb --evict={policy}"), 10),
            // The keys with a TTL are rare in the table.
            (format!("--database-limits=0=2mb:{policy}"), 6000),
        ] {
            let server = start(&flags);
            let mut client = connect(server.address(), 0);
            assert_eq!(repeat(&mut client, "MSET a# 1 b# 1", 0..permanent), 0);
            assert_eq!(repeat(&mut client, "SET hot V EX 100", 0..1), 0);
            for first in (0..1200).step_by(20) {
                assert_eq!(repeat(&mut client, "SET # V EX 1000", first..first + 20), 0, "{flags}");
                let is_lost = client.pipeline(&["GET hot"; 4]).concat().contains("$-1");
                assert!(!is_lost || policy.ends_with('m'), "{flags}");
            }
            assert_eq!(ask(&mut client, "KEYS [ab]*").matches('$').count(), 2 * permanent as usize);
            assert!(ask(&mut client, "INFO memory").contains(policy), "{flags}");
        }
    }
}

#[test]
fn a_database_with_few_keys_is_listed_in_one_call() {
    let server = start("--evict=none");
    let [mut large, mut small] = [0, 1].map(|it| connect(server.address(), it));
    assert_eq!(repeat(&mut large, "MSET a# 1 b# 1 c# 1 d# 1", 0..10_000), 0);
    assert_eq!(ask(&mut small, "SET queue 1"), "+OK");
    assert!(!ask(&mut small, "SCAN 0").starts_with("*2 $1 0 "), "it has passed all keys");
    until("it has an index", || (ask(&mut small, "SCAN 0") == "*2 $1 0 *1 $5 queue").then_some(()));
    assert_eq!(small.pipeline(&["KEYS *", "RANDOMKEY"]), ["*1 $5 queue ", "$5 queue "]);
}

/// Commands of a user with `db=1,2`, and whether each is denied.
const AS_IN_VALKEY: [(&str, bool); 24] = [
    ("PING", false),
    ("PUBLISH a b", false),
    ("GET k", true),
    ("SCAN 0", true),
    ("WATCH k", true),
    ("UNWATCH", false),
    ("FLUSHDB", true),
    ("SELECT 3", true),
    ("MULTI", false),
    ("SELECT 1", false),
    ("SET k v", false),
    ("EXEC", false),
    ("COPY k 0 REPLACE DB 2", false),
    ("COPY k c DB 0", true),
    ("MOVE k 0", true),
    ("MOVE k 2", false),
    ("SWAPDB 0 1", true),
    ("SWAPDB 1 2", false),
    ("FLUSHALL", true),
    ("FLUSHDB", false),
    ("EVAL redis.call('SELECT',0) 0", true),
    ("EVAL redis.call('FLUSHALL') 0", true),
    ("EVAL redis.call('SELECT',2);redis.call('DEL','k') 0", false),
    ("SELECT 0", true),
];

fn check_database_rules(address: &str) -> Resp {
    let mut client = Resp::connect(address);
    assert_eq!(ask(&mut client, "ACL SETUSER app on nopass ~* &* +@all db=3 db=2,1"), "+OK");
    assert!(ask(&mut client, "ACL LIST").contains("~* &* db=1,2 +@all"));
    assert!(ask(&mut client, "ACL GETUSER app").contains("databases $6 db=1,2"));
    for rule in ["db=", "db=1,", "db=-1"] {
        assert!(ask(&mut client, &format!("ACL SETUSER app {rule}")).starts_with("-ERR"), "{rule}");
    }
    assert_eq!(ask(&mut client, "ACL SETUSER app -acl|setuser"), "+OK");
    assert_eq!(ask(&mut client, "AUTH app any"), "+OK");
    for (line, is_denied) in AS_IN_VALKEY {
        let reply = ask(&mut client, line);
        let found = [reply.starts_with('-'), reply.contains("No permissions to access database")];
        assert_eq!(found, [is_denied; 2], "{line}: {reply}");
    }
    client
}

#[test]
fn a_user_reaches_no_other_database() {
    let server = Server::start(&[]);
    let mut client = check_database_rules(server.address());
    for line in [
        "EXPORT BEGIN",
        "COPY k c DB 2 DB 0",
        "BACKUP",
        "MONITOR",
        "SLOWLOG GET",
        "COMMANDLOG GET 1 large-reply",
        "HOTKEYS",
        "FUNCTION FLUSH",
        "FUNCTION LOAD REPLACE code",
        "ACL RUN default EVAL redis.call('FLUSHALL') 0",
        "CONFIG RECORD database-limits 0=1mb:lru",
        "CATALOG UPDATE message",
        "IMPORT FLUSHSLOTS 0 16383",
    ] {
        assert!(ask(&mut client, line).starts_with("-NOPERM"), "{line}");
    }
    for words in [["get", "k"], ["del", "k"], ["watch", "k"]] {
        let mut command = kvorum();
        command.args(words).args(["--user=app", "--servers", server.address()]);
        let errors = command.env("KVORUM_PASSWORD", "any").run().stderr;
        assert!(String::from_utf8_lossy(&errors).contains("access database"), "{words:?}");
    }
}

mod programs {
    use super::*;

    #[test]
    fn valkey_has_the_same_database_rules() {
        let Some(path) = program("valkey", "valkey-server") else { return };
        let address = free_address();
        let (host, port) = address.split_once(':').unwrap();
        let mut command = std::process::Command::new(path);
        let _valkey = Process::start(command.args(["--bind", host, "--port", port, "--save", ""]));
        until("Valkey listens", || std::net::TcpStream::connect(&address).ok());
        check_database_rules(&address);
    }
}
