//! Watchers that do not read, are numerous or request too much.

use std::io::{Read as _, Write as _};
use std::time::Instant;

use kvorum_protocol::binary::{PREFACE, decode_response};
use kvorum_protocol::limits::WATCHES_PER_CONNECTION_MAX;
use kvorum_protocol::{Request, Response, Watch};

use super::{MIB, SLACK_BYTES, allow_many_files, assert_serves, frame, set};
use crate::support::client::Text;
use crate::support::resources::resident_bytes_max;
use crate::support::server::Server;

/// Sets a key to padded numbers, starting at `first`.
fn fill(server: &Server, first: usize, count: usize) {
    const AT_ONCE: usize = 100;
    let mut writer = server.raw();
    writer.send(&PREFACE);
    writer.bytes(PREFACE.len());
    for first in (first..first + count).step_by(AT_ONCE) {
        let sets = (first..first + AT_ONCE).map(|n| set(1, "k", format!("{n:020000}").as_bytes()));
        writer.send(&sets.collect::<Vec<_>>().concat());
        // Each answer has 24 bytes.
        writer.bytes(24 * AT_ONCE);
    }
}

/// Returns a watcher's next value, or `None` if it has fallen behind the history.
fn value(watcher: &mut Text) -> Option<usize> {
    loop {
        let line = watcher.reply();
        if line.starts_with("BEHIND ") {
            return None;
        }
        if !line.starts_with("PROGRESS ") {
            return Some(line.rsplit(' ').next().unwrap().parse().expect("a number"));
        }
    }
}

/// Returns the first error that a client receives.
fn refusal(client: &mut std::net::TcpStream) -> String {
    let mut input = Vec::new();
    let mut at = PREFACE.len();
    loop {
        let mut chunk = [0; 64 << 10];
        let count = client.read(&mut chunk).unwrap();
        assert!(count > 0, "the server closes the connection");
        input.extend_from_slice(&chunk[..count]);
        while let Some((frame, length)) = decode_response(&input[at.min(input.len())..]).unwrap() {
            at += length;
            if let Response::Error { code, message } = frame.response {
                return format!("{code:?} {message}");
            }
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_slow_watcher_costs_no_memory_and_receives_all_retained_changes() {
        let server = Server::start(&[]);
        // From now on the history and the log take no more memory.
        const FIRST: usize = 2500;
        fill(&server, 0, FIRST);
        const WATCHERS: usize = 50;
        let mut watchers: Vec<Text> = (0..WATCHERS).map(|_| server.text()).collect();
        watchers
            .iter_mut()
            .for_each(|watcher| assert!(watcher.ask("WATCH").starts_with("WATCHING")));
        let before = resident_bytes_max(server.pid());
        // 30 MB: more than the sockets hold, and as much as the history does.
        const KEPT: usize = FIRST + 1500;
        fill(&server, FIRST, KEPT - FIRST);
        assert_serves(&server);
        let grown = resident_bytes_max(server.pid()) - before;
        assert!(grown < SLACK_BYTES + WATCHERS * MIB, "{grown} bytes for {WATCHERS} watchers");
        for mut watcher in watchers.drain(..2) {
            for n in FIRST..KEPT {
                assert_eq!(value(&mut watcher), Some(n));
            }
        }
        // Watchers that fall behind the history get an error after a correct prefix.
        const LAST: usize = KEPT + 5000;
        fill(&server, KEPT, LAST - KEPT);
        for mut watcher in watchers.drain(..5) {
            let mut expected = FIRST;
            while let Some(n) = value(&mut watcher) {
                assert_eq!(n, expected);
                expected += 1;
            }
            assert!(expected < LAST, "all was kept");
            assert_eq!(watcher.raw().rest(), b"");
        }
    }

    #[test]
    fn many_watchers_receive_a_change_without_blocking_other_clients() {
        allow_many_files();
        let server = Server::start(&[]);
        let mut crowd: Vec<Text> = (0..3000).map(|_| server.text()).collect();
        for watcher in &mut crowd {
            watcher.send("WATCH k");
        }
        for watcher in &mut crowd {
            assert!(watcher.reply().starts_with("WATCHING "));
        }
        let mut writer = server.text();
        for n in 0..5 {
            assert_eq!(writer.ask(&format!("SET k {n}")), "OK");
        }
        for watcher in &mut crowd {
            (0..5).for_each(|n| assert_eq!(value(watcher), Some(n)));
        }
        // All watchers disconnect at once, some in the middle of an event.
        writer.ask("SET k 5");
        drop(crowd);
        assert_eq!(writer.ask("SET k 6"), "OK");
        assert_serves(&server);
    }

    #[test]
    fn watches_beyond_the_limits_are_refused() {
        let server = Server::start(&[]);
        let watch = |id, prefix: &[u8]| {
            let watch = Watch { database: 0, prefix, is_whole_key: false, from: None };
            frame(id, &Request::Watch(watch))
        };
        let mut greedy = std::net::TcpStream::connect(server.address()).unwrap();
        let mut requests = PREFACE.to_vec();
        for n in 0..=WATCHES_PER_CONNECTION_MAX {
            requests.extend(watch(u32::try_from(n).unwrap(), format!("p{n}").as_bytes()));
        }
        greedy.write_all(&requests).unwrap();
        let refusal = refusal(&mut greedy);
        assert!(refusal.starts_with("BadRequest this connection has"), "{refusal}");
        // The total length of the prefixes is limited too.
        let mut large = std::net::TcpStream::connect(server.address()).unwrap();
        large.write_all(&PREFACE).unwrap();
        for n in 0..600 {
            let mut prefix = vec![b'x'; 60_000];
            prefix.extend(format!("{n}").as_bytes());
            large.write_all(&watch(n, &prefix)).unwrap();
        }
        let refusal = self::refusal(&mut large);
        assert!(refusal.starts_with("Busy the watches on this node have reached"), "{refusal}");
        // The watches barely slow writers, and release all their resources.
        let began = Instant::now();
        fill(&server, 0, 1000);
        println!(
            "1000 SETs beside {WATCHES_PER_CONNECTION_MAX} watches took {:?}",
            began.elapsed()
        );
        drop((greedy, large));
        let mut modest = server.text();
        crate::support::until("there is room again", || {
            modest.ask("WATCH k").starts_with("WATCHING ").then_some(())
        });
    }
}
