//! A script that is an entry of its own may run in the lean interpreter, and one in a transaction
//! never does. Nodes differ in which they take, so both must end the same.

use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use super::beside::SCRIPTS;
use super::draw;
use super::node::Node;

/// Runs each script both ways. Answers how many took other steps, which shows the lean interpreter.
fn compare(scripts: impl IntoIterator<Item = impl AsRef<str>>) -> usize {
    let (mut alone, mut full) = (Node::new(1), Node::new(1));
    let mut lean_runs = 0;
    for script in scripts {
        let script = script.as_ref();
        let command = ["EVAL", script, "2", "one", "two", "first", "2"];
        let before = [&alone, &full].map(|node| node.state.script_steps());
        alone.say(&command);
        full.transact(&command);
        let replies = [&alone.state.reply, &full.state.reply[b"*1\r\n".len()..]];
        let [reply, expected] = replies.map(|reply| reply.escape_ascii().to_string());
        assert_eq!(reply, expected, "{script}");
        assert_eq!(alone.state.hash(), full.state.hash(), "{script}");
        let steps = [alone.state.script_steps() - before[0], full.state.script_steps() - before[1]];
        lean_runs += usize::from(steps[0] != steps[1]);
    }
    lean_runs
}

#[test]
fn written_and_drawn_scripts_end_the_same_in_both() {
    assert!(compare(SCRIPTS.into_iter().flat_map(|scripts| scripts.split("\n--\n"))) > 30);
    let drawn = (0..20_000).map(|seed| draw::program(&mut SmallRng::seed_from_u64(seed)));
    assert!(compare(drawn) > 1000);
}

#[test]
fn whatever_could_tell_them_apart_runs_once_in_the_full_one() {
    let scripts = [
        "return {map = redis}",
        "local t = {} for i = 1, 9 do t[{i}] = i end return {set = t}",
        "local t = {1, nil, 3} t[{}] = 1 t[5] = 5 return #t",
        "return type(math)",
        "return type(_G)",
        "return type(redis.sha1hex)",
        "redis.sha1hex = 1 return 1",
        "redis.call = nil return 1",
        "return type(KEYS[1].len)",
        "return tonumber('ff', 16)",
        "return tonumber({1})",
        "return tonumber()",
        "return redis.call('NOSUCH')",
        "for i = 1, 100000 do end return 1",
        "while true do end",
        "return (",
    ];
    assert_eq!(compare(scripts.map(|rest| format!("redis.call('INCR', KEYS[1]) {rest}"))), 0);
}

#[test]
fn its_own_functions_answer_as_those_of_lua() {
    let values =
        ["nil", "false", "0", "'0'", "'-0'", "' 0x10 '", "'1e2'", "''", "'1x'", "'1\\0'", "type"];
    let scripts =
        values.map(|it| format!("return {{type({it}), (tonumber({it}) or 'nil') .. ''}}"));
    assert_eq!(compare(scripts), values.len());
}

#[test]
fn a_script_finds_nothing_of_its_earlier_runs() {
    for script in [
        "local seen = KEYS.mark or ARGV[1] KEYS.mark, ARGV[1] = 1, 2 return seen",
        "local seen = type(redis.pcall) redis.pcall = 1 return seen",
        "local ok = redis.call('SET', KEYS[1], 1) local seen = ok.mark ok.mark = 1 return seen",
        "local seen, other if seen or other then return 1 end seen, other = 1, 1",
        "if redis.call('INCR', KEYS[1]) == 150 then return 1 + {} end return {KEYS, ARGV}",
    ] {
        compare([script; 100].into_iter().chain(["return 7"; 3]).chain([script; 100]));
    }
}
