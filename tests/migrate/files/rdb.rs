//! Importing RDB files.

use std::fs;
use std::io::{self, Read};

use kvorum_formats::{FileError, Input, RdbReader, Record, Value};

use super::contents::{Release, assert_equal};
use super::data::{expiry, fill, list_key, noise, rdb, string, string_key};
use super::{
    Ran, Source, ask, connect, export, gzip, import, import_file, import_pipe, run, spawn, text,
};
use crate::support::ports::free_address;
use crate::support::program;
use crate::support::server::Server;

/// Imports a server's file and compares. Then `loader` loads an export, and is compared too.
fn there_and_back(program: &str, release: Release, loader: &str, flags: &[&str]) {
    let (source, server) = (Source::start(program, &[]), Server::start(&[]));
    fill(&mut source.client(), release);
    let libraries = if release > Release::Redis6 { ", 1 function library" } else { "" };
    assert_eq!(import(&server, &[], &source.save()).line(), format!("imported 29 keys{libraries}"));
    assert_equal(source.client(), connect(server.address()), release);

    let exported = export(&server, flags);
    let has_lost_ttls = exported.stderr.contains("hash fields lose their TTLs");
    assert_eq!(has_lost_ttls, flags == ["--skip-unsupported"]);
    let release = if has_lost_ttls { Release::Redis7 } else { release };
    assert_equal(source.client(), Source::loading(loader, &exported.stdout).client(), release);
}

/// Returns a file of Redis 5 with each opcode, and with the encodings that only old servers write.
fn old_file() -> Vec<u8> {
    let mut records = vec![
        [vec![250], string("lua"), string("return 1")].concat(),
        [&[254, 3, 251, 2, 1, 253][..], &2_000_000_000_u32.to_le_bytes()].concat(),
        [vec![248, 0x40, 200], string_key("idle", "v"), vec![249, 5]].concat(),
        [string_key("frequent", "v"), expiry(1), string_key("expired", "v")].concat(),
        list_key("empty", &[]),
    ];
    for name in ["list", "list-ziplist", "text-scores", "zipmap"] {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fuzz/corpus/restore");
        let payload = fs::read(format!("{corpus}/synthetic-{name}")).unwrap();
        records.push([&payload[..1], &string(name), &payload[1..payload.len() - 2]].concat());
    }
    rdb(9, &[&records.concat()])
}

#[test]
fn an_expired_or_empty_key_leaves_the_existing_one() {
    let server = Server::start(&[]);
    let client = &mut connect(server.address());
    ask::<()>(client, "MSET expired live empty live");
    import_file(&server, &[], &old_file()).line();
    assert_eq!(ask::<Vec<String>>(client, "MGET expired empty"), ["live", "live"]);
}

#[test]
fn a_large_hash_whose_fields_have_expired_leaves_the_existing_key() {
    // The earliest expiry time and the length come first, then each field after its relative TTL.
    let field = |n: u8| [vec![1], string([n]), string("v".repeat(100_000))].concat();
    let fields = Vec::from_iter((0..40).flat_map(field));
    let hash = [vec![24], string("k"), 1_u64.to_le_bytes().into(), vec![40], fields].concat();
    let server = Server::start(&[]);
    let client = &mut connect(server.address());
    run(client, "SET k live; ACL SETUSER in-place on >secret ~* +@all -rename");
    let password = tempfile::NamedTempFile::new().unwrap();
    fs::write(&password, "secret").unwrap();
    for flags in [&[][..], &["--user", "in-place", "--password-file", text(password.path())]] {
        import_file(&server, flags, &rdb(12, &[&hash])).line();
        assert_eq!(ask::<String>(client, "GET k"), "live");
    }
}

#[test]
fn an_old_file_loads_as_in_redis() {
    let (file, server) = (old_file(), Server::start(&[]));
    assert_eq!(import_file(&server, &[], &file).line(), "imported 6 keys; 1 key had expired");
    let redis = Source::loading("redis-server", &file);
    assert_equal(redis.client(), connect(server.address()), Release::Redis7);
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    assert_eq!(ask::<u8>(&mut connect(server.address()), &format!("EVALSHA {digest} 0")), 1);
}

/// Returns one byte for each read, and panics when it is read past its end.
struct Socket<'a>(&'a [u8]);

impl Read for Socket<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        out[0] = *self.0.split_off_first().expect("a socket would block here");
        Ok(1)
    }
}

/// Returns the number of keys that are not large.
fn count_small(source: impl Read) -> Result<usize, FileError> {
    let (mut input, mut count) = (Input::new(source), 0);
    let mut reader = RdbReader::open(&mut input)?;
    while let Some(record) = reader.next()? {
        count += usize::from(
            matches!(record, Record::Key(key) if !matches!(key.value, Value::Large(_))),
        );
    }
    Ok(count)
}

#[test]
fn every_truncation_and_every_changed_byte_is_detected() {
    let file = old_file();
    assert_eq!(count_small(Socket(&file)).unwrap(), 8);
    for at in 0..file.len() {
        let error = count_small(&file[..at]).unwrap_err();
        assert!(error.to_string().ends_with(&format!("truncated after {at} bytes")), "{error}");
        let mut changed = file.clone();
        changed[at] ^= 0x10;
        assert!(count_small(&changed[..]).is_err(), "offset {at}");
    }
}

#[test]
fn a_damaged_file_is_named_and_changes_nothing() {
    let server = Server::start(&[]);
    let file = rdb(10, &[&string_key("first", "v"), &[254, 2], &string_key("second", "value")]);
    let (cut, mut changed) = (&file[..file.len() - 11], file.clone());
    changed[17] = b'w';
    let place = r#"offset 20, key "second" in database 2: the input is truncated after 32 bytes"#;
    import_file(&server, &[], cut).fails(&[place, "nothing was imported"]);
    import_file(&server, &["--dry-run"], cut).fails(&[place, "--allow-truncated"]);
    import_file(&server, &[], &changed).fails(&["wrong checksum", "nothing was imported"]);
    let compressed = gzip(&file);
    import_file(&server, &[], &compressed[..compressed.len() - 2]).fails(&["truncated"]);
    import_file(&server, &[], &[&file[..], b"junk"].concat()).fails(&["offset 43", "damaged"]);
    let newer = rdb(17, &[&[34], &string("k")]);
    import_file(&server, &[], &newer).fails(&[r#"key "k": unknown value type 34"#, "newer"]);
    import_file(&server, &["--replace"], &file).fails(&["applies only to an AOF"]);
    assert_eq!(server.status_number("keys"), 0);
    import_pipe(&server, &[], &changed).fails(&[
        "standard input",
        "checksum",
        "safe to import again",
    ]);
}

#[test]
fn a_file_is_recognized_compressed_and_on_standard_input() {
    let server = Server::start(&[]);
    let file = |value: &str| rdb(11, &[&[244, 7, 1, 0], &string_key("k", value)]);
    let unchecked = |file: Vec<u8>| [&file[..file.len() - 8], &[0; 8]].concat();
    let (start, rest) = (file("members")[..4].to_vec(), file("members")[4..].to_vec());
    for (value, bytes) in [
        ("plain", file("plain")),
        ("gzip", gzip(&file("gzip"))),
        ("members", [gzip(&start), gzip(&rest)].concat()),
        ("no checksum", unchecked(file("no checksum"))),
        ("redis-cli --rdb -", [file("redis-cli --rdb -"), noise(1, 40).into()].concat()),
    ] {
        for import in [import_file, import_pipe] {
            server.text().ask("DELETE k");
            assert_eq!(import(&server, &[], &bytes).line(), "imported 1 key", "{value}");
            assert_eq!(server.text().ask("GET k"), format!("VALUE {value}"));
        }
    }
    let json = gzip(br#"{"key":"k","value":"json"}"#);
    assert_eq!(import_pipe(&server, &[], &json).line(), "imported 1 pairs");
}

#[test]
fn a_dry_run_writes_nothing_and_needs_no_server() {
    let server = Server::start(&[]);
    let file = rdb(10, &[&string_key("k", &noise(1, 2000))]);
    let json = b"{\"key\":\"k\",\"value\":\"v\"}\n{\"key\":\"s\",\"stream\":[]}";
    for import in [import_file, import_pipe] {
        let line = "would import 1 key (about 2.2 KiB of memory)";
        assert_eq!(import(&server, &["--dry-run"], &file).line(), line);
        assert_eq!(import(&server, &["--dry-run"], json).line(), "would import 2 pairs");
    }
    assert_eq!(server.status_number("keys"), 0);

    let saved = tempfile::NamedTempFile::new().unwrap();
    fs::write(&saved, file).unwrap();
    let arguments = ["import", "--dry-run", "--timeout-ms=50", super::text(saved.path())];
    let alone = Ran::of(spawn(&free_address(), &arguments));
    assert!(alone.line().starts_with("would import 1 key"));
    alone.warns("checking only the input");
}

#[test]
fn types_that_kvorum_lacks_are_refused_or_listed() {
    let Some(redis) = program("redis8", "redis-server") else { return };
    let (source, server) = (Source::start(&redis, &["--databases", "32"]), Server::start(&[]));
    let client = &mut source.client();
    run(
        client,
        "SET kept 1; VADD vectors VALUES 2 1 0 e; ARSET array 5 text 12 1.5; ARINSERT log a",
    );
    run(client, "XADD jobs 1 a b; XGROUP CREATE jobs g 0; XREADGROUP GROUP g c STREAMS jobs >");
    run(client, "XNACK jobs g FAIL IDS 1 1-0; SELECT 20; SADD far 1");
    let file = source.save();
    import(&server, &[], &file).fails(&["1 more", "--skip-unsupported", "nothing was imported"]);
    import_pipe(&server, &[], &fs::read(&file).unwrap()).fails(&["--skip-unsupported"]);
    let skipping = ["--skip-unsupported"];
    let piped = import_pipe(&server, &skipping, &fs::read(&file).unwrap());
    for ran in [piped, import(&server, &skipping, &file)] {
        assert_eq!(ran.line(), "imported 4 keys; skipped 2 unsupported records");
        assert_eq!(ran.stderr.matches("skipping").count(), 2);
        ran.warns(r#"key "vectors": kvorum does not support the module type vectorset"#);
        ran.warns(r#"key "far" in database 20: kvorum has no database 20"#);
    }
    assert_eq!(server.status_number("keys"), 4);
}

#[test]
fn module_records_and_keys_over_the_limits_are_skipped_only_on_request() {
    let server = Server::start(&["--key-bytes-max", "100", "--value-bytes-max", "1000"]);
    // The id of the unknown type `ReJSON-RM`, and one value of each tag.
    let module =
        b"\x81\x45\xe2\x52\x38\xdf\x91\x30\x03\x02\x01\x01\x01\x03abcd\x04abcdefgh\x05\x01x\0";
    let records = [
        [&[247][..], module].concat(),
        [&[7][..], &string("document"), module].concat(),
        [&b"\xf3\x01spec\x02\x01\0"[..], &string_key("tagged", "v")].concat(),
        string_key(&"n".repeat(101), "v"),
        list_key(&"n".repeat(102), &vec![noise(1, 600); 2]),
        list_key("wide", &["a".to_owned(), noise(1, 1001), "b".to_owned()]),
        list_key("kept", &vec![noise(1, 600); 2]),
    ];
    let file = rdb(14, &[&records.concat()]);
    import_file(&server, &[], &file).fails(&["offset 9: ", "module type ReJSON-RM", "5 more"]);
    let listed = import_file(&server, &["--dry-run"], &file);
    listed.fails(&["--skip-unsupported"]);
    let skipped = import_file(&server, &["--skip-unsupported"], &file);
    assert_eq!(skipped.line(), "imported 1 key; skipped 6 unsupported records");
    for ran in [listed, skipped] {
        ran.warns(r#"key "document": kvorum does not support the module type ReJSON-RM"#);
        ran.warns(r#"key "tagged": kvorum does not support the metadata"#);
        ran.warns("the name is over the limit of 100 bytes");
        ran.warns(r#"key "wide": an element of 1001 bytes is over the server's --value-bytes-max"#);
    }
    assert_eq!(ask::<Vec<String>>(&mut connect(server.address()), "KEYS *"), ["kept"]);
}

#[test]
fn a_value_that_the_server_rejects_is_named() {
    let twice = [vec![2], string("twice"), vec![2], string("a"), string("a")].concat();
    let ran = import_file(&Server::start(&[]), &[], &rdb(10, &[&string_key("k", "v"), &twice]));
    ran.fails(&[r#"offset 14, key "twice": ERR Bad data format"#]);
}

mod programs {
    use super::*;

    #[test]
    fn redis_6_data_arrives_and_returns() {
        let Some(redis) = program("redis6", "redis-server") else { return };
        there_and_back(&redis, Release::Redis6, "redis-server", &[]);
    }

    #[test]
    fn valkey_9_data_arrives_and_returns() {
        let Some(valkey) = program("valkey", "valkey-server") else { return };
        there_and_back(&valkey, Release::FieldTtls, &valkey, &["--skip-unsupported"]);
        there_and_back(&valkey, Release::FieldTtls, &valkey, &["--redis-version", "valkey-9"]);
    }
}

mod slow {
    use super::*;

    #[test]
    fn redis_7_data_arrives_and_returns() {
        there_and_back("redis-server", Release::Redis7, "redis-server", &[]);
    }

    #[test]
    fn redis_8_data_arrives_and_returns() {
        let Some(redis) = program("redis8", "redis-server") else { return };
        there_and_back(&redis, Release::FieldTtls, &redis, &["--redis-version", "7.4"]);
    }

    #[test]
    fn data_that_does_not_fit_is_refused_beforehand() {
        let source = Source::start("redis-server", &[]);
        fill(&mut source.client(), Release::Redis7);
        let script = "for i = 1, 5000 do redis.call('SET', 's' .. i, 'value' .. i, 'EX', 9999) \
                      redis.call('HSET', 'h' .. i, 'name', 'Ada', 'number', i) end";
        redis::cmd("EVAL").arg(script).arg(0).exec(&mut source.client()).unwrap();
        let file = source.save();
        let small = Server::start(&["--memory-max", "2MiB"]);
        let refused = import(&small, &[], &file);
        refused.fails(&["the keys need about", "of --memory-max 2.0 MiB", "nothing was imported"]);
        assert_eq!(small.status_number("keys"), 0);
        import_pipe(&small, &[], &fs::read(&file).unwrap()).warns("the data may not fit");
        import(&small, &["--ignore-memory-max"], &file).fails(&["MEMORY_LIMIT"]);

        let roomy = Server::start(&["--memory-max", "8MiB"]);
        import(&roomy, &[], &file).line();
        let estimate =
            refused.stderr.split("about ").nth(1).and_then(|rest| rest.split(' ').next());
        let actual = roomy.status_number("memory_bytes") as f64 / f64::from(1 << 20);
        let ratio = estimate.unwrap().parse::<f64>().unwrap() / actual;
        assert!((0.9..1.1).contains(&ratio), "{estimate:?} MiB instead of {actual}");
    }
}
