//! `kvorum import --from memcached://`.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::UNIX_EPOCH;
use std::{fs, thread};

use crate::harness::{ask, memcached, node};
use crate::support::certificates::Certificates;
use crate::support::client::Raw;
use crate::support::ports::free_address;
use crate::support::process::Run as _;
use crate::support::resp::{self, Resp};
use crate::support::server::{Server, kvorum};
use crate::support::store::Store;
use crate::support::until;

/// Imports from an address or a URL, which flags may follow. Checks the exit code and a part of
/// the output, and returns all of it.
#[track_caller]
fn import(target: &Server, source: &str, code: i32, expected: &str) -> String {
    let scheme = if source.contains("://") { "" } else { "memcached://" };
    let line = format!("--servers {} import --from {scheme}{source}", target.address());
    let output = kvorum().args(line.split(' ')).run();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    assert!(output.status.code() == Some(code) && text.contains(expected), "{line}: {text}");
    text
}

/// Stores `count` items of 1000 bytes.
fn fill(connection: &mut Raw, count: usize) {
    let sets: Vec<_> = (0..count).map(|at| format!("ms k{at} 1000 q|{at:01000}")).collect();
    assert_eq!(ask(connection, &sets.join("|")), "");
}

/// Returns the address of a server that sends these lines after its version and its statistics.
fn mock(lines: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let replies = format!("VERSION 1.6.18|STAT total_items 1|END|{lines}").replace('|', "\r\n");
    thread::spawn(move || {
        let mut stream = listener.accept()?.0;
        stream.write_all(replies.as_bytes())?;
        stream.shutdown(Shutdown::Write)?;
        io::copy(&mut stream, &mut io::sink())
    });
    address
}

#[track_caller]
fn check_ttl(connection: &mut Raw, key: &str, expected: u64) {
    let ttl: u64 = ask(connection, &format!("mg {key} t"))["HD t".len()..].parse().unwrap();
    assert!(ttl.abs_diff(expected) < 600, "{key}: {ttl}");
}

#[test]
fn a_pool_is_copied_and_both_sides_keep_their_data() {
    let (target, port) = node(&["--value-bytes-max", "2048", "--key-bytes-max", "249"]);
    let [(_one, first), (_other, second)] = [(); 2].map(|()| memcached(&[]));
    let [mut ours, mut theirs] = [&port, &first].map(|address| Raw::connect(address));
    let (long, year) = ("é".repeat(124), 365 * 86_400);
    let next_year = UNIX_EPOCH.elapsed().unwrap().as_secs() + year;
    fill(&mut theirs, 600);
    ask(&mut theirs, &format!("ms year 1 T{next_year}|y|ms hour 1 T3600 F4294967295|h"));
    ask(&mut theirs, &format!("ms YSAA/yUrCg== 4 b F7|a|b|ms a%20+b 0||ms {long} 2048|{:2048}", 1));
    ask(&mut theirs, &format!("ms large 2049|{:2049}|ms {long}ab 1|x", 1));
    ask(&mut theirs, "ms stale 1|x|md stale I|mg computed N3600|ms both 3|old");
    ask(&mut ours, "ms both 3|new");

    let dry_run = format!("{first} --dry-run --replace --skip-unsupported");
    import(&target, &dry_run, 0, "would import 606 keys");
    let summary = "imported 605 keys; kept 1 existing key; skipped 2 stale; skipped 2 unsupported";
    let text = import(&target, &first, 1, summary);
    assert!(text.contains("\"large\": its value of 2049 bytes"), "{text}");
    assert!(text.contains("--key-bytes-max") && !text.contains("took writes"), "{text}");
    assert_eq!(ask(&mut theirs, "mg hour h|mg stale"), "HD h0|HD X W", "neither counts as read");
    assert_eq!(ask(&mut ours, "mg both v|mg stale|mg computed"), "VA 3|new|EN|EN");
    check_ttl(&mut ours, "hour", 3600);
    check_ttl(&mut ours, "year", year);

    ask(&mut Raw::connect(&second), "ms second 1|2");
    // This server has no password, and must not store one.
    import(&target, &format!("ada:secret@{second}"), 0, "imported 1 key\n");
    let reads = format!("get hour year a%20+b {long} k0 k599|mg YSAA/yUrCg== b v f t");
    assert_eq!(ask(&mut ours, &reads), ask(&mut theirs, &reads));

    let mut redis = Resp::connect(target.address());
    resp::ask(&mut redis, "SET other kept");
    import(&target, &format!("{second} --replace"), 0, "imported 1 key\n");
    assert_eq!(ask(&mut ours, "mg both|mg second"), "EN|HD");
    assert!(resp::ask(&mut redis, "GET other").contains("kept"));
}

#[test]
fn the_database_is_that_of_the_port() {
    let (_source, address) = memcached(&[]);
    fill(&mut Raw::connect(&address), 1);
    let (target, chosen) = (Server::start(&[]), format!("{address} --memcached-database 0"));
    import(&target, &address, 0, "using database 15");
    import(&target, &chosen, 0, "imported 1 key\n");
    let (target, port) = node(&["--memcached-database", "3"]);
    import(&target, &chosen, 1, "serve database 3");
    import(&target, &address, 0, "imported 1 key\n");
    assert_eq!(ask(&mut Raw::connect(&port), "mg k0"), "HD");
}

#[test]
fn only_a_complete_copy_is_a_success() {
    let (target, port) = node(&[]);
    let mut ours = Raw::connect(&port);
    // This source is busy at first, has a wrong clock, and loses two items after the dump.
    let dump = "key=a exp=9 size=61|key=b exp=9 size=61|key=c exp=9 size=61";
    let items = "VA 1 f0 t3600|a|EN|VA 1 f0 t0|c";
    let source = mock(&format!("BUSY|{dump}|END|{items}|STAT total_items 2|END|"));
    let text = import(&target, &source, 1, "imported 1 key; skipped 2 expired or removed");
    assert!(text.contains("is busy") && text.contains("took writes"), "{text}");

    let sources = ["-X", "-ono_lru_crawler", "-Bbinary"].map(|flag| memcached(&[flag]));
    for (source, code, expected) in [
        (sources[0].1.clone(), 1, "--disable-dumping"),
        (sources[1].1.clone(), 1, "lru_crawler enable"),
        (sources[2].1.clone(), 1, "-B binary"),
        (mock(&format!("{dump}|")), 1, "closed the connection"),
        (mock(&format!("{dump}|key=d|END|")), 1, "with \"key=d\""),
        (mock("BADCLASS invalid class id|"), 1, "too old"),
        (target.address().into(), 1, "is it a memcached"),
        (port.clone(), 1, "is a kvorum"),
        (format!("{port},{port}"), 2, "one after another"),
        (format!("{port} --follow"), 2, "does not apply"),
        (format!("redis://{port} --memcached-database 1"), 2, "needs --from memcached://"),
    ] {
        import(&target, &format!("{source} --replace"), code, expected);
    }
    import(&target, &mock(&format!("{dump}|END|EN|EN|VA 9 f0 t-1|cut|")), 1, "is incomplete");
    let unreadable = mock(&format!("key={} exp=-1 size=300|END|END|", "%20".repeat(187)));
    import(&target, &unreadable, 1, "too long for a key with a space");
    check_ttl(&mut ours, "a", 3600);
    assert_eq!(ask(&mut ours, "get b c"), "END");
}

#[test]
fn a_source_may_need_tls_and_a_password() {
    let (files, target) = (Certificates::new(), Server::start(&[]));
    let [users, ca, certificate, key] =
        ["users", "ca.crt", "node.crt", "node.key"].map(|name| files.word(name));
    fs::write(&users, "ada:secret\n").unwrap();
    let plain = free_address();
    let tls = format!("-ossl_chain_cert={certificate},ssl_key={key}");
    let (_source, address) = memcached(&["-Z", &tls, "-Y", &users, &format!("-lnotls:{plain}")]);
    until("both ports listen", || TcpStream::connect(&plain).ok());
    let mut theirs = Raw::connect(&plain);
    theirs.send(b"set auth 0 0 10\r\nada secret\r\n");
    theirs.line();
    fill(&mut theirs, 600);
    let url = |login| format!("memcacheds://{login}{address} --remote-ca-cert-file {ca}");
    import(&target, &address, 1, "whether it needs memcacheds://");
    import(&target, &url(""), 1, "requires a password");
    import(&target, &url("ada:wrong@"), 1, "rejected the user or the password");
    import(&target, &url("ada:secret@"), 0, "imported 600 keys");
}

mod slow {
    use super::*;

    #[test]
    fn a_target_that_is_full_or_split_is_refused() {
        let (_source, address) = memcached(&[]);
        fill(&mut Raw::connect(&address), 4000);
        let full = Server::start(&["--memory-max", "1mb"]);
        import(&full, &address, 1, "of --memory-max are free");
        import(&full, &format!("{address} --ignore-memory-max"), 1, "is incomplete");
        let store = Store::start(&[1, 1]);
        store.move_key("a", 2);
        let output = store.command(&["import", "--from", &format!("memcached://{address}")]).run();
        assert!(String::from_utf8_lossy(&output.stderr).contains("several groups"), "{output:?}");
    }
}
