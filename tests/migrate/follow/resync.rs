//! Sources that fail over, lose their primary or lose their data.

use rustix::process::Signal;

use super::{Importer, Source, assert_equal, call, cli, load_library, run};
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::{program, until};

#[test]
fn a_replica_that_has_lost_its_primary_is_not_in_sync() {
    let (server, primary) = (Server::start(&[]), Source::start(""));
    let replica = primary.start_replica();
    let mut importer = Importer::start(server.address(), &replica.url);
    importer.wait_for("in sync");
    let switch = format!("import --switch --from {}", replica.url);
    cli(server.address(), &switch).expect(1, "name its primary");

    drop(primary);
    importer.wait_for("has lost its primary; do not switch");
    cli(server.address(), &format!("verify --against {}", replica.url)).expect(1, "link");
    importer.signal(Signal::TERM);
    importer.end().expect(1, "not connected to its primary");
}

#[test]
fn a_replica_is_current_only_once_it_receives_something() {
    let (server, primary) = (Server::start(&[]), Source::start("--repl-ping-replica-period 3600"));
    let replica = primary.start_replica();
    let mut importer = Importer::start(server.address(), &replica.url);
    importer.wait_for("in sync");
    importer.signal(Signal::TERM);
    importer.wait_for("stopping once the source receives");
    primary.run("SET late 1; CONFIG SET repl-ping-replica-period 1");
    importer.end().expect(0, "--finish");
    assert_eq!(run(server.address(), "GET late"), "$1 1");
}

#[test]
fn a_source_that_returns_without_its_data_does_not_empty_the_target() {
    let (server, mut source) = (Server::start(&[]), Source::start(""));
    let (target, follow) = (server.address(), format!("import --follow --from {}", source.url));
    source.run("DEBUG POPULATE 100");
    let mut importer = Importer::start(target, &source.url);
    importer.wait_for("in sync");
    source.server.restart();
    importer.end().expect(1, "may have lost its data").expect(1, "--replace");
    source.run("SET new 1");
    cli(target, &follow).expect(1, "keeps the 100 keys");
    assert_eq!(run(target, "DBSIZE"), ":100");

    Importer::start(target, &format!("{} --replace", source.url)).wait_for("in sync");
    assert_equal(target, &source);
}

#[test]
fn a_failover_of_the_source_does_not_choose_the_import() {
    let (server, primary) = (Server::start(&[]), Source::start(""));
    let mut importer = Importer::start(server.address(), &primary.url);
    importer.wait_for("in sync");
    primary.run("SET key 1");
    primary.wait_for_replica();
    // With the import as its only replica, the failover must wait until it is aborted.
    let mut connection = Resp::connect(&primary.address);
    assert_eq!(call(&mut connection, "FAILOVER"), "+OK");
    importer.wait_for("safe to switch");
    assert!(primary.run("INFO replication").contains("master_failover_state:waiting-for-sync"));
    primary.run("FAILOVER ABORT; SET key 2");
}

mod slow {
    use super::*;

    #[test]
    fn hashes_whose_fields_expire_stay_during_a_new_copy_and_are_pruned_after_it() {
        let Some(program) = program("redis8", "redis-server") else { return };
        let (server, source) =
            (Server::start(&[]), Source::start_program(&program, "--rdbcompression no"));
        let target = server.address();
        source.run("DEBUG POPULATE 500 key 20000");
        let mut importer = Importer::start(target, &source.url);
        importer.wait_for("in sync");
        let hash = |name| format!("HSET {name} lasting 1; HSETEX {name} PX 1500 FIELDS 1 brief 1");
        source.run(&format!("{}; {}; SELECT 1; {}", hash("kept"), hash("gone"), hash("kept")));
        source.wait_for_replica();

        drop(importer);
        source.run("DEL gone; SELECT 1; DEL kept; DEBUG CHANGE-REPL-ID");
        source.run("CONFIG SET rdb-key-save-delay 8000");
        let mut importer = Importer::start(target, &source.url);
        let is_incomplete = || run(target, "IMPORT POSITIONS").ends_with("incomplete");
        until("the copy has begun", || is_incomplete().then_some(()));
        let length = run(target, "HLEN gone");
        assert!(length != ":0" || !is_incomplete());
        importer.wait_for("in sync");
        assert_equal(target, &source);
    }

    #[test]
    fn the_earlier_copy_stays_readable_during_a_new_one() {
        let (server, source) = (Server::start(&[]), Source::start("--rdbcompression no"));
        let target = server.address();
        source.run(
            "DEBUG POPULATE 500 key 20000; SET deleted 1; RPUSH list a b; SELECT 2; SET gone 1",
        );
        load_library(&source.address, "gone");
        let mut importer = Importer::start(target, &source.url);
        importer.wait_for("in sync");

        // The snapshot trickles in until its delay is removed.
        drop(importer);
        source
            .run("DEL deleted; LPOP list; FUNCTION FLUSH; SELECT 2; FLUSHDB; DEBUG CHANGE-REPL-ID");
        source.run("CONFIG SET rdb-key-save-delay 50000");
        load_library(&source.address, "new");
        let importer = Importer::start(target, &source.url);
        let is_incomplete = || run(target, "IMPORT POSITIONS").ends_with("incomplete");
        until("the copy has begun", || is_incomplete().then_some(()));
        drop(importer);
        assert_eq!(run(target, "DBSIZE"), ":502");

        source.run("CONFIG SET rdb-key-save-delay 0");
        Importer::start(target, &source.url).wait_for("in sync");
        assert_equal(target, &source);
    }
}
