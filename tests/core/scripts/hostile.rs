//! Malicious scripts. Each is aborted at a limit, applies no writes and does not affect the next
//! script.

use super::node::Node;

const HOSTILE: &[&str] = &[
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "repeat until false",
    "local function f() return f() end return f()",
    "while true do xpcall(error, function() while true do end end) end",
    "while true do xpcall(function() while true do end end, function() while true do end end) end",
    "while true do local co = coroutine.wrap(function() while true do end end) pcall(co) end",
    "local function f() coroutine.wrap(f)() end while true do pcall(f) end",
    "while true do coroutine.wrap(function() for i = 1, 900 do end end)() end",
    "local s = 'x' while true do s = s .. s end",
    "return string.rep('x', 2 ^ 31 - 1)",
    "return string.rep('x', 1e15)",
    "return ('x'):rep(1e6):rep(1e6)",
    "while true do string.rep('', 2 ^ 31 - 1) end",
    "return string.rep('a', 50000):find('.-.-.-.-b')",
    "return string.rep('a', 50000):match(string.rep('a?', 50) .. string.rep('a', 50) .. 'b')",
    "return string.rep('a', 50000):gsub('a-b', '')",
    "for _ in string.rep('a', 50000):gmatch('.-.-.-b') do end",
    "return string.rep('x(', 100000):find('%b()')",
    "local t = {} while true do t[#t + 1] = t end",
    "local t = {} for i = 1, 2e5 do t[i] = i % 7 end while true do table.sort(t) end",
    "local t = {} for i = 1, 1e5 do t[i] = 1 end
     while true do pcall(table.sort, t, function() return true end) end",
    "local t = {} for i = 1, 1e5 do t[i] = '' end while true do table.concat(t) end",
    "local t = {} for i = 1, 1e5 do t[i] = 1 end while true do table.insert(t, 1, 1) end",
    "local t = {} for i = 1, 1e5 do t[i] = 1 end while true do table.remove(t, 1) t[1e5] = 1 end",
    "local t = {} for i = 1, 1e5 do t[i] = 1 end while true do table.maxn(t) end",
    "local a = ('x'):rep(4e6) local b = a .. 'y' a = a .. 'x' while true do local c = a < b end",
    "local a = ('1'):rep(4e6) while true do local c = a + 0 end",
    "local a = ('1'):rep(4e6) while true do tonumber(a) end",
    "local a = ('x'):rep(4e6) while true do a:upper() end",
    "local a = ('x'):rep(4e6) while true do redis.sha1hex(a) end",
    "local t = {} for i = 1, 3e5 do t[i] = {} end while true do collectgarbage() end",
    "collectgarbage('setpause', 0) collectgarbage('setstepmul', 0)
     local t = {} while true do t[#t + 1] = {} end",
    "local t = {} for i = 1, 64 do t = {t, t} end return t",
    "local t = {} for i = 1, 64 do t = {t, t} end return cjson.encode(t)",
    "local t = {} for i = 1, 15 do t = {t, t, t, t, t, t, t, t} end return cmsgpack.pack(t)",
    "local s = '[' .. ('1,'):rep(1e6) .. '1]' while true do cjson.decode(s) end",
    "while true do redis.call('GET', 'k') end",
    "redis.call('SETRANGE', 'k', 8e6, 'x') while true do redis.call('BITCOUNT', 'k') end",
    "redis.call('SETRANGE', 'k', 3e3, 'x') while true do redis.call('LCS', 'k', 'k', 'LEN') end",
    "for i = 1, 1e4 do redis.call('SET', i, i) end while true do redis.call('KEYS', 'x') end",
    "for i = 1, 1e4 do redis.call('SET', i, i) end while true do redis.call('RANDOMKEY') end",
    "while true do redis.call('SET', 'k', 'x') redis.call('FLUSHALL') end",
    "while true do redis.call('SETRANGE', tostring({}), 8e6, 'x') end",
    "while true do redis.pcall('SET', 'k', ('x'):rep(1e6)) end",
    "while true do loadstring(('x=1 '):rep(1e5)) end",
    "while true do load(function() return ' ' end) end",
    "local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end})
     while true do pcall(function() return t[1] end) end",
    "local t = {} for i = 1, 1e5 do t[i] = i end for i = 1, 1e5 - 1 do t[i] = nil end
     while true do next(t) end",
    "local t = {} for i = 1, 1e5 do t['k' .. i] = i end for i = 1, 1e5 do t['k' .. i] = nil end
     while true do next(t) end",
    "while true do redis.call('INCRBYFLOAT', 'f', '1e4000') end",
    "local s = ('x'):rep(7000) while true do s:byte(1, -1) end",
    "while true do unpack({}, 1, 7000) end",
    "local function f(...) while true do select('#', ...) end end f(unpack({}, 1, 7000))",
    "table.insert({}, -2e9, 1)",
    "local f = ('x'):rep(1e6) while true do struct.size(f) end",
    "local s = ('x'):rep(4e6) while true do pcall(struct.unpack, 's', s) end",
    "local s, p = ('a'):rep(1e5), '[' .. ('x'):rep(1e5) .. 'a]*b' while true do s:find(p) end",
    "local s = {err = ('x'):rep(4e6)} local t = {} for i = 1, 300 do t[i] = s end return t",
    "local t = {} for i = 1, 1e6 do t[2 ^ 52 + i * 2 ^ 32 + 2 ^ 30 - i] = 1 end",
    "redis.call('SET', ('a'):rep(6e4), 1) local p = '*' .. ('a'):rep(3e3) .. 'b'
     while true do redis.call('KEYS', p) end",
    "redis.call('SETRANGE', 'k', 8e6, 'x')
     while true do redis.call('SET', 'k', 'x', 'IFDEQ', '0000000000000000') end",
    "redis.call('SETRANGE', 'k', 1e6, 'x') local t = {} for i = 1, 500 do t[i] = 'n' end
     while true do redis.call('BITOP', 'AND', 'd', 'k', unpack(t)) end",
];

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    let mut node = Node::new(1);
    for script in [
        "local t = {} for i = 1, 1e5 do t = {t} end return t",
        "local t = {} for i = 1, 1e5 do t = {t} end cjson.encode_max_depth(1e9)
         return cjson.encode(t)",
        "cjson.decode_max_depth(1e9) return cjson.decode(('['):rep(1e5))",
        "return cmsgpack.unpack(('\\145'):rep(1e5))",
        "return ('x'):rep(1e4):match(('x?'):rep(1e4))",
        "return loadstring('return ' .. ('('):rep(1e5))",
        "return loadstring('return ' .. ('{'):rep(1e5))()",
        "local function f() return pcall(f) end return f()",
        "local f f = function(s) return (s:gsub('.', f)) end return f('x')",
        "local t = setmetatable({}, {}) getmetatable(t).__index = function(_, k) return t[k] end
         return t.x",
        "local function f() return coroutine.wrap(f)() end return f()",
        "local function f(a, b) table.sort({1, 2, 3}, f) end f()",
    ] {
        // Most replies are errors. The test only requires a reply.
        assert!(node.call(&["EVAL", script, "0"]).ends_with(r"\r\n"), "{script}");
        assert_eq!(node.call(&["EVAL", "return 1", "0"]), r":1\r\n");
    }
}

/// A script's changes to its environment are invisible to the next script.
#[test]
fn no_state_outlives_a_script() {
    let mut node = Node::new(1);
    let check = "local x = pcall(function() return x end)
        return {x, ('x'):rep(3), type(redis.call), type(table.sort)}";
    let expected = node.call(&["EVAL", check, "0"]);
    for script in [
        "string.rep = nil return 1",
        "getmetatable('').__index = nil return 1",
        "getmetatable(_G).__newindex = nil x = 1 return x",
        "table.sort = nil redis.call = nil tostring = nil return 1",
        "local t = {} for i = 1, 1e5 do t[i] = {i} end return 1",
        "coroutine.wrap(function() coroutine.yield() end)() return 1",
    ] {
        node.call(&["EVAL", script, "0"]);
        assert_eq!(node.call(&["EVAL", check, "0"]), expected, "{script}");
    }
}

#[test]
fn functions_that_escape_the_sandbox_are_absent() {
    let mut node = Node::new(1);
    for name in ["os", "io", "require", "package", "debug", "dofile", "loadfile", "print", "module"]
    {
        let reply = node.call(&["EVAL", &format!("return {name}"), "0"]);
        assert!(reply.contains(&format!("nonexistent global variable \\'{name}\\'")), "{reply}");
    }
    // Crafted bytecode could escape the sandbox.
    let script = "return loadstring(string.dump(function() end))";
    assert_eq!(node.call(&["EVAL", script, "0"]), r"$-1\r\n");
}

mod slow {
    use super::*;

    #[test]
    fn every_hostile_script_is_aborted_without_effect() {
        let mut node = Node::new(1);
        node.call(&["MSET", "k", "v", "other", "1"]);
        let before = node.state.hash();
        for script in HOSTILE {
            let script = format!(
                "redis.call('SET', 'k', 'x') redis.call('DEL', 'other') redis.call('FLUSHALL') \
                 {script}"
            );
            let began = std::time::Instant::now();
            let reply = node.call(&["EVAL_RO", "return 1", "0"]);
            assert_eq!(reply, r":1\r\n");
            let reply = node.call(&["EVAL", &script, "0"]);
            println!("{:?} {}", began.elapsed(), &script[86..]);
            assert!(reply.starts_with("-ERR the script is over the limits"), "{script}: {reply}");
            assert_eq!(
                node.call(&["MGET", "k", "other"]),
                r"*2\r\n$1\r\nv\r\n$1\r\n1\r\n",
                "{script}"
            );
            // The script itself is kept, as in Redis.
            node.call(&["SCRIPT", "FLUSH"]);
            assert_eq!(node.state.hash(), before, "{script}");
        }
    }
}
