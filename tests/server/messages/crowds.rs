//! Many subscribers, some of which do not read.

use std::thread;

use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

/// Enough messages to exceed a subscriber's output limit.
const MESSAGES: usize = 1200;
const MESSAGE_BYTES: usize = 50_000;

/// The client may close its connection much later.
#[test]
fn no_message_is_delivered_after_quit() {
    let server = Server::start(&[]);
    let connect = || Resp::connect(server.address());
    let (mut gone, mut reader, mut writer) = (connect(), connect(), connect());
    let id = gone.ask(&["CLIENT", "ID"])[0].trim_end().trim_start_matches(':').to_owned();
    reader.ask(&["HELLO", "3"]);
    assert_eq!(reader.ask(&["CLIENT", "TRACKING", "ON", "REDIRECT", &id]), ["+OK "]);
    reader.ask(&["GET", "k"]);
    gone.ask(&["SUBSCRIBE", "news"]);
    gone.send(&["QUIT"]);
    assert_eq!(gone.next(), "+OK ");
    assert_eq!(writer.ask(&["PUBLISH", "news", "x"]), [":0 "]);
    assert_eq!(writer.ask(&["PUBSUB", "NUMSUB", "news"]), ["*2 $4 news :0 "]);
    writer.ask(&["SET", "k", "v"]);
    assert_eq!(reader.received(), [format!(">2 $21 tracking-redir-broken :{id} ")]);
    assert!(reader.ask(&["CLIENT", "TRACKINGINFO"])[0].contains(" broken_redirect "));
}

#[test]
fn every_subscriber_receives_a_message() {
    let server = Server::start(&[]);
    let mut listeners: Vec<Resp> = (0..500)
        .map(|number| {
            let mut listener = Resp::connect(server.address());
            listener.ask(&["SUBSCRIBE", "all", &format!("own{number}")]);
            listener
        })
        .collect();
    let mut publisher = Resp::connect(server.address());
    assert_eq!(publisher.ask(&["PUBLISH", "all", "hi"]), [":500 "]);
    assert_eq!(publisher.ask(&["PUBLISH", "own77", "you"]), [":1 "]);
    for (number, listener) in listeners.iter_mut().enumerate() {
        assert_eq!(listener.next(), "*3 $7 message $3 all $2 hi ");
        let own = if number == 77 { vec!["*3 $7 message $5 own77 $3 you "] } else { Vec::new() };
        assert_eq!(listener.received(), own);
    }
}

mod slow {
    use super::*;

    #[test]
    fn only_the_subscriber_that_does_not_read_is_closed() {
        let server = Server::start(&[]);
        let (mut deaf, mut listener) =
            (Resp::connect(server.address()), Resp::connect(server.address()));
        let mut publisher = Resp::connect(server.address());
        deaf.ask(&["SUBSCRIBE", "news"]);
        listener.ask(&["SUBSCRIBE", "news"]);
        let reader = thread::spawn(move || {
            (0..MESSAGES)
                .all(|number| listener.next().ends_with(&format!("{number:0>MESSAGE_BYTES$} ")))
        });
        for number in 0..MESSAGES {
            let message = format!("{number:0>MESSAGE_BYTES$}");
            publisher.send(&["PUBLISH", "news", &message]);
            assert!(publisher.next().starts_with(':'));
        }
        assert!(reader.join().unwrap(), "every message comes, in order");
        until("it is gone", || {
            (publisher.ask(&["PUBSUB", "NUMSUB", "news"]) == ["*2 $4 news :0 "]).then_some(())
        });
        let mut received = 0;
        while deaf.try_next().is_some() {
            received += 1;
        }
        assert!(received < MESSAGES, "{received} messages");
    }

    /// Delivery does not depend on the size of the watch history.
    #[test]
    fn a_burst_of_messages_is_delivered_completely() {
        const MANY: usize = 20_000;
        let server = Server::start(&["--history-bytes", "1"]);
        let mut listener = Resp::connect(server.address());
        listener.ask(&["SUBSCRIBE", "all"]);
        let publishers: Vec<_> = (0..4)
            .map(|_| {
                let mut publisher = Resp::connect(server.address());
                thread::spawn(move || {
                    (0..MANY / 4).for_each(|_| publisher.send(&["PUBLISH", "all", "x"]));
                    assert!((0..MANY / 4).all(|_| publisher.next() == ":1 "));
                })
            })
            .collect();
        assert!((0..MANY).all(|_| listener.next() == "*3 $7 message $3 all $1 x "));
        publishers.into_iter().for_each(|publisher| publisher.join().unwrap());
    }
}
