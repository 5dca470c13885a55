//! A script sees nothing of the scripts before it. In these tests the interpreter also compares its
//! memory with the whole image after every script.

use super::node::Node;

/// Changes each kind of object that exists before a function is called.
const LIBRARY: &str = "#!lua name=lib
    local count, list, map, meta = 0, {1, 2, 3}, {a = 1, b = 2, c = 3}, {x = 1}
    local words = ('one two three'):gmatch('%a+')
    local function deep(n) return n == 0 and 0 or 1 + deep(n - 1) end
    local changes = {
        function() count = count + 1 end,
        function() list[1] = list[1] + 1 map.a = nil end,
        function() map.d = 4 end,
        function() for i = 4, 9 do list[i], map[i] = i, i end end,
        function() table.sort(list, function(a, b) return a > b end) table.remove(list) end,
        function() setmetatable(list, {__index = function() return 7 end}) end,
        function() return setmetatable({}, meta).absent end,
        function() pcall(rawset, list, nil, 1) end,
        function() return words() end,
        function() return deep(100) end,
        function() return count .. 'x' end,
        function() for i = 1, 1000 do count = tostring(i) end end,
        function() map = {} collectgarbage() end,
        function() return loadstring('return 1')() end,
        function() coroutine.wrap(function() count = 5 coroutine.yield() end)() end,
        function() cjson.encode_max_depth(5) count = 1 error('failed') end,
        function() count = 1 return ('x'):rep(2e8) end,
    }
    redis.register_function('change', function(_, arguments)
        local result = changes[tonumber(arguments[1])]()
        return {tostring(result), count, list, list[20] or 0, map.a or 0, tostring({}), gcinfo()}
    end)";

#[test]
fn replies_and_steps_do_not_depend_on_earlier_scripts() {
    let start = || {
        let mut node = Node::new(1);
        assert_eq!(node.call(&["FUNCTION", "LOAD", LIBRARY]), r"$3\r\nlib\r\n");
        node
    };
    let run = |node: &mut Node, command: &[&str]| {
        let before = node.state.script_steps();
        (node.call(command), node.state.script_steps() - before)
    };
    let mut used = start();
    for number in (1..=17).map(|number: u32| number.to_string()) {
        let script = "return {tostring(ARGV), ARGV[1], collectgarbage('count') * 1024}";
        for command in [["FCALL", "change", "0", &number], ["EVAL", script, "0", &number]] {
            let expected = run(&mut start(), &command);
            (0..2).for_each(|_| assert_eq!(run(&mut used, &command), expected, "{command:?}"));
        }
    }
}

/// The descriptions exceed the memory limit only together with the one registered during loading.
#[test]
fn a_cached_library_counts_its_descriptions_against_the_memory_limit() {
    let library = "#!lua name=lib
        local register, text = redis.register_function, ('x'):rep(2 ^ 20)
        local function add(name, callback)
            register{function_name = name, callback = callback, description = text}
        end
        add('f', function() for i = 1, 127 do add('f' .. i, add) end return 1 end)";
    let mut node = Node::new(1);
    assert_eq!(node.call(&["FUNCTION", "LOAD", library]), r"$3\r\nlib\r\n");
    let compiled = node.call(&["FCALL", "f", "0"]);
    assert!(compiled.contains("over the limits"), "{compiled}");
    assert_eq!(node.call(&["FCALL", "f", "0"]), compiled);
}

/// The write barrier does not cover the stack of a coroutine in an image.
#[test]
fn a_library_cannot_create_a_coroutine_while_it_loads() {
    let reply = Node::new(1).call(&["FUNCTION", "LOAD", "#!lua name=lib\nlocal c = coroutine"]);
    assert!(reply.contains(r"nonexistent global variable \'coroutine\'"), "{reply}");
}

#[test]
fn integers_are_printed_like_other_numbers() {
    let script = "
        for _, n in ipairs{0, 1, 10, 1.5, -1, 1e14 - 1, 1e14, 1e15, 2 ^ 63, -1 / math.huge} do
            assert(n .. '' == ('%.14g'):format(n))
            assert(redis.call('ECHO', n) == ('%.17g'):format(n))
        end return 1";
    assert_eq!(Node::new(1).call(&["EVAL", script, "0"]), r":1\r\n");
}
