//! The limits and the flags of an RDB export. The module `rdb` compares its data.

use std::fs;
use std::process::Command;

use super::data::{module, noise};
use super::{LATER, Ran, Source, ask, connect, export, import, run, spawn, text};
use crate::support::process::Run as _;
use crate::support::program;
use crate::support::server::Server;

#[test]
fn only_a_named_version_leaves_out_documents() {
    let server = Server::start(&[]);
    run(&mut connect(server.address()), "JSON.SET doc $ [1]; LOCK job 3600000 me");
    let document = module("ReJSON-RL", 3, "[1]");
    let has_document =
        |flags| export(&server, flags).stdout.windows(document.len()).any(|it| it == document);
    assert!(has_document(&["--skip-unsupported"][..]));
    assert!(!has_document(&["--skip-unsupported", "--redis-version=7.0"][..]));
}

#[test]
fn an_export_names_what_redis_cannot_represent() {
    let server = Server::start(&[]);
    let client = &mut connect(server.address());
    run(
        client,
        &format!("HSET user a 1 b 2; HPEXPIREAT user {LATER} FIELDS 1 a; LOCK job 3600000 me"),
    );
    run(client, &format!("SET later 1 PXAT {LATER}; SWAPDB 0 3"));
    let refuse = |flag| Ran::of(spawn(server.address(), &["export", "--format=rdb", "-", flag]));
    refuse("--redis-version=7.4").fails(&[
        "omits 1 lock",
        "--include-leased",
        "--skip-unsupported",
    ]);
    refuse("--include-leased").fails(&["lose their TTLs", "--redis-version 7.4"]);
    let empty = Source::start("redis-server", &[]);
    let url = format!("redis://{}", empty.redis.address());
    Ran::of(spawn(server.address(), &["export", "--include-leased", "--to", &url]))
        .fails(&["lose their TTLs", "--skip-unsupported"]);
    assert_eq!(ask::<u8>(&mut empty.client(), "EXISTS user"), 0);
    let exported = export(&server, &["--skip-unsupported"]);
    exported.warns(r#"1 key, such as "user": hash fields lose their TTLs"#);
    exported.warns("omits 1 lock or leased key");
    let source = Source::loading("redis-server", &exported.stdout);
    let redis = &mut source.client();
    run(redis, "SELECT 3");
    assert_eq!((ask(redis, "DBSIZE"), ask(redis, "HLEN user")), (2_u8, 2_u8));

    let directory = tempfile::tempdir().unwrap();
    let (backup, file) = (directory.path().join("backup"), directory.path().join("dump.rdb"));
    Ran::of(spawn(server.address(), &["backup", text(&backup)])).line();
    let flags = ["--from", text(&backup), "--include-leased", "--no-expiry", "--redis-version=7.4"];
    let arguments = [&["export", "--format=rdb", text(&file)], &flags[..]].concat();
    assert_eq!(Ran::of(spawn(server.address(), &arguments)).stderr, "");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    let other = Server::start(&[]);
    assert_eq!(import(&other, &[], &file).line(), "imported 3 keys");
    let client = &mut connect(other.address());
    run(client, "SELECT 3");
    assert_eq!(
        (ask(client, "PTTL later"), ask(client, "HPTTL user FIELDS 1 a")),
        (-1_i8, (-1_i8,))
    );
}

#[test]
fn a_stream_whose_encoding_differs_between_releases_is_written_for_the_chosen_one() {
    let (server, value) = (Server::start(&[]), noise(1, 16378));
    run(&mut connect(server.address()), &format!("XADD s 1 a {value} b after"));
    let loads = |program: &str, exported: &Ran| {
        let source = Source::loading(program, &exported.stdout);
        let [(_, fields)]: [(String, Vec<String>); 1] = ask(&mut source.client(), "XRANGE s - +");
        assert_eq!(fields, ["a", &value, "b", "after"]);
    };
    let exported = export(&server, &["--redis-version", "7.0"]);
    exported.warns("see --redis-version 8.8");
    loads("redis-server", &exported);
    let Some(redis) = program("redis8", "redis-server") else { return };
    loads(&redis, &export(&server, &["--redis-version", "8.8"]));
}

mod programs {
    use super::*;

    #[test]
    fn valkey_9_receives_field_ttls_and_streams_in_its_own_encodings() {
        let Some(valkey) = program("valkey", "valkey-server") else { return };
        let server = Server::start(&[]);
        let client = &mut connect(server.address());
        run(client, &format!("XADD s 1 a {} b after", noise(1, 16378)));
        run(client, &format!("HSET user a 1 b 2; HPEXPIREAT user {LATER} FIELDS 1 a"));
        let loaded =
            Source::loading(&valkey, &export(&server, &["--redis-version=valkey-9"]).stdout);
        let running = Source::start(&valkey, &[]);
        let urls = [&running, &loaded].map(|it| format!("redis://{}", it.redis.address()));
        assert_eq!(Ran::of(spawn(server.address(), &["export", "--to", &urls[0]])).stderr, "");
        for url in urls {
            Ran::of(spawn(server.address(), &["verify", "--against", &url])).line();
        }
    }

    #[test]
    fn a_file_with_documents_has_a_format_that_valkey_reads() {
        let Some(checker) = program("valkey", "valkey-check-rdb") else { return };
        let server = Server::start(&[]);
        let client = &mut connect(server.address());
        let check = |flags: &[&str]| {
            let (exported, file) =
                (export(&server, flags), tempfile::NamedTempFile::new().unwrap());
            // valkey-json reads the encoding 3, which is the text.
            let document = module("ReJSON-RL", 3, "[1]");
            assert!(exported.stdout.windows(document.len()).any(|it| it == document), "{flags:?}");
            fs::write(&file, &exported.stdout).unwrap();
            let report =
                String::from_utf8(Command::new(&checker).arg(file.path()).run().stdout).unwrap();
            assert!(report.contains("RDB looks OK") && report.contains(" 1 keys read"), "{report}");
            exported
        };
        run(client, "JSON.SET doc $ [1]");
        check(&[]).warns("JSON module");
        run(client, "BF.ADD filter a");
        for release in ["--redis-version=valkey-8", "--redis-version=valkey-9"] {
            let refused =
                Ran::of(spawn(server.address(), &["export", "--format=rdb", "-", release]));
            refused.fails(&["\"filter\"", "Bloom filter", "--skip-unsupported"]);
            check(&[release, "--skip-unsupported"]).warns("Bloom filters are left out");
        }
    }
}
