//! The files of Redis 8.10, Valkey 9.2 and later releases, built by hand from their formats.

use super::data::{aof, expiry, himport, listpack, module, noise, rdb, string, string_key};
use super::*;

/// Encodes the record of a hash template.
fn template(id: u8, names: &[&str]) -> Vec<u8> {
    let head = vec![242, id, u8::try_from(names.len()).unwrap()];
    [head, names.iter().flat_map(string).collect()].concat()
}

#[test]
fn hashes_with_templates_arrive() {
    let (long, later) = (noise(1, 400_000), LATER.parse().unwrap());
    let records = [
        [template(0, &["age", "name"]), template(9, &["x", &long])].concat(),
        [expiry(later), vec![30], string("packed"), listpack("0 36 Ada")].concat(),
        [vec![32], string("array"), vec![0, 0xc0, 41], string("Bob")].concat(),
        [vec![32], string("long value"), vec![0], string("1"), string(&long)].concat(),
        [vec![30], string("long name"), listpack("9 a b")].concat(),
    ];
    let file = rdb(15, &[&records.concat()]);
    let server = Server::start(&[]);
    let client = &mut connect(server.address());
    assert_eq!(import_file(&server, &[], &file).line(), "imported 4 keys");
    assert_eq!(ask::<[String; 2]>(client, "HMGET packed age name"), ["36", "Ada"]);
    assert_eq!(ask::<String>(client, "PEXPIRETIME packed"), LATER);
    assert_eq!(ask::<[String; 2]>(client, "HMGET array age name"), ["41", "Bob"]);
    for (key, field, value) in [("long value", "name", &*long), ("long name", &long, "b")] {
        assert!(redis::cmd("HGET").arg(key).arg(field).query::<String>(client).unwrap() == value);
    }
    let commands = [file.clone(), himport("new", "a bb", "1 two"), aof("HINCRBY new a 1")];
    import_file(&server, &["--replace"], &commands.concat()).line();
    assert_eq!(ask::<[String; 2]>(client, "HMGET new a bb"), ["2", "two"]);
}

#[test]
fn a_hash_that_does_not_match_its_template_is_named() {
    let server = Server::start(&[]);
    for values in ["1 a b", "0 a", "0 a b c"] {
        let file = rdb(15, &[&template(0, &["x", "y"]), &[30], &string("k"), &listpack(values)]);
        import_file(&server, &[], &file).fails(&[r#"key "k": the input is damaged"#]);
    }
}

#[test]
fn a_path_hash_is_named_and_can_be_skipped() {
    let server = Server::start(&[]);
    let path = |name| [string(name), vec![1], string("f"), string("v")].concat();
    let tree = [vec![23], string("tree"), vec![2], path("a"), path("a/b")].concat();
    let file = rdb(81, &[&tree, &string_key("after", "v")]);
    import_file(&server, &[], &file).fails(&[r#"key "tree""#, "path hash", "--skip-unsupported"]);
    assert!(import_file(&server, &["--skip-unsupported"], &file).line().contains("1 key"));
    assert_eq!(server.text().ask("GET after"), "VALUE v");
}

#[test]
fn a_future_version_is_read_up_to_its_first_unknown_type() {
    let server = Server::start(&[]);
    for version in [16, 79, 82, 200] {
        let set = [vec![20], string("set"), listpack("a b")].concat();
        assert_eq!(import_file(&server, &[], &rdb(version, &[&set])).line(), "imported 1 key");
        import_file(&server, &[], &rdb(version, &[&set, &[40], &string("k")]))
            .fails(&[r#"key "k": unknown value type 40"#, "--scan --skip-unsupported"]);
    }
}

#[test]
fn the_commands_of_valkey_and_its_modules_are_replayed() {
    let server = Server::start(&[]);
    let client = &mut connect(server.address());
    let document = [vec![7], string("doc"), module("ReJSON-RL", 3, r#"{"n":1E2}"#)].concat();
    let snapshot = rdb(81, &[&document, &[247], &module("Vk-Search", 1, "definitions")]);
    let commands = aof("SELECT 2; SET k old; SELECT 0; SET k new EX 900; MOVE k 2 replace; \
        FT.DROPINDEX saved; FT.CREATE notes ON HASH SCHEMA user TAG; JSON.SET doc .m 2");
    let ran = import_file(&server, &["--skip-unsupported"], &[snapshot, commands].concat());
    ran.line();
    ran.warns("search indexes of a file");
    assert_eq!(ask::<String>(client, "JSON.GET doc"), r#"{"n":100.0,"m":2}"#);
    assert_eq!(ask::<Vec<String>>(client, "FT._LIST"), ["notes"]);
    assert_eq!(ask::<u8>(client, "EXISTS k"), 0);
    run(client, "SELECT 2");
    assert!(ask::<String>(client, "GET k") == "new" && ask::<i64>(client, "TTL k") > 0);
}

#[test]
fn no_part_of_a_filter_of_valkey_arrives() {
    let server = Server::start(&[]);
    let saved = rdb(80, &[&[7], &string("f"), &module("bloomfltr", 1, "bits")]);
    let created = aof("BF.INSERT f CAPACITY 100 ERROR 0.01 TIGHTENING 0.5 SEED s EXPANSION 2");
    for start in [saved, created, aof("BF.LOAD f bits")] {
        let file = [start, aof("BF.ADD f a; BF.MADD f b; BF.INSERT f ITEMS c; SET k v")].concat();
        import_file(&server, &["--replace"], &file).fails(&[r#"key "f""#, "filter of Valkey"]);
        import_file(&server, &["--replace", "--skip-unsupported"], &file).line();
        assert_eq!(ask::<Vec<String>>(&mut connect(server.address()), "KEYS *"), ["k"]);
    }
}
