//! The server's log on standard error.

use serde_json::Value;

use crate::support::resp::Resp;
use crate::support::server::{Exit, Server};

/// The events of a log in JSON, each with its level and its message.
fn events(exit: &Exit) -> Vec<(String, String)> {
    let events = exit.stderr.lines().map(|line| {
        let event: Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}"));
        let word = |name: &str| event[name].as_str().expect(name).to_owned();
        assert!(word("time").ends_with('Z') && !word("target").is_empty(), "{line}");
        (word("level"), word("message"))
    });
    events.collect()
}

#[test]
fn a_log_in_json_has_an_object_for_each_event() {
    let mut server = Server::start(&["--log-format", "json"]);
    let events = events(&server.terminate());
    assert!(events.iter().any(|(level, message)| level == "INFO" && message.contains("new")));
    let data = tempfile::tempdir().unwrap();
    let _first = Server::start_in(data.path(), &[]);
    let Err(exit) = Server::try_start(data.path(), &["--log-format", "json"]) else {
        panic!("two nodes share a directory");
    };
    let last = self::events(&exit).pop().expect("it reports the reason");
    assert_eq!((exit.code, last.0.as_str()), (Some(1), "ERROR"), "{last:?}");
}

#[test]
fn an_election_is_one_line_with_its_term_and_reason() {
    let log = Server::start(&[]).terminate().stderr;
    let events: Vec<&str> = log.lines().filter(|line| line.contains("kvorum::cluster")).collect();
    let won = " INFO  kvorum::cluster] term 1: won the election and became the leader: this node \
               is the only voter";
    assert!(matches!(events[..], [line] if line.ends_with(won)), "{log}");
}

#[test]
fn the_log_level_can_be_changed_at_runtime() {
    let mut server = Server::start(&["--log-level", "warn"]);
    let mut client = Resp::connect(server.address());
    let level = |client: &mut Resp| client.ask(&["CONFIG", "GET", "loglevel"]).remove(0);
    assert!(level(&mut client).ends_with("warning "));
    assert!(client.ask(&["CONFIG", "SET", "loglevel", "loud"])[0].starts_with("-ERR"));
    assert_eq!(client.ask(&["CONFIG", "SET", "loglevel", "Notice"]), ["+OK "]);
    assert!(level(&mut client).ends_with("notice "));
    assert_eq!(client.ask(&["CONFIG", "SET", "loglevel", "warning"]), ["+OK "]);
    let exit = server.terminate();
    let logged: Vec<&str> = exit.stderr.lines().collect();
    assert!(
        matches!(logged[..], [line] if line.contains("CONFIG SET loglevel notice: in effect")),
        "{logged:?}"
    );
}
