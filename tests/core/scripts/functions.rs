//! Function libraries, compared command by command with a real Redis.

use kvorum_protocol::cluster_version::{RELEASE_0_1_5, SHARDS};
use kvorum_protocol::resp::Version;

use super::beside::Both;
use super::node::Node;

const LIBRARY: &str = "#!lua name=mylib\nlocal function double(n) return n * 2 end\n\
    redis.register_function('first', function(keys, args) return {keys, args, double(21)} end)";

const READER: &str = "#!lua name=reader\nredis.register_function{function_name = 'reader', \
    callback = function(keys) return redis.call('GET', keys[1]) end, flags = {'no-writes'}, \
    description = 'reads'}";

/// Each line is the code of a library, without the shebang.
const REFUSED: &str = r#"return 1
foo(
error("a")
redis.call("GET", "a")
x = 1
redis.register_function("first", function() end)
redis.register_function("h", function() end) redis.register_function("h", function() end)
redis.register_function("h-1", function() end)
redis.register_function("h")
redis.register_function()
redis.register_function(1, 2)
redis.register_function("h", "x")
redis.register_function({})
redis.register_function({function_name = "h"})
redis.register_function({function_name = "h", callback = 1})
redis.register_function({function_name = "h", callback = function() end, foo = 1})
redis.register_function({function_name = "h", callback = function() end, flags = 1})
redis.register_function({function_name = "h", callback = function() end, flags = {"x"}})"#;

const FAILING: &str = "#!lua name=failing\n\
    redis.register_function('fails', function() error('x') end)\n\
    redis.register_function('calls', function() redis.call('NOSUCH') end)\n\
    redis.register_function('global', function() return KEYS end)\n\
    redis.register_function('registers', function() redis.register_function('x', print) end)\n\
    redis.register_function('writes', function(k, a) return redis.call('SET', k[1], a[1]) end)";

#[test]
fn functions_answer_as_in_redis() {
    let mut both = Both::start();
    let mut commands: Vec<Vec<String>> = Vec::new();
    let mut add = |line: &str, last: Option<&str>| {
        let words = line.split(' ').map(str::to_owned);
        commands.push(words.chain(last.map(str::to_owned)).collect());
    };
    add("FUNCTION LIST", None);
    add("FUNCTION LOAD", Some(LIBRARY));
    add("FUNCTION LOAD", Some(LIBRARY));
    add("FUNCTION LOAD REPLACE", Some(LIBRARY));
    add("FUNCTION LOAD OTHER", Some(LIBRARY));
    for head in [
        "return 1",
        "#!lua\n",
        "#!py name=x\n",
        "#!lua name=x foo=1\n",
        "#!lua name=x name=y\n",
        "#!lua name=x-y\n",
        "#!lua name=\n",
    ] {
        add("FUNCTION LOAD", Some(head));
    }
    for code in REFUSED.lines() {
        add("FUNCTION LOAD", Some(&format!("#!lua name=x\n{code}")));
    }
    for line in [
        "FUNCTION LIST",
        "FUNCTION LIST WITHCODE",
        "FUNCTION LIST LIBRARYNAME MY*",
        "FUNCTION LIST LIBRARYNAME x*",
        "FUNCTION LIST LIBRARYNAME",
        "FUNCTION LIST NOSUCH",
        "FUNCTION STATS",
        "FUNCTION KILL",
        "FUNCTION DELETE x",
        "FCALL first 1 k a b",
        "FCALL first 0",
        "FCALL_RO first 0",
        "FCALL nosuch 0",
        "FCALL first x",
        "FCALL first 5",
        "FCALL first -1",
        "SCRIPT FLUSH",
        "FLUSHALL",
        "FCALL first 0",
        "FUNCTION RESTORE x",
        "FUNCTION RESTORE x NOSUCH",
    ] {
        add(line, None);
    }
    add("FUNCTION LOAD", Some(READER));
    add("SET k v", None);
    add("FCALL reader 1 k", None);
    add("FCALL_RO reader 1 k", None);
    add("FUNCTION LOAD", Some(FAILING));
    for name in ["fails", "calls", "global", "registers", "writes"] {
        add(&format!("FCALL {name} 1 k v"), None);
        add(&format!("FCALL_RO {name} 1 k v"), None);
    }
    add("FUNCTION STATS", None);
    add("FUNCTION DELETE mylib", None);
    add("FCALL first 0", None);
    add("FUNCTION FLUSH NOW", None);
    add("FUNCTION FLUSH", None);
    add("FUNCTION LIST", None);
    let mut differences = Vec::new();
    for version in [Version::Resp2, Version::Resp3] {
        both.hello(version);
        for command in &commands {
            let words: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
            if let Some(difference) = both.differ(&words) {
                differences.push(format!("{command:?}\n{difference}"));
            }
        }
    }
    super::beside::report(&differences);
}

#[test]
fn dumps_go_from_redis_to_kvorum_and_back() {
    let mut both = Both::start();
    let bulk = |reply: &[u8]| {
        let start = reply.iter().position(|byte| *byte == b'\n').expect("a length") + 1;
        reply[start..reply.len() - 2].to_vec()
    };
    both.redis.ask(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]);
    let dump = bulk(&both.redis.ask(&[b"FUNCTION", b"DUMP"]));
    assert_eq!(both.node.ask(&[b"FUNCTION", b"RESTORE", &dump]), b"+OK\r\n");
    for policy in [&[][..], &[&b"REPLACE"[..]], &[b"FLUSH"], &[b"APPEND"]] {
        let command = [&[&b"FUNCTION"[..], b"RESTORE", &dump], policy].concat();
        assert_eq!(both.differ(&command), None);
        assert_eq!(both.differ(&[b"FCALL", b"first", b"0"]), None);
    }
    let dump = bulk(&both.node.ask(&[b"FUNCTION", b"DUMP"]));
    assert_eq!(both.redis.ask(&[b"FUNCTION", b"RESTORE", &dump, b"FLUSH"]), b"+OK\r\n");
    assert_eq!(both.differ(&[b"FUNCTION", b"LIST", b"WITHCODE"]), None);
}

/// Returns the replies to two calls of a function that has `body`, in a library with some state.
fn two_calls(mut node: Node, body: &str) -> [String; 2] {
    let code = format!(
        "#!lua name=state\nlocal count, all, unset = 0, {{inner = {{}}}}\n\
         redis.register_function('f', function() {body} end)"
    );
    node.call(&["FUNCTION", "LOAD", &code]);
    [(); 2].map(|()| node.call(&["FCALL", "f", "0"]))
}

/// This differs from Redis, where a library's state can vary between nodes.
#[test]
fn a_function_that_keeps_state_between_calls_fails() {
    for body in [
        "count = count + 1 return count",
        "unset = (unset or 0) + 1",
        "all.inner.seen = true",
        "all.inner = nil",
        "table.insert(all, 1)",
        "rawset(all, 1, 1)",
        "collectgarbage() count = 1",
    ] {
        let replies = two_calls(Node::new(1), body);
        let is_refused =
            |it: &String| it.contains("state of its library") || it.contains("readonly");
        assert!(replies.iter().all(is_refused), "{body}: {replies:?}");
    }
    let released = Node::of_version(RELEASE_0_1_5, 1);
    assert_eq!(two_calls(released, "count = count + 1 return count"), [r":1\r\n"; 2]);
}

#[test]
fn a_function_may_change_its_own_variables_and_cache_constants() {
    for body in [
        "local n, t = 0, {} local function add() n = n + 1 t[n] = n end add() return t[1]",
        "unset = unset or redis.call return unset('INCR', 'n') and 1",
        "all.__index = all return setmetatable({}, all).inner and 1",
        "count = 0 return 1",
    ] {
        assert_eq!(two_calls(Node::new(1), body), [r":1\r\n"; 2], "{body}");
    }
}

#[test]
fn duplicates_within_a_payload_change_nothing() {
    let mut both = Both::start();
    let library = |name: char| {
        let code = format!("#!lua name={name}\nredis.register_function('f', function() end)");
        [&[245, u8::try_from(code.len()).unwrap()], code.as_bytes()].concat()
    };
    for (second, checksum) in [('a', 0xa687_8a0a_9954_a9c2_u64), ('b', 0x6d79_7a0b_6669_81d8_u64)] {
        let footer = [&[10, 0][..], &checksum.to_le_bytes()].concat();
        let payload = [library('a'), library(second), footer].concat();
        for policy in ["APPEND", "REPLACE", "FLUSH"] {
            assert_eq!(both.differ(&[b"FUNCTION", b"RESTORE", &payload, policy.as_bytes()]), None);
            assert_eq!(both.node.call(&["FUNCTION", "LIST"]), r"*0\r\n");
        }
        let mut released = Node::of_version(5, 1);
        assert!(released.ask(&[b"FUNCTION", b"RESTORE", &payload]).ends_with(b"exists\r\n"));
        assert_ne!(released.call(&["FUNCTION", "LIST"]), r"*0\r\n");
    }
}

#[test]
fn the_versions_and_the_names_of_valkey_exist_from_cluster_version_9() {
    let library = "#!lua name=v\nlocal name = server.SERVER_NAME .. server.VALKEY_VERSION\n\
        local is_new = redis.REDIS_VERSION_NUM >= 0x070000 and server.VALKEY_VERSION_NUM > 0\n\
        server.register_function('f', function() return is_new and server.call('ECHO', name) end)";
    let mut node = Node::new(1);
    assert_eq!(node.call(&["FUNCTION", "LOAD", library]), r"$1\r\nv\r\n");
    assert_eq!(node.call(&["FCALL", "f", "0"]), r"$11\r\nvalkey9.1.0\r\n");
    assert_eq!(node.call(&["EVAL", "return server == redis", "0"]), r":1\r\n");
    assert!(node.call(&["EVAL", "server.call = 1", "0"]).contains("readonly"));

    let mut node = Node::of_version(SHARDS, 1);
    assert!(node.call(&["FUNCTION", "LOAD", library]).contains("nonexistent global"));
    assert!(node.call(&["EVAL", "return server", "0"]).contains("nonexistent global"));
}
