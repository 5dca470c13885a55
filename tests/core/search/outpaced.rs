//! Searches while documents are written faster than their index reads them.

use std::ops::RangeFrom;

use kvorum::core::state::store::search::{
    Caller, IndexSet, Indexing, Progress, Search, maintain_indexes,
};
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::resp::Version;
use kvorum_protocol::{Op, Read};

use super::{Node, encode, reply_of, search, words};

/// A search of the second of two indexes, whose steps are 100 ms apart.
struct Load {
    node: Node,
    search: Search,
    caller: Caller<'static>,
    keys: RangeFrom<usize>,
}

impl Load {
    fn new() -> Load {
        let mut node = Node::new();
        node.write("FT.CREATE a PREFIX 1 other: SCHEMA t TEXT");
        node.write(
            "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT NOSTEM WEIGHT 5 title TEXT WEIGHT 50 g TAG",
        );
        assert_eq!(node.ask("FT.SEARCH i *"), "*1 :0");
        let caller = Caller { connection: 1, user: None, elapsed_ms: 0 };
        Load { node, search: search("FT.SEARCH i * LIMIT 0 0"), caller, keys: 0.. }
    }

    /// Writes new documents, and takes a step. Returns the reply after the last step.
    fn step(&mut self, documents: usize) -> Option<String> {
        let text = "w ".repeat(4000);
        for key in self.keys.by_ref().take(documents) {
            self.node.write(&format!("HSET d:{key} t `{text}`"));
        }
        self.caller.elapsed_ms += 100;
        self.node.replica.time_ms += 100;
        let progress = self.search.step(&mut self.node.replica.state, self.caller);
        (progress == Progress::Ready).then(|| reply_of(&self.search, Version::Resp2))
    }

    fn indexing(&self) -> Indexing<'_> {
        Indexing::of(&self.node.replica.state.store)
    }

    fn outpaced(&self) -> IndexSet {
        self.search.outpaced_indexes(self.caller)
    }
}

#[test]
fn the_work_of_a_step_is_bounded_and_grows_only_while_writes_exceed_the_throttle() {
    let mut load = Load::new();
    let mut read_after = |written| {
        let count = |load: &Load| load.indexing().statuses().map(|it| it.documents).sum::<u64>();
        let before = count(&load);
        assert_eq!(load.step(written), None);
        count(&load) - before
    };
    let counts = [80; 22].map(&mut read_after);
    assert!(counts[2] <= 6 && counts.iter().all(|count| *count <= 66), "{counts:?}");
    assert_eq!([0; 11].map(&mut read_after), [1; 11]);
    assert!(read_after(80) <= 6);
}

#[test]
fn deletions_do_not_lengthen_the_steps() {
    let mut load = Load::new();
    let text = String::from_iter((0..2000).map(|word| format!("w{word} ")));
    (0..100).for_each(|key| _ = load.node.write(&format!("HSET d:{key} t `{text}`")));
    assert_eq!(load.node.ask("FT.SEARCH i * LIMIT 0 0"), "*1 :100");
    for round in 0..5 {
        (0..20).for_each(|key| _ = load.node.write(&format!("DEL d:{}", 20 * round + key)));
        assert_eq!(load.step(0), None);
    }
    let documents = load.indexing().statuses().map(|it| it.documents).sum::<u64>();
    assert!(documents >= 50, "{documents} documents remain");
}

#[test]
fn a_search_overtakes_moderate_writes_that_escape_the_throttle() {
    let mut load = Load::new();
    let reply = (0..50).find_map(|_| load.step(20));
    assert_eq!(reply, Some(format!("*1 :{}", load.keys.start)));
}

#[test]
fn a_transaction_ends_although_its_indexes_are_written_in_turn() {
    let (mut load, mut calls, mut bytes) = (Load::new(), TransactionBuilder::default(), Vec::new());
    for line in ["FT.SEARCH a * LIMIT 0 0", "FT.SEARCH i * LIMIT 0 0"] {
        calls.call(0, words(line).into_iter().map(str::as_bytes));
    }
    calls.encode(&mut bytes);
    load.search = Search::new(&Read::Transaction(Transaction::trusted(&bytes)));
    assert_eq!(load.step(0), None);
    let reply = (0..50).find_map(|round| {
        let (prefix, text) = (["d", "other"][round % 2], format!("w{round} ").repeat(4000));
        for key in 0..if load.outpaced().is_empty() { 6 } else { 0 } {
            load.node.write(&format!("HSET {prefix}:{key} t `{text}`"));
        }
        let reply = load.step(0);
        (0..10).for_each(|_| maintain_indexes(&mut load.node.replica.state.store, 0, None));
        reply
    });
    assert!(reply.is_some_and(|it| it.ends_with("*1 :6 *1 :6")));
}

#[test]
fn a_search_ends_if_the_writers_follow_its_throttle() {
    let mut load = Load::new();
    assert_eq!(load.step(100), None);
    let reply = (0..300).find_map(|_| load.step(if load.outpaced().is_empty() { 20 } else { 0 }));
    assert_eq!(reply, Some(format!("*1 :{}", load.keys.start)));
    assert!(load.keys.start > 150, "the writers continue");
}

#[test]
fn a_backlog_does_not_throttle_moderate_writers() {
    let mut load = Load::new();
    assert_eq!(load.step(200), None);
    let reply = (0..300).find_map(|_| {
        assert!(load.outpaced().is_empty());
        load.step(1)
    });
    assert_eq!(reply, Some(format!("*1 :{}", load.keys.start)));
}

#[test]
fn a_search_fails_if_its_backlog_keeps_growing_but_not_after_one_large_write() {
    let mut load = Load::new();
    let reply = (0..12).find_map(|_| {
        load.caller.elapsed_ms += 900;
        load.step(80)
    });
    let reply = reply.expect("the search ends");
    assert!(reply.starts_with("-TRYAGAIN documents change faster"), "{reply}");

    let mut load = Load::new();
    assert_eq!((load.step(20), load.step(300)), (None, None));
    assert_eq!((0..400).find_map(|_| load.step(0)).as_deref(), Some("*1 :320"));
}

#[test]
fn only_writes_to_the_documents_of_an_outpaced_index_are_throttled() {
    let mut load = Load::new();
    let text = "word ".repeat(1000);
    load.node.write(&format!("HSET d:large t `{text}`"));
    assert_eq!(load.node.ask("FT.SEARCH i word LIMIT 0 0"), "*1 :1");
    assert_eq!((load.step(20), load.step(20)), (None, None));
    for (line, expected) in [
        ("HSET d:new t word", 1..100),
        (&format!("JSON.SET d:new $ `\"{text}\"`"), 4000..6000),
        ("RESTORE d:new 0 payload", 1..100),
        ("HINCRBY d:large views 1", 2000..2100),
        ("EVAL script 1 d:new", 1..100),
        (&format!("EVAL script 1 counter `{text}`"), 4000..6000),
        ("EVAL script 0", 0..1),
        ("EVAL script 1 lock", 0..1),
        (&format!("SCRIPT LOAD `{text}`"), 0..1),
        ("HSET other:1 t word", 0..1),
        ("SET d:new word", 0..1),
        ("EXPIRE d:large 10", 0..1),
        ("DEL d:large", 0..1),
        ("LEASE KEEPALIVE 1", 0..1),
        ("FT.DROPINDEX i", 0..1),
    ] {
        let call = encode(line);
        let bytes = load.indexing().bytes_to_read(&Op::Call(Call::written(&call)), load.outpaced());
        assert!(expected.contains(&bytes), "{line:.40}: {bytes}");
    }
}
