//! Long responses, and clients that exceed a limit or do not read.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;

use flate2::Compression;
use flate2::write::GzEncoder;
use kvorum_etcd::messages::*;
use prost::Message as _;

use super::frames::*;
use super::{Node, code, watch};
use crate::harness::{
    Kvorum, Unary as _, bytes, delete, get, get_from, open_watch, put, txn, watch_from,
};
use crate::support::http::{self, metric};
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::until;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];

/// Writes `count` keys of 1 MB.
fn fill(node: &Node, count: usize) {
    let (client, value) = (node.client(), "v".repeat(1_000_000));
    (0..count).for_each(|number| _ = put(&format!("k{number:02}"), &value).send(&client));
}

#[test]
fn a_request_over_a_limit_fails_alone() {
    let node = Node::start(&[]);
    let mut client = node.client();
    assert_eq!(code(put("k", &"v".repeat(1600 << 10)).try_send(&client)), 3);
    assert_eq!(code(put("k", &"v".repeat(3 << 20)).try_send(&client)), 8);
    let flood = TxnRequest { success: vec![RequestOp::default(); 100_000], ..Default::default() };
    let error = txn([Operation::Txn(flood)]).try_send(&client).unwrap_err();
    assert_eq!(error.status(), Some((3, "etcdserver: too many operations in txn request")));
    let error = client.call::<_, RangeResponse>("/etcdserverpb.Cluster/MemberAdd", &());
    assert!(error.unwrap_err().to_string().ends_with("`kvorum member`"));
    assert_eq!(put("k", "v").send(&client).header.unwrap().revision, 2);
    client.set_metadata("padding", &"p".repeat(17 << 10)).unwrap();
    assert!(get("k").try_send(&client).is_err());
}

#[test]
fn a_canceled_lock_does_not_release_its_repetition_at_another_member() {
    let kvorum = Kvorum::start(3);
    let (leader, follower) =
        (kvorum.client(kvorum.cluster.leader()), kvorum.cluster.followers()[0]);
    let held = LockRequest { name: bytes("lock"), lease: 0 }.send(&leader);
    let lease = LeaseGrantRequest { ttl: 600, id: 0 }.send(&leader).id;
    let lock = LockRequest { name: bytes("lock"), lease };
    let mut frames = Frames::connect(kvorum.endpoint(follower));
    frames.open(1, LockRequest::PATH);
    frames.send_message(1, &lock);
    let reader = kvorum.client(follower);
    until("the call waits", || (get_from("lock").send(&reader).count == 2).then_some(()));

    kvorum.cluster.pause(follower);
    drop(frames);
    UnlockRequest { key: held.key }.send(&leader);
    let key = lock.send(&leader).key;
    kvorum.cluster.resume(follower);
    let series = r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="Lock""#;
    until("the call is canceled", || {
        http::get(kvorum.endpoint(follower), "/metrics").body.contains(series).then_some(())
    });
    // This write follows the withdrawal.
    put("a", "").send(&reader);
    assert_eq!(get_from("lock").send(&leader).kvs.pop().map(|kv| kv.key), Some(key));
}

/// Begins two watches of 12 MB, and returns the Consul port, whose listing needs their memory.
fn watch_beside_listing() -> (Node, Frames, String) {
    let consul = free_address();
    let node = Node::start(&[
        "--consul-database=0",
        "--consul-listen",
        &consul,
        "--client-output-max=7mb",
    ]);
    fill(&node, 12);
    let mut client = Resp::connect(node.server.address());
    for key in 0..35 {
        assert_eq!(ask(&mut client, &format!("SETRANGE {key} 99999 v")), ":100000");
    }
    let mut frames = Frames::connect(&node.endpoint);
    let create = WatchRequest { request: Some(WatchAction::Create(watch_from("k", 1))) };
    for stream in [1, 3] {
        frames.open(stream, WATCH);
        frames.send_message(stream, &create);
    }
    frames.ping();
    (node, frames, consul)
}

#[test]
fn a_long_revision_arrives_in_one_response_or_in_fragments() {
    let node = Node::start(&[]);
    fill(&node, 3);
    let client = node.client();
    assert_eq!(get_from("k").send(&client).kvs.len(), 3);
    DeleteRangeRequest { range_end: bytes("l"), ..delete("k") }.send(&client);
    let whole = WatchCreateRequest { prev_kv: true, ..watch_from("k", 5) };
    for (request, expected) in [
        (whole.clone(), &[(3, false, 5)][..]),
        (
            WatchCreateRequest { fragment: true, ..whole },
            &[(1, true, 4), (1, true, 4), (1, false, 5)],
        ),
    ] {
        let (mut stream, created) = watch(&client, request);
        assert_eq!(created.header.unwrap().revision, 4);
        for expected in expected {
            let response = stream.receive().unwrap().unwrap();
            let revision = response.header.unwrap().revision;
            assert_eq!((response.events.len(), response.fragment, revision), *expected);
        }
    }
}

#[test]
fn a_lock_that_times_out_leaves_no_key() {
    let node = Node::start(&[]);
    let (holder, mut waiter) = (node.client(), node.client());
    let lock = LockRequest { name: bytes("lock"), lease: 0 };
    let held = lock.send(&holder);
    let (mut stream, _) = watch(&holder, watch_from("lock", 0));
    waiter.set_metadata("grpc-timeout", "2S").unwrap();
    assert_eq!(code(lock.try_send(&waiter)), 4);
    let mut events = std::iter::repeat_with(|| stream.receive().unwrap().unwrap().events).flatten();
    assert!(events.any(|event| event.kind() == EventType::Delete));
    assert_eq!(get_from("lock").send(&holder).kvs.pop().unwrap().key, held.key);
}

#[test]
fn connections_are_listed_limited_and_drained() {
    let mut node = Node::start(&["--connections-max=2"]);
    let mut frames = Frames::connect(&node.endpoint);
    frames.open(1, WATCH);
    frames.ping();
    // This connection stays open as the second one. A closed one would count for an unknown time.
    let _second = until("the list has the connection", || {
        let mut second = crate::support::resp::Resp::connect(node.server.address());
        second.send(&["CLIENT", "LIST"]);
        second.try_next()?.contains(&format!("laddr={}", node.endpoint)).then_some(second)
    });
    let (_, rejection) = Frames::connect(&node.endpoint).next(GOAWAY);
    assert!(String::from_utf8_lossy(&rejection).contains("--connections-max"));
    node.server.terminate();
    assert_eq!(frames.next(GOAWAY).1[4..], [0; 4]);
    assert_eq!(frames.next(HEADERS).0, 1);
}

#[test]
fn calls_with_hasleader_leave_a_member_without_a_leader() {
    let mut kvorum = Kvorum::start(2);
    let (mut client, plain) = (kvorum.client(1), kvorum.client(1));
    client.set_metadata("hasleader", "true").unwrap();
    let (mut stream, _) = watch(&client, watch_from("k", 0));
    kvorum.cluster.kill(2);
    assert_eq!(stream.receive().unwrap_err().status(), Some((14, "etcdserver: no leader")));
    let stale = RangeRequest { serializable: true, ..get("k") };
    assert_eq!((code(stale.try_send(&client)), code(stale.try_send(&plain))), (14, 0));
}

#[test]
fn calls_with_hasleader_wait_for_a_starting_cluster() {
    let mut kvorum = Kvorum::prepare(2, &[]);
    kvorum.start_all();
    (1..=2).for_each(|id| kvorum.cluster.kill(id));
    kvorum.cluster.start_node(1);
    let mut client = kvorum.client(1);
    client.set_metadata("hasleader", "true").unwrap();
    let mut stream = open_watch(&client, [WatchAction::Create(watch_from("k", 1))]);
    stream.close_send();
    thread::scope(|scope| {
        let endpoint = kvorum.endpoint(1).to_owned();
        let cluster = &mut kvorum.cluster;
        scope.spawn(move || {
            let series = r#"etcdserverpb.Watch",grpc_type="bidi_stream"} 1"#;
            until("the call has arrived", || {
                http::get(&endpoint, "/metrics").body.contains(series).then_some(())
            });
            cluster.start_node(2);
        });
        assert!(stream.receive().unwrap().unwrap().created);
    });
}

mod slow {
    use super::*;

    #[test]
    fn limits_can_be_raised() {
        let writes =
            |count| txn((0..count).map(|it: u32| Operation::Put(put(&it.to_string(), ""))));
        let node = Node::start(&["--etcd-request-bytes-max=4mb", "--etcd-txn-ops-max=5000"]);
        let client = node.client();
        assert_eq!(code(put("k", &"v".repeat(4_000_000)).try_send(&client)), 0);
        assert_eq!(code(writes(5000).try_send(&client)), 0);
        assert_eq!(code(put("k", &"v".repeat(4 << 20)).try_send(&client)), 3);
        assert_eq!(code(writes(5001).try_send(&client)), 3);
    }

    #[test]
    fn compressed_requests_are_accepted_within_the_limits() {
        let node = Node::start(&[]);
        let mut frames = Frames::connect(&node.endpoint);
        for (stream, length) in [(1, 3 << 20), (3, 100_000)] {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
            encoder.write_all(&put("k", &"v".repeat(length)).encode_to_vec()).unwrap();
            let message = encoder.finish().unwrap();
            let prefix = u32::try_from(message.len()).unwrap().to_be_bytes();
            frames.open(stream, PutRequest::PATH);
            frames.send(DATA, 0, stream, &[&[1], &prefix[..], &message].concat());
        }
        assert_eq!(frames.next(DATA).0, 3);
        let kv = get("k").send(&node.client()).kvs.remove(0);
        assert_eq!((kv.version, kv.value.len()), (1, 100_000));
    }

    #[test]
    fn a_long_response_survives_a_compaction_or_breaks_off() {
        // An eighth of the memory limit is too little to retain the values.
        for (flags, is_whole) in [(&[][..], true), (&["--memory-max=96mb"], false)] {
            let node = Node::start(flags);
            fill(&node, 60);
            let mut socket = TcpStream::connect(&node.endpoint).unwrap();
            let body = r#"{"key":"aw==","range_end":"bA=="}"#;
            let head = format!("Connection: close\r\nContent-Length: {}", body.len());
            write!(socket, "POST /v3/kv/range HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
            socket.read_exact(&mut [0; 1000]).unwrap();
            let client = node.client();
            DeleteRangeRequest { range_end: bytes("l"), ..delete("k") }.send(&client);
            let revision = put("a", "").send(&client).header.unwrap().revision;
            CompactionRequest { revision, physical: true }.send(&client);
            client
                .call::<_, DefragmentResponse>("/etcdserverpb.Maintenance/Defragment", &())
                .unwrap();
            let mut rest = Vec::new();
            socket.read_to_end(&mut rest).unwrap();
            assert_eq!(rest.len() > 80_000_000, is_whole);
            assert_eq!(rest.ends_with(b"\r\n0\r\n\r\n"), is_whole);
        }
    }

    #[test]
    fn floods_of_frames_are_refused() {
        let node = Node::start(&[]);
        let mut frames = Frames::connect(&node.endpoint);
        (0..=4096).for_each(|number| frames.open(2 * number + 1, WATCH));
        assert_eq!(frames.next(RST_STREAM), (8193, REFUSED_STREAM.into()));

        // Each reset ends its call and its watch.
        let mut frames = Frames::connect(&node.endpoint);
        let create = WatchRequest { request: Some(WatchAction::Create(watch_from("k", 0))) };
        for stream in (1..20_000).step_by(2) {
            frames.open(stream, WATCH);
            frames.send_message(stream, &create);
            frames.send(RST_STREAM, 0, stream, &[0, 0, 0, 8]);
        }
        frames.open(20_001, RangeRequest::PATH);
        frames.send_message(20_001, &get("k"));
        while frames.next(DATA).0 != 20_001 {}

        let mut frames = Frames::connect(&node.endpoint);
        frames.send(HEADERS, 0, 1, &header(":method", "POST"));
        let block = header("name", &"v".repeat(100)).repeat(50);
        (0..40).for_each(|_| frames.send(CONTINUATION, 0, 1, &block));
        frames.next(GOAWAY);
        assert_eq!(node.redis("PING"), "+PONG");
    }

    #[test]
    fn a_client_that_opens_no_window_loses_its_memory_to_a_consul_listing() {
        let (mut node, _frames, consul) = watch_beside_listing();
        assert_eq!(crate::support::http::get(&consul, "/v1/kv/?recurse").status, 200);
        assert!(node.server.terminate().stderr.contains("would exceed"));
    }

    #[test]
    fn a_consul_listing_waits_for_a_slow_client() {
        const WINDOW_UPDATE: u8 = 8;
        let (mut node, mut frames, consul) = watch_beside_listing();
        // The window of the second watch stays closed.
        (0..2)
            .for_each(|stream| frames.send(WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes()));
        let (start, mut received) = (std::time::Instant::now(), 0);
        let mut read_until = |millis, bytes_per_milli: u128| {
            until("the client has read", || {
                let now = start.elapsed().as_millis();
                while received < (now * bytes_per_milli).min(11_500_000) {
                    received += frames.next(DATA).1.len() as u128;
                }
                (now > millis).then_some(())
            })
        };
        read_until(5500, 100);
        let listing = std::thread::spawn(move || {
            crate::support::http::get(&consul, "/v1/kv/?recurse").status
        });
        read_until(7000, 100);
        assert!(!listing.is_finished());
        read_until(0, 10_000);
        drop(frames);
        assert_eq!(listing.join().unwrap(), 200);
        assert!(!node.server.terminate().stderr.contains("not reading"));
    }

    #[test]
    fn a_watcher_that_never_reads_costs_no_memory_and_loses_nothing() {
        let http = free_address();
        let node = Node::start(&["--http-listen", &http]);
        let mut frames = Frames::connect(&node.endpoint);
        frames.open(1, WATCH);
        let create = WatchRequest { request: Some(WatchAction::Create(watch_from("k", 1))) };
        frames.send_message(1, &create);
        frames.ping();
        let slow = node.client();
        let (mut stream, _) = watch(&slow, watch_from("k", 0));
        fill(&node, 40);
        until("the metrics count the calls", || {
            (metric(&http, "kvorum_etcd_requests_total{method=\"Put\",code=\"0\"}")? == 40.0)
                .then_some(())
        });
        assert_eq!(metric(&http, "kvorum_etcd_watches"), Some(2.0));
        assert!(metric(&http, "kvorum_memory_bytes{kind=\"buffers\"}").unwrap() < 10e6);
        frames.ping();
        let mut next = 2;
        while next < 42 {
            for event in stream.receive().unwrap().unwrap().events {
                assert_eq!(event.kv.unwrap().mod_revision, next);
                next += 1;
            }
        }
        drop((frames, stream, slow));
        until("the watches end", || (metric(&http, "kvorum_etcd_watches")? == 0.0).then_some(()));

        // Too long to be kept, so it is read twice.
        let all = get_from("k").send(&node.client());
        assert_eq!((all.count, all.kvs.len(), &all.kvs[39].key[..]), (40, 40, &b"k39"[..]));
    }
}
