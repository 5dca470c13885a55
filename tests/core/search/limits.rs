//! Bad input, limits, and the bounds of a step.

use kvorum::core::search::{Caller, Progress};
use kvorum::core::state::store::search::{
    ExceededLimit, Indexing, maintain_indexes, set_indexing_bytes,
};
use std::ops::Range;

use super::{FULL, Node, search};

const VECTOR: &str = "VECTOR FLAT 6 TYPE FLOAT32 DISTANCE_METRIC L2 DIM";

/// Returns a node whose index `i` has the keys from 0 on, each with its number in all fields.
fn with_documents(count: usize) -> Node {
    let mut node = Node::new();
    node.write(&format!(
        "FT.CREATE i SCHEMA t TEXT NOSTEM INDEXEMPTY g TAG n NUMERIC p GEO v {VECTOR} 1"
    ));
    (0..count).for_each(|key| _ = node.write(&format!("HSET {key} g tag{key} n {key}")));
    assert_eq!(node.ask("FT.SEARCH i * LIMIT 0 0"), format!("*1 :{count}"));
    node
}

/// Makes the indexes start anew.
fn rebuild(node: &mut Node) {
    (0..2).for_each(|_| _ = node.write("SWAPDB 0 1"));
}

/// Repeats a text, with each number in place of `#`.
fn numbered(text: &str, numbers: Range<usize>) -> String {
    numbers.map(|number| text.replace('#', &number.to_string())).collect()
}

#[track_caller]
fn assert_error(reply: &str, cause: &str) {
    assert!(reply.starts_with('-') && reply.contains(cause), "expected {cause}: {reply:.200}");
}

/// Does the background work until none is left, and returns the memory of the indexes.
fn maintain_within(node: &mut Node, limit: u64) -> u64 {
    let store = &mut node.replica.state.store;
    let is_done = (0..10_000).any(|_| {
        store.do_maintenance();
        let is_exceeded = Indexing::of(store).bytes() >= limit;
        maintain_indexes(store, 0, is_exceeded.then_some(FULL));
        store.table.is_settled() && !Indexing::of(store).has_work()
    });
    assert!(is_done, "the background work ends");
    assert_eq!(store.bytes(), store.bytes_from_scratch());
    assert!(!Indexing::of(store).has_backlog(), "no write waits for a paused index");
    assert_eq!(Indexing::of(store).check_invariants(), Ok(()));
    Indexing::of(store).bytes()
}

mod long {
    use super::*;

    #[test]
    fn an_invalid_definition_changes_nothing() {
        let mut node = with_documents(0);
        let before = node.write("FT._DEFINITIONS");
        for (line, cause) in [
            ("CREATE j PREFIX 18446744073709551615 a", "Bad arguments for PREFIX"),
            ("CREATE j SCORE nan SCHEMA a TAG", "Bad arguments for SCORE"),
            ("CREATE j TEMPORARY 1 SCHEMA a TAG", "TEMPORARY in FT.CREATE is not supported"),
            ("CREATE j SCHEMA a TAG SEPARATOR ``", "single character"),
            ("CREATE j SCHEMA a TAG b", "does not have a type"),
            (&format!("CREATE j SCHEMA a {VECTOR} 0"), "Bad arguments for DIM"),
            (&format!("CREATE j SCHEMA a {VECTOR} 32769"), "32768 dimensions"),
            (&format!("CREATE j SCHEMA {}", numbered("f# TAG ", 0..1025)), "1024 fields"),
            (
                &format!("CREATE j STOPWORDS 20000 {} SCHEMA a TAG", "a ".repeat(20_000)),
                "arguments",
            ),
            (&format!("CREATE j SCHEMA {} TAG", "a".repeat(2 << 20)), "bytes of definitions"),
            (&format!("ALTER i SCHEMA ADD {}", numbered("f# TEXT ", 0..128)), "128 TEXT fields"),
            ("ALTER i SCHEMA ADD a TAG t TAG", "Duplicate field"),
            ("ALTER i SCHEMA ADD sortable TAG", "the name of an option"),
        ] {
            assert_error(&node.write(&format!("FT.{line}")), cause);
        }
        assert_eq!(node.write("FT._DEFINITIONS"), before);
    }

    #[test]
    fn an_invalid_search_gets_an_error_with_its_cause() {
        let mut node = with_documents(1);
        node.write(&format!(
            "HSET 0 t `{}` large {}",
            numbered("w# ", 0..1000),
            "x".repeat(1 << 20)
        ));
        for query in
            ["(", "a)", "a|", "@", "@g:{", "@g:{}", "@n:[1", "@n:[nan 1]", "\"a", "%a", "a=>", "\\"]
        {
            for dialect in 1..=2 {
                assert_error(
                    &node.ask(&format!("FT.SEARCH i `{query}` DIALECT {dialect}")),
                    "Syntax error",
                );
            }
        }
        for (arguments, cause) in [
            (&*"(".repeat(100_000), "128 levels"),
            (&"-".repeat(100_000), "128 levels"),
            (&"@t:".repeat(100_000), "128 levels"),
            (&"x|".repeat(20_000), "16384 terms"),
            (&"x".repeat(1 << 20), "1048576 bytes"),
            (
                &format!("{} PARAMS 2 x {}", "$x|".repeat(20), "x".repeat(1 << 16)),
                "bytes of a query",
            ),
            (&format!("%{}%", "x".repeat(1025)), "bytes of a pattern"),
            ("$x", "No such parameter"),
            ("`@p:[0 91 1 km]`", "lat/lon"),
            ("`*=>[KNN 1 @v $v]` DIALECT 2 PARAMS 2 v abc", "blob size (3)"),
            ("`*=>[KNN 1 @v $v]` DIALECT 2 PARAMS 2 v aé\x7f", "NaN"),
            ("`*=>[KNN -1 @v $v]` DIALECT 2 PARAMS 2 v abcd", "KNN"),
            ("* LIMIT 1 18446744073709551615", "LIMIT exceeds"),
            (&format!("* RETURN 390 {}", numbered("large AS f# ", 0..130)), "bytes of a reply"),
            ("* EXPLAINSCORE", "EXPLAINSCORE is not supported"),
        ] {
            assert_error(&node.ask(&format!("FT.SEARCH i {arguments}")), cause);
        }
        for (steps, cause) in [
            (&*format!("FILTER {}", "(".repeat(100_000)), "128 levels"),
            (&format!("FILTER {}1 ", "1+".repeat(999)).repeat(17), "16384 terms"),
            (&"APPLY format('%s%s',@t,@t) AS t ".repeat(64), "bytes in an expression"),
            ("APPLY split(@t,'w') AS a APPLY @a AS b GROUPBY 2 @a @b", "groups for one row"),
            ("APPLY @t+1 AS a", "convert"),
            ("APPLY substr(@t) AS a", "Invalid arguments"),
            ("GROUPBY 1 @g SORTBY 1 @n", "not loaded"),
            ("SUMMARIZE", "SUMMARIZE outside FT.SEARCH is not supported"),
        ] {
            assert_error(&node.ask(&format!("FT.AGGREGATE i * {steps}")), cause);
        }
    }

    #[test]
    fn an_invalid_field_excludes_its_document_until_it_is_repaired() {
        let mut node = with_documents(1);
        let fields = [("n", "nan"), ("p", "0,91"), ("v", "abc"), ("v", "aé\x7f")];
        for (name, value) in fields {
            node.write(&format!("HSET 0 other 1 {name} {value}"));
            assert_eq!(node.ask("FT.SEARCH i * NOCONTENT"), "*1 :0", "{name}");
            node.write(&format!("HDEL 0 {name}"));
            assert_eq!(node.ask("FT.SEARCH i * NOCONTENT"), "*2 :1 0", "{name}");
        }
        assert!(node.ask("FT.INFO i").contains("hash_indexing_failures :4"));
    }

    #[test]
    fn a_document_of_any_size_is_found() {
        let mut node = with_documents(1);
        let (text, tags) = ("whales swimming ".repeat(270_000), "x,".repeat(270_000));
        node.write(&format!("HSET 0 t `{text} last word` g {tags}y"));
        for query in ["whales", "\"last word\"", "@g:{y}", "@n:[0 0]"] {
            assert_eq!(node.ask(&format!("FT.SEARCH i `{query}` NOCONTENT")), "*2 :1 0", "{query}");
        }
    }

    #[test]
    fn a_document_that_would_exhaust_the_memory_fails_searches_until_it_changes() {
        let mut node = Node::new();
        let copies = numbered("t AS t# TEXT ", 0..128);
        node.write(&format!("FT.CREATE i SCHEMA {copies} n NUMERIC"));
        node.write("HSET small t x");
        let large = format!("HSET large t {}", "x".repeat(1 << 20));
        for (repair, found) in
            [("HSET large t x", "*1 :2"), ("DEL large", "*1 :1"), ("HSET large n invalid", "*1 :1")]
        {
            node.write(&large);
            assert!(maintain_within(&mut node, u64::MAX) < 1 << 20);
            assert_error(&node.ask("FT.SEARCH i x"), "OOM the document 'large'");
            assert!(node.ask("FT.INFO i").contains("indexing :1"));
            node.write(repair);
            assert_eq!(node.ask("FT.SEARCH i x LIMIT 0 0"), found, "{repair}");
        }
    }

    #[test]
    fn an_oversized_document_is_indexed_whole_once_the_node_has_the_memory() {
        let mut node = Node::new();
        node.write("FT.CREATE i ON JSON SCHEMA $.g[*] AS g TAG");
        node.write(&format!(r#"JSON.SET k $ {{"g":[{}"last"]}}"#, "true,".repeat(400_000)));
        assert_error(&node.ask("FT.SEARCH i @g:{last}"), "OOM the document 'k'");
        set_indexing_bytes(&mut node.replica.state.store, 1 << 30);
        maintain_within(&mut node, u64::MAX);
        assert_eq!(node.ask("FT.SEARCH i @g:{last} NOCONTENT"), "*2 :1 k");
    }

    #[test]
    fn a_large_property_passes_a_filter() {
        let mut node = Node::new();
        node.write("FT.CREATE i FILTER strlen(@body)>0 SCHEMA g TAG");
        node.write(&format!("HSET k g x body {}", "b".repeat(17 << 20)));
        assert_eq!(node.ask("FT.SEARCH i @g:{x} NOCONTENT"), "*2 :1 k");
    }

    #[test]
    fn a_path_that_an_index_cannot_evaluate_is_refused_or_omits_only_its_field() {
        let (mut node, pattern) = (Node::new(), "`$.a[?(@.b =~ \"x\")].c` AS p TAG");
        assert_error(&node.write(&format!("FT.CREATE i ON JSON SCHEMA {pattern}")), "=~");
        node.write("FT.CREATE i ON JSON SCHEMA $.g AS g TAG $..*..*..*..*..*..*.x AS x TAG");
        assert_error(&node.write(&format!("FT.ALTER i SCHEMA ADD {pattern}")), "=~");
        let deep = "[".repeat(100) + &"]".repeat(100);
        node.write(&format!("JSON.SET k $ {{\"g\":\"x\",\"deep\":{deep}}}"));
        assert_eq!(node.ask("FT.SEARCH i @g:{x} NOCONTENT"), "*2 :1 k");
        assert!(node.ask("FT.INFO i").contains("hash_indexing_failures :1"));
    }

    #[test]
    fn replies_at_the_edges() {
        let (mut node, max) = (with_documents(3), u64::MAX);
        node.write("HSET 2 n 1700000000.123456 t `` v abcd");
        for (line, reply) in [
            ("SEARCH i @t:'' SORTBY n DIALECT 2", "*3 :1 2 *8 n 1700000000.123456 g tag2 t v abcd"),
            ("SEARCH i `(@n==0)|(@n==1) @n>0` NOCONTENT", "*2 :1 1"),
            ("SEARCH i `(@n==0)|(@n==1) @n>0` NOCONTENT DIALECT 2", "*3 :2 0 1"),
            ("SEARCH i `-@g:{tag0} -@g:{tag1}` NOCONTENT", "*2 :1 2"),
            ("SEARCH i `@n:[(inf (-inf]`", "*1 :0"),
            ("SEARCH i * LIMIT 1000000 1000000", "*1 :3"),
            (
                &format!("SEARCH i `*=>[KNN {max} @v $v]` NOCONTENT DIALECT 2 PARAMS 2 v abcd"),
                "*2 :1 2",
            ),
            (&format!("AGGREGATE i * SORTBY 1 @n LIMIT {max} {max}"), "*1 :3"),
            ("AGGREGATE i * LIMIT 0 0", "*1 :3"),
            ("AGGREGATE i * GROUPBY 0 REDUCE TOLIST 1 @g AS l", "*2 :1 *2 l *3 tag0 tag1 tag2"),
        ] {
            assert_eq!(node.ask(&format!("FT.{line}")), reply, "{line}");
        }
    }

    #[test]
    fn a_wide_search_is_complete_and_takes_many_steps() {
        let mut node = with_documents(21_000);
        for (line, reply) in [
            ("SEARCH i @g:{ta*} LIMIT 0 0", "*1 :21000"),
            ("SEARCH i @g:{*20999} NOCONTENT", "*2 :1 20999"),
            ("SEARCH i @n>0 NOCONTENT SORTBY n LIMIT 20998 9", "*2 :20999 20999"),
            (
                "AGGREGATE i * GROUPBY 1 @n GROUPBY 0 REDUCE COUNT_DISTINCT 1 @n AS c",
                "*2 :1 *2 c 21000",
            ),
        ] {
            let (found, steps) = node.finish(&mut search(&format!("FT.{line}")));
            assert!(found == reply && steps > 5, "{line}: {found} after {steps} steps");
            assert_error(&node.ask(&format!("FT.{line} TIMEOUT 1")), "Timeout");
        }
    }

    #[test]
    fn a_search_starts_again_after_it_has_lost_its_best_matches_or_missed_changes() {
        for changes in [0, 33_000] {
            let mut node = with_documents(3000);
            let mut running = search("FT.SEARCH i * NOCONTENT SORTBY n LIMIT 0 1");
            assert_eq!(node.step(&mut running), None);
            node.write(&format!("DEL {}", numbered("# ", 0..500)));
            for key in (500..3000).cycle().take(changes) {
                node.write(&format!("HINCRBY {key} other 1"));
                maintain_indexes(&mut node.replica.state.store, 0, None);
            }
            assert_eq!(node.finish(&mut running).0, "*2 :2500 500");
        }
    }

    #[test]
    fn an_expensive_query_tests_changed_documents_in_steps_and_fails_if_it_cannot_keep_up() {
        // A wildcard counts as the product of the two lengths, although this one fails at once.
        let (mut node, word) = (with_documents(0), "x".repeat(1000));
        let line = format!("FT.SEARCH i {}* LIMIT 0 0", format!("w'?y{word}'|").repeat(5));
        let write = |node: &mut Node, count| {
            (0..count).for_each(|key| _ = node.write(&format!("HSET {key} t {word}")))
        };
        write(&mut node, 2);
        let mut running = search(&line);
        assert_eq!(node.step(&mut running), None);
        write(&mut node, 50);
        let (reply, steps) = node.finish(&mut running);
        assert!(reply == "*1 :50" && steps >= 50, "{reply} after {steps} steps");

        let mut running = search(&line);
        let reply = (0..2000).find_map(|_| {
            write(&mut node, 2);
            node.step(&mut running)
        });
        assert_error(&reply.unwrap(), "change faster");

        let mut running = search(&line);
        assert_eq!(node.step(&mut running), None);
        node.write(&format!("HSET 0 t `{}`", numbered(&format!("#{word} "), 0..20)));
        assert_error(&node.finish(&mut running).0, "tests of one document");
    }

    #[test]
    fn groups_count_for_the_memory_of_a_search() {
        let mut node = with_documents(100);
        let padding = "x".repeat(10_000);
        let mut running = search(&format!(
            "FT.AGGREGATE i * APPLY format('%s{padding}',@n) AS a GROUPBY 1 @a LIMIT 0 0"
        ));
        let sizes =
            std::iter::from_fn(|| node.step(&mut running).is_none().then(|| running.bytes()));
        assert!(sizes.max() > Some(100 * padding.len()));
    }

    #[test]
    fn a_build_without_memory_fails_searches_and_continues_later() {
        let mut node = with_documents(3000);
        rebuild(&mut node);
        maintain_indexes(&mut node.replica.state.store, 0, Some(FULL));
        assert_error(&node.ask("FT.SEARCH i *"), "OOM");
        maintain_indexes(&mut node.replica.state.store, 0, None);
        assert_eq!(node.ask("FT.SEARCH i * LIMIT 0 0"), "*1 :3000");
    }

    #[test]
    fn a_few_large_documents_pause_an_index_whether_or_not_it_is_built() {
        for is_built in [false, true] {
            let mut node = with_documents(0);
            for key in 0..20 {
                node.write(&format!("HSET {key} t `{}`", numbered(&format!("k{key}w# "), 0..3000)));
            }
            if !is_built {
                rebuild(&mut node);
            }
            let bytes = maintain_within(&mut node, 1 << 20);
            assert!(bytes < 2 << 20, "{bytes} bytes");
            assert_error(&node.ask("FT.SEARCH i *"), "OOM");
            assert!(node.ask("FT.INFO i").contains("indexing :1"));

            node.write(&format!("DEL {}", numbered("# ", 0..18)));
            node.write("HSET 18 t changed");
            maintain_within(&mut node, 1 << 20);
            assert_eq!(node.ask("FT.SEARCH i changed|k19w7 NOCONTENT SORTBY t"), "*3 :2 18 19");
        }
    }

    #[test]
    fn the_memory_beyond_a_limit_does_not_grow_with_the_number_of_indexes() {
        let mut node = Node::new();
        (0..64).for_each(|name| _ = node.write(&format!("FT.CREATE {name} SCHEMA t TEXT NOSTEM")));
        node.write(&format!("HSET key t `{}`", numbered("w# ", 0..1200)));
        let bytes = maintain_within(&mut node, 0);
        assert!(bytes < 5 << 20, "{bytes} bytes");
        node.write("DEL key");
        assert_eq!(maintain_within(&mut node, 0), 0);
        assert_eq!(node.ask("FT.SEARCH 63 *"), "*1 :0");
    }

    #[test]
    fn an_index_that_hardly_grows_stays_available_beyond_a_limit() {
        let mut node = with_documents(10);
        node.write(&format!("HSET 0 t `{}`", numbered("w# ", 0..5000)));
        maintain_within(&mut node, u64::MAX);
        for line in ["EXPIRE 0 1000", "HSET new t w7", "FT.CREATE small SCHEMA n NUMERIC"] {
            node.write(line);
            maintain_within(&mut node, 0);
        }
        assert_eq!(node.ask("FT.SEARCH i w7 LIMIT 0 0"), "*1 :2");
        assert_eq!(node.ask("FT.SEARCH small * LIMIT 0 0"), "*1 :11");
    }

    #[test]
    fn a_write_that_changes_no_indexed_field_does_not_reindex_its_document() {
        let (mut node, text) = (with_documents(0), "w ".repeat(1500));
        (0..20).for_each(|key| _ = node.write(&format!("HSET {key} t `{text}`")));
        let bytes = maintain_within(&mut node, u64::MAX);
        for line in ["HINCRBY # views 1", "EXPIRE # 1000", "EXPIRE # 2000", "PERSIST #"] {
            (0..20).rev().for_each(|key| _ = node.write(&numbered(line, key..key + 1)));
            let (reply, steps) = node.finish(&mut search("FT.SEARCH i w NOCONTENT LIMIT 0 1"));
            assert!(reply == "*2 :20 19" && steps < 5, "{line}: {reply} after {steps} steps");
        }
        assert_eq!(maintain_within(&mut node, u64::MAX), bytes);
    }

    #[test]
    fn a_paused_index_resumes_when_it_shrinks_although_the_limit_is_still_exceeded() {
        let mut node = with_documents(0);
        (1000..3000).for_each(|key| _ = node.write(&format!("HSET {key} g tag{key}")));
        maintain_within(&mut node, 0);
        assert_error(&node.ask("FT.SEARCH i *"), "OOM");
        node.write(&format!("DEL {}", numbered("# ", 1000..2990)));
        maintain_within(&mut node, 0);
        assert_eq!(node.ask("FT.SEARCH i * LIMIT 0 0"), "*1 :10");
    }

    #[test]
    fn a_search_of_a_paused_index_waits_for_eviction_but_not_forever() {
        let mut node = with_documents(0);
        node.write(&format!("HSET 0 g {}", "x".repeat(1 << 20)));
        let limit = ExceededLimit { can_evict: true, ..FULL };
        maintain_indexes(&mut node.replica.state.store, 0, Some(limit));
        let [mut early, mut late] = [(); 2].map(|()| search("FT.SEARCH i * LIMIT 0 0"));
        assert_eq!((node.step(&mut early), node.step(&mut late)), (None, None));
        let caller = Caller { connection: 1, user: None, elapsed_ms: 60_000 };
        assert_eq!(early.step(&mut node.replica.state, caller), Progress::Ready);
        assert!(early.reply().unwrap().starts_with(b"-OOM"));
        maintain_within(&mut node, u64::MAX);
        assert_eq!(node.finish(&mut late).0, "*1 :1");
    }

    /// Eviction and listings wait for a key index, which gets one slice in each turn.
    #[test]
    fn a_backlog_does_not_lengthen_the_turns_while_a_key_index_is_built() {
        let mut node = with_documents(0);
        (0..20_000).for_each(|key| _ = node.write(&format!("HSET {key} g tag")));
        let store = &mut node.replica.state.store;
        assert!(!store.order(0));
        maintain_indexes(store, 0, None);
        let documents = Indexing::of(store).statuses().next().unwrap().documents;
        assert!((1..500).contains(&documents), "{documents} documents in one turn");
    }
}
