//! Frequently read large values are sent zero-copy, with the kernel referencing their pages.

use kvorum::client::{Connection, Reply};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Read, Request};

use crate::support::client::Raw;
use crate::support::resp::{Resp, bulk, encode_text, numbered};
use crate::support::server::Server;
use crate::support::strace::{self, Strace};
use crate::support::{deadline, until};

/// The number of reads before a value is sent zero-copy.
const COPIES: usize = 16;
const OFTEN: usize = COPIES + 3;

fn expect(client: &mut Raw, value: &str) {
    let reply = bulk(value);
    assert!(client.bytes(reply.len()) == reply.as_bytes(), "not {reply:.20}");
}

fn store_and_read_often(server: &Server, value: &str) -> Raw {
    assert_eq!(Resp::connect(server.address()).ask(&["SET", "k", value]), ["+OK "]);
    let mut reader = server.raw();
    for _ in 0..OFTEN {
        reader.send(encode_text(&["GET", "k"]).as_bytes());
        expect(&mut reader, value);
    }
    reader
}

#[test]
fn an_unread_reply_is_unaffected_by_changes_to_its_key() {
    let server = Server::start(&[]);
    let [old, new] = ['a', 'b'].map(|mark| numbered(mark, 60_000));
    let mut writer = Resp::connect(server.address());
    let changes: [&[&str]; 5] = [
        &["SET", "k", &new],
        &["SET", "k", &new, "EX", "1000"],
        &["SETRANGE", "k", "0", &new],
        &["DEL", "k"],
        &["FLUSHALL"],
    ];
    for change in changes {
        let mut reader = store_and_read_often(&server, &old);
        reader.send(encode_text(&["GET", "k"]).as_bytes());
        until("it is on its way", || reader.has_reply().then_some(()));
        assert!(!writer.ask(change)[0].starts_with('-'));
        // One of them takes the memory that was freed.
        for key in 0..20 {
            assert_eq!(writer.ask(&["SET", &key.to_string(), &new]), ["+OK "]);
        }
        expect(&mut reader, &old);
        let is_gone = change.len() <= 2;
        let now = if is_gone { "$-1 ".to_owned() } else { format!("${} {new} ", new.len()) };
        assert!(writer.ask(&["GET", "k"]) == [now], "behind {}", change[0]);
    }
}

#[test]
fn large_replies_to_writes_stay_in_order_when_the_socket_is_full() {
    let (server, value) = (Server::start(&[]), numbered('a', 1_000_000));
    let mut client = store_and_read_often(&server, &value);
    let commands = encode_text(&["GETEX", "k", "EX", "1000"]) + &encode_text(&["ECHO", "next"]);
    client.send(commands.repeat(30).as_bytes());
    for _ in 0..30 {
        expect(&mut client, &value);
        expect(&mut client, "next");
    }
}

#[test]
fn zero_copy_is_used_only_for_hot_values_and_where_it_is_permitted() {
    if !strace::is_allowed() {
        return;
    }
    let (server, value) = (Server::start(&[]), numbered('a', 60_000));
    let file = tempfile::NamedTempFile::new().unwrap();
    let strace = Strace::record(server.pid(), "vmsplice", file.path());
    store_and_read_often(&server, &value);
    strace.detach();
    assert_eq!(strace::count(file.path()), OFTEN - COPIES);
    for call in ["vmsplice", "splice", "madvise"] {
        let _strace = Strace::inject(server.pid(), call, "error=EPERM");
        let mut reader = store_and_read_often(&server, &value);
        reader.send(encode_text(&["GET", "k"]).as_bytes());
        until("it is on its way", || reader.has_reply().then_some(()));
        store_and_read_often(&server, &value.replace('a', "b"));
        store_and_read_often(&server, &value.replace('a', "c"));
        expect(&mut reader, &value);
    }
}

#[test]
fn the_binary_protocol_uses_zero_copy() {
    if !strace::is_allowed() {
        return;
    }
    let (server, value) = (Server::start(&[]), numbered('a', 60_000));
    assert_eq!(Resp::connect(server.address()).ask(&["SET", "k", &value]), ["+OK "]);
    let mut reader = Connection::open(server.address(), deadline()).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let strace = Strace::record(server.pid(), "vmsplice", file.path());
    for _ in 0..OFTEN {
        let get = Request::Read(Read::Get(b"k"));
        let reply = reader.call(RequestHead::default(), &get, deadline()).unwrap();
        std::assert_matches!(reply, Reply::Value { value: got, .. } if got == value.as_bytes());
    }
    strace.detach();
    assert_eq!(strace::count(file.path()), OFTEN - COPIES);
}

mod slow {
    use super::*;

    #[test]
    fn the_rest_of_a_partial_send_reaches_only_its_own_client() {
        let server = Server::start(&[]);
        for bytes in [70_000, 3_000_000] {
            let value = numbered('a', bytes);
            let [mut slow, mut other] = [(); 2].map(|()| store_and_read_often(&server, &value));
            let count = 30_000_000 / bytes;
            slow.send(encode_text(&["GET", "k"]).repeat(count).as_bytes());
            for _ in 0..count {
                other.send(encode_text(&["GET", "k"]).as_bytes());
                expect(&mut other, &value);
            }
            (0..count).for_each(|_| expect(&mut slow, &value));
            slow.send(encode_text(&["GET", "k"]).repeat(count).as_bytes());
            drop(slow);
            other.send(encode_text(&["GET", "k"]).as_bytes());
            expect(&mut other, &value);
        }
    }
}
