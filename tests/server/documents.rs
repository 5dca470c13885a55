//! JSON documents and Bloom filters, with the features of a connection and of a node.

use kvorum::client::{Client, Options, Value};

use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::until;

/// Sends each line, which has a command, an arrow, and the beginning of the reply.
#[track_caller]
pub fn expect(server: &Server, lines: &str) -> Resp {
    let mut client = Resp::connect(server.address());
    for (command, start) in lines.lines().map(|line| line.trim().split_once(" -> ").unwrap()) {
        let reply = ask(&mut client, command);
        assert!(reply.starts_with(start), "{command}: {reply}");
    }
    client
}

#[test]
fn transactions_and_scripts_get_the_reply_of_their_resp_version() {
    let server = Server::start(&[]);
    let transaction = "MULTI -> +OK
        JSON.NUMINCRBY k $[0] 1 -> +QUEUED
        JSON.NUMINCRBY k .x 1 -> +QUEUED
        JSON.TYPE k -> +QUEUED
        BF.ADD f a -> +QUEUED
        BF.INFO f ITEMS -> +QUEUED";
    let missing = "-ERR Path '$.x' does not exist or does not contains a number";
    let lines = format!(
        "JSON.SET k $ [1] -> +OK
        {transaction}
        EXEC -> *5 $3 [2] {missing} $5 array :1 *1 :1
        HELLO 3 -> %7
        {transaction}
        CLIENT GETNAME -> +QUEUED
        EXEC -> *6 *1 :3 *0 *1 $5 array #f %1 +Number of items inserted :1 _
        EVAL return(redis.call('JSON.NUMINCRBY','k','$[0]',1)) 0 -> $3 [4]
        EVAL redis.setresp(3)return(redis.call('JSON.NUMINCRBY','k','$[0]',1)) 0 -> *1 :5
        EVAL redis.call('JSON.NUMINCRBY','k','.x',1) 0 -> {missing}"
    );
    expect(&server, &lines);
    let client = Client::connect([server.address()], Options::default()).unwrap();
    let sum = client.command(&["JSON.NUMINCRBY", "k", "$[0]", "1"]).unwrap();
    assert_eq!(sum, Value::Array(vec![Value::Integer(6)]));
    client.command(&["JSON.SET", "k", "$", &("[".repeat(127) + "1" + &"]".repeat(127))]).unwrap();
    client.command(&["JSON.RESP", "k", "$"]).unwrap();
}

#[test]
fn an_error_that_only_resp2_has_is_counted_for_resp2() {
    let server = Server::start(&[]);
    let lines = "JSON.SET k $ 1 -> +OK
        JSON.NUMINCRBY k .x 1 -> -ERR
        MULTI -> +OK
        JSON.NUMINCRBY k .x 1 -> +QUEUED
        EXEC -> *1 -ERR
        HELLO 3 -> %
        JSON.NUMINCRBY k .x 1 -> *0";
    let stats = ask(&mut expect(&server, lines), "INFO errorstats");
    assert!(stats.contains("errorstat_ERR:count=2"), "{stats}");
}

#[test]
fn writes_publish_events_and_invalidate_caches_but_wake_no_pop() {
    let server = Server::start(&[]);
    let mut subscriber =
        expect(&server, "CONFIG SET notify-keyspace-events Kd -> +OK\nPSUBSCRIBE *:k -> *3");
    let mut cache = expect(
        &server,
        "BF.ADD f a -> :1
        HELLO 3 -> %
        CLIENT TRACKING ON -> +OK
        JSON.GET k -> _
        BF.CARD f -> :1",
    );
    let mut waiter = Resp::connect(server.address());
    waiter.send(&["BLPOP", "queue", "0"]);
    let mut client = Resp::connect(server.address());
    until("the pop blocks", || {
        ask(&mut client, "INFO clients").contains("blocked_clients:1").then_some(())
    });
    expect(
        &server,
        "JSON.SET k $ [] -> +OK
        JSON.DEL k $.absent -> :0
        EVAL return(redis.call('JSON.ARRAPPEND','k','.',1)) 0 -> :1
        JSON.DEL k -> :1
        BF.ADD f b -> :1
        JSON.SET queue $ [1] -> +OK
        DEL queue -> :1
        RPUSH queue a -> :1",
    );
    for event in ["json.set ", "json.arrappend ", "json.del "] {
        assert!(subscriber.next().ends_with(event), "{event}");
    }
    for key in ["k", "f"] {
        assert_eq!(cache.next(), format!(">2 $10 invalidate *1 $1 {key} "));
    }
    assert_eq!(waiter.next(), "*2 $5 queue $1 a ");
}

#[test]
fn permissions_cover_their_categories_and_all_their_keys() {
    expect(
        &Server::start(&[]),
        "ACL SETUSER ada on nopass ~a* %W~w +@json +@bloom -bf.reserve -> +OK
        AUTH ada any -> +OK
        JSON.MSET a1 $ 1 a2 $ 2 -> +OK
        JSON.MGET a1 a2 . -> *2 $1 1 $1 2
        BF.ADD a3 x -> :1
        JSON.MSET a1 $ 1 b $ 2 -> -NOPERM
        JSON.MGET a1 b $ -> -NOPERM
        JSON.DEBUG MEMORY b -> -NOPERM
        JSON.DEL w $[?(@>1)] -> -NOPERM
        BF.RESERVE a4 0.1 9 -> -NOPERM
        GET a1 -> -NOPERM",
    );
}

#[test]
fn a_full_store_accepts_only_removals() {
    expect(
        &Server::start(&["--memory-max", "4mb"]),
        "JSON.SET k $ [1,2,3] -> +OK
        BF.RESERVE f 0.01 5000000 -> +OK
        JSON.ARRAPPEND k . 4 -> -OOM
        BF.ADD f a -> -OOM
        JSON.ARRPOP k -> $1 3
        JSON.DEL k $[0] -> :1
        JSON.CLEAR k -> :1",
    );
}

#[test]
fn other_clients_are_served_during_a_pipeline_of_slow_commands() {
    let server = Server::start(&[]);
    let [mut writer, mut reader] = [(); 2].map(|()| Resp::connect(server.address()));
    let document = format!(r#"{{"list":[{}0],"n":0}}"#, "1234567,".repeat(200_000));
    assert_eq!(ask(&mut writer, &format!("JSON.SET d $ {document}")), "+OK");
    let paths = String::from_iter((0..150).map(|it| format!(" $.list[{}]", 199_000 + it)));
    assert!(ask(&mut reader, &format!("JSON.GET d{paths}")).starts_with('$'));
    let members = String::from_iter((0..1000).map(|it| format!(" {it} {it}")));
    assert_eq!(ask(&mut writer, &format!("ZADD z{members}")), ":1000");
    for slow in [
        "JSON.NUMINCRBY d $.list[:500] 1",
        "ZUNIONSTORE copy 1 z",
        "EVAL redis.call('ZRANGE','z',0,-1);redis.call('INCR','n') 0",
    ] {
        until(&format!("a read sees a part of the pipeline of {slow}"), || {
            std::thread::scope(|scope| {
                let lines = [slow, "INCR count"].repeat(200);
                let mut writer = Resp::connect(server.address());
                let running = scope.spawn(move || writer.pipeline(&lines));
                let mut is_partial = false;
                while !running.is_finished() {
                    let count = ask(&mut reader, "GET count");
                    is_partial |= count != "$-1" && !count.ends_with("00");
                }
                is_partial.then_some(())
            })
        });
    }
}
