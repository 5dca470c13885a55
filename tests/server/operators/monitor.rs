//! `MONITOR` compared with Redis and for other protocols, command statistics, and hot keys.

use std::time::Instant;

use crate::support::redis::Redis;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

/// A line without its time and without the port of the client.
fn shown(line: &str) -> String {
    let (time, rest) = line.split_once(' ').expect("a time");
    assert!(time.starts_with('+') && time.len() == "+1797602914.453268".len(), "{line}");
    let Some((before, after)) = rest.split_once("127.0.0.1:") else { return rest.to_owned() };
    format!("{before}CLIENT{}", &after[after.find(']').expect("an address")..])
}

/// Returns the MONITOR output for commands that another client sends.
fn monitored(address: &str, version: &str, steps: &[&[&str]]) -> Vec<String> {
    let (mut monitor, mut client) = (Resp::connect(address), Resp::connect(address));
    monitor.send(&["HELLO", version]);
    monitor.next();
    monitor.send(&["MONITOR"]);
    assert_eq!(monitor.next(), "+OK ");
    for step in [steps, &[&["ECHO", "the end"]]].concat() {
        client.send(step);
        client.next();
    }
    let mut seen = Vec::new();
    loop {
        let line = shown(&monitor.next());
        if line.contains("the end") {
            return seen;
        }
        seen.push(line);
    }
}

#[test]
fn requests_of_all_protocols_are_shown_until_a_reset() {
    let server = Server::start(&[]);
    let mut monitor = Resp::connect(server.address());
    assert!(monitor.ask(&["MULTI", "x"])[0].starts_with("-ERR"));
    monitor.send(&["MONITOR"]);
    assert_eq!(monitor.next(), "+OK ");
    assert_eq!(server.text().ask("SET k two words"), "OK");
    assert!(shown(&monitor.next()).ends_with("\"SET\" \"k\" \"two words\" "));
    let client = kvorum::client::Client::connect([server.address()], Default::default()).unwrap();
    client.get("k").unwrap();
    until("the binary request is shown", || {
        shown(&monitor.next()).ends_with("\"GET\" \"k\" ").then_some(())
    });
    monitor.send(&["RESET"]);
    until("it is reset", || (monitor.next() == "+RESET ").then_some(()));
    assert_eq!(server.text().ask("GET k"), "VALUE two words");
    assert_eq!(monitor.received(), [""; 0]);
}

#[test]
fn commands_are_counted_as_redis_does() {
    let (redis, server) = (Redis::start(&[]), Server::start(&[]));
    let counted = |address: &str| {
        let mut client = Resp::connect(address);
        for words in [
            &["SET", "k", "1"][..],
            &["get", "k"],
            &["GET", "k"],
            &["GET"],
            &["CLIENT", "ID"],
            &["CLIENT", "SETNAME"],
            &["NOSUCH"],
        ] {
            client.ask(words);
        }
        let info = client.ask(&["INFO", "commandstats"]).remove(0);
        let mut lines: Vec<String> = info
            .split(['\r', '\n'])
            .filter(|line| line.starts_with("cmdstat_") && !line.contains("_ping"))
            .map(|line| {
                let (calls, rest) = line.split_once(",usec=").expect("as Redis has it");
                format!("{calls} {}", &rest[rest.find(",rejected").expect("as Redis has it")..])
            })
            .collect();
        lines.sort();
        assert_eq!(client.ask(&["CONFIG", "RESETSTAT"]), ["+OK "]);
        let info = client.ask(&["INFO", "commandstats"]).remove(0);
        assert!(!info.contains("cmdstat_get"), "{info}");
        lines
    };
    assert_eq!(counted(server.address()), counted(&redis.address().to_string()));
}

/// Returns a command's calls and total microseconds from `INFO commandstats`.
fn usage(client: &mut Resp, command: &str) -> Option<(u32, u128)> {
    let info = client.ask(&["INFO", "commandstats"]).remove(0);
    let lines = info.split(['\r', '\n', ' ']);
    let line = lines.filter_map(|line| line.strip_prefix("cmdstat_")?.strip_prefix(command));
    let fields = line.filter_map(|line| line.strip_prefix(":calls=")).next()?;
    let mut fields = fields.split([',', '=']);
    let calls = fields.next()?.parse().expect("a number");
    assert_eq!(fields.next(), Some("usec"));
    Some((calls, fields.next()?.parse().expect("a number")))
}

#[test]
fn hot_keys_are_detected() {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    for round in 0..20 {
        for n in 0..500 {
            client.send(&["GET", "hot"]);
            client.send(&["GET", &format!("cold:{round}:{n}")]);
        }
        client.received();
    }
    let hot = client.ask(&["HOTKEYS", "1"]).remove(0);
    assert!(hot.starts_with("*1 *3 $3 hot :0 :"), "{hot}");
    assert!(client.ask(&["HOTKEYS", "x"])[0].starts_with("-ERR"));
}

mod slow {
    use super::*;

    #[test]
    fn monitor_output_matches_that_of_redis() {
        let steps: &[&[&str]] = &[
            &["SET", "k", "v\r\n\t\"\\x\u{7}\u{1b}ÿ"],
            &["get", "k"],
            &["GET"],
            &["NOPE", "x"],
            &["AUTH", "secret"],
            &["AUTH", "joe", "secret"],
            &["HELLO", "2", "SETNAME", "me"],
            &["CONFIG", "GET", "port"],
            &["CLIENT", "ID"],
            &["CLIENT", "LIST"],
            &["ACL", "SETUSER", "ada", "on", ">secret"],
            &["ACL", "DELUSER", "ada"],
            &["SELECT", "3"],
            &["GET", "k"],
            &["SELECT", "0"],
            &["INCR", "k"],
            &["MULTI"],
            &["SET", "a", "1"],
            &["INCR", "a"],
            &["EXEC"],
            &["SUBSCRIBE", "c"],
            &["RESET"],
        ];
        let (redis, server) = (Redis::start(&[]), Server::start(&[]));
        for version in ["2", "3"] {
            let theirs = monitored(&redis.address().to_string(), version, steps);
            let ours = monitored(server.address(), version, steps);
            assert_eq!(ours, theirs);
            assert!(!ours.concat().contains("secret"));
        }
    }

    /// The monitor receives the number of dropped lines, and the node's memory does not grow.
    #[test]
    fn a_monitor_that_does_not_read_misses_lines() {
        let server = Server::start(&["--fsync", "never"]);
        let mut monitor = Resp::connect(server.address());
        monitor.send(&["MONITOR"]);
        assert_eq!(monitor.next(), "+OK ");
        let mut client = server.raw();
        let value = "x".repeat(900);
        let batch = format!("*2\r\n$4\r\nECHO\r\n$900\r\n{value}\r\n").repeat(1000);
        for _ in 0..40 {
            client.send(batch.as_bytes());
            client.bytes(1000 * (900 + "$900\r\n\r\n".len()));
        }
        // The notice follows the megabytes that the socket has buffered.
        let lost = until("the notice arrives", || {
            server.text().ask("GET k");
            let received = monitor.received().into_iter();
            let mut lost = received.filter(|line| line.contains("monitor] \"LOST\" "));
            lost.next().map(|line| line.split('"').nth(3).unwrap().to_owned())
        });
        assert!(lost.parse::<u32>().unwrap() > 1000, "{lost}");
    }

    #[test]
    fn command_statistics_include_the_execution_time() {
        let server = Server::start(&[]);
        let mut client = Resp::connect(server.address());
        // Longer than a microsecond on any machine.
        let script = "local n = 0 for i = 1, 10000 do n = n + i end return n";
        let mut run = |command| {
            assert_eq!(usage(&mut client, command), None);
            let began = Instant::now();
            for _ in 0..300 {
                assert_eq!(client.ask(&[command, script, "0"]), [":50005000 "]);
            }
            let elapsed_us = began.elapsed().as_micros();
            let (calls, took_us) = usage(&mut client, command).expect("it was sent");
            assert_eq!(calls, 300);
            (took_us, elapsed_us)
        };
        // Each read of this kind is timed.
        let (took_us, elapsed_us) = run("eval_ro");
        assert!((300..elapsed_us).contains(&took_us), "{took_us} of {elapsed_us}");
        // It runs when it is committed; of 256 at least one is timed.
        let (took_us, _) = run("eval");
        assert!(took_us > 300 - 256, "{took_us}");
        assert_eq!(client.ask(&["CONFIG", "RESETSTAT"]), ["+OK "]);
        assert_eq!(usage(&mut client, "eval"), None);
    }
}
