//! Import transactions and the hold on expired keys, without an importer.

use super::{call, cli, run};
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

const HOLD_MS: u64 = 900_000;

/// Runs commands in an import transaction that moves the position `test`.
fn advance(server: &Server, (expected, new): (&str, &str), commands: &str) -> String {
    let advance = format!("IMPORT ADVANCE test {expected} {new} {HOLD_MS}");
    run(server.address(), &format!("MULTI; {advance}; {commands}; EXEC"))
}

/// Returns the number of keys in memory, including the expired ones.
fn stored_keys(server: &Server) -> u64 {
    server.status_number("keys")
}

#[test]
fn a_transaction_applies_only_at_its_position_and_ends_at_its_first_failure() {
    let server = Server::start(&[]);
    assert_eq!(advance(&server, ("", "1"), "FLUSHALL; INCR counter"), "*3 $-1 $-1 $-1");
    assert!(advance(&server, ("", "1"), "INCR counter").starts_with("*2 -IMPORTCONFLICT"));
    assert_eq!(run(server.address(), "GET counter"), "$1 1");
    assert_eq!(run(server.address(), "IMPORT POSITIONS"), "*2 $4 test $1 1");

    let replies = advance(&server, ("1", "2"), "SET a x; INCR a; SET b x");
    assert_eq!(replies, "*4 $-1 $-1 -ERR value is not an integer or out of range $-1");
    assert_eq!(run(server.address(), "MGET a b"), "*2 $1 x $-1");
    assert_eq!(run(server.address(), "IMPORT POSITIONS"), "*2 $4 test $6 failed");

    let mut connection = Resp::connect(server.address());
    for invalid in ["ADVANCE   1 1", "ADVANCE a  \n 1", "ADVANCE a  1 0", "FLUSHSLOTS 0 16384"] {
        assert!(
            call(&mut connection, &format!("IMPORT {invalid}")).starts_with("-ERR"),
            "{invalid}"
        );
    }
}

#[test]
fn a_client_that_replaces_a_database_removes_the_positions() {
    let server = Server::start(&[]);
    for command in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"] {
        assert_eq!(advance(&server, ("", "1"), "SET a 1"), "*2 $-1 $-1");
        assert_eq!(run(server.address(), &format!("{command}; IMPORT POSITIONS")), "*0");
    }
}

#[test]
fn imports_and_token_keys_need_an_administrator() {
    let server = Server::start(&[]);
    run(server.address(), "ACL SETUSER app on >secret ~app:* +@write +config");
    let mut connection = Resp::connect(server.address());
    assert_eq!(call(&mut connection, "AUTH app secret"), "+OK");
    for command in ["IMPORT FLUSHSLOTS 0 16383", "IMPORT END", "CONFIG RECORD token-key:9 k"] {
        let reply = call(&mut connection, command);
        assert!(reply.starts_with("-NOPERM"), "{command}: {reply}");
    }
}

#[test]
fn expired_keys_and_fields_exist_only_for_the_import_even_after_a_restart() {
    let mut server = Server::start(&[]);
    let large: String = (0..300).map(|number| format!(" f{number} 1")).collect();
    let writes = format!(
        "SET key 1 PXAT 5; HSET all a 1; PEXPIREAT all 9000000000000; HPEXPIREAT all 5 FIELDS 1 a; \
         HSET some{large}; HPEXPIREAT some 5 FIELDS 2 f0 f1; HSETEX flushed PXAT 5 FIELDS 1 a 1; \
         MOVE flushed 1"
    );
    advance(&server, ("", "1"), &writes);
    assert_eq!(run(server.address(), "KEYS *"), "*1 $4 some");
    assert_eq!(run(server.address(), "HLEN some"), ":298");
    assert_eq!(run(server.address(), "DBSIZE"), ":1");
    cli(server.address(), "snapshot").expect(0, "");
    server.kill();
    server.start_again();

    advance(&server, ("1", "2"), "SELECT 1; FLUSHDB; SELECT 0; INCR key; HINCRBY some f0 1");
    let revival = "PERSIST key; RENAME all new; HPERSIST new FIELDS 1 a; \
                   HPERSIST some FIELDS 1 f0; SELECT 1; HPERSIST flushed FIELDS 1 a";
    advance(&server, ("2", "3"), revival);
    for (command, expected) in [
        ("GET key", "$1 2"),
        ("HGETALL new", "*2 $1 a $1 1"),
        ("PEXPIRETIME new", ":9000000000000"),
        ("HMGET some f0 f1 f2", "*3 $1 2 $-1 $1 1"),
        ("HLEN some", ":299"),
        ("SELECT 1; DBSIZE", ":0"),
    ] {
        assert_eq!(run(server.address(), command), expected, "{command}");
    }
    assert_eq!(stored_keys(&server), 4);
    assert_eq!(run(server.address(), "IMPORT END"), ":1");
    until("the held copy is removed", || (stored_keys(&server) == 3).then_some(()));
}

#[test]
fn a_forgotten_import_loses_its_position_and_frees_the_expired_keys() {
    let server = Server::start(&[]);
    run(server.address(), "MULTI; IMPORT ADVANCE test  1 50; SET key 1 PXAT 5; EXEC");
    until("the key is removed", || (stored_keys(&server) == 0).then_some(()));
    assert!(advance(&server, ("1", "2"), "PERSIST key").contains("IMPORTCONFLICT"));
}

#[test]
fn flushing_slots_covers_held_keys_and_no_other_slots() {
    let server = Server::start(&[]);
    // The tag `a` is in slot 15495, and `b` is in slot 3300.
    advance(&server, ("", "1"), "MSET {a}1 1 b 1; SET {a}2 1 PXAT 5; HSETEX a PXAT 5 FIELDS 1 f 1");
    advance(&server, ("1", "2"), "IMPORT FLUSHSLOTS 0 3299 15495 15495");
    assert_eq!((stored_keys(&server), &*run(server.address(), "KEYS *")), (1, "*1 $1 b"));
}
