//! `kvorum export --to`.

use super::workload::Workload;
use super::{Importer, Source, assert_equal, call, cli, load_library, run};
use crate::support::program;
use crate::support::resp::Resp;
use crate::support::server::Server;

#[test]
fn a_destination_with_data_needs_overwrite_and_losses_are_named() {
    let (server, destination) = (Server::start(&[]), Source::start(""));
    let export = format!("export --to {}", destination.url);
    run(server.address(), "SELECT 2; SET shared new; HSETEX fields EX 900 FIELDS 1 a 1");
    destination.run("SELECT 2; MSET shared old own 1");
    cli(server.address(), &export).expect(1, "--overwrite");
    assert_eq!(destination.run("SELECT 2; GET shared"), "$3 old");

    let exported = cli(server.address(), &format!("{export} --overwrite --skip-unsupported"));
    exported.expect(0, "exported 2 keys").expect(0, "key \"fields\": hash fields lose their TTLs");
    assert_eq!(destination.run("SELECT 2; MGET shared own"), "*2 $3 new $1 1");
    assert_eq!(destination.run("SELECT 2; HGET fields a"), "$1 1");
}

/// Stores a key of each type whose payload exceeds 1 MiB, in database 1.
fn write_large_keys(address: &str) {
    let mut connection = Resp::connect(address);
    let script = "for i = 1, 1300 do
        local value = string.rep('x', 1000) .. i
        redis.call('RPUSH', '{tag}list', value)
        redis.call('SADD', 'a{}set', value) redis.call('ZADD', 'sorted', i / 7, value)
        redis.call('HSET', 'hash', i, value) redis.call('XADD', 'stream', i, 'field', value)
    end
    for i = 1301, 30000 do redis.call('XADD', 'stream', i, 'field', i) end
    redis.call('XGROUP', 'CREATE', 'stream', 'group', 0)
    redis.call('XREADGROUP', 'GROUP', 'group', 'consumer', 'STREAMS', 'stream', '>')";
    call(&mut connection, "SELECT 1");
    connection.send(&["EVAL", script, "0"]);
    assert_eq!(connection.next().trim_end(), "$-1");
    run(address, "SELECT 1; SETRANGE string 600000 x; SETRANGE string 1048575 x");
    run(address, "SELECT 1; XDEL stream 5 29999; EXPIRE sorted 900; HEXPIRE hash 900 FIELDS 1 7");
}

#[test]
fn an_unsuitable_destination_is_refused_before_the_first_write() {
    let (server, destination) = (Server::start(&[]), Source::start("--databases 4"));
    let (source, export) =
        (server.address(), format!("export --overwrite --to {}", destination.url));
    // Each side has another name for the address.
    let alias = |address: &str| address.replace("127.0.0.1", "redis://localhost");
    let mut importer = Importer::start(source, &alias(&destination.address));
    importer.wait_for("safe to switch");
    cli(source, &export).expect(1, "is the source of an import");
    drop(importer);
    run(source, "IMPORT END; SET first 1; SELECT 4; SET key 1");
    load_library(source, "library");
    cli(source, &format!("export --to {}", alias(source))).expect(1, "the exported cluster itself");

    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup").display().to_string();
    cli(source, &format!("backup {backup}")).expect(0, "");
    cli(source, &export).expect(1, "has no database 4");
    cli(source, &format!("{export} --from {backup}")).expect(1, "has no database 4");
    run(source, "SELECT 4; MOVE key 3");

    let primary = Source::start("");
    destination.run(&format!("REPLICAOF {}", primary.address.replace(':', " ")));
    cli(source, &export).expect(1, "is a replica");
    destination.run("REPLICAOF NO ONE; CONFIG SET min-replicas-to-write 1000000");
    cli(source, &export).expect(1, "refuses all writes; ").expect(1, "min-replicas-to-write 0");
    destination.run("ACL SETUSER default -config|get");
    cli(source, &export).expect(1, "NOREPLICAS").expect(1, "min-replicas-to-write 0");
    assert_eq!(destination.run("DBSIZE") + &destination.run("FUNCTION LIST"), ":0*0");

    destination.run("CONFIG SET min-replicas-to-write 0");
    run(source, "ACL SETUSER default -info -import");
    cli(source, &export).expect(0, "exported 2 keys");
}

#[test]
fn the_destination_evicts_no_key_unless_a_flag_allows_it() {
    let server = Server::start(&[]);
    let destination = Source::start("--maxmemory 3mb --maxmemory-policy allkeys-lru");
    let export = format!("export --overwrite --to {}", destination.url);
    (0..40).for_each(|key| _ = run(server.address(), &format!("SETRANGE {key} 100000 x")));
    cli(server.address(), &export).expect(1, "may not fit in the maxmemory");
    assert_eq!(destination.run("DBSIZE"), ":0");

    destination.run("CONFIG SET maxmemory 8mb; DEBUG POPULATE 40 own 100000");
    cli(server.address(), &export).expect(1, "would evict keys");
    assert!(destination.run("INFO stats").contains("evicted_keys:0"));
    cli(server.address(), &format!("{export} --ignore-memory-max")).expect(0, "evicted");
}

mod programs {
    use super::*;

    #[test]
    fn all_types_arrive_in_redis_8_and_valkey_9() {
        let server = Server::start(&[]);
        Workload::new(server.address()).write(30);
        load_library(server.address(), "library");
        run(server.address(), "HSETEX fields EX 900 FIELDS 1 a 1");
        for (prefix, name) in [("redis8", "redis-server"), ("valkey", "valkey-server")] {
            let Some(program) = program(prefix, name) else { continue };
            let destination = Source::start_program(&program, "");
            let exported = cli(server.address(), &format!("export --to {}", destination.url));
            assert_eq!(exported.expect(0, "exported").stderr.matches("kvorum:").count(), 0);
            assert_equal(server.address(), &destination);
        }
    }

    #[test]
    fn large_keys_arrive_in_parts_below_the_bulk_limit() {
        let server = Server::start(&[]);
        write_large_keys(server.address());
        let newer = [program("redis8", "redis-server"), program("valkey", "valkey-server")];
        for program in newer.into_iter().flatten() {
            let destination = Source::start_program(&program, "--proto-max-bulk-len 1mb");
            destination.run("SELECT 1; SET hash old EX 100; SET stream old");
            let export = format!("export --overwrite --to {}", destination.url);
            let exported = cli(server.address(), &export);
            assert_eq!(exported.expect(0, "exported 6 keys").stderr.matches("kvorum:").count(), 0);
            assert_equal(server.address(), &destination);
        }
        let old = Source::start("--proto-max-bulk-len 1mb");
        let export = format!("export --overwrite --skip-unsupported --to {}", old.url);
        cli(server.address(), &export).expect(0, "key \"hash\": hash fields lose their TTLs");
        run(server.address(), "SELECT 1; HPERSIST hash FIELDS 1 7");
        assert_equal(server.address(), &old);

        // Neither an element nor a string in Redis can exceed the limit.
        let server = Server::start(&["--value-bytes-max", "2097152"]);
        let long = "x".repeat(1_100_000);
        for write in [format!("SET long {long}"), format!("RPUSH long first {long}")] {
            run(server.address(), &format!("DEL long; {write}"));
            cli(server.address(), &export)
                .expect(1, "key \"long\"")
                .expect(1, "proto-max-bulk-len");
            assert_eq!(old.run("DBSIZE"), ":0");
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_large_key_needs_only_restore_and_an_error_names_the_bulk_limit() {
        let (server, destination) = (Server::start(&[]), Source::start("--proto-max-bulk-len 1mb"));
        let element = "x".repeat(400_000);
        run(server.address(), &format!("RPUSH list {element} {element} {element}"));
        let export =
            format!("export --overwrite --to redis://mover:secret@{}", destination.address);
        destination.run("ACL SETUSER mover on >secret ~* +restore +select +info +dbsize +function");
        cli(server.address(), &export).expect(1, "key \"list\"").expect(1, "proto-max-bulk-len");
        destination.run("CONFIG SET proto-max-bulk-len 2mb");
        for permissions in ["+dbsize", "+rpush", "+multi +pexpire", "+exec"] {
            destination.run(&format!("FLUSHALL; ACL SETUSER mover {permissions}"));
            cli(server.address(), &export).expect(0, "exported 1 key");
            assert_equal(server.address(), &destination);
        }
    }
}
