//! JSON documents and Bloom filters. Redis 8.8 has saved the fixtures, with the modules for JSON,
//! search and Bloom filters of Redis Stack 7.4.

use super::data::{aof, noise, rdb, string};
use super::*;

const STRINGS: &[u8] = include_bytes!("../../fixtures/modules/strings.rdb");
const VALUES: &[u8] = include_bytes!("../../fixtures/modules/values.rdb");

#[test]
fn the_files_of_a_redis_with_modules_are_imported() {
    let server = Server::start(&[]);
    let client = &mut connect(server.address());
    assert_eq!(import_file(&server, &[], STRINGS).line(), "imported 2 keys");
    run(client, "FLUSHALL");
    assert_eq!(import_file(&server, &[], VALUES).line(), "imported 2 keys");
    let document = r#"{"z":[1,1.0,-2.5e30,18446744073709551615],"a":{"é":"\n"},"n":null}"#;
    assert_eq!(ask::<String>(client, "JSON.GET document"), document);
    assert_eq!(ask::<String>(client, "PEXPIRETIME document"), LATER);
    // This command has created the filter in Redis.
    run(client, "BF.INSERT twin CAPACITY 2 ITEMS a b c d e");
    assert_eq!(ask::<Vec<u8>>(client, "DUMP filter"), ask::<Vec<u8>>(client, "DUMP twin"));
}

#[test]
fn a_document_in_cbor_is_imported_with_the_commands_after_it() {
    // The id of `ReJSON-RL` in encoding 4, the tag of a string, and a typed array of one `f32`.
    let module = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05";
    let cbor = string(b"\xa1\x61v\xd8\x55\x44\x00\x00\xc0\x3f");
    // Redis logs the last command although it fails.
    let commands = aof("JSON.ARRAPPEND k v 2; JSON.SET k w 3; BF.RESERVE f 0.01 1 NONSCALING; \
         BF.INSERT f NOCREATE ITEMS a; BF.ADD f b");
    let file = [rdb(14, &[&[7], &string("k"), module, &cbor, &[0]]), commands];
    let server = Server::start(&[]);
    assert_eq!(import_file(&server, &[], &file.concat()).line(), "imported 1 key, 5 commands");
    assert_eq!(
        ask::<String>(&mut connect(server.address()), "JSON.GET k"),
        r#"{"v":[1.5,2],"w":3}"#
    );
}

mod slow {
    use super::*;

    #[test]
    fn values_over_the_limit_of_an_argument_return_from_each_kind_of_export() {
        let server = Server::start(&["--value-bytes-max", "300000"]);
        let client = &mut connect(server.address());
        run(client, "JSON.SET long $ []; BF.RESERVE wide 0.01 600000; JSON.SET j $ {}; BF.ADD f a");
        for at in 1..=3 {
            let text = noise(at, 250_000);
            run(client, &format!(r#"JSON.ARRAPPEND long $ "é\"{text}"; PEXPIREAT long {LATER}"#));
            run(client, &format!("BF.LOADCHUNK wide {} {text}", 1 + at * text.len()));
        }
        let contents = |client: &mut Connection| {
            let read = |key| ["DUMP", "PEXPIRETIME"].map(|it| ask(client, &format!("{it} {key}")));
            ["long", "wide", "j", "f"].map::<_, [redis::Value; 2]>(read)
        };
        let (expected, directory) = (contents(client), tempfile::tempdir().unwrap());
        let (backup, tool) =
            (directory.path().join("backup"), |it: &[&str]| Ran::of(spawn(server.address(), it)));
        tool(&["backup", text(&backup)]).line();
        for exported in [
            export(&server, &["--redis-version", "7.4"]),
            tool(&["export", "-"]),
            tool(&["export", "--from", text(&backup), "-"]),
        ] {
            run(client, "FLUSHALL");
            assert!(import_file(&server, &[], &exported.stdout).line().starts_with("imported 4 "));
            assert!(contents(client) == expected);
        }

        tool(&["export", "--format=rdb", "-"]).fails(&["is a Bloom filter", "--redis-version 7.4"]);
        export(&server, &["--skip-unsupported"]).warns("Bloom filters are left out");
        let plain = Source::start("redis-server", &[]);
        tool(&["export", "--to", &format!("redis://{}", plain.redis.address())])
            .fails(&["the module"]);
        import_file(&server, &[], br#"{"key":"bad","json":["{"]}"#).warns("invalid document");
    }
}
