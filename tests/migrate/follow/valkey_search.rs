//! The indexes of valkey-search 1.0 to 1.2, and the aliases that Redis 8.10 lists. A relay sends
//! the replies of the modules.

use std::str::SplitWhitespace;

use super::impostor::{self, full_sync};
use super::{Importer, Source, cli, run};
use crate::files::data::{aof, module, rdb};
use crate::support::server::Server;
use crate::support::until;

const VALKEY_1_0: &str = "index_options [ ] \
    index_definition [ key_type HASH prefixes [ note: ] default_score 1 ] attributes [ \
    [ identifier v attribute v type VECTOR index [ capacity 10240 dimensions 2 distance_metric L2 \
    size 0 data_type FLOAT32 algorithm [ name HNSW m 5 ef_construction 200 ef_runtime 10 ] ] ] \
    [ identifier u attribute user type TAG SEPARATOR | CASESENSITIVE size 1 ] ] \
    backfill_in_progress 0";

const VALKEY_1_1: &str = "index_definition [ key_type JSON prefixes [ ] default_score 1 ] \
    attributes [ [ identifier $.u attribute user type TAG SEPARATOR , CASESENSITIVE 0 size 1 ] \
    [ identifier $.v attribute v type VECTOR algorithm FLAT data_type FLOAT32 dim 3 \
    distance_metric COSINE block_size 1024 capacity 10240 size 0 ] ]";

const VALKEY_1_2: &str = "index_definition [ key_type HASH prefixes [ a: b: ] \
    default_score 0.10000000149011612 score_field EMPTY ] attributes [ \
    [ identifier n attribute n user_indexed_memory 0 type NUMERIC size 0 ] \
    [ identifier t attribute t user_indexed_memory 3 type TEXT \
    WITH_SUFFIX_TRIE 0 NO_STEM 1 WEIGHT 1 ] ] \
    punctuation ,.<>{}[]\"':;!@#$%^&*()-+=~/\\|? stop_words [ x ] with_offsets 1 min_stem_size 4 \
    language english";

/// Encodes a list of words, in which brackets enclose a nested list.
fn reply(text: &str) -> Vec<u8> {
    fn list(words: &mut SplitWhitespace<'_>) -> String {
        let mut all = Vec::new();
        while let Some(word) = words.next().filter(|word| *word != "]") {
            all.push(match word {
                "[" => list(words),
                _ if word.parse::<u64>().is_ok() => format!(":{word}\r\n"),
                _ => format!("+{}\r\n", word.replace("EMPTY", "")),
            });
        }
        format!("*{}\r\n{}", all.len(), all.concat())
    }
    list(&mut text.split_whitespace()).into()
}

/// Answers as a Valkey that has one index, `notes`, in a database.
fn answer(info: &str, is_selected: bool, words: &[&str]) -> Option<Vec<u8>> {
    match words {
        ["FT._LIST"] => Some(reply(if is_selected { "notes" } else { "" })),
        ["FT.INFO", "notes"] if is_selected => Some(reply(&format!("index_name notes {info}"))),
        ["FT.INFO", _] => Some(b"-Index with name 'x' not found in database 0\r\n".into()),
        _ => None,
    }
}

#[test]
fn an_index_of_each_release_is_copied_and_verified() {
    let (redis, server) = (Source::start(""), Server::start(&[]));
    let target = server.address();
    redis.run("SET k v; SELECT 3; SET k v");
    // The definitions that an export turns into these replies.
    for (info, exported) in [
        (
            VALKEY_1_0,
            "PREFIX 1 note: SCHEMA u AS user TAG SEPARATOR | CASESENSITIVE SORTABLE \
             v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 5",
        ),
        (
            VALKEY_1_1,
            "ON JSON SCHEMA $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC COSINE \
             $.u AS user TAG",
        ),
        (VALKEY_1_2, "PREFIX 2 a: b: SCORE 0.1 STOPWORDS 1 x SCHEMA t TEXT NOSTEM n NUMERIC"),
    ] {
        let url =
            impostor::start(&redis, move |database, words| answer(info, database == "0", words));
        let verify = || cli(target, &format!("verify --against {url}"));
        let imported = cli(target, &format!("import --scan --replace --from {url}"));
        assert!(!imported.expect(0, "2 keys").stderr.contains("aliases"), "{imported:?}");
        verify().expect(0, "no differences");
        run(target, &format!("FT.DROPINDEX notes; FT.CREATE notes {exported}"));
        verify().expect(0, "no differences");
        run(target, &format!("FT.DROPINDEX notes; FT.CREATE notes {exported} more NUMERIC"));
        run(target, "FT.ALIASADD alias notes");
        verify().expect(1, "the definition differs").expect(1, "\"alias\": missing in Redis");
    }
}

#[test]
fn an_index_that_cannot_be_copied_is_named_and_can_be_skipped() {
    let (redis, server) = (Source::start(""), Server::start(&[]));
    redis.run("SELECT 3; SET k v");
    for (info, number, cause) in [
        (VALKEY_1_2.replace(",.<>", ""), "0", "PUNCTUATION"),
        (VALKEY_1_2.replace("score_field EMPTY", "score_field rank"), "0", "SCORE_FIELD"),
        ("fields [ ]".into(), "0", "unknown format"),
        (VALKEY_1_2.into(), "3", "database 3"),
    ] {
        let url = impostor::start(&redis, move |database, words| {
            answer(&info, database == number, words)
        });
        let import = |flags| cli(server.address(), &format!("import --scan --from {url}{flags}"));
        import("").expect(1, "search index \"notes\"").expect(1, cause);
        import(" --skip-unsupported").expect(0, cause).expect(0, "imported 1 key");
        let verified = cli(server.address(), &format!("verify --against {url}"));
        verified.expect(1, "\"notes\"").expect(1, "compared 1 key: 1 difference");
    }
}

#[test]
fn the_index_of_a_snapshot_or_of_a_replicated_command_is_followed() {
    let redis = Source::start("");
    for sync in [
        full_sync(&rdb(81, &[&[247], &module("Vk-Search", 1, "definitions")]), &[]),
        full_sync(&rdb(81, &[]), &aof("SELECT 0; FT.CREATE notes WITHOFFSETS SCHEMA t TEXT")),
        full_sync(&rdb(81, &[]), &aof("SELECT 0; FT.INTERNAL_UPDATE id entry header")),
    ] {
        let url = impostor::start(&redis, move |_, words| match words[0] {
            "PSYNC" => Some(sync.clone()),
            _ => answer(VALKEY_1_2, true, words),
        });
        let server = Server::start(&[]);
        let _importer = Importer::start(server.address(), &url);
        until("the index", || (run(server.address(), "FT._LIST") == "*1 +notes").then_some(()));
    }
}

#[test]
fn the_aliases_that_redis_lists_are_scanned() {
    const INFO: &str = "index_name notes index_options [ ] index_definition [ key_type HASH ] \
        attributes [ [ identifier n attribute n type NUMERIC ] ]";
    let (redis, server) = (Source::start(""), Server::start(&[]));
    let url = impostor::start(&redis, |_, words| match words[0] {
        "FT._LIST" => Some(reply("notes")),
        "FT.INFO" => Some(reply(INFO)),
        "FT.ALIASLIST" => Some(reply("alias")),
        _ => None,
    });
    let imported = cli(server.address(), &format!("import --scan --from {url}"));
    assert!(!imported.expect(0, "").stderr.contains("aliases"), "{imported:?}");
    assert_eq!(run(server.address(), "FT.SEARCH alias *"), "*1 :0");
}

#[test]
fn a_temporary_index_needs_a_flag() {
    const INFO: &str = "index_name notes index_options [ ] index_definition [ key_type HASH ] \
        attributes [ [ identifier n attribute n type NUMERIC ] ] cursor_stats [ global_idle 0 ]";
    let (redis, server) = (Source::start(""), Server::start(&[]));
    for (collector, code) in [("", 1), ("gc_stats [ bytes_collected 0 ]", 0)] {
        let url = impostor::start(&redis, move |_, words| match words[0] {
            "FT._LIST" => Some(reply("notes")),
            "FT.INFO" => Some(reply(&format!("{INFO} {collector}"))),
            _ => None,
        });
        let import = |flags| cli(server.address(), &format!("import --scan --from {url}{flags}"));
        assert_eq!(import("").expect(code, "").stderr.contains("TEMPORARY"), code == 1);
        import(" --skip-unsupported").expect(0, "");
        assert_eq!(run(server.address(), "FT.DROPINDEX notes"), "+OK");
    }
}
