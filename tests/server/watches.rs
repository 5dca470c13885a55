//! Watchers receive every change exactly once and in order, at their own pace.

use kvorum_protocol::binary::{PREFACE, RequestHead, decode_response, encode_request};
use kvorum_protocol::{Command, Op, Request, Response, Watch};

use crate::support::client::{Raw, Text};
use crate::support::cluster::Cluster;
use crate::support::deadline;
use crate::support::resp::{Resp, encode_text};
use crate::support::server::Server;

/// The version in a line such as `WATCHING from=5`.
fn number(line: &str, words: &str) -> u64 {
    let number = line.strip_prefix(words).unwrap_or_else(|| panic!("no {words}: {line}"));
    number.parse().expect("a version")
}

/// Returns the next line other than a progress mark.
fn change(watcher: &mut Text) -> String {
    loop {
        let line = watcher.reply();
        if !line.starts_with("PROGRESS ") {
            return line;
        }
    }
}

/// Waits for a mark of this version or a later one, with nothing before it.
fn mark(watcher: &mut Text, version: u64) {
    while number(&watcher.reply(), "PROGRESS ") < version {}
}

#[test]
fn a_watch_reports_changes_to_its_keys() {
    let server = Server::start(&[]);
    let (mut watcher, mut writer) = (server.text(), server.text());
    writer.ask("SET a:0 before");
    let from = number(&watcher.ask("WATCH a:"), "WATCHING from=");
    for line in ["SET a:1 one  word ", "SET b:1 x", "DELETE a:1", "DELETE a:1", "SET a:2 2"] {
        writer.ask(line);
    }
    let version = |of: u64| from + of;
    assert_eq!(change(&mut watcher), format!("SET {} a:1 one  word ", version(1)));
    assert_eq!(change(&mut watcher), format!("DELETE {} a:1", version(3)));
    assert_eq!(change(&mut watcher), format!("SET {} a:2 2", version(4)));
    mark(&mut watcher, version(4));
    // A later watcher gets the same changes from the history.
    let mut late = server.text();
    assert_eq!(late.ask(&format!("WATCH a: from={from}")), format!("WATCHING from={from}"));
    assert_eq!(change(&mut late), format!("SET {} a:1 one  word ", version(1)));
    assert_eq!(change(&mut late), format!("DELETE {} a:1", version(3)));
    assert_eq!(change(&mut late), format!("SET {} a:2 2", version(4)));
    mark(&mut late, version(4));
}

#[test]
fn a_watch_of_all_types_reports_collections_live_and_from_the_history() {
    let server = Server::start(&[]);
    let mut writer = crate::support::resp::Resp::connect(server.address());
    writer.ask(&["SADD", "other", "raises the cluster version"]);
    let (mut live, mut late) = (server.text(), server.text());
    let from = number(&live.ask("WATCH a: types=all"), "WATCHING from=");
    writer.ask(&["ZADD", "a:1", "1", "x"]);
    writer.ask(&["DEL", "a:1"]);
    number(&late.ask(&format!("WATCH a: from={from} types=all")), "WATCHING from=");
    for watcher in [&mut live, &mut late] {
        assert_eq!(change(watcher), format!("CHANGED {} a:1 zset", from + 1));
        assert_eq!(change(watcher), format!("DELETE {} a:1", from + 2));
    }
    assert!(server.text().ask("WATCH a: types=some").starts_with("ERROR BAD_REQUEST usage"));
}

#[test]
fn every_change_is_one_line() {
    let server = Server::start(&[]);
    let (mut watcher, mut writer) = (server.text(), server.binary());
    let from = number(&watcher.ask("WATCH"), "WATCHING from=");
    let mut set = |key: &[u8], value: &[u8]| {
        let set = Request::Write(Command::new(Op::Set { key, value }));
        writer.call(RequestHead::default(), &set, deadline()).expect("an answer");
        server.status_number("applied")
    };
    let version = set(b"a b\n\\", b"one\ntwo\\");
    assert_eq!(
        change(&mut watcher),
        format!("SET_ESCAPED {version} a\\x20b\\x0a\\x5c one\\ntwo\\\\")
    );
    let version = set(b"", b" ");
    assert_eq!(change(&mut watcher), format!("SET {version}   "));
    let mut other = server.text();
    assert_eq!(other.ask("SETEX k 0.05 v"), "OK");
    assert!(change(&mut watcher).ends_with(" k v"));
    let line = change(&mut watcher);
    let version = line.strip_suffix(" k").expect("the key");
    assert!(number(version, "EXPIRED ") > from, "{line}");
    // WATCH accepts the same escapes in its prefix.
    let mut second = server.text();
    let line = second.ask(&format!("WATCH a\\x20 from={from}"));
    assert_eq!(number(&line, "WATCHING from="), from);
    assert!(change(&mut second).starts_with("SET_ESCAPED "));
    // The connection accepts any request except a second watch.
    assert!(watcher.ask("WATCH x").starts_with("ERROR BAD_REQUEST "));
    assert_eq!(watcher.ask("PING"), "PONG");
    watcher.send("QUIT");
    assert_eq!(watcher.raw().rest(), b"");
}

#[test]
fn a_watch_ends_when_changes_cannot_be_reported() {
    let server = Server::start(&["--history-bytes", "1kb"]);
    let (mut watcher, mut writer) = (server.text(), server.text());
    watcher.ask("WATCH a");
    assert_eq!(writer.ask("SET a 1"), "OK");
    assert!(change(&mut watcher).ends_with(" a 1"));
    let mut resp = server.raw();
    resp.send(b"*1\r\n$7\r\nFLUSHDB\r\n");
    assert_eq!(resp.line().as_deref(), Some("+OK\r"));
    let from = number(&change(&mut watcher), "BEHIND from=");
    assert_eq!(watcher.raw().rest(), b"");
    for n in 0..100 {
        writer.ask(&format!("SET a {n}"));
    }
    let mut late = server.text();
    assert_eq!(late.ask(&format!("WATCH a from={from}")), format!("WATCHING from={from}"));
    let from = number(&change(&mut late), "BEHIND from=");
    assert_eq!(late.raw().rest(), b"");
    let mut again = server.text();
    again.ask(&format!("WATCH a from={from}"));
    writer.ask("SET a last");
    assert_eq!(change(&mut again), format!("SET {} a last", from + 1));
}

/// Whether a watch can start 6 MB of writes in the past.
fn resumes_far_back(server: &Server) -> bool {
    let (mut writer, value) = (Resp::connect(server.address()), "x".repeat(500_000));
    let status = server.text().ask("STATUS");
    let from = status.split(' ').find_map(|it| it.strip_prefix("applied=")).unwrap();
    writer.ask(&["SET", "a", "1"]);
    (0..12).for_each(|_| drop(writer.ask(&["SET", "b", &value])));
    let mut watcher = server.text();
    watcher.ask(&format!("WATCH a from={from}"));
    change(&mut watcher).ends_with(" a 1")
}

#[test]
fn a_member_keeps_its_whole_history_for_the_watches_of_other_members() {
    let cluster = Cluster::start(2);
    assert!(resumes_far_back(cluster.node(cluster.leader())));
}

#[test]
fn a_single_node_keeps_its_whole_history_only_if_it_expects_watches() {
    let resumes = |flags: &[&str], prepare: fn(&Server)| {
        let server = Server::start(flags);
        prepare(&server);
        resumes_far_back(&server)
    };
    assert!(!resumes(&[], |_| {}));
    assert!(resumes(&["--history-bytes", "32mb"], |_| {}));
    assert!(resumes(&[], |server| drop(server.text().ask("WATCH x"))));
    assert!(resumes(&[], |server| drop(Resp::connect(server.address()).ask(&["LIST", "a"]))));
}

#[test]
fn a_watch_from_a_future_version_waits_for_it() {
    let server = Server::start(&[]);
    let (mut watcher, mut writer) = (server.text(), server.text());
    let from = server.status_number("applied") + 2;
    assert_eq!(watcher.ask(&format!("WATCH a from={from}")), format!("WATCHING from={from}"));
    for n in 1..=4 {
        writer.ask(&format!("SET a {n}"));
    }
    assert_eq!(change(&mut watcher), format!("SET {} a 3", from + 1));
    assert_eq!(change(&mut watcher), format!("SET {} a 4", from + 2));
}

/// A watcher of unchanged keys still receives the log position.
#[test]
fn progress_marks_arrive_while_other_keys_change() {
    let server = Server::start(&[]);
    let (mut watcher, mut writer) = (server.text(), server.text());
    watcher.ask("WATCH quiet");
    for _ in 0..2 {
        writer.ask("SET loud 1");
        writer.ask("SET loud 2");
        mark(&mut watcher, server.status_number("applied"));
    }
}

/// A binary connection with streaming responses.
struct Stream {
    raw: Raw,
    input: Vec<u8>,
}

impl Stream {
    fn connect(server: &Server) -> Stream {
        let mut raw = server.raw();
        raw.send(&PREFACE);
        assert_eq!(raw.bytes(PREFACE.len()), PREFACE);
        Stream { raw, input: Vec::new() }
    }

    fn send(&mut self, id: u32, request: &Request<'_>) {
        let mut bytes = Vec::new();
        encode_request(&mut bytes, &RequestHead { id, ..RequestHead::default() }, request);
        self.raw.send(&bytes);
    }

    fn watch(&mut self, id: u32, database: u8, prefix: &[u8], is_whole_key: bool) {
        self.send(id, &Request::Watch(Watch { database, prefix, is_whole_key, from: None }));
        assert!(self.next().starts_with(&format!("{id} Watching")));
    }

    /// Describes the next response other than a progress mark.
    fn next(&mut self) -> String {
        loop {
            if let Some((frame, length)) = decode_response(&self.input).expect("a sound frame") {
                let words = match frame.response {
                    Response::Progress { .. } => None,
                    Response::Changed(change) => {
                        let (key, value) = (change.key.escape_ascii(), change.value.escape_ascii());
                        let more = if change.is_last { "" } else { " ..." };
                        Some(format!("{} {:?} {key} {value}{more}", frame.id, change.kind))
                    }
                    response => Some(format!("{} {response:?}", frame.id)),
                };
                self.input.drain(..length);
                match words {
                    Some(words) => return words,
                    None => continue,
                }
            }
            let next = self.raw.bytes(1);
            self.input.extend(next);
        }
    }
}

#[test]
fn several_watches_share_a_binary_connection() {
    let server = Server::start(&[]);
    let (mut watcher, mut resp) = (Stream::connect(&server), server.raw());
    watcher.watch(1, 0, b"a", false);
    watcher.watch(2, 0, b"a", true);
    watcher.watch(3, 1, b"", false);
    let mut ask = |words: &[&str]| {
        resp.send(encode_text(words).as_bytes());
        resp.line().expect("an answer")
    };
    ask(&["MSET", "a", "1", "b", "2", "ab", "3"]);
    let mut received: Vec<String> = (0..3).map(|_| watcher.next()).collect();
    received.sort_unstable();
    assert_eq!(received, ["1 Set a 1 ...", "1 Set ab 3", "2 Set a 1"]);
    ask(&["INCRBY", "a", "4"]);
    let mut received = [watcher.next(), watcher.next()];
    received.sort_unstable();
    assert_eq!(received, ["1 Set a 5", "2 Set a 5"]);
    watcher.send(9, &Request::Unwatch(1));
    assert_eq!(watcher.next(), "9 Ok");
    ask(&["DEL", "a", "ab"]);
    assert_eq!(watcher.next(), "2 Deleted a ");
    ask(&["SELECT", "1"]);
    ask(&["SET", "a", "other"]);
    assert_eq!(watcher.next(), "3 Set a other");
    // The connection stays open when one watch ends.
    ask(&["FLUSHDB"]);
    assert!(watcher.next().starts_with("3 Behind"));
    ask(&["SELECT", "0"]);
    ask(&["SET", "a", "6"]);
    assert_eq!(watcher.next(), "2 Set a 6");
}
