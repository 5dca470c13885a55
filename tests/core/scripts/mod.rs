//! Script tests: comparison with a real Redis ([`beside`]), and malicious scripts, which must be
//! aborted quickly and without effect ([`hostile`]). [`one_state`](crate::one_state) tests that
//! scripts are deterministic.

mod advisories;
mod beside;
mod bounds;
mod commands;
mod draw;
mod functions;
mod hostile;
mod images;
mod machines;
mod node;
mod overlay;
mod redis;
mod steps;

use node::Node;

#[test]
fn scripts_are_kept_until_they_are_flushed() {
    let mut node = Node::new(1);
    let name = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    assert!(node.call(&["EVALSHA", name, "0"]).starts_with("-NOSCRIPT"));
    assert_eq!(node.call(&["EVAL", "return 1", "0"]), r":1\r\n");
    assert_eq!(node.call(&["EVALSHA", &name.to_uppercase(), "0"]), r":1\r\n");
    assert_eq!(node.call(&["EVALSHA_RO", name, "0"]), r":1\r\n");
    assert_eq!(node.call(&["SCRIPT", "EXISTS", name, "x"]), r"*2\r\n:1\r\n:0\r\n");
    assert_eq!(node.call(&["DBSIZE"]), r":0\r\n", "they are no keys");
    assert_eq!(node.call(&["FLUSHALL"]), r"+OK\r\n");
    assert_eq!(node.call(&["EVALSHA", name, "0"]), r":1\r\n");
    assert_eq!(node.call(&["SCRIPT", "FLUSH"]), r"+OK\r\n");
    assert!(node.call(&["EVALSHA", name, "0"]).starts_with("-NOSCRIPT"));
}

/// Programs that write a number into the source of their scripts would fill the memory.
#[test]
fn the_oldest_evaluated_script_is_evicted() {
    let mut node = Node::new(1);
    let load = |node: &mut Node, source: &str| {
        let reply = node.call(&["SCRIPT", "LOAD", source]);
        reply.split(r"\r\n").nth(1).expect("a name").to_owned()
    };
    let (loaded, first) = (load(&mut node, "return 'loaded'"), "return 'first'");
    node.call(&["EVAL", first, "0"]);
    (0..499).for_each(|number| drop(node.call(&["EVAL", &format!("return {number}"), "0"])));
    let count = |node: &Node| node.state.store.database(kvorum_protocol::limits::LIBRARY).count().0;
    let full = count(&node);
    node.call(&["EVAL", "return 'one more'", "0"]);
    assert_eq!(count(&node), full, "one has gone");
    assert_eq!(node.call(&["SCRIPT", "EXISTS", &loaded]), r"*1\r\n:1\r\n");
    let first = load(&mut Node::new(2), first);
    assert_eq!(node.call(&["SCRIPT", "EXISTS", &first]), r"*1\r\n:0\r\n");
}

#[test]
fn time_is_log_time() {
    let mut node = Node::new(1);
    let script = "return redis.call('TIME')[1]";
    assert_eq!(node.call(&["EVAL", script, "0"]), r"$10\r\n1700000000\r\n");
}

/// As in Redis, where the sequence continues across scripts.
#[test]
fn random_numbers_differ_between_scripts_and_not_between_nodes() {
    let (mut one, mut other) = (Node::new(1), Node::new(2));
    let script = "return {math.random(1e9), math.random(1e9)}";
    let numbers = |node: &mut Node| [0; 3].map(|_| node.call(&["EVAL", script, "0"]));
    let [first, second, third] = numbers(&mut one);
    assert!(first != second && second != third && first != third);
    assert_eq!(numbers(&mut other), [first, second, third]);
}
