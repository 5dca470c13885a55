//! Commands that iterate over keys in scripts, and the limits of scripts.

use kvorum_core::state::settings;
use kvorum_protocol::cluster_version::COUNTED_LOOPS;
use kvorum_protocol::limits::SCRIPT_STEPS_DEFAULT;

use super::node::Node;

const OVER: &str = "-ERR the script is over the limits";

fn eval(node: &mut Node, script: &str) -> String {
    node.call(&["EVAL", script, "0"])
}

/// Creates the keys `prefix:1` to `prefix:count` in a database.
fn fill(node: &mut Node, database: u8, prefix: &str, count: usize) {
    let script = format!(
        "redis.call('SELECT', {database})
         for i = 1, {count} do redis.call('SET', '{prefix}:' .. i, 'v') end return 1"
    );
    assert_eq!(eval(node, &script), r":1\r\n");
}

#[test]
fn scan_pages_honour_count_and_are_equal_on_all_nodes() {
    let page = "local page = redis.call('SCAN', ARGV[1], 'COUNT', 7)
        return page[1] .. ' ' .. table.concat(page[2], ' ')";
    let [one, other] = [1, 2].map(|secret| {
        let mut node = Node::new(secret);
        fill(&mut node, 0, "k", 100);
        // Each page comes from another script, and a key is added between two of them.
        let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
        loop {
            let reply = node.call(&["EVAL", page, "0", &cursor]);
            let mut words = reply.split(r"\r\n").nth(1).unwrap().split(' ').map(str::to_owned);
            cursor = words.next().unwrap();
            let page: Vec<String> = words.collect();
            assert!(page.len() == 7 || page.len() < 7 && cursor == "0", "{reply}");
            keys.extend(page.into_iter().filter(|key| key.starts_with("k:")));
            if cursor == "0" {
                return keys;
            }
            node.call(&["SET", &format!("new:{cursor}"), "v"]);
        }
    });
    assert_eq!(one, other);
    let distinct: std::collections::BTreeSet<_> = one.iter().collect();
    assert_eq!((one.len(), distinct.len()), (100, 100));

    let mut old = Node::of_version(COUNTED_LOOPS, 1);
    fill(&mut old, 0, "k", 100);
    assert_eq!(eval(&mut old, "return #redis.call('SCAN', 0, 'COUNT', 7)[2]"), r":100\r\n");
}

#[test]
fn scan_sees_the_writes_of_its_script() {
    let script = "local function all()
            local keys = redis.call('SCAN', 0, 'COUNT', 100)[2]
            table.sort(keys)
            return table.concat(keys)
        end
        redis.call('SET', 'b', 1)
        local seen = {all()}
        for _, command in ipairs({{'SET', 'c', 1}, {'DEL', 'a'}, {'SWAPDB', 0, 1}, {'SET', 'd', 1},
                                  {'SELECT', 1}, {'FLUSHDB'}, {'SET', 'e', 1}}) do
            redis.call(unpack(command))
            seen[#seen + 1] = all()
        end
        return {ok = table.concat(seen, ',')}";
    let mut node = Node::new(1);
    node.call(&["SET", "a", "1"]);
    assert_eq!(eval(&mut node, script), r"+ab,abc,bc,,d,bc,,e\r\n");
}

#[test]
fn randomkey_varies_and_is_equal_on_all_nodes() {
    let script = "local picks = {}
        for i = 1, 200 do picks[i] = redis.call('RANDOMKEY') end
        return picks";
    let [one, other] = [1, 2].map(|secret| {
        let mut node = Node::new(secret);
        assert_eq!(eval(&mut node, "return redis.call('RANDOMKEY')"), r"$-1\r\n");
        fill(&mut node, 0, "k", 9);
        [(); 2].map(|()| eval(&mut node, script))
    });
    assert_eq!(one, other);
    assert_ne!(one[0], one[1], "each entry has its own seed");
    assert!((1..=9).all(|number| one[0].contains(&format!("k:{number}"))), "{}", one[0]);
}

#[test]
fn the_step_limit_is_a_setting_of_cluster_version_4() {
    let (mut node, script) = (Node::new(1), "for i = 1, 200000 do end return 1");
    assert_eq!(eval(&mut node, script), r":1\r\n");
    node.set_steps_max(100_000);
    assert!(eval(&mut node, script).contains("raise script-steps-max"));
    for (name, value) in [("script-steps-max", "0"), ("script-steps-max", "x"), ("port", "1")] {
        assert!(node.call(&["CONFIG", "REPLICATE", name, value]).starts_with("-ERR CONFIG SET"));
    }
    assert_eq!(settings::script_steps_max(&node.state.store), 100_000);
    assert_eq!(node.call(&["FLUSHALL"]), r"+OK\r\n");
    assert_eq!(settings::script_steps_max(&node.state.store), 100_000);

    let mut old = Node::of_version(COUNTED_LOOPS, 1);
    let reply = old.call(&["CONFIG", "REPLICATE", "script-steps-max", "100000"]);
    assert!(reply.starts_with("-ERR unknown subcommand"), "{reply}");
    assert_eq!(eval(&mut old, script), r":1\r\n");
}

#[test]
fn keyspace_events_count_against_the_write_limit_whether_or_not_they_are_published() {
    let mut node = Node::new(1);
    node.set_steps_max(SCRIPT_STEPS_DEFAULT);
    let script = "local key = ('k'):rep(60000) for i = 1, 4000 do redis.call('SET', key, 'v') end";
    assert!(eval(&mut node, script).starts_with(OVER));
}

#[test]
fn a_read_only_script_in_an_entry_does_not_see_the_order_of_the_table() {
    let library = "#!lua name=lib
        redis.register_function{function_name = 'list', flags = {'no-writes'}, callback = function()
            redis.call('SELECT', 0)
            return {redis.call('KEYS', '*'), redis.call('SCAN', 0), redis.call('RANDOMKEY')}
        end}";
    let [one, other] = [1, 2].map(|secret| {
        let mut node = Node::new(secret);
        node.state.store.rekey(secret.into());
        fill(&mut node, 0, "k", 50);
        node.call(&["FUNCTION", "LOAD", library]);
        node.call(&["FCALL", "list", "0"])
    });
    assert!(one.starts_with(r"*3\r\n*50"), "{one}");
    assert_eq!(one, other);
}

#[test]
fn a_script_of_cluster_version_3_reads_the_summaries_of_its_release() {
    let reply =
        eval(&mut Node::of_version(COUNTED_LOOPS, 1), "return redis.call('CONFIG', 'HELP')");
    assert!(reply.contains("until it starts again; all of them or none."), "{reply}");
}

#[test]
fn a_read_only_script_has_the_newest_rules_before_the_cluster_version_is_raised() {
    let mut node = Node::of_version(COUNTED_LOOPS, 1);
    assert!(node.call(&["EVAL_RO", "string.len = 1", "0"]).contains("readonly table"));
    assert_eq!(eval(&mut node, "string.len = 1"), r"$-1\r\n");
}

#[test]
fn a_rule_for_config_set_covers_config_replicate() {
    let mut node = Node::new(1);
    node.call(&["ACL", "SETUSER", "app", "on", "+@all", "-config|set"]);
    let reply =
        node.call(&["ACL", "DRYRUN", "app", "CONFIG", "REPLICATE", "script-steps-max", "1"]);
    assert!(reply.contains("no permissions"), "{reply}");
}

#[test]
fn a_read_only_script_in_an_entry_of_version_3_lists_keys_like_a_read() {
    let mut node = Node::of_version(COUNTED_LOOPS, 1);
    fill(&mut node, 0, "k", 20);
    let list = ["EVAL_RO", "return table.concat(redis.call('KEYS', '*'))", "0"];
    let read = node.call(&list);
    let entry = node.transact(&[&["DEL", "absent"], &list]);
    assert!(entry.ends_with(&read), "{entry} does not end with {read}");
}

#[test]
fn replies_and_steps_do_not_depend_on_when_the_key_index_was_built() {
    let scan = "return {redis.call('SCAN', 0, 'COUNT', 30), redis.call('RANDOMKEY')}";
    let [early, late] = [(1, scan), (2, "return 1")].map(|(secret, first)| {
        let mut node = Node::new(secret);
        fill(&mut node, 0, "old", 100);
        eval(&mut node, first);
        fill(&mut node, 0, "new", 100);
        eval(&mut node, "for i = 1, 30 do redis.call('PEXPIRE', 'old:' .. i, 1) end");
        eval(&mut node, "for i = 31, 60 do redis.call('DEL', 'old:' .. i) end");
        let before = node.state.script_steps();
        let reply = node.transact(&[&["EVAL", scan, "0"], &["RANDOMKEY"], &["EVAL_RO", scan, "0"]]);
        (reply, node.state.script_steps() - before)
    });
    assert!(early.0.contains("new:"), "{}", early.0);
    assert_eq!(early, late);
}

mod slow {
    use super::*;

    #[test]
    fn the_default_limit_lets_a_script_delete_50000_keys_by_prefix() {
        let by_keys = "local n = 0
        for _, k in ipairs(redis.call('KEYS', 'view:*')) do n = n + redis.call('DEL', k) end
        return n";
        let by_scan = "local at, n = '0', 0
        repeat
            local page = redis.call('SCAN', at, 'MATCH', 'view:*', 'COUNT', 1000)
            at = page[1]
            if #page[2] > 0 then n = n + redis.call('UNLINK', unpack(page[2])) end
        until at == '0'
        return n";
        let mut node = Node::new(1);
        node.set_steps_max(SCRIPT_STEPS_DEFAULT);
        fill(&mut node, 0, "other", 10_000);
        for script in [by_keys, by_scan] {
            fill(&mut node, 0, "view", 50_000);
            let before = node.state.script_steps();
            assert_eq!(eval(&mut node, script), r":50000\r\n");
            let steps = node.state.script_steps() - before;
            assert!(
                steps * 10 < SCRIPT_STEPS_DEFAULT.unsigned_abs(),
                "ten times as many fit: {steps}"
            );
        }
    }

    #[test]
    fn passing_over_the_keys_of_other_databases_is_counted() {
        let mut node = Node::new(1);
        fill(&mut node, 1, "other", 20_000);
        node.call(&["SET", "only", "v"]);
        for (name, command) in [
            ("EVAL", "'KEYS', '*'"),
            ("EVAL_RO", "'KEYS', '*'"),
            ("EVAL_RO", "'SCAN', 0"),
            ("EVAL_RO", "'RANDOMKEY'"),
        ] {
            let script = format!("for i = 1, 500 do redis.call({command}) end");
            assert!(node.call(&[name, &script, "0"]).starts_with(OVER), "{name} {command}");
        }
    }

    #[test]
    fn a_script_that_writes_too_much_applies_nothing() {
        let mut node = Node::new(1);
        node.set_steps_max(SCRIPT_STEPS_DEFAULT);
        let script = "for i = 1, 130 do redis.call('SETRANGE', 'k' .. i, 4 * 2 ^ 20, 'x') end";
        assert!(eval(&mut node, script).starts_with(OVER));
        assert_eq!(node.call(&["DBSIZE"]), r":0\r\n");
    }
}
