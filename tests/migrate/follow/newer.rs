//! The payloads and the replication streams of Redis 8.10, Valkey 9.2 and later releases.

use std::sync::Mutex;

use kvorum_commands::rdb::{Version, seal};

use super::impostor::{self, full_sync};
use super::{Importer, Source, cli, run};
use crate::files::data::{aof, himport, listpack, module, rdb, string};
use crate::support::resp::encode;
use crate::support::server::Server;
use crate::support::until;

/// Returns the reply to `DUMP`.
fn dumped(content: &[&[u8]], version: u16) -> Vec<u8> {
    encode(&[&seal(content.concat(), Version(version))])[4..].to_vec()
}

/// Waits for the last command of a stream, `SET done 1`.
fn wait_for_end(target: &str) {
    until("the stream is applied", || (run(target, "EXISTS done") == ":1").then_some(()));
}

#[test]
fn a_scan_reads_newer_payloads_and_skips_unknown_types() {
    let (redis, server) = (Source::start(""), Server::start(&[]));
    redis.run("HSET hash a 1 bb two; MSET doc - tree - future -");
    let url = impostor::start(&redis, |_, words| match words {
        ["DUMP", "hash"] => {
            Some(dumped(&[&[31, 1, 2], &["a", "bb", "1", "two"].map(string).concat()], 15))
        }
        ["DUMP", "doc"] => Some(dumped(&[&[7], &module("ReJSON-RL", 3, "[2]")], 81)),
        ["TYPE", "doc"] => Some(b"+ReJSON-RL\r\n".into()),
        ["DUMP", "tree"] => Some(dumped(&[&[23, 0]], 81)),
        ["DUMP", "future"] => Some(dumped(&[&[40, 0]], 17)),
        _ => None,
    });
    let import = |flags| cli(server.address(), &format!("import --scan --from {url}{flags}"));
    import("").expect(1, "--skip-unsupported");
    import(" --skip-unsupported")
        .expect(0, "\"tree\": kvorum does not support the path hashes")
        .expect(0, "\"future\": unknown value type 40");
    redis.run("DEL tree future");
    let verify = || cli(server.address(), &format!("verify --against {url}"));
    verify().expect(0, "compared 2 keys: no differences");
    // Valkey prints the sum of 1.5 and 0.5 without a fraction.
    run(server.address(), "JSON.SET doc $ [2.0]");
    verify().expect(0, "no differences");
    run(server.address(), "JSON.SET doc $ [3]");
    verify().expect(1, "the document differs at $[0]");
}

#[test]
fn hashes_with_templates_are_followed() {
    let redis = Source::start("");
    let snapshot = rdb(15, &[&[242, 0, 1], &string("f"), &[30], &string("old"), &listpack("0 v")]);
    let stream = [aof("SELECT 0"), himport("new", "a bb", "1 two"), aof("SET done 1")].concat();
    let url = impostor::start(&redis, move |_, words| {
        (words[0] == "PSYNC").then(|| full_sync(&snapshot, &stream))
    });
    let server = Server::start(&[]);
    let _importer = Importer::start(server.address(), &url);
    wait_for_end(server.address());
    let read = ["HGET old f", "HMGET new a bb"].map(|it| run(server.address(), it));
    assert_eq!(read, ["$1 v", "*2 $1 1 $3 two"]);
}

#[test]
fn writes_to_the_types_of_valkey_stop_a_followed_import_or_are_skipped() {
    let (redis, server) = (Source::start(""), Server::start(&[]));
    let (target, version) = (server.address(), Mutex::new(String::new()));
    let future = seal(vec![40, 0], Version(82));
    let stream = [
        aof("SELECT 0; PHSET tree a FIELDS 1 f v; BF.ADD filter a; SET replaced 1"),
        encode(&[b"RESTORE", b"replaced", b"0", &future, b"REPLACE"]),
        aof("SET done 1"),
    ];
    let url = impostor::start(&redis, move |_, words| match words {
        ["REPLCONF", "version", announced] => {
            *version.lock().unwrap() = (*announced).into();
            None
        }
        ["PSYNC", ..] if *version.lock().unwrap() == "9.2.0" => {
            Some(full_sync(&rdb(81, &[]), &stream.concat()))
        }
        ["PSYNC", ..] => Some(b"-ERR the replica is too old for path hashes\r\n".into()),
        ["BF.LOAD"] => Some(b"-ERR wrong number of arguments for 'BF.LOAD' command\r\n".into()),
        _ => None,
    });
    let stopped = Importer::start(target, &url).end();
    stopped.expect(1, "\"tree\"").expect(1, "no command PHSET; use --skip-unsupported");
    let mut importer = Importer::start(target, &format!("{url} --skip-unsupported"));
    for cause in ["no command PHSET", "filter of Valkey", "unknown value type 40"] {
        importer.wait_for(cause);
    }
    wait_for_end(target);
    assert_eq!(run(target, "DBSIZE"), ":1");
}
