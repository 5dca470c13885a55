//! Importing append-only files.

use std::fs;

use redis::{Connection, cmd};

use super::contents::{Release, assert_equal};
use super::data::{aof, expiry, fill, list_key, noise, rdb, string, string_key};
use super::{LATER, Ran, Source, ask, connect, gzip, import, import_file, import_pipe, run, spawn};
use crate::support::cluster::Cluster;
use crate::support::server::Server;
use crate::support::{program, until};

const APPEND_ONLY: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "no"];

/// Writes commands that Redis propagates in another form, or in a transaction.
fn change(client: &mut Connection, release: Release) {
    run(client, "SET counter 1 EX 99999; INCRBYFLOAT counter 0.1; SPOP large:set 3; SPOP words");
    run(client, "MULTI; INCR i8; SELECT 2; RPUSH queue a b c; EXEC; BLPOP queue 0; SWAPDB 2 4");
    run(client, "SET gone 1; FLUSHDB; SELECT 0; EXPIRE scores 99999; RENAME integers renamed");
    run(client, "XADD plain MAXLEN ~ 1 * a b; SORT short ALPHA STORE sorted");
    let script = "redis.call('LPUSH', KEYS[1], ARGV[1]) return redis.call('INCR', 'calls')";
    cmd("EVAL").arg(script).arg(1).arg("short").arg("x").exec(client).unwrap();
    if release == Release::FieldTtls {
        run(client, "HEXPIRE user 99999 FIELDS 1 name; HSETEX user EX 99999 FIELDS 1 code 7");
        run(client, "HGETEX user PERSIST FIELDS 1 age; MSETEX 2 a 1 b 2 EX 99999");
    }
    // An AOF does not record the times of consumers.
    run(client, "DEL stream; XGROUP DESTROY large:stream work; XGROUP DESTROY large:stream audit");
}

/// Fills a server, rewrites its AOF if `rewrites`, changes the data, and imports the file `name`.
fn compare(
    program: &str,
    release: Release,
    options: &[&str],
    rewrites: bool,
    name: &str,
) -> Source {
    let source = Source::start(program, &[&APPEND_ONLY, options].concat());
    let client = &mut source.client();
    fill(client, release);
    if rewrites {
        run(client, "BGREWRITEAOF");
        let is_done = |info: String| info.contains("aof_rewrite_in_progress:0").then_some(());
        until("the rewrite ends", || is_done(ask(client, "INFO persistence")));
    }
    change(client, release);
    let server = Server::start(&[]);
    assert!(import(&server, &[], &source.path(name)).line().ends_with(" commands"));
    assert_equal(source.client(), connect(server.address()), release);
    assert_eq!(ask::<Vec<String>>(&mut connect(server.address()), "IMPORT POSITIONS"), [""; 0]);
    source
}

#[test]
fn the_target_must_be_empty_or_replaced() {
    let (server, file) = (Server::start(&[]), aof("INCR n"));
    let client = &mut connect(server.address());
    run(client, "SELECT 9; SET precious 1");
    for import in [import_file, import_pipe] {
        import(&server, &[], &file).fails(&["needs an empty target", "--replace", "nothing was"]);
    }
    import_file(&server, &["--dry-run"], &file).fails(&["needs an empty target"]);
    import_file(&server, &["--replace", "--dry-run"], &file).line();
    import_file(&server, &["--replace"], &[&file[..], b"junk"].concat()).fails(&["damaged"]);
    assert_eq!(ask::<u8>(client, "GET precious"), 1);
    for _ in 0..2 {
        assert_eq!(
            import_file(&server, &["--replace"], &file).line(),
            "imported 0 keys, 1 command"
        );
        assert_eq!(
            (server.status_number("keys"), server.text().ask("GET n")),
            (1, "VALUE 1".into())
        );
    }
}

#[test]
fn a_truncated_tail_is_dropped_only_on_request() {
    let server = Server::start(&[]);
    let start = [b"#TS:1700000000\r\n".to_vec(), aof("SET n 1")].concat();
    let (command, transaction) = (aof("INCR n"), aof("MULTI; INCR n; INCR n"));
    let offset = format!("offset {}: the input is truncated", start.len());
    for tail in [&command[..1], &command[..command.len() - 1], &transaction, &transaction[..45]] {
        let file = [&start, tail].concat();
        import_file(&server, &["--replace"], &file).fails(&[&offset, "--allow-truncated"]);
        let ran = import_pipe(&server, &["--replace", "--allow-truncated"], &file);
        assert_eq!(ran.line(), "imported 0 keys, 1 command");
        ran.warns(&offset);
        assert_eq!(server.text().ask("GET n"), "VALUE 1");
    }
}

#[test]
fn a_command_that_fails_or_is_unknown_stops_the_import_at_its_offset() {
    let server = Server::start(&[]);
    let offset = format!("offset {}", aof("SET k text").len());
    let unknown = aof("SET k text; TS.ADD j 1 1; SELECT 16; SET far 1");
    import_file(&server, &[], &unknown).fails(&[&offset, "no command TS.ADD", "1 more", "nothing"]);
    let skipped = import_file(&server, &["--skip-unsupported"], &unknown);
    assert_eq!(skipped.line(), "imported 0 keys, 1 command; skipped 2 unsupported records");

    let failing = aof("SET k text; INCR k; SET after 1");
    import_file(&server, &["--replace"], &failing).fails(&[&offset, "INCR would fail", "nothing"]);
    // After a large key, the first pass no longer has the data.
    let preamble = rdb(9, &[&list_key("k", &vec![noise(1, 1000); 300])]);
    let offset = format!("offset {}", preamble.len() + aof("SET k text").len());
    let failing = [preamble, failing].concat();
    import_file(&server, &["--replace"], &failing).fails(&[&offset, "INCR failed", "--replace"]);
    let client = &mut connect(server.address());
    assert_eq!(ask::<Vec<String>>(client, "KEYS *"), ["k"]);
    assert_eq!(ask::<Vec<String>>(client, "IMPORT POSITIONS"), [""; 0]);
}

#[test]
fn commands_that_exceed_a_request_are_split() {
    let server = Server::start(&["--value-bytes-max", "2000"]);
    let (value, elements) = (noise(1, 5000), vec![noise(2, 1000); 1200].join(" "));
    let source = Source::start("redis-server", &APPEND_ONLY);
    let client = &mut source.client();
    run(client, &format!("SET long {value} PXAT {LATER}; APPEND long {value}; RPUSH l {elements}"));
    let payload: Vec<u8> = ask(client, "DUMP l");
    cmd("RESTORE").arg("copy").arg(99_999_000).arg(payload).exec(client).unwrap();
    import(&server, &[], &source.path("appendonlydir")).line();
    assert_equal(source.client(), connect(server.address()), Release::Redis7);
}

mod programs {
    use super::*;

    #[test]
    fn a_single_file_of_redis_6_with_a_preamble_and_scripts_arrives() {
        let Some(redis) = program("redis6", "redis-server") else { return };
        let options = ["--lua-replicate-commands", "no"];
        let source = compare(&redis, Release::Redis6, &options, true, "appendonly.aof");
        assert!(
            fs::read(source.path("appendonly.aof")).unwrap().windows(4).any(|it| it == b"EVAL")
        );
    }

    #[test]
    fn a_directory_of_valkey_9_that_was_never_rewritten_arrives() {
        let Some(valkey) = program("valkey", "valkey-server") else { return };
        compare(&valkey, Release::FieldTtls, &[], false, "appendonlydir");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_directory_of_redis_7_arrives_also_compressed() {
        let options = ["--aof-timestamp-enabled", "yes", "--appendfilename", "my data.aof"];
        let source = compare("redis-server", Release::Redis7, &options, true, "appendonlydir");
        let (copy, server) = (tempfile::tempdir().unwrap(), Server::start(&[]));
        import(&server, &[], copy.path()).fails(&["no AOF manifest"]);
        for entry in fs::read_dir(source.path("appendonlydir")).unwrap().map(Result::unwrap) {
            let name = copy.path().join(entry.file_name()).with_added_extension("gz");
            fs::write(name, gzip(&fs::read(entry.path()).unwrap())).unwrap();
        }
        import(&server, &[], &copy.path().join("my data.aof.manifest.gz")).line();
        assert_equal(source.client(), connect(server.address()), Release::Redis7);
        fs::remove_file(copy.path().join("my data.aof.2.base.rdb.gz")).unwrap();
        import(&server, &["--replace"], copy.path()).fails(&["base.rdb: No such file"]);
    }

    #[test]
    fn a_directory_of_redis_8_without_a_preamble_arrives() {
        let Some(redis) = program("redis8", "redis-server") else { return };
        compare(
            &redis,
            Release::FieldTtls,
            &["--aof-use-rdb-preamble", "no"],
            true,
            "appendonlydir",
        );
    }

    #[test]
    fn nothing_expires_during_the_replay() {
        let marker = [vec![250], string("aof-preamble"), string("1")].concat();
        let preamble = rdb(9, &[&marker, &expiry(5), &string_key("saved", "1")]);
        // Enough commands for each key to be continued in a later request.
        let filler = vec!["SET filler 1"; 5000].join("; ");
        let commands = aof(&format!(
            "SET kept 1 PXAT 5; SET lost 1; PEXPIREAT lost 5; HSET h f 1; HPEXPIREAT h 5 FIELDS 1 \
             f; SETEX relative 99999 1; {filler}; INCR kept; PERSIST kept; INCR lost; INCR saved; \
             PEXPIREAT saved {LATER}; HINCRBY h f 1; HPERSIST h FIELDS 1 f"
        ));
        let server = Server::start(&[]);
        let client = &mut connect(server.address());
        for import in [import_file, import_pipe] {
            let ran = import(&server, &["--replace"], &[&preamble[..], &commands].concat());
            assert_eq!(ran.line(), "imported 1 key, 5013 commands");
            assert_eq!(
                ask::<Vec<Option<u8>>>(client, "MGET kept saved lost"),
                [Some(2), Some(2), None]
            );
            assert_eq!((ask(client, "PTTL kept"), ask(client, "HGET h f")), (-1_i64, 2_u8));
            assert!(ask::<i64>(client, "TTL relative") > 0);
        }
    }

    #[test]
    fn each_command_is_applied_once_across_failovers() {
        const ROUND: usize = 9000;
        let mut cluster = Cluster::start(3);
        let mut child = spawn(&cluster.servers(), &["import", "--timeout-ms=60000", "-"]);
        let round = aof("INCR n").repeat(ROUND);
        for rounds in 1..=2 {
            let leader = cluster.leader();
            let logged = cluster.node(leader).status_number("last");
            // The kill finds the second of this round's requests in flight, or about to be.
            child.send(&round);
            let setup = if rounds == 1 { 2 } else { 0 };
            cluster.node(leader).wait_for_status("last", |last| last > logged + setup);
            cluster.kill(leader);
            cluster.start_node(leader);
        }
        assert_eq!(Ran::of(child).line(), format!("imported 0 keys, {} commands", 2 * ROUND));
        assert_eq!(cluster.text(cluster.leader()).ask("GET n"), format!("VALUE {}", 2 * ROUND));
    }
}
