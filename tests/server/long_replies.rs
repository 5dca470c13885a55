//! Replies with many elements are encoded while the client reads them.

use crate::support::client::Raw;
use crate::support::resp::encode_text;
use crate::support::server::Server;

const ELEMENTS: usize = 3000;

/// Returns a 500-byte element. Their order is that of their numbers.
fn element(number: usize) -> String {
    format!("{number:0500}")
}

fn send(client: &mut Raw, line: &str) {
    client.send(encode_text(&line.split(' ').collect::<Vec<_>>()).as_bytes());
}

/// Sends the commands, and returns all their replies.
fn replies(server: &Server, lines: &[&str]) -> String {
    let mut client = server.raw();
    lines.iter().for_each(|line| send(&mut client, line));
    client.finish();
    String::from_utf8(client.rest()).unwrap()
}

fn fill(server: &Server, command: &str, words: impl Fn(usize) -> String) {
    let words: Vec<String> = (0..ELEMENTS).map(words).collect();
    let reply = replies(server, &[&format!("{command} {}", words.join(" "))]);
    assert_eq!(reply, format!(":{ELEMENTS}\r\n"));
}

/// A transaction builds the replies of its commands at once.
#[test]
fn a_long_reply_equals_the_reply_in_a_transaction() {
    let server = Server::start(&[]);
    fill(&server, "RPUSH list", element);
    fill(&server, "SADD set", element);
    fill(&server, "HSET hash", |number| format!("f{number} {}", element(number)));
    fill(&server, "ZADD zset", |number| format!("{number}.5 {}", element(number)));
    for hello in ["HELLO 2", "HELLO 3"] {
        for command in [
            "LRANGE list 7 -9",
            "SMEMBERS set",
            "HGETALL hash",
            "HKEYS hash",
            "HVALS hash",
            "ZRANGE zset 0 -1",
            "ZRANGE zset 5 -3 REV WITHSCORES",
            "ZRANGEBYSCORE zset 9 +inf WITHSCORES LIMIT 3 2900",
        ] {
            let long = replies(&server, &[hello, "ECHO start", command, "PING"]);
            let whole = replies(&server, &[hello, "MULTI", command, "EXEC", "PING"]);
            let long = long.split_once("start\r\n").unwrap().1;
            let whole = whole.split_once("+QUEUED\r\n*1\r\n").unwrap().1;
            assert!(long.len() > ELEMENTS && long == whole, "{hello}: {command}");
        }
    }
}

#[test]
fn a_slow_reader_gets_more_than_the_reply_limit_as_it_was_read() {
    const COPIES: usize = 140;
    let server = Server::start(&["--client-output-max", "16mb"]);
    let script = "for i=1,10 do redis.call('RPUSH','list',string.rep('x',2^20)) end";
    for _ in 0..COPIES / 10 {
        let mut writer = server.raw();
        writer.send(encode_text(&["EVAL", script, "0"]).as_bytes());
        assert_eq!(writer.line_bytes().unwrap().trim_ascii(), b"$-1");
    }
    let mut reader = server.raw();
    send(&mut reader, "LRANGE list 0 -1");
    send(&mut reader, "LLEN list");
    assert_eq!(reader.bytes(6), format!("*{COPIES}\r\n").as_bytes());
    assert_eq!(replies(&server, &["LSET list -1 changed", "DEL list"]), "+OK\r\n:1\r\n");
    let expected = format!("${}\r\n{}\r\n", 1 << 20, "x".repeat(1 << 20));
    for _ in 0..COPIES {
        assert!(reader.bytes(expected.len()) == expected.as_bytes());
    }
    assert!(reader.line().unwrap().starts_with(':'));
}

#[test]
fn the_rust_client_gets_a_long_reply_in_one_frame() {
    let server = Server::start(&[]);
    fill(&server, "RPUSH list", element);
    let client = kvorum::client::Client::connect([server.address()], Default::default()).unwrap();
    let reply = client.command(&["LRANGE", "list", "0", "-1"]).unwrap();
    let elements = (0..ELEMENTS).map(|number| kvorum::client::Value::Bytes(element(number).into()));
    assert!(reply == kvorum::client::Value::Array(elements.collect()));
}
