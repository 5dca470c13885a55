//! Bounds that do not depend on the step limit, and work that must not depend on the data.

use kvorum_protocol::cluster_version::{COMMANDS, COUNTED_LOOPS, NEWEST};
use kvorum_protocol::limits::SCRIPT_STEPS_RANGE;

use super::node::Node;

const OVER: &str = "-ERR the script is over the limits";

/// The deepest recursions of C and Rust, on top of each other, fit in half of a node's stack.
#[test]
fn nested_recursions_fit_on_the_stack() {
    let script = "local t = {} for i = 1, 999 do t = {t} end
        local source = ''
        for level = 95, 1, -1 do
            source = ('a,'):rep(190 - 2 * level) .. 'a = function() ' .. source .. ' end'
        end
        local function nest(depth)
            if depth > 0 then ('x'):gsub('.', function() nest(depth - 1) end) return end
            cjson.decode(cjson.encode(t))
            cmsgpack.unpack(('\\145'):rep(999) .. '\\1')
            pcall(('a'):rep(1e4):gfind(('(a'):rep(30) .. ('a-'):rep(1e4)))
        end
        nest(190)
        return type(assert(loadstring(source)))";
    let run = move || {
        for version in COMMANDS..=NEWEST {
            let reply = Node::of_version(version, 1).call(&["EVAL", script, "0"]);
            assert_eq!(reply, r"$8\r\nfunction\r\n");
        }
    };
    std::thread::Builder::new().stack_size(4 << 20).spawn(run).unwrap().join().unwrap();
}

/// One call of Lua's own pattern matcher would take years.
#[test]
fn the_step_limit_interrupts_a_loop_within_lua() {
    let script = "('a'):rep(5e4):gfind('.-.-.-.-b')()";
    assert!(Node::of_version(COUNTED_LOOPS, 1).call(&["EVAL", script, "0"]).starts_with(OVER));
}

#[test]
fn similar_strings_cost_no_more_than_random_ones() {
    for padding in [100, 1000] {
        let [similar, random] = ["('x'):rep(40)", "redis.sha1hex(i)"].map(|part| {
            let mut node = Node::new(1);
            let script = format!(
                "local t = {{}} for i = 1000, 1999 do
                    t[i] = 'id' .. i .. ({part}):rep({padding} / 40) end"
            );
            assert_eq!(node.call(&["EVAL", &script, "0"]), r"$-1\r\n");
            node.state.script_steps()
        });
        assert!(similar <= random, "{similar} and {random} steps");
    }
}

#[test]
fn a_command_may_have_as_many_arguments_as_unpack_returns() {
    let script = "local t = {} for i = 1, 7999 do t[i] = i end
        return redis.call('EXISTS', 'k', unpack(t))";
    assert_eq!(Node::new(1).call(&["EVAL", script, "0"]), r":0\r\n");
}

/// Only the first call on a node loads the library. Later ones start from a cached image.
#[test]
fn setresp_while_a_library_loads_has_no_effect_on_calls() {
    let mut node = Node::new(1);
    let library = "#!lua name=lib
        redis.setresp(3)
        redis.register_function('f', function() return type(redis.call('GET', 'k')) end)";
    node.call(&["FUNCTION", "LOAD", library]);
    assert_eq!([(); 2].map(|()| node.call(&["FCALL", "f", "0"])), [r"$7\r\nboolean\r\n"; 2]);
}

mod slow {
    use super::*;

    /// Each script would allocate gigabytes within the highest step limit.
    #[test]
    fn buffers_outside_the_arena_are_bounded() {
        let mut node = Node::new(1);
        node.set_steps_max(*SCRIPT_STEPS_RANGE.end());
        let start = "local s, t = ('x'):rep(1e7), {} for i = 1, 300 do t[i] = s end";
        for rest in [
            "s:rep(300)",
            "table.concat(t)",
            &format!("return s{}", " .. s".repeat(150)),
            "cmsgpack.pack(t)",
            "struct.pack(('s'):rep(300), unpack(t))",
            "('x'):rep(300):gsub('.', function() return s end)",
            "load(function() return table.remove(t) end)",
            "redis.call('PING', unpack(t))",
            "for i = 1, 300 do t[i] = {verbatim_string = {format = 'txt', string = s}} end \
             return t",
        ] {
            let reply = node.call(&["EVAL", &format!("{start}; {rest}"), "0"]);
            assert!(reply.starts_with(OVER), "{rest}: {reply:.200}");
        }
        let library = "#!lua name=long
        local s = ('x'):rep(1e7)
        for i = 1, 300 do
            redis.register_function{function_name = 'f' .. i, callback = s.len, description = s}
        end";
        assert!(node.call(&["FUNCTION", "LOAD", library]).starts_with(OVER));
    }
}
