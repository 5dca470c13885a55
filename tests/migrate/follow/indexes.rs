//! Search indexes, documents and filters. Another kvorum stands in for Redis, except where
//! replication is needed.

use kvorum::disk::FileDisk;
use kvorum::snapshot::Downgrade;
use rustix::process::Signal;

use super::{Importer, Source, assert_equal, call, cli, run};
use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, encode_text};
use crate::support::server::{Server, kvorum};
use crate::support::store::Store;
use crate::support::{is_allowed, until};

const DATA: &str = "FT.CREATE h PREFIX 2 a: b: SCORE 0.1 NOOFFSETS SKIPINITIALSCAN STOPWORDS 1 x \
    SCHEMA t TEXT WEIGHT 0.3 NOSTEM INDEXEMPTY SORTABLE UNF g AS tag TAG SEPARATOR | CASESENSITIVE \
    INDEXMISSING SORTABLE n NUMERIC SORTABLE NOINDEX p GEO SORTABLE \
    v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 5 INDEXMISSING; \
    FT.CREATE j ON JSON STOPWORDS 0 SCHEMA $.t AS t TAG SORTABLE $.u TEXT SORTABLE \
    $.v VECTOR FLAT 6 TYPE FLOAT64 DIM 3 DISTANCE_METRIC COSINE; \
    FT.ALIASADD alias h; HSET a:1 t the";

/// Finds one key, if the alias and the stopwords have arrived.
const SEARCH: &str = "FT.SEARCH alias the LIMIT 0 0";

/// Starts a Redis with the program and the modules of the one at `TEST_REDIS_STACK`.
fn redis_stack() -> Option<Source> {
    let address = std::env::var("TEST_REDIS_STACK").ok().filter(|it| it.starts_with("127."));
    let Some(address) = address else {
        is_allowed(Err("TEST_REDIS_STACK has no address of a local Redis with modules".into()));
        return None;
    };
    let [info, modules] = ["INFO server", "MODULE LIST"].map(|it| run(&address, it));
    let program = info.split_whitespace().find_map(|it| it.strip_prefix("executable:")).unwrap();
    let paths = modules.split(' ').filter(|it| it.contains('/'));
    Some(Source::start_program(
        program,
        &String::from_iter(paths.map(|it| format!(" --loadmodule {it}"))),
    ))
}

#[test]
fn indexes_are_scanned_verified_and_exported() {
    let servers = [(); 2].map(|()| Server::start(&[]));
    let [source, target] = servers.each_ref().map(Server::address);
    let import = |to, flags| cli(to, &format!("import --scan --from redis://{source}{flags}"));
    let verify = || cli(target, &format!("verify --against redis://{source}"));
    run(source, DATA);
    run(target, "FT.CREATE h SCHEMA o TAG; FT.ALIASADD alias h; FT.CREATE own SCHEMA o TAG");
    import(target, " --dry-run").expect(0, "\"h\" differs");
    verify().expect(1, "\"j\": missing in kvorum").expect(1, "\"own\": missing in Redis");
    import(target, " --keep-existing").expect(0, "the target's definition");
    verify().expect(1, "\"h\": the definition differs");
    import(target, "").expect(0, "the source's definition").expect(0, "cannot list the aliases");
    assert_eq!(run(target, &format!("FT.INFO own; {SEARCH}")), "*1 :1");
    run(target, "DEL a:1");
    import(target, " --replace").expect(0, "");
    verify().expect(0, "no differences");

    run(target, "FLUSHALL; FT.CREATE h SCHEMA o TAG");
    cli(source, &format!("export --to redis://{target}")).expect(1, "not empty");
    cli(source, &format!("export --to redis://{target} --overwrite")).expect(0, "");
    cli(source, &format!("verify --against redis://{target}")).expect(0, "no differences");
    assert_eq!(run(target, SEARCH), "*1 :1");
    verify().expect(0, "no differences");
    let plain = Source::start("");
    let export = |flags| cli(source, &format!("export --overwrite --to {}{flags}", plain.url));
    export("").expect(1, "FT.CREATE \"h\"");
    export(" --skip-unsupported").expect(0, "FT.CREATE \"j\"");

    let (store, held) = (Store::start(&[1, 1]), Server::start(&["--hold-cluster-version=9"]));
    for (to, cause) in [(store.root().address(1), "sharded"), (held.address(), "version 10")] {
        import(to, "").expect(1, cause);
        import(to, " --skip-unsupported").expect(0, cause);
    }
}

#[test]
fn indexes_that_the_user_may_not_read_do_not_count_as_absent() {
    let (server, redis) = (Server::start(&[]), Source::start(""));
    let source = server.address();
    let export = || Importer::export(source, &format!("{} --replace", redis.url));
    run(source, "ACL SETUSER default -ft._definitions");
    let mut exporter = export();
    exporter.wait_for("in sync");
    run(source, "FT.CREATE h SCHEMA o TAG");
    exporter.end().expect(1, "+ft._definitions");
    cli(source, "export --finish");
    let verify = || cli(source, &format!("verify --against {}", redis.url));
    let import = |flags| cli(source, &format!("import --replace --from {}{flags}", redis.url));
    verify().expect(1, "+ft._definitions");
    import("").expect(1, "+ft._definitions");

    run(source, "ACL SETUSER default -ft._list; SET own 1");
    export().end().expect(1, "+ft._definitions");
    import(" --follow").expect(1, "+ft._definitions");
    assert_eq!(run(source, "DEL own"), ":1");
    verify().expect(0, "were not compared");
    import("").expect(0, "");
    assert_eq!(run(source, "ACL SETUSER default +@all; FT._LIST"), "*0");
}

#[test]
fn a_missing_permission_in_redis_stack_is_not_a_missing_module() {
    let Some(redis) = redis_stack() else { return };
    let server = Server::start(&[]);
    let source = server.address();
    let export =
        || cli(source, &format!("export --overwrite --skip-unsupported --to {}", redis.url));
    run(source, "JSON.SET d $ 1; BF.ADD f a");
    redis.run("ACL SETUSER default -json.get -bf.scandump -ft.create");
    export().expect(0, "");
    assert_eq!(redis.run("EXISTS d f"), ":2");
    run(source, "FT.CREATE h SCHEMA o TAG");
    export().expect(1, "grant the permission");
    redis.run("ACL SETUSER default +@all -ft._list");
    cli(source, &format!("verify --against {}", redis.url)).expect(1, "+ft._list");
}

#[test]
fn a_backup_keeps_the_indexes_and_so_does_json() {
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let (address, path) = (server.address(), directory.path().join("backup"));
    let backup = path.display();
    run(address, DATA);
    cli(address, &format!("backup {backup}")).expect(0, "");
    let disk = FileDisk::open_read_only(directory.path());
    assert!(Downgrade::open(&disk, "backup", 9).unwrap().is_none());
    cli(address, &format!("export --format=rdb {backup}.rdb"))
        .expect(1, "omits the search indexes");
    for flags in ["--format=json", &format!("--from {backup}")] {
        let file = format!("{backup}.{}", flags.len());
        cli(address, &format!("export {flags} {file}")).expect(0, "");
        run(address, "FLUSHALL");
        cli(address, &format!("import {file}")).expect(0, "and the search indexes");
        assert_eq!(run(address, SEARCH), "*1 :1");
    }
    run(address, "FLUSHALL");
    cli(address, &format!("recover {backup} --key a*")).expect(0, "skipped the search indexes");
    cli(address, &format!("recover {backup}")).expect(0, "and the search indexes");
    assert_eq!(run(address, SEARCH), "*1 :1");
    let mut restored = Cluster::prepare(1, 0, &[]);
    restored.restore(kvorum(), &path, &[]);
    assert_eq!(run(restored.address(restored.leader()), SEARCH), "*1 :1");
}

#[test]
fn an_aof_has_the_indexes_of_its_commands_but_not_those_of_its_snapshot() {
    let (server, file) = (Server::start(&[]), tempfile::NamedTempFile::new().unwrap());
    let snapshot = include_bytes!("../../fixtures/modules/index.rdb");
    let import = |snapshot: &[u8], lines: &str, flags: &str| {
        let commands = lines.split("; ").map(|it| encode_text(&Vec::from_iter(it.split(' '))));
        std::fs::write(&file, [snapshot, String::from_iter(commands).as_bytes()].concat()).unwrap();
        cli(server.address(), &format!("import {}{flags}", file.path().display()))
    };
    let lines = "FT._CREATEIFNX old SCHEMA n TAG; FT._CREATEIFNX h STOPWORDS 0 SCHEMA n TAG; \
        FT._ALTERIFNX h SCHEMA ADD t TEXT; FT._ALIASADDIFNX alias old; FT.ALIASUPDATE alias h; \
        HSET k t the; FT._DROPINDEXIFX old _FORCEKEEPDOCS";
    import(snapshot, "SET k v", "").expect(1, "are not imported");
    import(&[], "FT._DROPINDEXIFX old DD", "").expect(1, "does not name the keys");
    import(&[], "FT._CREATEIFNX h LANGUAGE chinese SCHEMA n TAG", "").expect(1, "LANGUAGE");
    run(server.address(), "FT.CREATE h SCHEMA o TAG");
    import(&[], lines, "").expect(1, "without search indexes");
    import(snapshot, lines, " --replace --skip-unsupported").expect(0, "are not imported");
    assert_eq!([SEARCH, "FT._LIST"].map(|it| run(server.address(), it)), ["*1 :1", "*1 +h"]);
}

#[test]
fn an_import_follows_the_indexes_of_redis_stack() {
    let Some(redis) = redis_stack() else { return };
    let server = Server::start(&[]);
    let target = server.address();
    let import = |flags| cli(target, &format!("import --from {}{flags}", redis.url));
    redis.run(&format!("{DATA}; FT.CREATE chinese LANGUAGE chinese SCHEMA t TEXT"));
    import("").expect(1, "LANGUAGE");
    assert_eq!(run(target, "DBSIZE"), ":0");
    import(" --skip-unsupported").expect(0, "skipped: search index \"chinese\"");
    assert_eq!(run(target, SEARCH), "*1 :1");

    redis.run("FT.DROPINDEX chinese; FT.CREATE brief TEMPORARY 3600 SCHEMA t TEXT");
    import("").expect(1, "TEMPORARY");

    // These commands fall between the snapshot and `FT.INFO`.
    redis.run(
        "FT.DROPINDEX brief; FT.CREATE german FILTER @n>1 LANGUAGE german SCHEMA t TEXT; \
         FT.ALIASADD moved j; CONFIG SET rdb-key-save-delay 500000",
    );
    let mut importer = Importer::start(target, &format!("{} --replace", redis.url));
    importer.wait_for("copying Redis");
    redis.run("FT.ALTER j SCHEMA ADD $.n TAG; FT.DROPINDEX moved; FT.ALIASADD moved h");
    redis.run("CONFIG SET rdb-key-save-delay 0");
    importer.wait_for("in sync");
    assert!(call(&mut Resp::connect(target), "FT.DROPINDEX h").starts_with("-READONLY"));
    for commands in [
        "FT.ALTER h SCHEMA ADD more TAG; FT.ALIASDEL moved",
        "HSET a:2 p invalid; FT.DROPINDEX alias DD",
        &format!("FLUSHALL; {DATA}; SELECT 1; FLUSHDB"),
        &format!("MULTI; FLUSHDB; {DATA}; EXEC"),
    ] {
        redis.run(commands);
        redis.wait_for_replica();
        assert_equal(target, &redis);
    }
    drop(importer);
    redis.run("FT.DROPINDEX j; FT.ALTER h SCHEMA ADD late TAG; DEBUG CHANGE-REPL-ID");
    import(" --follow --switch").expect(0, "cannot resume");
    assert_equal(target, &redis);
    assert_eq!(run(target, SEARCH), "*1 :1");
}

#[test]
fn redis_stack_follows_the_indexes_of_an_export() {
    let Some(redis) = redis_stack() else { return };
    let server = Server::start(&[]);
    let source = server.address();
    run(source, &format!("{DATA}; FT.ALIASADD gone h"));
    for commands in ["FT.ALIASDEL gone; FT.DROPINDEX j", "FT.ALTER h SCHEMA ADD o TAG", "FLUSHALL"]
    {
        let mut exporter = Importer::export(source, &redis.url);
        exporter.wait_for("in sync");
        until("Redis has built the index", || (redis.run(SEARCH) == "*1 :1").then_some(()));
        run(source, commands);
        exporter.signal(Signal::TERM);
        exporter.end().expect(0, "--finish");
        assert_equal(source, &redis);
        assert!(call(&mut Resp::connect(&redis.address), "FT.INFO gone").starts_with('-'));
    }
    redis.run("FT.CREATE theirs SCHEMA o TAG");
    Importer::export(source, &redis.url).end().expect(1, "another client has written");
}

#[test]
fn documents_and_filters_follow_redis_stack_and_return() {
    const FIRST: &str =
        r#"JSON.SET d $ {"n":1.5,"a":[1],"s":"x"}; BF.RESERVE f 0.01 2; BF.ADD f a"#;
    const LATER: &str = r#"JSON.NUMINCRBY d $.n 2; JSON.ARRAPPEND d $.a null; BF.MADD f b c d e"#;
    let Some(redis) = redis_stack() else { return };
    let cluster = Cluster::start(3);
    let (servers, follower) = (cluster.servers(), cluster.address(cluster.followers()[0]));
    redis.run(FIRST);
    let mut importer = Importer::start(&servers, &redis.url);
    importer.wait_for("in sync");
    redis.run(&format!("{LATER}; JSON.SET new $ []; BF.ADD other a"));
    redis.wait_for_replica();
    assert_equal(&servers, &redis);
    drop(importer);
    cli(&servers, &format!("import --from {} --follow --switch", redis.url)).expect(0, "");

    run(follower, &format!("{LATER} g"));
    let differing = cli(&servers, &format!("verify --against {}", redis.url));
    differing.expect(1, "\"d\"").expect(1, "\"f\"");
    let back = redis_stack().unwrap();
    cli(&servers, &format!("export --to {}", back.url)).expect(0, "");
    assert_equal(&servers, &back);
    assert_eq!([back.run("JSON.GET d $.n"), back.run("BF.EXISTS f g")], ["$5 [5.5]", ":1"]);
}
