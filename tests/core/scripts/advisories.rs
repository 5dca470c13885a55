//! The scripts behind Redis's security advisories, under every cluster version that runs scripts.

use kvorum_protocol::cluster_version::{COMMANDS, COUNTED_LOOPS, NEWEST};

use super::node::Node;

const OVER: &str = "over the limits";

/// The name of an advisory or a bug, a script, and a part of its reply.
const CASES: &[(&str, &str, &str)] = &[
    ("CVE-2025-46817", "return {unpack({'a'}, 0, 2^31 - 1)}", "too many results to unpack"),
    ("CVE-2025-46817", "return {unpack({'a'}, -2^31, 2^31 - 1)}", "too many results to unpack"),
    ("CVE-2025-46817", "return {unpack({'a'}, -2^31, -2)}", "too many results to unpack"),
    ("CVE-2025-46817", "return select('#', unpack({1}, -2^31, -2^31 + 2))", ":3"),
    ("CVE-2025-46818", "return getfenv", "nonexistent global"),
    ("CVE-2025-46818", "return setfenv", "nonexistent global"),
    (
        "CVE-2025-46819",
        "local s = ('='):rep(1e5) return #loadstring('return [' .. s .. '[x]' .. s .. ']')()",
        ":1",
    ),
    (
        "CVE-2025-49844",
        "local parts = {'error(1)'}
         load(function() collectgarbage() return table.remove(parts) end, '=a\\0b')()",
        "a:1: 1",
    ),
    // It needs a finalizer, which only userdata can have.
    ("CVE-2024-46981", "return newproxy", "nonexistent global"),
    ("CVE-2024-31449", "return bit.tohex(65535, -2147483648)", "0000FFFF"),
    (
        "CVE-2022-24834",
        "local t, s = {}, ('x'):rep(1e7) for i = 1, 500 do t[i] = s end return cmsgpack.pack(t)",
        OVER,
    ),
    ("CVE-2022-24834", "return cjson.encode(('\\1'):rep(3e7))", OVER),
    ("CVE-2022-24735", "setmetatable(_G, nil)", "readonly table"),
    ("CVE-2022-0543", "return package", "nonexistent global"),
    ("CVE-2021-32626", "local t = {} t[1] = t return t", "reached lua stack limit"),
    ("CVE-2020-14147", "return struct.pack('>I2147483648', '10')", "integral size overflow"),
    ("CVE-2018-11218", "return #cmsgpack.pack(unpack({}, 1, 7000))", ":7000"),
    ("CVE-2018-11218", "return cmsgpack.unpack(('\\1'):rep(1e5))", "stack overflow"),
    ("CVE-2018-11219", "return struct.unpack('b', 'x', 2^62)", "data string too short"),
    ("CVE-2015-4335", "return loadstring(string.dump(function() end))()", "attempt to call a nil"),
    (
        "CVE-2014-5461",
        "local names = ('a,'):rep(190)
         return coroutine.wrap(loadstring('return function(' .. names .. '...) return 1 end')())()",
        ":1",
    ),
    ("CVE-2025-67733", "error({err = 'a\\r\\n+b'})", "-a  +b"),
    ("recursion in gfind", "('a'):rep(3e5):gfind(('a?'):rep(3e5))()", "pattern too complex"),
    (
        "one string as many arguments",
        "local t, s = {}, ('x'):rep(2e7) for i = 1, 7000 do t[i] = s end redis.call(unpack(t))",
        OVER,
    ),
    (
        "many results of xpcall",
        "return #{xpcall(function() return ('x'):rep(99):byte(1, -1) end, error)}",
        ":100",
    ),
];

/// CVE-2025-46818 and CVE-2022-24735.
#[test]
fn libraries_and_metatables_are_read_only_from_version_4_on() {
    let mut node = Node::new(1);
    let libraries = "_G string table math coroutine redis bit struct cjson cmsgpack";
    let others = "getmetatable('') getmetatable(_G) getmetatable(_G).__index getmetatable(bit)";
    for table in libraries.split(' ').chain(others.split(' ')) {
        for change in [
            "t[next(t)] = 1",
            "t.new = 1",
            "rawset(t, 1, 1)",
            "setmetatable(t, nil)",
            "table.insert(t, 1)",
            "setmetatable({}, {__newindex = t}).new = 1",
        ] {
            let reply = node.call(&["EVAL", &format!("local t = {table}; {change}"), "0"]);
            assert!(reply.contains("modify a readonly table"), "{table}, {change}: {reply}");
        }
    }
    let script = "KEYS[1], ARGV[1] = 1, 2 return KEYS[1] + ARGV[1]";
    assert_eq!(node.call(&["EVAL", script, "0"]), r":3\r\n");
    let script = "string.len = 7 return string.len";
    assert_eq!(Node::of_version(COUNTED_LOOPS, 1).call(&["EVAL", script, "0"]), r":7\r\n");
}

mod slow {
    use super::*;

    #[test]
    fn known_attacks_get_a_reply() {
        for version in COMMANDS..=NEWEST {
            let mut node = Node::of_version(version, 1);
            for (name, script, expected) in CASES {
                let reply = node.call(&["EVAL", script, "0"]);
                assert!(reply.contains(expected), "{name}, version {version}: {reply:.200}");
            }
        }
    }
}
