//! Large values are sent without copying, even after a quorum read.

use kvorum::client::{Connection, Reply};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Read, Request};

use crate::support::cluster::Cluster;
use crate::support::deadline;
use crate::support::resp::{Resp, bulk, encode_text, numbered};

/// Enough reads to enable zero-copy for a value.
const READS: usize = 20;

#[test]
fn every_member_returns_large_values_intact_and_in_order() {
    let cluster = Cluster::start(3);
    let mut writer = Resp::connect(cluster.address(cluster.leader()));
    assert_eq!(writer.ask(&["SET", "small", "v"]), ["+OK "]);
    for bytes in [3_000, 10_000, 70_000, 3_000_000] {
        let value = numbered('a', bytes);
        assert_eq!(writer.ask(&["SET", "k", &value]), ["+OK "]);
        let asked =
            [encode_text(&["GET", "k"]), encode_text(&["GET", "small"]), encode_text(&["PING"])]
                .concat();
        let answered = [&bulk(&value), &bulk("v"), "+PONG\r\n"].concat();
        for id in cluster.running() {
            // More than a socket takes at once.
            let mut reader = cluster.node(id).raw();
            reader.send(asked.repeat(READS).as_bytes());
            for _ in 0..READS {
                assert!(reader.bytes(answered.len()) == answered.as_bytes(), "{bytes} at {id}");
            }
            let mut binary = Connection::open(cluster.address(id), deadline()).unwrap();
            let get = Request::Read(Read::Get(b"k"));
            let reply = binary.call(RequestHead::default(), &get, deadline()).unwrap();
            let is_whole =
                matches!(reply, Reply::Value { value: got, .. } if got == value.as_bytes());
            assert!(is_whole, "{bytes} at {id}");
        }
    }
}
