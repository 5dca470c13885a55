//! The backlog of the indexes, and searches beside it. The simulator and the cluster tests check
//! that it pauses its writers.

use kvorum_core::state::store::search::{
    Indexing, maintain_indexes, measure_entry, settle_backlog,
};

use super::{Node, search};

fn node() -> Node {
    let mut node = Node::new();
    node.write("FT.CREATE i PREFIX 1 d: SCHEMA t TEXT NOSTEM");
    assert_eq!(node.ask("FT.SEARCH i *"), "*1 :0");
    node
}

fn write_texts(node: &mut Node, keys: std::ops::Range<usize>) {
    let text = "w ".repeat(4000);
    keys.for_each(|key| _ = node.write(&format!("HSET d:{key} t `{text}`")));
}

fn documents(node: &Node) -> u64 {
    Indexing::of(&node.replica.state.store).statuses().map(|it| it.documents).sum()
}

#[test]
fn a_write_adds_the_size_of_the_documents_that_it_has_stored() {
    let (mut node, text) = (node(), "word ".repeat(1000));
    for (line, expected) in [
        (&*format!("HSET d:large t `{text}`"), 5000..5100),
        ("HSET d:new t word", 1..100),
        ("HINCRBY d:large views 1", 5000..5100),
        ("EVAL `for n = 1, 3 do redis.call('COPY', 'd:large', 'd:' .. n) end` 0", 15_000..15_300),
        ("EVAL `redis.call('SET', 'lock', 1)` 1 d:large", 0..1),
        ("HSET other:1 t word", 0..1),
        ("SET d:new word", 0..1),
        ("DEL d:large", 0..1),
    ] {
        node.write(line);
        let store = &mut node.replica.state.store;
        let (has_added, bytes) = (measure_entry(store), Indexing::of(store).backlog_bytes());
        assert!(expected.contains(&bytes) && has_added == (bytes > 0), "{line:.40}: {bytes}");
        settle_backlog(store);
        assert_eq!(Indexing::of(store).backlog_bytes(), bytes, "the backlog is not read yet");
        node.ask("FT.SEARCH i *");
        settle_backlog(&mut node.replica.state.store);
    }
}

#[test]
fn the_work_of_a_step_is_bounded() {
    let (mut node, mut running) = (node(), search("FT.SEARCH i * LIMIT 0 0"));
    for round in 0..5 {
        write_texts(&mut node, 20 * round..20 * (round + 1));
        assert_eq!((node.step(&mut running), documents(&node)), (None, round as u64 + 1));
    }
    assert_eq!(node.finish(&mut running).0, "*1 :100");
}

#[test]
fn a_query_advances_beside_a_backlog_and_ends_in_its_first_moment_without_one() {
    let mut node = node();
    (100..20_000).for_each(|key| _ = node.write(&format!("HSET d:{key} t w")));
    node.ask("FT.SEARCH i *");
    let mut running = search("FT.SEARCH i w LIMIT 0 0");
    assert_eq!(node.step(&mut running), None);
    write_texts(&mut node, 0..100);
    let (reply, steps) = node.finish(&mut running);
    assert_eq!((&*reply, steps), ("*1 :20000", 101));
}

#[test]
fn new_writes_do_not_wait_for_a_build() {
    let mut node = node();
    write_texts(&mut node, 0..50);
    node.replica.state.store.count_backlog_as_build();
    node.write("HSET d:new t w");
    let store = &mut node.replica.state.store;
    (0..2).for_each(|_| maintain_indexes(store, 0, None));
    let indexing = Indexing::of(store);
    assert!(indexing.is_building() && !indexing.has_backlog());
    assert_eq!(node.ask("FT.SEARCH i w LIMIT 0 0"), "*1 :51");
    assert!(!Indexing::of(&node.replica.state.store).is_building());
}
