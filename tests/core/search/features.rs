//! Scorers, markup, filters, languages, dates and hybrid searches.

use kvorum_protocol::cluster_version::RELEASE_0_1_4;
use kvorum_protocol::resp::Version;

use super::Node;
use crate::support::replica::Replica;

/// Runs lines of the form `COMMAND -> REPLY`. A reply that ends in `...` is a prefix.
#[track_caller]
fn expect(node: &mut Node, script: &str) {
    for line in script.lines().map(str::trim) {
        let (command, expected) = line.split_once(" -> ").unwrap_or((line, "..."));
        let is_search = ["SEARCH", "AGGREGATE", "HYBRID", "TAGVALS", "INFO"].iter();
        let reply = match is_search.map(|it| format!("FT.{it} ")).any(|it| command.starts_with(&it))
        {
            true => node.ask(command),
            false => node.write(command),
        };
        let is_prefix = expected.strip_suffix("...").is_some_and(|it| reply.starts_with(it));
        assert!(is_prefix || reply == expected, "{command}\n  {reply}\n  {expected}");
    }
}

#[test]
fn near_words_rank_above_distant_ones() {
    let mut node = Node::new();
    expect(
        &mut node,
        "FT.CREATE i SCHEMA t TEXT g TAG
        HSET far t `new big old york` g x
        HSET middle t `york old new` g x
        HSET near t `old new york` g x",
    );
    for query in ["`new york`", "new|york", "`ne* yo*`", "`@g:{x} @t:(new york)`", "`new ~york`"] {
        for scorer in ["TFIDF", "BM25"] {
            let options = format!("{query} SCORER {scorer} DIALECT 2");
            expect(
                &mut node,
                &format!(
                    "FT.SEARCH i {options} NOCONTENT -> *4 :3 near middle far
                    FT.SEARCH i {options} NOCONTENT LIMIT 0 1 -> *2 :3 near
                    FT.AGGREGATE i {options} ADDSCORES LOAD 1 __key SORTBY 2 @__score DESC MAX 1 \
                     APPLY 0 AS __score -> *2 :3 *4 __score 0 __key near"
                ),
            );
        }
    }
}

#[test]
fn matches_are_highlighted_and_summarized() {
    expect(
        &mut Node::new(),
        "FT.CREATE i SCHEMA t AS text TEXT u TEXT NOSTEM g TAG
        HSET k t `The Fox runs; one two three four five six: foxes, fox!` u `foxes fox` g fox
        FT.SEARCH i fox HIGHLIGHT RETURN 2 u g -> *3 :1 k *4 u foxes <b>fox</b> g fox
        FT.SEARCH i `@u:fox -owl` HIGHLIGHT TAGS [ ] \
            -> *3 :1 k *6 t The Fox runs; one two three four five six: foxes, fox! u foxes [fox] \
            g fox
        FT.SEARCH i `run fiv*` HIGHLIGHT FIELDS 1 text TAGS [ ] RETURN 1 text \
            -> *3 :1 k *2 text The Fox [runs]; one two three four [five] six: foxes, fox!
        FT.SEARCH i fox SUMMARIZE LEN 2 SEPARATOR | RETURN 1 text \
            -> *3 :1 k *2 text The Fox runs|foxes, fox|
        FT.SEARCH i fox SUMMARIZE FRAGS 1 LEN 1 HIGHLIGHT RETURN 1 text \
            -> *3 :1 k *2 text <b>foxes</b>, <b>fox</b>...
        FT.SEARCH i @g:{fox} SUMMARIZE FRAGS 1 LEN 3 RETURN 1 text -> *3 :1 k *2 text The Fox runs
        FT.SEARCH i fox SUMMARIZE FRAGS 0 LEN 0 RETURN 1 text -> *3 :1 k *2 text
        FT.SEARCH i fox HIGHLIGHT FIELDS 1 absent -> -No such property `absent`
        FT.AGGREGATE i fox HIGHLIGHT -> -ERR HIGHLIGHT outside FT.SEARCH is not supported...",
    );
}

#[test]
fn a_filter_selects_the_documents_as_they_change() {
    expect(
        &mut Node::new(),
        "FT.CREATE i FILTER `@age >= 18 && !startswith(@__key, 'x') || exists(@pass)` SCHEMA t \
            TEXT -> +OK
        HSET a t word age 30
        HSET b t word age 3
        HSET c t word
        HSET x t word age 30
        FT.SEARCH i * NOCONTENT -> *2 :1 a
        HSET a age 17
        HSET b pass 1
        FT.SEARCH i * NOCONTENT -> *2 :1 b
        FT.CREATE j ON JSON FILTER @n!=1 SCHEMA $.n AS n NUMERIC -> +OK
        JSON.MSET j1 $ {\"n\":1} j2 $ {\"n\":2} j3 $ {}
        FT.SEARCH j * NOCONTENT -> *2 :1 j2
        FT.CREATE k FILTER @a== SCHEMA t TEXT -> -Syntax error at offset 4; check the index's FILTER
        FT.CREATE later ON JSON FILTER @n==1 SCHEMA $.x AS x TAG -> +OK
        FT.SEARCH later * NOCONTENT -> *1 :0
        FT.ALTER later SCHEMA ADD $.n AS n NUMERIC -> +OK
        FT.SEARCH later `@n:[1 1]` NOCONTENT -> *2 :1 j1",
    );
}

#[test]
fn greek_words_match_by_their_stem_and_in_any_case() {
    expect(
        &mut Node::new(),
        "FT.CREATE i LANGUAGE greek SCHEMA t TEXT g TAG -> +OK
        HSET people t ανθρώπων
        HSET web t ιστός
        HSET until t έως
        HSET street t ΟΔΟΣ g οδος
        FT.SEARCH i ΑΝΘΡΩΠΟΣ NOCONTENT -> *2 :1 people
        FT.SEARCH i ιστός NOCONTENT -> *2 :1 web
        FT.SEARCH i οδος NOCONTENT VERBATIM -> *2 :1 street
        FT.SEARCH i *δος NOCONTENT -> *2 :1 street
        FT.TAGVALS i g -> *1 οδος
        FT.SEARCH i βαρονταθετε -> *1 :0",
    );
}

#[test]
fn a_stop_word_keeps_its_final_sigma_and_matches_its_capitals() {
    let mut node = Node::new();
    expect(
        &mut node,
        "FT.CREATE i STOPWORDS 1 της SCHEMA t TEXT -> +OK
        HSET k t οδος
        FT.SEARCH i `ΟΔΟΣ ΤΗΣ` NOCONTENT -> *2 :1 k",
    );
    let info = node.ask("FT.INFO i");
    assert!(info.contains("stopwords_list *1 της"), "{info}");
}

#[test]
fn an_index_stems_in_its_language_from_cluster_version_11_on() {
    expect(
        &mut Node::new(),
        "FT.CREATE i LANGUAGE German SCHEMA t TEXT -> +OK
        HSET k t Häuser
        FT.SEARCH i Hauses HIGHLIGHT -> *3 :1 k *2 t <b>Häuser</b>
        FT.SEARCH i Häusern NOCONTENT LANGUAGE english -> *1 :0
        FT.SEARCH i Hauses LANGUAGE hindi -> -ERR the LANGUAGE hindi is not supported...
        FT.CREATE j LANGUAGE chinese SCHEMA t TEXT \
            -> -ERR the LANGUAGE chinese is not supported...",
    );
    expect(
        &mut Node { replica: Replica::at_version(RELEASE_0_1_4), version: Version::Resp2 },
        "FT.CREATE i LANGUAGE german SCHEMA t TEXT -> -ERR a LANGUAGE other than English is not...
        FT.CREATE i FILTER 1 SCHEMA t TEXT -> -ERR FILTER in FT.CREATE is not supported...",
    );
}

#[test]
fn entries_of_cluster_version_10_know_the_queries_that_it_refuses() {
    let mut old = Node { replica: Replica::at_version(RELEASE_0_1_4), version: Version::Resp2 };
    let mut new = Node::new();
    for name in ["FT.CURSOR", "FT.HYBRID", "FT.TAGVALS"] {
        assert_eq!(old.write(&format!("ACL SETUSER app on +{name}")), "+OK");
        let refusal = old.write(name);
        assert!(refusal.starts_with(&format!("-ERR {name} is not supported")), "{refusal}");
        assert!(new.write(&format!("{name} i")).starts_with("-ERR wrong number of arguments"));
    }
}

#[test]
fn the_values_of_a_tag_are_listed() {
    expect(
        &mut Node::new(),
        "FT.CREATE i SCHEMA g TAG t TEXT
        FT.TAGVALS i g -> *0
        HSET a g `Red, blue`
        HSET b g red
        HSET c t word
        FT.TAGVALS i g -> *2 blue red
        FT.TAGVALS i t -> -Not a tag field
        FT.TAGVALS i x -> -No such field",
    );
}

#[test]
fn dates_are_divided_formatted_and_parsed() {
    let mut node = Node::new();
    expect(&mut node, "FT.CREATE i SCHEMA n NUMERIC\nHSET k n 1517417144");
    for (expression, value) in [
        ("timefmt(@n)", "2018-01-31T16:45:44Z"),
        ("timefmt(@n, '%a %b %e %j')", "Wed Jan 31 031"),
        ("parsetime('2018-01-31T16:45:44Z', '%FT%TZ')", "1517417144"),
        ("parsetime('2018-01-31 01 +0100', '%F %H %z')", "1517356800"),
        ("month(@n)", "1514764800"),
        (
            "format('%s %s %s %s', year(@n), monthofyear(@n), dayofmonth(@n), dayofyear(@n))",
            "2018 0 31 30",
        ),
        ("parsetime('x', '%Y')", "$-1"),
        ("year(-5)", "$-1"),
        ("timefmt(1e300)", "$-1"),
        ("timefmt(@n, '%')", "$-1"),
    ] {
        let reply = node.ask(&format!("FT.AGGREGATE i * APPLY `{expression}` AS v"));
        assert!(reply.ends_with(&format!(" v {value}")), "{expression}: {reply}");
    }
}

/// The floats 2, 3 and 8, whose bytes are ASCII.
const FLOATS: [&str; 3] = ["\0\0\0@", "\0\0@@", "\0\0\0A"];

fn shop() -> Node {
    let (mut node, [two, three, eight]) = (Node::new(), FLOATS);
    let script = format!(
        "FT.CREATE i SCHEMA t TEXT n NUMERIC v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2
        HSET a t `red shoes` n 1 v {eight}
        HSET b t `shoes with long laces` n 2 v {three}
        HSET c t dress n 2 v {two}"
    );
    expect(&mut node, &script);
    node
}

#[test]
fn neighbors_need_no_dialect_and_come_nearest_first() {
    let script = "FT.SEARCH i `*=>[KNN 3 @v $v]` NOCONTENT ? -> *4 :3 c b a
        FT.SEARCH i `(red|shoes)=>[KNN 3 @v $v]` NOCONTENT ? -> *3 :2 b a
        FT.SEARCH i `(red|shoes)=>[KNN 3 @v $v]` NOCONTENT SCORER BM25STD ? -> *3 :2 a b
        FT.SEARCH i `*=>[KNN 3 @v $v]` DIALECT 1 ? -> -Syntax error...";
    expect(&mut shop(), &script.replace('?', &format!("PARAMS 2 v {}", FLOATS[0])));
}

#[test]
fn a_hybrid_search_fuses_ranks_or_scores() {
    let script = "! KNN 2 K 2 COMBINE RRF 2 CONSTANT 1 ? \
            -> = :3 +results *3 *4 __key b __score 0.666666666667 *4 __key a __score 0.5 *4 \
            __key c __score 0.5 +warnings *0 +execution_time...
        ! COMBINE RRF 2 WINDOW 1 LOAD 1 @__key ? \
            -> = :2 +results *2 *2 __key a *2 __key c +warnings...
        ! YIELD_SCORE_AS near COMBINE LINEAR 6 ALPHA 0 BETA 2 YIELD_SCORE_AS all LOAD 1 t LIMIT \
            1 1 ? -> = :3 +results *1 *6 all 1 near 0.5 t shoes with long laces +warnings...
        ! RANGE 2 RADIUS 0.5 FILTER 1 `@n:[1 1]` LOAD 3 @__key AS id ? \
            -> = :2 +results *2 *2 id a *2 id b +warnings...
        ! FILTER `@n:[2 2]` GROUPBY 1 @n REDUCE COUNT 0 AS c FILTER @c>1 ? \
            -> = :1 +results *1 *4 n 2 c 2 +warnings...
        ! LOAD * SORTBY 2 @t ASC LIMIT 0 1 ? -> = :3 +results *1 *6 t dress...
        HSET c sum 50 near 0
        ! YIELD_SCORE_AS near COMBINE RRF 4 CONSTANT 1 YIELD_SCORE_AS sum LOAD * LIMIT 0 1 ? \
            -> = :3 +results *1 *10 sum 0.75 near...
        ! -> -No such parameter `v`
        ! RANGE 0 ? -> -RANGE needs a RADIUS...
        ! COMBINE FUNCTION ? -> -ERR COMBINE FUNCTION is not supported...
        ! ? WITHCURSOR -> -ERR WITHCURSOR outside FT.AGGREGATE is not supported...
        FT.HYBRID i SEARCH shoes VSIM @t $v ? -> -Expected a VECTOR field...
        FT.HYBRID i VSIM @v $v SEARCH shoes ? -> -Expected SEARCH, but found `VSIM`";
    let script = script
        .replace('!', "FT.HYBRID i SEARCH shoes VSIM @v $v")
        .replace("-> =", "-> *8 +total_results");
    expect(&mut shop(), &script.replace('?', &format!("PARAMS 2 v {}", FLOATS[0])));
}
