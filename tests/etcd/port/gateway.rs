//! HTTP/1.1 on the etcd port.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::Node;
use crate::harness::{Unary as _, gateway::post, put};
use crate::support::PATIENCE;

/// Sends `requests`, and returns everything until the server closes the connection.
fn exchange(node: &Node, requests: &str) -> String {
    let mut socket = TcpStream::connect(&node.endpoint).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(requests.as_bytes()).unwrap();
    let mut responses = String::new();
    socket.read_to_string(&mut responses).unwrap();
    responses
}

fn statuses(responses: &str) -> Vec<&str> {
    responses.split("HTTP/1.1 ").skip(1).map(|response| &response[..3]).collect()
}

#[test]
fn one_connection_carries_requests_of_all_kinds() {
    let node = Node::start(&[]);
    let responses = exchange(
        &node,
        "GET /version HTTP/1.1\r\n\r\n\
         GET /health HTTP/1.1\r\n\r\n\
         POST /v3beta/kv/put HTTP/1.1\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n\
         7\r\n{\"key\":\r\n7;x=y\r\n\"YQ==\"}\r\n0\r\n\r\n\
         POST /v3/kv/put HTTP/1.1\r\nOrigin: http://site\r\nContent-Length: 14\r\n\r\n\
         {\"key\":\"Yg==\"}\
         POST /v3/lease/keepalive HTTP/1.1\r\nContent-Length: 16\r\n\r\n{\"ID\":1}{\"ID\":2}\
         POST /v3/kv/range HTTP/1.1\r\nContent-Length: 1\r\n\r\n{\
         POST /v3/cluster/member/add HTTP/1.1\r\n\r\n\
         GET /v3/kv/range HTTP/1.1\r\n\r\n\
         GET /nothing HTTP/1.1\r\nConnection: close\r\n\r\n",
    );
    let expected = ["200", "200", "100", "200", "403", "200", "400", "501", "405", "404"];
    assert_eq!(statuses(&responses), expected, "{responses}");
    assert!(responses.contains(r#""etcdserver":"3.6.0""#));
    assert_eq!(responses.matches(r#"{"result":"#).count(), 2);
    assert_eq!(put("c", "").send(&node.client()).header.unwrap().revision, 3);
}

#[test]
fn malformed_requests_close_the_connection() {
    let node = Node::start(&[]);
    let start = "POST /v3/kv/put HTTP/1.1\r\n";
    for (request, status) in [
        ("*1\r\n$4\r\nPING\r\n".to_owned(), "400"),
        (format!("{start}Content-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n"), "400"),
        (format!("{start}Transfer-Encoding: chunked\r\n\r\nx\r\n"), "400"),
        (format!("{start}Name: {}\r\n\r\n", "v".repeat(17 << 10)), "431"),
    ] {
        assert_eq!(statuses(&exchange(&node, &request)), [status]);
    }
}

#[test]
fn long_bodies_are_limited_and_long_responses_are_whole() {
    let node = Node::start(&[]);
    let body = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(4 << 20));
    assert_eq!(post(&node.endpoint, "/v3/kv/put", &body).status, 429);
    let (client, value) = (node.client(), "v".repeat(600_000));
    ["a", "b", "c"].iter().for_each(|key| _ = put(key, &value).send(&client));
    let range = r#"{"key":"AA==","range_end":"AA=="}"#;
    let response = post(&node.endpoint, "/v3/kv/range", range).next_value();
    assert_eq!((&response["count"], &response["kvs"][2]["key"]), (&"3".into(), &"Yw==".into()));
}
