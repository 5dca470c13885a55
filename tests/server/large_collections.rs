//! Pipelined commands on collections that are large enough for their elements to be prefetched.

use crate::support::resp::{bulk, encode_text};
use crate::support::server::Server;

const ELEMENTS: usize = 3000;

/// Returns a 500-byte element.
fn element(number: usize) -> String {
    format!("{number:0500}")
}

/// Sends the requests in one pipeline, and returns all their replies.
fn replies(server: &Server, requests: &str) -> String {
    let mut client = server.raw();
    client.send(requests.as_bytes());
    client.finish();
    String::from_utf8(client.rest()).unwrap()
}

#[test]
fn a_pipeline_reads_and_writes_elements_of_any_type() {
    let server = Server::start(&["--fsync", "never"]);
    let mut requests = String::new();
    for (name, element) in (0..ELEMENTS).map(|number| (number.to_string(), element(number))) {
        requests += &encode_text(&["HSET", "hash", &name, &element]);
        requests += &encode_text(&["ZADD", "zset", &name, &element]);
        requests += &encode_text(&["RPUSH", "list", &element]);
    }
    assert!(replies(&server, &requests).ends_with(&format!(":1\r\n:1\r\n:{ELEMENTS}\r\n")));

    let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";
    let (mut requests, mut expected) = (String::new(), String::new());
    for (name, element) in (0..ELEMENTS).step_by(97).map(|it| (it.to_string(), element(it))) {
        for (request, reply) in [
            (encode_text(&["HGET", "hash", &name]), &*bulk(&element)),
            (format!("HGET \"hash\" \"{name}\"\r\n"), &bulk(&element)),
            (encode_text(&["HEXISTS", "hash", "absent"]), ":0\r\n"),
            (encode_text(&["ZRANK", "zset", &element]), &format!(":{name}\r\n")),
            (encode_text(&["HGET", "list", &name]), wrong_type),
            (encode_text(&["SADD", "list", &name]), wrong_type),
            (encode_text(&["HDEL", "hash", &name]), ":1\r\n"),
            (encode_text(&["HGET", "hash", &name]), "$-1\r\n"),
        ] {
            requests += &request;
            expected += reply;
        }
    }
    assert_eq!(replies(&server, &requests), expected);
}
