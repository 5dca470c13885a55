//! The time and the memory of a search follow its terms and its result, not the index.

use kvorum_core::state::store::search::{Indexing, maintain_indexes};
use kvorum_protocol::resp::Version;

use super::{Node, search};

/// Adds documents with four of 3,000 words each, a tag and a number.
fn load(node: &mut Node, keys: std::ops::Range<usize>) {
    for key in keys {
        let text =
            String::from_iter((0..4).map(|at| format!("{:x}q ", (4 * key + at) % 3000 * 7919)));
        node.write(&format!("HSET {key} t `{text}` g g{} n {key}", key % 3));
    }
    node.ask("FT.SEARCH i absent");
}

fn node(documents: usize) -> Node {
    let mut node = Node::new();
    node.write("FT.CREATE i SCHEMA t TEXT NOSTEM g TAG n NUMERIC");
    load(&mut node, 0..documents);
    node
}

#[test]
fn the_steps_of_a_pattern_or_a_range_do_not_grow_with_the_documents() {
    let mut node = node(1000);
    node.write("HSET wanted t `a photograph` n -1");
    let queries =
        ["%photogrph%", "%%%potogrp%%%", "*tograph", "*tog*", "w'*o?raph'", "@n:[0 inf] photo*"];
    let [few, many] = [1000..1000, 1000..12_000].map(|keys| {
        load(&mut node, keys);
        queries.map(|query| {
            node.finish(&mut search(&format!("FT.SEARCH i `{query}` NOCONTENT DIALECT 2")))
        })
    });
    assert_eq!(few, many);
    assert!(few[..5].iter().all(|it| it.0 == "*2 :1 wanted") && few[5].0 == "*1 :0", "{few:?}");
}

#[test]
fn a_phrase_is_found_in_a_long_text() {
    let mut node = node(10);
    let text = "so many little words ".repeat(60_000);
    node.write(&format!("HSET long t `{text} little so`"));
    for (phrase, reply) in [("little so", "*2 :1 long"), ("words many", "*1 :0")] {
        assert_eq!(node.ask(&format!(r#"FT.SEARCH i `"{phrase}"` NOCONTENT"#)), reply);
    }
}

#[test]
fn line_breaks_and_typographic_marks_separate_the_words_of_texts_and_queries() {
    let mut node = node(0);
    node.write("HSET k t `Refund policy\nWe don’t return “damaged” goods—always\u{a0}free`");
    for query in [
        "policy",
        "\"policy we\"",
        "don’t",
        "“damaged”",
        "goods — free",
        "goods—alw*",
        "“%damagd%”",
    ] {
        assert_eq!(node.ask(&format!("FT.SEARCH i `{query}` NOCONTENT")), "*2 :1 k", "{query}");
    }
    assert_eq!(node.ask("FT.SEARCH i goods—never"), "*1 :0");
}

#[test]
fn a_grouping_keeps_its_groups_and_a_sorting_its_page() {
    let mut node = node(6000);
    for (steps, reply) in [
        ("GROUPBY 1 @g REDUCE MAX 1 @n AS m SORTBY 2 @m DESC MAX 1", "*2 :3 *4 g g2 m 5999"),
        ("LOAD * GROUPBY 1 @g REDUCE FIRST_VALUE 1 @n AS f LIMIT 1 1", "*2 :3 *4 g g1 f 1"),
        ("SORTBY 4 @g DESC @n ASC LIMIT 1 1", "*2 :6000 *4 g g2 n 5"),
        ("APPLY -@n AS m FILTER @m<-9 SORTBY 1 @m MAX 1", "*2 :5990 *4 n 5999 m -5999"),
        ("FILTER @n>9 LIMIT 0 1", "*2 :5990 *2 n 10"),
    ] {
        let (mut running, mut peak_bytes) = (search(&format!("FT.AGGREGATE i * {steps}")), 0);
        let found = std::iter::repeat_with(|| {
            peak_bytes = peak_bytes.max(running.bytes());
            node.step(&mut running)
        });
        assert_eq!(found.flatten().next().as_deref(), Some(reply), "{steps}");
        assert!(peak_bytes < 8 << 10, "{steps}: {peak_bytes} bytes");
    }
}

#[test]
fn a_grouping_starts_again_if_a_match_changes() {
    let mut node = node(3000);
    let mut running =
        search("FT.AGGREGATE i * GROUPBY 0 REDUCE MIN 1 @n AS m REDUCE FIRST_VALUE 1 @n AS f");
    assert!((0..3).all(|_| node.step(&mut running).is_none()));
    (0..2990).for_each(|key| _ = node.write(&format!("HINCRBY {key} n 5000")));
    assert_eq!(node.finish(&mut running).0, "*2 :1 *4 m 2990 f 2990");
}

#[test]
fn a_grouping_skips_a_document_whose_change_is_pending() {
    let mut node = node(3000);
    let mut running =
        search("FT.AGGREGATE i * LOAD 1 @t APPLY upper(@t) AS u GROUPBY 0 REDUCE COUNT 0 AS c");
    assert!((0..3).all(|_| node.step(&mut running).is_none()));
    (10..3000).for_each(|key| _ = node.write(&format!("DEL {key}")));
    assert_eq!(node.finish(&mut running).0, "*2 :1 *2 c 10");
}

#[test]
fn a_reply_may_be_as_large_as_that_of_other_reads() {
    let mut node = node(0);
    (0..25).for_each(|key| _ = node.write(&format!("HSET {key} large {}", "x".repeat(4 << 20))));
    for version in [Version::Resp2, Version::Resp3] {
        let mut running = search("FT.SEARCH i * LIMIT 0 25");
        running.version = Some(version);
        let caller = kvorum_core::search::Caller { connection: 1, user: None, elapsed_ms: 0 };
        while running.step(&mut node.replica.state, caller) != super::Progress::Ready {}
        assert!((100 << 20..101 << 20).contains(&running.reply().unwrap().len()));
    }
}

#[test]
fn searches_of_the_former_fields_go_on_after_an_alteration() {
    let mut node = node(6000);
    node.write("HSET 7 color red title `a hat`");
    node.write("HSET 10 size invalid");
    node.ask("FT.SEARCH i absent");
    node.write("FT.ALTER i SCHEMA ADD color TAG title TEXT");
    node.write("FT.ALTER i SCHEMA ADD size NUMERIC");
    node.write("HSET new title hat n 7");
    for (query, reply) in [("@n:[7 7]", "*3 :2 7 new"), ("hat", "*1 :0")] {
        let (found, steps) = node.finish(&mut search(&format!("FT.SEARCH i `{query}` NOCONTENT")));
        assert!(found == reply && steps < 5, "{query}: {found} after {steps} steps");
    }
    assert!(node.ask("FT.INFO i").contains("indexing :1"));
    maintain_indexes(&mut node.replica.state.store, 0, None);
    assert_eq!(node.ask("FT.SEARCH i @color:{red} NOCONTENT"), "*2 :1 7");
    assert!(!Indexing::of(&node.replica.state.store).is_building());
    assert_eq!(node.ask("FT.SEARCH i hat NOCONTENT"), "*3 :2 7 new");
    assert_eq!(node.ask("FT.SEARCH i @n==10 NOCONTENT"), "*1 :0");
}
