//! Step counts of scripts. Whether a script exceeds its limit affects the replicated state, so the
//! counts of a cluster version must be the same in every release and with every compiler.

use kvorum_protocol::cluster_version::{COMMANDS, COUNTED_LOOPS, HARDENED};

use super::node::Node;

fn steps(node: &mut Node, script: &str) -> u64 {
    let before = node.state.script_steps();
    let reply = node.call(&["EVAL", script, "0"]);
    assert!(!reply.starts_with('-'), "{script}: {reply}");
    node.state.script_steps() - before
}

#[test]
fn each_cluster_version_keeps_its_count_and_its_memory() {
    let script = "local t = {}
        for i = 1, 3000 do
        t['k' .. i] = {tonumber(i .. '') + '0.5', ('ab'):rep(i % 9), 2 ^ 0.5} end
        for k, v in pairs(t) do redis.call('SET', 'k', v[1]) pcall(error, k) end
        return {#cjson.encode(t), #cmsgpack.pack(t), redis.call('INCRBYFLOAT', 'k', 1)}";
    let found = [COMMANDS, COUNTED_LOOPS, HARDENED].map(|version| {
        let mut node = Node::of_version(version, 1);
        let counted = steps(&mut node, script);
        assert_eq!(steps(&mut node, script), counted, "when it need not be compiled");
        format!("{counted} {}", node.call(&["EVAL", "return tostring({})", "0"]))
    });
    assert_eq!(
        found,
        [
            r"1155025 $21\r\ntable: 0x000000008630\r\n",
            r"1939571 $21\r\ntable: 0x000000008630\r\n",
            r"1911545 $21\r\ntable: 0x000000008650\r\n"
        ]
    );
}

/// Each of these does thousands of things within a few instructions.
#[test]
fn work_within_one_instruction_is_counted() {
    let mut node = Node::new(1);
    for (before, repeated) in [
        ("local s = ('x'):rep(7000)", "s:byte(1, -1)"),
        ("", "unpack({}, 1, 7000)"),
        ("", "select('#', ...)"),
        ("local s = (' '):rep(7000) .. 'x'", "pcall(math.abs, s)"),
        ("local f = loadstring('error(1)', ('x'):rep(70000))", "pcall(f)"),
        ("", "redis.call('INCRBYFLOAT', 'f', '1e4000')"),
    ] {
        let [few, more] = [10, 20].map(|times| {
            let body = format!("{before} for i = 1, {times} do {repeated} end");
            steps(&mut node, &format!("(function(...) {body} end)(unpack({{}}, 1, 7000))"))
        });
        assert!(more - few > 10 * 1000, "{repeated}: {few} and {more} steps");
    }
}

#[test]
fn corrections_of_version_3_leave_older_entries_alone() {
    for (version, is_corrected) in [(COMMANDS, false), (COUNTED_LOOPS, true)] {
        let mut node = Node::of_version(version, 1);
        let hashes = [(); 2].map(|()| {
            node.call(&["BITFIELD", "k", "SET", "u8", "0", "7"]);
            node.state.hash()
        });
        assert_eq!(hashes[0] == hashes[1], is_corrected);

        node.call(&["ACL", "SETUSER", "reader", "on", "+eval", "+get", "~a*"]);
        let script = "local may = redis.acl_check_cmd
            return {may('GET', 'a'), may('GET', 'b'), may('DEL', 'a'), (pcall(may, 'NONE'))}";
        let denied = if is_corrected { r"$-1\r\n" } else { r":1\r\n" };
        let reply = node.call(&["ACL", "RUN", "reader", "EVAL", script, "0"]);
        assert_eq!(reply, format!(r"*4\r\n:1\r\n{}", denied.repeat(3)));
    }
}

#[test]
fn library_corrections_of_version_4_leave_older_entries_alone() {
    let mut node = Node::of_version(COUNTED_LOOPS, 1);
    let script = "return {(pcall(cmsgpack.unpack, '\\255')), redis.error_reply('-X').err}";
    assert_eq!(node.call(&["EVAL", script, "0"]), r"*2\r\n$-1\r\n$1\r\nX\r\n");
}

/// Cluster version 2 treats the number as a position, and counts all elements after it.
#[test]
fn appending_a_number_moves_nothing() {
    let script = "local t = {} for i = 1, 10000 do table.insert(t, 1) end";
    assert!(steps(&mut Node::new(1), script) < 200_000);
}
