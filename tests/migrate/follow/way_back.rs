//! `kvorum export --follow`.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;

use super::workload::Workload;
use super::{Importer, Source, assert_equal, call, cli, load_library, run};
use crate::support::cluster::Cluster;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::{program, until};

/// Waits until Redis has all writes. Keys are sent in the order of their changes.
#[track_caller]
fn wait_for_redis(address: &str, redis: &Source) {
    let mark = run(address, "INCR mark");
    until("Redis has the mark", || {
        (redis.run("GET mark").ends_with(&format!(" {}", &mark[1..]))).then_some(())
    });
}

/// Returns how often Redis has executed a command.
fn calls(redis: &Source, command: &str) -> u64 {
    let stats = redis.run("INFO commandstats");
    let calls = stats.split_once(&format!("cmdstat_{command}:calls="));
    calls.map_or(0, |(_, rest)| rest.split(',').next().unwrap().parse().unwrap())
}

/// `#` stands for a random number below 1000, and `@` for the id of a stream entry.
const EDITS: &str = "HSET hash f# #; HDEL hash f#; HPEXPIRE hash 9#000 FIELDS 1 f#; \
    HPERSIST hash FIELDS 1 f#; SADD set m#; SREM set m#; SPOP set; ZADD sorted #.5 m#; \
    ZADD sorted -inf m#; ZREM sorted m#; ZPOPMIN sorted; RPUSH list # #; LPUSH list #; LPOP list; \
    RPOP list 2; LSET list # #; LREM list 1 #; LINSERT list AFTER # #; LMOVE list list LEFT RIGHT; \
    XADD stream 1-* f #; XADD stream MAXLEN 990 1-* f # g #; XDEL stream @; XACK stream g @; \
    XREADGROUP GROUP g c# COUNT 3 STREAMS stream >; XGROUP CREATE stream h 0; \
    XGROUP DESTROY stream h; XREADGROUP GROUP h c COUNT 2 STREAMS stream >; \
    XGROUP DELCONSUMER stream g c#; XAUTOCLAIM stream g c# 0 @ COUNT 2; PEXPIRE list 9#000; \
    PERSIST list; PEXPIRE set 9#000; ARSET array # #; ARDEL array #; ARINSERT array #; \
    ARSEEK array #; XADD stream IDMP p # FORCE 1-* f #; \
    XREADGROUP GROUP g c# COUNT 2 CLAIM 0 STREAMS stream >";

#[test]
fn a_key_that_redis_has_expired_returns_when_kvorum_has_extended_its_ttl() {
    let (server, redis) = (Server::start(&[]), Source::start(""));
    let mut exporter = Importer::export(server.address(), &redis.url);
    exporter.wait_for("in sync");
    let members: String = (0..3000).map(|number| format!(" member{number}")).collect();
    // Redis must never get the set without its TTL.
    run(server.address(), &format!("MULTI; SADD set{members}; PEXPIRE set 1000; EXEC"));
    wait_for_redis(server.address(), &redis);
    exporter.pause();
    run(server.address(), &format!("SADD set new{members}; PERSIST set"));
    until("Redis has expired the key", || (redis.run("EXISTS set") == ":0").then_some(()));
    exporter.signal(Signal::CONT);
    until("the set is whole", || (redis.run("SCARD set") == ":3001").then_some(()));
}

#[test]
fn a_write_to_redis_is_noticed_while_the_export_sends_keys() {
    let (server, redis) = (Server::start(&[]), Source::start(""));
    let mut exporter = Importer::export(server.address(), &redis.url);
    exporter.wait_for("in sync");
    // Both writes wait in Redis, so that they run between the same two checks.
    redis.run("CLIENT PAUSE 60000 WRITE");
    run(server.address(), "SET key 1");
    redis.wait_for("INFO clients", "blocked_clients:1");
    let mut application = Resp::connect(&redis.address);
    application.send(&["SET", "own", "1"]);
    redis.wait_for("INFO clients", "blocked_clients:2");
    redis.run("CLIENT UNPAUSE");
    exporter.end().expect(1, "another client has written");
}

#[test]
fn a_redis_that_returns_with_keys_of_its_own_needs_replace() {
    let (server, mut redis) = (Server::start(&[]), Source::start(""));
    redis.run("DEBUG POPULATE 100; SAVE");
    run(server.address(), "SET key:1 new");
    let mut exporter = Importer::export(server.address(), &format!("{} --replace", redis.url));
    exporter.wait_for("in sync");
    redis.server.restart();
    exporter.end().expect(1, "may be another Redis").expect(1, "--replace");
    let follow = format!("export --follow --to {}", redis.url);
    cli(server.address(), &follow).expect(1, "while no export ran").expect(1, "--replace");
    assert_eq!(redis.run("DBSIZE"), ":100");
}

#[test]
fn a_redis_that_restarts_while_kvorum_is_unreachable_needs_replace() {
    let (server, mut redis) = (Server::start(&[]), Source::start(""));
    run(server.address(), "MSET a 1 b 1 c 1");
    let arguments = format!("{} --timeout-ms 2500", redis.url);
    let mut exporter = Importer::export(server.address(), &arguments);
    exporter.wait_for("in sync");
    server.pause();
    exporter.wait_for("connecting");
    redis.run("SET a newer; SAVE");
    redis.server.restart();
    until("the export has seen the new Redis", || {
        let has_ended = !exporter.process.is_running();
        (has_ended || calls(&redis, "command|list") > 0).then_some(())
    });
    server.resume();
    assert_eq!(exporter.end().code, 1);
    assert_eq!(redis.run("GET a"), "$5 newer");
}

#[test]
fn a_later_lock_fails_the_stop_but_not_the_resumption() {
    let (server, redis) = (Server::start(&[]), Source::start(""));
    let mut exporter = Importer::export(server.address(), &redis.url);
    exporter.wait_for("in sync");
    run(server.address(), "LOCK job 3600000 me");
    exporter.signal(Signal::TERM);
    exporter.end().expect(1, "omits 1 lock");
    let mut resumed = Importer::export(server.address(), &redis.url);
    resumed.wait_for("in sync");
    run(server.address(), "DEL job");
    resumed.signal(Signal::TERM);
    resumed.end().expect(0, "warning: the copy omits 1 lock");
}

#[test]
fn a_paused_redis_is_named() {
    let (server, redis) = (Server::start(&[]), Source::start(""));
    redis.run("CLIENT PAUSE 60000 WRITE");
    cli(server.address(), &format!("export --follow --to {}", redis.url)).expect(1, "UNPAUSE");
}

#[test]
fn a_second_export_and_finish_stop_the_first() {
    let (server, redis) = (Server::start(&[]), Source::start(""));
    let mut first = Importer::export(server.address(), &redis.url);
    first.wait_for("in sync");
    let mut second = Importer::export(server.address(), &redis.url);
    first.end().expect(1, "taken over");
    second.wait_for("in sync");
    cli(server.address(), "export --finish").expect(0, "finished the export").expect(0, "may lack");
    second.end().expect(1, "was finished");
    cli(server.address(), "export --finish").expect(0, "no export");
}

#[test]
fn an_import_does_not_replace_the_keys_of_a_redis_that_follows() {
    let (server, redis) = (Server::start(&[]), Source::start(""));
    let mut exporter = Importer::export(server.address(), &redis.url);
    exporter.wait_for("in sync");
    for flags in ["--follow", "--replace", "--follow --replace"] {
        let import = format!("import --from {} {flags}", redis.url);
        cli(server.address(), &import).expect(1, "kvorum export --finish");
    }
}

#[test]
fn an_array_that_redis_cannot_store_is_named_and_leaves_no_earlier_value() {
    let (server, redis) = (Server::start(&[]), Source::start(""));
    run(server.address(), "MSET small 1 large 1");
    let mut exporter = Importer::export(server.address(), &redis.url);
    exporter.wait_for("in sync");
    let large = format!("ARINSERT large {}; ", "x".repeat(400_000)).repeat(3);
    run(server.address(), "MULTI; DEL small large; ARSET small 0 a; EXEC");
    run(server.address(), &format!("{large}PING"));
    exporter.end().expect(1, "is an array").expect(1, "--skip-unsupported");
    let mut exporter =
        Importer::export(server.address(), &format!("{} --skip-unsupported", redis.url));
    exporter.wait_for("arrays are left out");
    wait_for_redis(server.address(), &redis);
    assert_eq!(redis.run("EXISTS small large"), ":0");
}

#[test]
fn any_other_change_of_redis_ends_the_export() {
    let (server, redis, other) = (Server::start(&[]), Source::start(""), Source::start(""));
    run(server.address(), "RPUSH list 2 1");
    let demote = format!("REPLICAOF {}", other.address.replace(':', " "));
    for change in [
        "SORT list STORE list",
        "MULTI; LPOP list; CONFIG RESETSTAT; EXEC",
        "DEBUG POPULATE 1",
        "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1; PING; CONFIG SET maxmemory 0",
        &format!("{demote}; REPLICAOF NO ONE"),
        &demote,
    ] {
        let mut exporter = Importer::export(server.address(), &format!("{} --replace", redis.url));
        exporter.wait_for("in sync");
        redis.run(change);
        exporter.end().expect(1, "the export has ended");
    }
}

mod programs {
    use super::*;

    #[test]
    fn random_writes_arrive_through_interruptions() {
        for (prefix, name) in [("redis8", "redis-server"), ("valkey", "valkey-server")] {
            let Some(program) = program(prefix, name) else { continue };
            let (mut cluster, redis) = (Cluster::start(3), Source::start_program(&program, ""));
            let (servers, leader, other) =
                (cluster.servers(), cluster.leader(), cluster.followers()[0]);
            let address = cluster.address(other).to_owned();
            let mut workload = Workload::new(&address);
            load_library(&address, "before");
            run(&address, "SELECT 9; SET constant 1");
            workload.write(10);
            let mut exporter = Importer::export(&servers, &redis.url);
            workload.write(10);
            exporter.wait_for("in sync");

            // A new copy would send this key again.
            until("the copy is old", || {
                (redis.run("SELECT 9; OBJECT IDLETIME constant") != ":0").then_some(())
            });
            load_library(&address, "after");
            workload.write(10);
            redis.run("CLIENT KILL TYPE normal");
            workload.write(10);
            cluster.kill(leader);
            workload.write(10);
            run(&address, "FUNCTION DELETE before; SELECT 1; FLUSHDB");
            wait_for_redis(&address, &redis);
            drop(exporter);
            workload.write(10);
            let mut exporter = Importer::export(&servers, &redis.url);
            workload.write(10);
            exporter.wait_for("in sync");
            exporter.signal(Signal::TERM);
            exporter.end().expect(0, "--finish");
            assert_ne!(redis.run("SELECT 9; OBJECT IDLETIME constant"), ":0");
            assert_eq!(redis.run("SELECT 3; GET rounds"), "$2 70");
            assert_equal(&servers, &redis);
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn large_collections_are_edited_in_place() {
        let Some(program) = program("redis8", "redis-server") else { return };
        let (server, redis) = (Server::start(&[]), Source::start_program(&program, ""));
        let mut exporter = Importer::export(server.address(), &redis.url);
        exporter.wait_for("in sync");
        let mut connection = Resp::connect(server.address());
        let fill = "for i = 1, 3000 do
        redis.call('HSET', 'hash', 'f' .. i, i) redis.call('SADD', 'set', 'm' .. i)
        redis.call('ZADD', 'sorted', i, 'm' .. i) redis.call('RPUSH', 'list', i % 1000)
        redis.call('ARSET', 'array', i, i)
    end
    for i = 1, 1000 do redis.call('XADD', 'stream', '1-*', 'f', string.rep('x', 50)) end
    redis.call('XGROUP', 'CREATE', 'stream', 'g', 0)";
        connection.ask(&["EVAL", fill, "0"]);
        wait_for_redis(server.address(), &redis);

        let seed = std::env::var("KVORUM_FOLLOW_SEED").map_or(0, |seed| seed.parse().unwrap());
        let (mut random, edits) =
            (StdRng::seed_from_u64(seed), EDITS.split("; ").collect::<Vec<_>>());
        let restored = calls(&redis, "restore");
        for round in 0..40 {
            for _ in 0..round {
                let edit =
                    edits[random.random_range(0..edits.len())].chars().map(|symbol| match symbol {
                        '#' => random.random_range(100..1000).to_string(),
                        '@' => format!("1-{}", random.random_range(0..200)),
                        symbol => symbol.into(),
                    });
                call(&mut connection, &edit.collect::<String>());
            }
            wait_for_redis(server.address(), &redis);
        }
        wait_for_redis(server.address(), &redis);
        assert_equal(server.address(), &redis);
        for command in
            "hset srem zadd linsert lrem ltrim xadd xclaim xdel xidmprecord armset ardel".split(' ')
        {
            assert!(calls(&redis, command) > 0, "{command}");
        }
        // The marks account for 41.
        assert!(calls(&redis, "restore") < restored + 50);

        // Other collections take the names.
        run(
            server.address(),
            "RENAME set hash; COPY list other; LTRIM other 9 -9; RENAME other list",
        );
        let again = "redis.call('DEL', 'stream')
        for i = 1, 900 do redis.call('XADD', 'stream', '1-*', 'f', string.rep('y', 50)) end";
        connection.ask(&["EVAL", again, "0"]);
        exporter.signal(Signal::TERM);
        exporter.end().expect(0, "--finish");
        assert_equal(server.address(), &redis);
    }

    #[test]
    fn a_redis_with_data_needs_replace_and_its_own_writes_end_the_export() {
        let (server, redis) = (Server::start(&[]), Source::start(""));
        let follow = format!("export --follow --to {}", redis.url);
        run(server.address(), "SET shared new");
        redis.run("MSET shared old own 1; SELECT 5; SET own 1");
        load_library(&redis.address, "own");
        cli(server.address(), &follow).expect(1, "--replace");
        assert_eq!(redis.run("GET shared"), "$3 old");

        let mut exporter = Importer::export(server.address(), &format!("{} --replace", redis.url));
        exporter.wait_for("in sync");
        assert_equal(server.address(), &redis);
        let other = Source::start("");
        cli(server.address(), &format!("export --follow --to {}", other.url)).expect(1, "only one");

        // The applications return to Redis, but nobody stops the export.
        exporter.pause();
        redis.run("SET shared newest");
        run(server.address(), "DEL shared");
        exporter.signal(Signal::CONT);
        exporter.end().expect(1, "another client has written");
        cli(server.address(), &follow).expect(1, "--replace");
        assert_eq!(redis.run("GET shared"), "$6 newest");

        // They return while it is stopped.
        let mut exporter = Importer::export(server.address(), &format!("{} --replace", redis.url));
        exporter.wait_for("in sync");
        exporter.signal(Signal::TERM);
        exporter.end().expect(0, "--finish");
        redis.run("SET later 1");
        cli(server.address(), &follow).expect(1, "another client has written");

        // They return after it was killed. A `SORT` only reads.
        let mut exporter = Importer::export(server.address(), &format!("{} --replace", redis.url));
        exporter.wait_for("in sync");
        redis.run("SORT list; CONFIG RESETSTAT");
        exporter.wait_for("safe to switch");
        wait_for_redis(server.address(), &redis);
        drop(exporter);
        redis.run("SET later 2");
        cli(server.address(), &follow).expect(1, "another client has written");
        assert_eq!(redis.run("GET later"), "$1 2");
    }
}
