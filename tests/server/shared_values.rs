//! The history and pub/sub share long values instead of copying them, and lose none silently.

use crate::support::client::Text;
use crate::support::resources::resident_bytes_max;
use crate::support::resp::{Resp, encode_text, numbered};
use crate::support::server::Server;

const MIB: usize = 1 << 20;

/// Sends commands in one piece, so that they become one batch, and waits for their replies.
fn pipeline(server: &Server, commands: &str) {
    let mut raw = server.raw();
    raw.send(format!("{commands}{}", encode_text(&["QUIT"])).as_bytes());
    let replies = String::from_utf8(raw.rest()).unwrap();
    assert!(!replies.lines().any(|line| line.starts_with('-')), "{replies}");
}

/// Returns how much the peak of resident memory grows during `work`.
fn growth(server: &Server, work: impl FnOnce()) -> usize {
    let before = resident_bytes_max(server.pid());
    work();
    resident_bytes_max(server.pid()) - before
}

/// Returns the next line of a watch that is not a progress mark.
fn change(watcher: &mut Text) -> String {
    std::iter::repeat_with(|| watcher.reply()).find(|line| !line.starts_with("PROGRESS ")).unwrap()
}

#[test]
fn one_batch_of_copies_stays_within_the_history_budget() {
    let server = Server::start(&[]);
    // A subscriber holds the history.
    let mut subscriber = Resp::connect(server.address());
    subscriber.ask(&["SUBSCRIBE", "c"]);
    pipeline(&server, &encode_text(&["SETRANGE", "src", "2097151", "x"]));
    let copies = encode_text(&["COPY", "src", "dst", "REPLACE"]).repeat(150);
    let grown = growth(&server, || pipeline(&server, &copies));
    assert!(grown < 120 * MIB, "{} MiB", grown / MIB);
}

#[test]
fn a_long_message_of_a_script_reaches_its_subscriber() {
    let server = Server::start(&["--history-bytes", "1kb"]);
    let mut subscriber = Resp::connect(server.address());
    subscriber.ask(&["SUBSCRIBE", "c"]);
    let script = "redis.call('publish', 'c', string.rep('x', 500000))";
    pipeline(&server, &encode_text(&["EVAL", script, "0"]).repeat(5));
    assert!((0..5).all(|_| subscriber.next().contains("$500000 xxx")));
}

#[test]
fn a_watch_gets_every_version_of_a_long_value_or_a_gap() {
    let server = Server::start(&[]);
    let value = "x".repeat(5000);
    pipeline(&server, &encode_text(&["SET", "k", &value]));
    let [mut watcher, mut other] = ["k", "other"].map(|prefix| {
        let mut watcher = server.text();
        watcher.ask(&format!("WATCH {prefix}"));
        watcher
    });
    let append = encode_text(&["APPEND", "k", "a"]);
    pipeline(&server, &(append.repeat(2) + &encode_text(&["EXPIRE", "k", "1000"]) + &append));
    for end in ["a", "aa", "aa", "aaa"] {
        assert!(change(&mut watcher).ends_with(&format!(" k {value}{end}")), "{end}");
    }
    let in_place = ["1", "2"].map(|byte| encode_text(&["SETRANGE", "k", "0", byte])).concat();
    pipeline(&server, &(in_place + &encode_text(&["SET", "other", "v"])));
    assert!(change(&mut watcher).starts_with("BEHIND "));
    assert!(change(&mut other).ends_with(" other v"));
}

mod slow {
    use super::*;

    #[test]
    fn subscribers_that_do_not_read_share_their_messages() {
        for (bytes, count) in [(MIB, 24), (1000, 24_000)] {
            let server = Server::start(&[]);
            let mut subscribers: Vec<_> =
                (0..20).map(|_| Resp::connect(server.address())).collect();
            subscribers[0].ask(&["HELLO", "3"]);
            subscribers.iter_mut().for_each(|subscriber| drop(subscriber.ask(&["SUBSCRIBE", "c"])));
            let message = numbered('m', bytes);
            let eighth = encode_text(&["PUBLISH", "c", &message]).repeat(count / 8);
            let grown = growth(&server, || (0..8).for_each(|_| pipeline(&server, &eighth)));
            assert!(grown < 200 * MIB, "messages of {bytes} bytes: {} MiB", grown / MIB);
            for (subscriber, mark) in subscribers.iter_mut().zip([">", "*"]) {
                let expected = format!("{mark}3 $7 message $1 c ${bytes} {message} ");
                assert!((0..count).all(|_| subscriber.next() == expected));
            }
        }
    }
}
