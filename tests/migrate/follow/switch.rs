//! `kvorum import --switch`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use super::{Importer, Source, assert_equal, call, cli, run, write_as_import};
use crate::support::program;
use crate::support::resp::Resp;
use crate::support::server::Server;

#[track_caller]
fn assert_refuses_writes(address: &str, code: &str) {
    let reply = call(&mut Resp::connect(address), "SET probe 1");
    assert!(reply.starts_with(code), "{reply}");
}

#[test]
fn a_source_that_cannot_be_paused_is_switched_once_it_is_quiet() {
    let (server, source) = (Server::start(&[]), Source::start(""));
    source.run("SET key 1; ACL SETUSER default -client -config");
    let ran = cli(server.address(), &format!("import --follow --switch --from {}", source.url));
    ran.expect(0, "its writers must have stopped").expect(0, "will still accept writes");
    assert_eq!(run(server.address(), "INCR key"), ":2");
}

#[test]
fn a_switch_that_has_left_a_pause_is_not_repeated() {
    let (server, source) = (Server::start(&[]), Source::start(""));
    source.run("SET key 1; ACL SETUSER default -config");
    let switch = format!("import --follow --switch --replace --from {}", source.url);
    cli(server.address(), &switch).expect(0, "for 24 hours");
    run(server.address(), "INCR key");
    cli(server.address(), &switch).expect(1, "CLIENT UNPAUSE");
    assert_eq!(run(server.address(), "GET key"), "$1 2");
    cli(server.address(), &format!("verify --against redis://{}", server.address()))
        .expect(1, "this cluster itself");
}

#[test]
fn a_redis_whose_writers_the_user_has_paused_is_copied_and_followed() {
    let (server, source) = (Server::start(&[]), Source::start(""));
    run(server.address(), "SET key old");
    source.run("SET key new; CLIENT PAUSE 600000 WRITE");
    cli(server.address(), &format!("import --from {}", source.url)).expect(0, "imported 1 key");
    assert_eq!(run(server.address(), "GET key"), "$3 new");
    Importer::start(server.address(), &format!("{} --replace", source.url)).wait_for("in sync");
}

#[test]
fn the_fence_is_saved_on_request_and_reaches_a_replica_that_returns() {
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let file = directory.path().join("writable.conf");
    std::fs::write(&file, "").unwrap();
    let source = Source::start(file.to_str().unwrap());
    let switch = format!("import --switch --from {}", source.url);
    cli(server.address(), &format!("{switch} --follow")).expect(0, "CONFIG REWRITE");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "");
    cli(server.address(), &format!("{switch} --save-fence")).expect(1, "CONFIG REWRITE");
    assert!(std::fs::read_to_string(&file).unwrap().contains("min-replicas-to-write 1000000"));
    let replica = source.start_replica();
    cli(server.address(), &switch).expect(1, "only with --min-replicas-to-write 1000000");
    replica.run("REPLICAOF NO ONE");
    assert_refuses_writes(&replica.address, "-NOREPLICAS");
}

/// Connects a client, and waits for its first reply.
fn client(redis: &Source, command: &str) -> TcpStream {
    let mut client = TcpStream::connect(&redis.address).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    client.write_all(format!("PING\r\n{command}\r\n").as_bytes()).unwrap();
    client.read_exact(&mut [0]).unwrap();
    client
}

fn wait_until_closed(mut client: TcpStream) {
    client.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn a_switch_is_refused_if_a_failover_would_undo_it() {
    let (server, source) = (Server::start(&[]), Source::start(""));
    let replica = source.start_replica();
    let switch = format!("import --follow --switch --from {}", source.url);
    replica.run("CONFIG SET requirepass other");
    cli(server.address(), &switch).expect(1, "a replica cannot be fenced");
    source.run("INCR key; ACL SETUSER default -config");
    let _sentinel = client(&source, "SUBSCRIBE __sentinel__:hello");
    cli(server.address(), &switch).expect(1, "SENTINEL REMOVE");
    assert_eq!(source.run("INCR key"), ":2");
}

mod programs {
    use super::*;

    #[test]
    fn a_switch_ends_the_running_import_and_only_kvorum_accepts_writes() {
        let newer = [program("redis8", "redis-server"), program("valkey", "valkey-server")];
        for program in newer.into_iter().flatten().chain(["redis-server".into()]) {
            let (server, source) = (Server::start(&[]), Source::start_program(&program, ""));
            let (target, switch) =
                (server.address(), format!("import --switch --from {}", source.url));
            source.run("SET key 1");
            cli(target, &switch).expect(1, "add --follow");
            let mut importer = Importer::start(target, &source.url);
            importer.wait_for("in sync");
            source.run("INCR key");

            cli(target, &switch).expect(0, "no differences").expect(0, "switched after a pause");
            assert_refuses_writes(&source.address, "-NOREPLICAS");
            assert_eq!(run(target, "INCR key"), ":3");
            importer.end().expect(0, "the switch is done");
            cli(target, &switch).expect(1, "CONFIG SET min-replicas-to-write 0");
            let again = format!("import --follow --switch --replace --from {}", source.url);
            cli(target, &again).expect(1, "kvorum may have newer data");
            cli(target, &format!("import --from {}", source.url)).expect(1, "may have newer data");
            assert_eq!(run(target, "GET key"), "$1 3");
            assert_refuses_writes(&source.address, "-NOREPLICAS");
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn after_a_switch_that_fails_the_source_continues() {
        let (server, source, other) = (Server::start(&[]), Source::start(""), Source::start(""));
        let target = server.address();
        let mut importer = Importer::start(target, &source.url);
        importer.wait_for("in sync");
        let fails = |source: &Source, cause: &str| {
            let ran = cli(target, &format!("import --switch --from {}", source.url));
            ran.expect(1, cause).expect(1, "stay on Redis: it is unchanged");
            source.run("INCR counter");
            assert_refuses_writes(target, "-READONLY");
        };
        fails(&other, "check --from");
        other.run("CONFIG SET min-replicas-to-write 1000000");
        cli(target, &format!("import --switch --from {}", other.url))
            .expect(1, "an earlier switch");
        assert_refuses_writes(&other.address, "-NOREPLICAS");
        write_as_import(target, "SET foreign 1");
        fails(&source, "the data differs");
        write_as_import(target, "DEL foreign");
        source.wait_for_replica();
        assert_equal(target, &source);

        // An earlier switch was killed after its fence, and the import makes no progress.
        importer.pause();
        source.run("INCR counter; CONFIG SET min-replicas-to-write 1000000");
        fails(&source, "does not catch up");
    }

    #[test]
    fn replicas_are_fenced_and_no_client_stays() {
        let (server, source) = (Server::start(&[]), Source::start(""));
        let (target, replica) = (server.address(), source.start_replica());
        let chained = replica.start_replica();
        source.run("SET key 1; SCRIPT LOAD return; CONFIG SET min-replicas-to-write 1");
        replica.run("CONFIG SET min-replicas-to-write 2");
        let mut importer = Importer::start(target, &source.url);
        importer.wait_for("in sync");
        let commands = [
            "SUBSCRIBE c",
            "XREAD BLOCK 0 STREAMS s $",
            "MULTI",
            "MONITOR",
            "CLIENT TRACKING on",
            "",
        ];
        let clients = [&source, &replica, &chained].map(|at| commands.map(|it| client(at, it)));
        let switch = format!("import --switch --from {}", source.url);
        cli(target, &switch).expect(0, "loaded scripts (1)").expect(0, "min-replicas-to-write 2");
        let returned = client(&replica, "SUBSCRIBE c");
        clients.into_iter().flatten().chain([returned]).for_each(wait_until_closed);
        importer.end().expect(0, "has reconnected");

        let late = client(&replica, "");
        for command in ["import --switch --from", "import --from", "export --to"] {
            cli(target, &format!("{command} {}", source.url)).expect(1, "min-replicas-to-write 1");
        }
        wait_until_closed(late);
        chained.run("REPLICAOF NO ONE");
        assert_refuses_writes(&chained.address, "-NOREPLICAS");
        source.run("CONFIG SET min-replicas-to-write 1");
        cli(target, &format!("export --overwrite --to {}", source.url)).expect(0, "exported");
        assert!(replica.run("CONFIG GET min-replicas-to-write").ends_with(" 2"));
    }

    #[test]
    fn a_pause_covers_the_replicas_and_no_client_stays() {
        let (server, source) = (Server::start(&[]), Source::start(""));
        let replica = source.start_replica();
        source.run("ACL SETUSER default -config");
        replica.run("ACL SETUSER default -config");
        let switch = format!("import --switch --from {}", source.url);
        cli(server.address(), &format!("{switch} --follow")).expect(0, "for 24 hours");
        let writer = client(&source, "SET key 1");
        cli(server.address(), &switch).expect(1, "CLIENT UNPAUSE");
        wait_until_closed(writer);
        replica.run("REPLICAOF NO ONE");
        let _writer = client(&replica, "SET key 1");
        replica.wait_for("INFO clients", "blocked_clients:1");
    }
}
