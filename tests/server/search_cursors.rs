//! The cursors of aggregations, and the replies for GLIDE.

use std::collections::BTreeSet;

use crate::documents::expect;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::until;

/// Starts a server whose documents have the numbers below `count`.
fn start(count: usize, flags: &[&str]) -> (Server, Resp) {
    let server = Server::start(flags);
    let mut client = expect(&server, "FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC -> +OK");
    (0..count).for_each(|n| client.send(&["HSET", &format!("d:{n}"), "n", &n.to_string()]));
    (0..count).for_each(|_| assert_eq!(client.next(), ":1 "));
    (server, client)
}

/// Returns the values of `n` in a reply, and its cursor.
#[track_caller]
fn read(client: &mut Resp, command: &str) -> (Vec<usize>, u64) {
    let reply = ask(client, command);
    let numbers =
        reply.split("$1 n ").skip(1).map(|it| it.split(' ').nth(1).unwrap().parse().unwrap());
    (numbers.collect(), reply.rsplit(':').next().unwrap().parse().expect(&reply))
}

#[test]
fn a_cursor_returns_each_lasting_document_once_while_others_change() {
    let (server, mut client) = start(100, &[]);
    let first = "FT.AGGREGATE i * LOAD 1 n FILTER @n%2==0 WITHCURSOR COUNT 7";
    let (mut all, mut id) = read(&mut client, first);
    assert_eq!(all.len(), 7);
    let unread = (0..100).step_by(2).rfind(|n| !all.contains(n)).unwrap();
    ask(&mut client, &format!("DEL d:{unread}"));
    // Any connection can continue, in either protocol.
    let mut other = Resp::connect(server.address());
    ask(&mut other, "HELLO 3");
    while id != 0 {
        (0..100)
            .filter(|n| *n != unread)
            .for_each(|n| _ = ask(&mut client, &format!("HSET d:{n} x {id}")));
        let (numbers, next) = read(&mut other, &format!("FT.CURSOR READ i {id}"));
        all.extend(numbers);
        id = next;
        ask(&mut client, "FT.ALTER i SCHEMA ADD x TAG");
    }
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter((0..100).step_by(2).filter(|n| *n != unread)));
}

#[test]
fn sorted_rows_are_those_of_the_first_read() {
    let (_server, mut client) = start(10, &[]);
    let (rows, id) =
        read(&mut client, "FT.AGGREGATE i * SORTBY 2 @n DESC MAX 6 WITHCURSOR COUNT 2");
    assert_eq!(rows, [9, 8]);
    ask(&mut client, "DEL d:7 d:6");
    assert_eq!(read(&mut client, &format!("FT.CURSOR READ i {id} COUNT 3")), (vec![7, 6, 5], id));
    assert_eq!(read(&mut client, &format!("FT.CURSOR READ i {id}")), (vec![4], 0));
    assert_eq!(ask(&mut client, &format!("FT.CURSOR READ i {id}")), "-Cursor not found");
}

#[test]
fn a_cursor_ends_with_its_deletion_its_idle_time_its_index_and_its_node() {
    let (mut server, mut client) = start(5, &[]);
    let open = |client: &mut Resp, more| {
        read(client, &format!("FT.AGGREGATE i * WITHCURSOR COUNT 1{more}")).1
    };
    let id = open(&mut client, "");
    assert_eq!(ask(&mut client, &format!("FT.CURSOR DEL i {id}")), "+OK");
    assert_eq!(ask(&mut client, &format!("FT.CURSOR DEL i {id}")), "-Cursor does not exist");

    // A refused read keeps the cursor, and starts its idle time again.
    let mut stranger =
        expect(&server, "ACL SETUSER s on nopass +@all ~other:* -> +OK\nAUTH s x -> +OK");
    let id = open(&mut client, "");
    assert!(ask(&mut stranger, &format!("FT.CURSOR DEL i {id}")).starts_with("-NOPERM"));
    assert_eq!(read(&mut client, &format!("FT.CURSOR READ i {id}")).1, id);
    until("an idle cursor is deleted", || {
        let id = open(&mut client, " MAXIDLE 1");
        ask(&mut client, "SET a 1");
        (ask(&mut client, &format!("FT.CURSOR READ i {id}")) == "-Cursor not found").then_some(())
    });

    ask(&mut client, "FT.DROPINDEX i");
    ask(&mut client, "FT.CREATE i PREFIX 1 d: SCHEMA x TAG");
    assert_eq!(ask(&mut client, &format!("FT.CURSOR READ i {id}")), "-Cursor not found");

    let id = open(&mut client, "");
    server.kill();
    server.start_again();
    expect(
        &server,
        &format!(
            "FT.CURSOR READ i {id} -> -Cursor not found
            FT.CURSOR READ i x -> -Bad cursor ID
            FT.AGGREGATE i * WITHCURSOR COUNT 0 -> -Bad arguments for COUNT
            MULTI -> +OK
            FT.AGGREGATE i * WITHCURSOR -> +QUEUED
            EXEC -> *1 -ERR a transaction cannot use a cursor"
        ),
    );
}

#[test]
fn the_number_and_the_memory_of_cursors_are_limited() {
    let (_server, mut client) = start(100, &["--memory-max=64mb"]);
    (0..100)
        .for_each(|n| _ = ask(&mut client, &format!("HSET d:{n} large {}", "x".repeat(100_000))));
    let refusal =
        ask(&mut client, "FT.AGGREGATE i * LOAD * SORTBY 1 @n MAX 100 WITHCURSOR COUNT 1");
    assert!(refusal.starts_with("-OOM the remaining rows"), "{}", &refusal[..80]);
    assert_ne!(read(&mut client, "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 1").1, 0);

    let open = "FT.AGGREGATE i @n:[0,1] WITHCURSOR COUNT 1";
    let ids = BTreeSet::from_iter((1..4096).map(|_| read(&mut client, open).1));
    assert!(ask(&mut client, open).starts_with("-Too many cursors"));
    assert_eq!(ask(&mut client, &format!("FT.CURSOR DEL i {}", ids.first().unwrap())), "+OK");
    assert_ne!(read(&mut client, open).1, 0);
    let info = ask(&mut client, "FT.INFO i");
    assert!(
        info.contains("+global_total :4096 +index_capacity :4096 +index_total :4096"),
        "{info}"
    );

    ask(&mut client, "FT.DROPINDEX i");
    ask(&mut client, "FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC");
    until("the cursors of the dropped index are deleted", || {
        ask(&mut client, open).starts_with('*').then_some(())
    });
}

#[test]
fn glide_gets_dialect_2_and_arrays_in_resp3() {
    let (_server, mut client) = start(3, &[]);
    ask(&mut client, "HELLO 3");
    assert!(ask(&mut client, "FT.SEARCH i *").starts_with('%'));
    assert!(ask(&mut client, "FT.INFO absent").ends_with("not found"));
    ask(&mut client, "CLIENT SETINFO LIB-NAME GlidePy");
    client.send(&["FT.SEARCH", "i", "-@n:[0 0] @n:[0 1]"]);
    assert_eq!(client.next(), "*3 :1 $3 d:1 *2 $1 n $1 1 ");
    assert_eq!(ask(&mut client, "FT.AGGREGATE i * SORTBY 1 @n MAX 1"), "*2 :3 *2 $1 n $1 0");
    assert_eq!(ask(&mut client, "FT._LIST"), "*1 +i");
    ask(&mut client, "FT.ALTER i SCHEMA ADD v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    ask(&mut client, "HSET d:0 v AAAA");
    let nearest =
        ask(&mut client, "FT.SEARCH i *=>[KNN\t1\t@v\t$v] RETURN 3 __v_score AS x PARAMS 2 v AAAA");
    assert!(nearest.ends_with("__v_score $1 0"), "{nearest}");
    let hybrid = ask(&mut client, "FT.HYBRID i SEARCH @n:[0,0] VSIM @v AAAA LOAD 1 n");
    assert_eq!(hybrid, "*2 :1 *2 $1 n $1 0");
    let info = ask(&mut client, "FT.INFO i");
    assert!(!info.contains('%') && info.ends_with("+state +ready"), "{info}");
}
