//! Following a single Redis.

use rustix::process::Signal;

use super::workload::Workload;
use super::{Importer, Source, assert_equal, cli, load_library, run, write_as_import};
use crate::support::cluster::Cluster;
use crate::support::resp::numbered;
use crate::support::server::Server;
use crate::support::{program, until};

/// Follows random writes while each party is interrupted in turn.
fn survives_interruptions(program: &str, options: &str) {
    let mut cluster = Cluster::start(3);
    let servers = cluster.servers();
    let source = Source::start_program(program, &format!("--repl-backlog-size 64mb {options}"));
    let mut workload = Workload::new(&source.address);
    load_library(&source.address, "before");
    workload.write(20);
    let mut importer = Importer::start(&servers, &source.url);
    workload.write(20);
    importer.wait_for("in sync");

    load_library(&source.address, "after");
    workload.write(20);
    source.run("CLIENT KILL TYPE replica");
    workload.write(20);
    importer.wait_for("resuming");

    workload.write(20);
    let leader = cluster.leader();
    cluster.kill(leader);
    workload.write(20);
    cluster.start_node(leader);
    source.wait_for_replica();
    assert_equal(&servers, &source);

    workload.write(20);
    drop(importer);
    workload.write(20);
    let mut importer = Importer::start(&servers, &source.url);
    workload.write(20);
    importer.wait_for("resuming");
    source.wait_for_replica();
    assert_equal(&servers, &source);
    let rounds = run(cluster.address(cluster.leader()), "SELECT 3; GET rounds");
    assert_eq!(rounds, "$3 180");
    assert!(source.run("INFO stats").contains("sync_full:1\r"));
    importer.signal(Signal::TERM);
    importer.end().expect(0, "--finish");
}

#[test]
fn a_ttl_that_is_extended_while_the_import_lags_keeps_its_key() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let (server, source) = (Server::start(&[]), Source::start_program(&program, ""));
    let mut importer = Importer::start(server.address(), &source.url);
    importer.wait_for("in sync");
    // On the source, time stands still within a transaction.
    importer.pause();
    source.run(
        "MULTI; HSET session a 1; PEXPIRE session 1; HSETEX fields PX 1 FIELDS 1 a 1; \
         HSET session b 2; PEXPIRE session 900000; HINCRBY fields a 1; \
         HPERSIST fields FIELDS 1 a; SET clock 1 PX 1; EXEC",
    );
    until("the short TTLs have passed", || (source.run("EXISTS clock") == ":0").then_some(()));
    importer.signal(Signal::CONT);
    source.wait_for_replica();
    assert_eq!(run(server.address(), "HLEN session"), ":2");
    assert_eq!(run(server.address(), "HGET fields a"), "$1 2");
    assert_equal(server.address(), &source);
}

#[test]
fn a_target_with_data_needs_replace_and_a_finished_import_does_not_resume() {
    let (server, source) = (Server::start(&[]), Source::start(""));
    let (target, follow) = (server.address(), format!("import --follow --from {}", source.url));
    run(target, "SELECT 9; SET own 1");
    source.run("SET theirs 1");
    cli(target, &follow).expect(1, "--replace");
    cli(target, &format!("import --replace --from redis://{target}"))
        .expect(1, "the target itself");
    assert_eq!(run(target, "SELECT 9; EXISTS own"), ":1");

    let mut importer = Importer::start(target, &format!("{} --replace", source.url));
    importer.wait_for("safe to switch");
    assert_equal(target, &source);
    // The position of this source does not let another one replace the data.
    let other = Source::start("");
    cli(target, &format!("import --follow --from {}", other.url)).expect(1, "--replace");

    cli(target, "import --finish").expect(0, "finished the import");
    source.run("FLUSHALL");
    importer.end().expect(1, "the import was finished");
    cli(target, &follow).expect(1, "--replace");
    assert_eq!(run(target, "EXISTS theirs"), ":1");
}

#[test]
fn replace_starts_a_new_copy_and_a_target_that_evicts_is_refused() {
    let (server, source) = (Server::start(&[]), Source::start(""));
    source.run("SET theirs 1");
    for _ in 0..2 {
        write_as_import(server.address(), "SET own 1");
        let mut importer = Importer::start(server.address(), &format!("{} --replace", source.url));
        importer.wait_for("safe to switch");
        assert_equal(server.address(), &source);
    }
    let cache = Server::start(&["--memory-max", "1gb", "--evict", "lru"]);
    cli(cache.address(), &format!("import --follow --from {}", source.url)).expect(1, "evicts");
}

#[test]
fn of_two_importers_one_stops_and_nothing_is_applied_twice() {
    let (server, source) = (Server::start(&[]), Source::start(""));
    let mut first = Importer::start(server.address(), &source.url);
    first.wait_for("in sync");
    first.pause();
    source.run("INCR counter; INCR counter");
    let _second = Importer::start(server.address(), &source.url);
    source.wait_for_replica();
    first.signal(Signal::CONT);
    first.end().expect(1, "another kvorum import has taken over");
    assert_eq!(run(server.address(), "GET counter"), "$1 2");
}

#[test]
fn an_interrupted_copy_and_a_lost_backlog_lead_to_a_full_copy() {
    let server = Server::start(&[]);
    // The snapshot trickles in until its delay is removed.
    let source = Source::start("--rdb-key-save-delay 50000 --rdbcompression no");
    source.run("DEBUG POPULATE 2000 key 20000");
    let mut importer = Importer::start(server.address(), &source.url);
    let is_incomplete = || run(server.address(), "IMPORT POSITIONS").ends_with("incomplete");
    until("the copy has begun", || is_incomplete().then_some(()));
    importer.signal(Signal::INT);
    importer.end().expect(1, "before the copy was complete");

    source.run("CONFIG SET rdb-key-save-delay 0; FLUSHALL; MSET kept 1 deleted 1");
    let mut importer = Importer::start(server.address(), &source.url);
    importer.wait_for("in sync");
    assert_equal(server.address(), &source);

    importer.pause();
    source.run("CLIENT KILL TYPE replica; DEL deleted; DEBUG CHANGE-REPL-ID");
    importer.signal(Signal::CONT);
    importer.wait_for("copied again");
    source.run("SELECT 5; SET flushed 1; FLUSHDB; SET later 1");
    source.wait_for_replica();
    assert_equal(server.address(), &source);
}

#[test]
fn the_import_resumes_at_the_replica_that_a_failover_has_promoted() {
    let (server, primary) = (Server::start(&[]), Source::start(""));
    let replica = primary.start_replica();
    primary.run("SELECT 4; INCR counter");
    primary.wait_for_replica();
    let mut importer = Importer::start(server.address(), &primary.url);
    importer.wait_for("in sync");
    assert_eq!(primary.run("SELECT 4; INCR counter; WAIT 2 30000"), ":2");
    drop(importer);
    assert_eq!(primary.run("SELECT 4; INCR counter; WAIT 1 30000"), ":1");
    replica.run("REPLICAOF NO ONE; SELECT 4; INCR counter");

    for expected in ["$1 5", "$1 6"] {
        let mut importer = Importer::start(server.address(), &replica.url);
        importer.wait_for("resuming");
        replica.run("SELECT 4; INCR counter; WAIT 1 30000");
        assert_eq!(run(server.address(), "SELECT 4; GET counter"), expected);
    }
}

#[test]
fn commands_and_transactions_larger_than_a_request_arrive_whole() {
    let server = Server::start(&["--value-bytes-max", "200000"]);
    let source = Source::start("--rdbcompression no");
    let mut importer = Importer::start(server.address(), &source.url);
    importer.wait_for("in sync");
    let value = numbered('v', 150_000);
    source.run(&format!("RPUSH list{}", format!(" {value}").repeat(9)));
    source.run(&format!("MULTI; {}EXEC", format!("LPUSH other {value}; ").repeat(9)));
    source.run("EVAL redis.call('restore','copy',900000,redis.call('dump','list')) 0");
    source.wait_for_replica();
    assert_equal(server.address(), &source);

    // A value that kvorum cannot store stops the import before it.
    source.run(&format!("SET large {value}{value}; SET later 1"));
    importer.end().expect(1, "200000");
    assert_eq!(run(server.address(), "EXISTS later"), ":0");
}

#[test]
fn a_command_that_fails_stops_the_import_for_good() {
    let (server, source) = (Server::start(&[]), Source::start(""));
    let mut importer = Importer::start(server.address(), &source.url);
    importer.wait_for("in sync");
    write_as_import(server.address(), "SET list foreign");
    source.run("RPUSH list a; SET later 1");
    importer.end().expect(1, "\"RPUSH\" \"list\" failed in database 0 of kvorum: WRONGTYPE");
    assert_eq!(run(server.address(), "EXISTS later"), ":0");
    cli(server.address(), &format!("import --follow --from {}", source.url)).expect(1, "--replace");
}

#[test]
fn a_copy_without_follow_merges_unless_it_replaces() {
    let (server, source) = (Server::start(&[]), Source::start("--databases 32"));
    let (target, import) = (server.address(), format!("import --from {}", source.url));
    run(target, "SET own 1");
    source.run("SET theirs 1");
    cli(target, &import).expect(0, "imported 1 key\n");
    assert_eq!(run(target, "EXISTS own theirs"), ":2");
    assert_eq!(run(target, "IMPORT POSITIONS"), "*0");
    cli(target, &format!("{import} --replace")).expect(0, "imported 1 key\n");
    assert_equal(target, &source);

    source.run("SELECT 20; SET high 1");
    for import in [import.clone(), import + " --scan"] {
        cli(target, &import).expect(1, "database 20");
        cli(target, &format!("{import} --skip-unsupported")).expect(0, "skipped");
    }
}

mod programs {
    use super::*;

    #[test]
    fn valkey_9_is_followed_through_interruptions() {
        let Some(program) = program("valkey", "valkey-server") else { return };
        survives_interruptions(&program, "");
    }
}

mod slow {
    use super::*;

    #[test]
    fn redis_7_is_followed_through_interruptions() {
        survives_interruptions("redis-server", "--repl-diskless-sync no");
    }

    #[test]
    fn redis_8_is_followed_through_interruptions() {
        let Some(program) = program("redis8", "redis-server") else { return };
        survives_interruptions(&program, "");
    }
}
