//! Frequently read large values are sent zero-copy, with the kernel referencing their pages.

use kvorum::client::{Connection, Reply};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Read, Request};

use crate::support::client::Raw;
use crate::support::resp::{Resp, bulk, numbered, spell};
use crate::support::server::Server;
use crate::support::strace::{self, Strace};
use crate::support::{deadline, until};

/// So often a value is read before it is lent.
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
        reader.send(spell(&["GET", "k"]).as_bytes());
        expect(&mut reader, value);
    }
    reader
}

#[test]
fn a_reply_that_is_not_read_yet_keeps_its_bytes_whatever_becomes_of_the_key() {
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
        reader.send(spell(&["GET", "k"]).as_bytes());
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
fn what_a_full_socket_does_not_take_comes_later_and_to_nobody_else() {
    let server = Server::start(&[]);
    for bytes in [70_000, 3_000_000] {
        let value = numbered('a', bytes);
        let [mut slow, mut other] = [(); 2].map(|()| store_and_read_often(&server, &value));
        let count = 30_000_000 / bytes;
        slow.send(spell(&["GET", "k"]).repeat(count).as_bytes());
        for _ in 0..count {
            other.send(spell(&["GET", "k"]).as_bytes());
            expect(&mut other, &value);
        }
        (0..count).for_each(|_| expect(&mut slow, &value));
        slow.send(spell(&["GET", "k"]).repeat(count).as_bytes());
        drop(slow);
        other.send(spell(&["GET", "k"]).as_bytes());
        expect(&mut other, &value);
    }
}

#[test]
fn only_what_is_read_often_is_lent_and_a_sandbox_may_forbid_it() {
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
        reader.send(spell(&["GET", "k"]).as_bytes());
        until("it is on its way", || reader.has_reply().then_some(()));
        store_and_read_often(&server, &value.replace('a', "b"));
        store_and_read_often(&server, &value.replace('a', "c"));
        expect(&mut reader, &value);
    }
}

#[test]
fn the_binary_protocol_lends_them_too() {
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
        assert!(matches!(reply, Reply::Value { value: got, .. } if got == value.as_bytes()));
    }
    strace.detach();
    assert_eq!(strace::count(file.path()), OFTEN - COPIES);
}
