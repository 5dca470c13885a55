//! Compares the permissions that random ACL rules grant with Redis.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::node::Node;
use crate::redis::Redis;
use crate::resp_support::{Value, read_reply};

const USERS: u64 = 400;

/// Rules that both know, and some that neither does. Several words: one rule in parentheses.
const RULES: &[&str] = &[
    "on",
    "off",
    "nopass",
    "resetpass",
    "allkeys",
    "~*",
    "~a*",
    "%R~b*",
    "%W~c",
    "%RW~a*",
    "%r~ab",
    "%R~c",
    "~[ab]?",
    "allchannels",
    "&*",
    "&x*",
    "&y",
    "resetkeys",
    "resetchannels",
    "allcommands",
    "nocommands",
    "+@all",
    "-@all",
    "+@read",
    "-@read",
    "+@write",
    "-@write",
    "+@fast",
    "-@fast",
    "+@slow",
    "-@slow",
    "+@dangerous",
    "-@dangerous",
    "+@string",
    "-@string",
    "+@keyspace",
    "-@keyspace",
    "+@connection",
    "-@connection",
    "+@scripting",
    "+@pubsub",
    "+@admin",
    "-@admin",
    "+@transaction",
    "+@bitmap",
    "+get",
    "-get",
    "+SET",
    "-set",
    "+mget",
    "+config|get",
    "+config",
    "-config",
    "-config|set",
    "+client",
    "-client|kill",
    "+select|0",
    "+select|1",
    "-select",
    "(+get ~b)",
    "(+@write %W~c* &x)",
    "(%R~b +@all -del)",
    "clearselectors",
    "reset",
    "",
    "+nosuch",
    "-nosuch",
    "+@nosuch",
    "+config|nosuch",
    "+config|get|x",
    "+get|",
    "-get|x",
    "%~a",
    "%RWx",
    "%RR~a",
    "~a b",
    "&a b",
    "(+get",
    "(on)",
    "(+get ~x y)",
    "#ab",
    "!ab",
    "nosuch",
    "+",
    "#2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881",
    "!2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881",
];

const COMMANDS: &[&str] = &[
    "get a1",
    "get b1",
    "get c",
    "set a1 v",
    "set b1 v",
    "set b1 v get",
    "set c v",
    "setex c 5 v",
    "psetex c 5 v",
    "setnx c v",
    "getdel c",
    "mget a b1",
    "mset a 1 c 2",
    "msetnx c 1",
    "copy b1 c",
    "copy a b",
    "rename a1 b",
    "rename a c",
    "renamenx a c",
    "del c",
    "del b1",
    "unlink c",
    "exists b",
    "touch b1",
    "ttl a",
    "type b",
    "append c x",
    "setrange c 0 x",
    "getrange b1 0 1",
    "incr a1",
    "incrby c 2",
    "getset a x",
    "getdel a",
    "getex a",
    "getex b1",
    "strlen b1",
    "bitop and c a1 b1",
    "bitop and a b1",
    "bitcount b1",
    "bitfield b1 get u8 0",
    "bitfield b1 set u8 0 1",
    "bitfield_ro b1 get u8 0",
    "setbit c 0 1",
    "persist c",
    "expire c 1",
    "lcs a b1",
    "object encoding b1",
    "memory usage a",
    "publish x1 m",
    "publish y m",
    "publish z m",
    "subscribe x1",
    "subscribe x1 z",
    "psubscribe x*",
    "psubscribe x1",
    "spublish x1 m",
    "ssubscribe x1",
    "unsubscribe",
    "eval s 1 b1",
    "eval s 0",
    "eval_ro s 1 b1",
    "eval_ro s 1 c",
    "fcall f 1 a",
    "fcall_ro f 1 b1",
    "script load x",
    "function list",
    "config get x",
    "config set x y",
    "config resetstat",
    "client id",
    "client kill x",
    "client list",
    "select 0",
    "select 1",
    "ping",
    "echo x",
    "keys *",
    "scan 0",
    "randomkey",
    "dbsize",
    "flushall",
    "flushdb",
    "swapdb 0 1",
    "move a 1",
    "move b1 1",
    "info",
    "multi",
    "exec",
    "discard",
    "watch b1",
    "watch c",
    "unwatch",
    "auth x",
    "hello",
    "quit",
    "reset",
    "wait 0 0",
    "acl whoami",
    "acl list",
    "acl setuser x",
    "acl cat",
    "command count",
    "slowlog get",
    "latency latest",
    "time",
    "lastsave",
    "bgsave",
    "role",
    "readonly",
    "nosuch",
    "get",
    "config nosuch",
];

pub fn words(text: &str) -> Vec<Vec<u8>> {
    text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Whether key patterns restrict a command from cluster version 12 on, unlike in Redis.
pub fn is_flush(command: &str) -> bool {
    ["flushall", "flushdb", "swapdb"].iter().any(|name| command.starts_with(name))
}

/// The words of a `GETUSER`, in an order of their own: Redis shows commands in any.
fn rights(reply: &[u8]) -> Vec<String> {
    let text = String::from_utf8(reply.to_vec()).expect("rules of text");
    let lines = text.lines().filter(|line| !line.starts_with(['$', '*']));
    // Redis has a flag for what kvorum does always.
    let words = lines.flat_map(|line| line.split(' ')).filter(|word| *word != "sanitize-payload");
    let mut words: Vec<_> = words.map(str::to_owned).collect();
    words.sort_unstable();
    words
}

#[test]
fn categories_have_the_commands_that_they_have_in_redis() {
    let (mut redis, mut node) = (Redis::start(), Node::new());
    let names = |reply: Vec<u8>| {
        let Some((Value::Array(names), _)) = read_reply(&reply) else { panic!("names") };
        let names = names.into_iter().map(|name| match name {
            Value::Bulk(name) => String::from_utf8(name).unwrap(),
            other => panic!("{other:?}"),
        });
        names.collect::<Vec<_>>()
    };
    let categories = names(redis.ask(&words("ACL CAT")));
    // Redis 7.0 has no arrays and no modules.
    let extended =
        [&categories[..], &["array", "json", "bloom", "search"].map(String::from)].concat();
    assert_eq!(names(node.ask(0, &words("ACL CAT"))), extended);
    let all = |names: Vec<String>| names.into_iter().collect::<std::collections::BTreeSet<_>>();
    let theirs = all(names(redis.ask(&words("COMMAND LIST"))));
    let ours = all(names(node.ask(0, &words("COMMAND LIST"))));
    let mut differences = Vec::new();
    for category in categories {
        let command = words(&format!("ACL CAT {category}"));
        let [in_theirs, in_ours] = [redis.ask(&command), node.ask(0, &command)].map(names).map(all);
        for name in theirs.intersection(&ours) {
            if in_theirs.contains(name) != in_ours.contains(name) {
                let place = if in_theirs.contains(name) { "Redis" } else { "kvorum" };
                differences.push(format!("{name} is in {category} only in {place}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

mod slow {
    use super::*;

    /// Both servers must describe a user alike, and permit the same commands.
    #[test]
    fn permissions_match_redis() {
        let (mut redis, mut differences) = (Redis::start(), Vec::new());
        let seed = std::env::var("BESIDE_REDIS_SEED").map_or(0, |seed| seed.parse().unwrap());
        for seed in seed..seed + USERS {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut node = Node::new();
            redis.ask(&words("ACL DELUSER ada copy"));
            let mut rules = Vec::new();
            for _ in 0..rng.random_range(1..8) {
                let rule = RULES.choose(&mut rng).unwrap();
                let mut command = words("ACL SETUSER ada");
                command.push(rule.as_bytes().to_vec());
                rules.push(*rule);
                let (theirs, ours) = (redis.ask(&command), node.ask(0, &command));
                if theirs != ours {
                    let [theirs, ours] =
                        [theirs, ours].map(|reply| reply.escape_ascii().to_string());
                    differences.push(format!("{rules:?}\n  Redis:  {theirs}\n  kvorum: {ours}"));
                }
            }
            for text in COMMANDS {
                let mut command = words("ACL DRYRUN ada");
                command.extend(words(text));
                let (theirs, ours) = (redis.ask(&command), node.ask(0, &command));
                let has_patterns = |node: &mut Node| {
                    let shown = rights(&node.ask(0, &words("ACL GETUSER ada")));
                    !shown.iter().any(|rule| rule == "~*")
                        || rules.iter().any(|it| it.starts_with('('))
                };
                let is_intended = is_flush(text) && theirs == b"+OK\r\n" && has_patterns(&mut node);
                if theirs != ours && !is_intended {
                    let [theirs, ours] =
                        [theirs, ours].map(|reply| reply.escape_ascii().to_string());
                    let what = format!("{rules:?} {text}");
                    differences.push(format!("{what}\n  Redis:  {theirs}\n  kvorum: {ours}"));
                }
            }
            // What kvorum shows makes the same user in Redis.
            let listed = node.ask(0, &words("ACL LIST"));
            let Some((Value::Array(users), _)) = read_reply(&listed) else { panic!("a list") };
            let lines = users.iter().map(|line| match line {
                Value::Bulk(line) => str::from_utf8(line).expect("rules of text"),
                other => panic!("{other:?}"),
            });
            // No rule may have made sense.
            let Some(line) = lines.filter_map(|line| line.strip_prefix("user ada ")).next() else {
                continue;
            };
            let mut copy = words("ACL SETUSER copy");
            copy.extend(words(line));
            assert_eq!(redis.ask(&copy), b"+OK\r\n", "{line}");
            let [theirs, ours] = ["ada", "copy"].map(|name| {
                let reply = redis.ask(&words(&format!("ACL GETUSER {name}")));
                rights(&reply)
            });
            if theirs != ours {
                differences.push(format!("{rules:?}\n  Redis:  {theirs:?}\n  kvorum: {ours:?}"));
            }
        }
        let count = differences.len();
        differences.truncate(40);
        assert!(count == 0, "{count} differences\n{}", differences.join("\n"));
    }
}
