//! Concurrent calls on one connection.

use super::frames::{DATA, Frames};
use crate::harness::{Kvorum, get, put};

const END_STREAM: u8 = 1;

#[test]
fn the_calls_of_a_connection_are_in_the_log_before_their_first_reply() {
    let mut kvorum =
        Kvorum::prepare(3, &["--quorum-timeout-ms=60000", "--election-timeout-ms=5000"]);
    kvorum.start_all();
    let (cluster, leader) = (&kvorum.cluster, kvorum.cluster.leader());
    cluster.followers().into_iter().for_each(|id| cluster.pause(id));
    let before = cluster.node(leader).status_number("last");
    let mut frames = Frames::connect(kvorum.endpoint(leader));
    for stream in (1..80).step_by(4) {
        frames.open(stream, "/etcdserverpb.KV/Put");
        frames.send_message(stream, &put("key", "value"));
        frames.send(DATA, END_STREAM, stream, &[]);
        frames.open(stream + 2, "/etcdserverpb.KV/Range");
        frames.send_message(stream + 2, &get("key"));
        frames.send(DATA, END_STREAM, stream + 2, &[]);
    }
    cluster.node(leader).wait_for_status("last", |last| last >= before + 20);
    assert!(cluster.node(leader).status_number("commit") <= before);
}
