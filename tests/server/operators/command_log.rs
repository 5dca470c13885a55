//! `COMMANDLOG`: the logs of slow commands, large requests and large replies.

use super::ask;
use crate::support::cluster::Cluster;
use crate::support::program;
use crate::support::redis::Redis;
use crate::support::resp::Resp;
use crate::support::server::Server;

/// Returns the size and the arguments of each entry, the oldest first, and clears the log.
fn take(address: &str, log: &str) -> Vec<(usize, String)> {
    type Entry = (u64, u64, usize, Vec<String>, String, String);
    let mut admin = redis::Client::open(format!("redis://{address}")).unwrap();
    let entries: Vec<Entry> =
        redis::cmd("COMMANDLOG").arg(&["GET", "-1", log]).query(&mut admin).unwrap();
    redis::cmd("COMMANDLOG").arg(&["RESET", log]).exec(&mut admin).unwrap();
    let own = entries.into_iter().rev().filter(|entry| entry.5 == "ada");
    own.map(|(_, _, bytes, words, ..)| (bytes, words.join(" "))).collect()
}

fn connect(address: &str) -> Resp {
    let mut client = Resp::connect(address);
    ask(&mut client, "CLIENT SETNAME ada");
    client
}

/// Sends large requests, and commands whose replies take each path to the socket.
fn large_commands(address: &str) -> [Vec<(usize, String)>; 2] {
    let mut client = connect(address);
    let (value, element) = ("v".repeat(1 << 20), format!(" {}", "e".repeat(500)));
    for command in [
        format!("SET k {value}"),
        format!("RPUSH list{}", element.repeat(3000)),
        format!("SET short {}", &value[100..]),
        "GET k".into(),
        "GET short".into(),
        "LRANGE list 1 -1".into(),
        "SET k 1 GET".into(),
        format!("ECHO {value}"),
        "LPOP list 2900".into(),
        format!("RPUSH queue {value}"),
        "BLPOP queue 0".into(),
    ] {
        ask(&mut client, &command);
    }
    ask(&mut client, "CONFIG SET commandlog-reply-larger-than 1000000");
    client.pipeline(&["INCR n", "GET short", "INCR n", "MGET n short", "GET n", "GETDEL short"]);
    ["large-request", "large-reply"].map(|log| take(address, log))
}

#[test]
fn large_requests_and_replies_are_logged_as_in_valkey() {
    let Some(program) = program("valkey", "valkey-server") else { return };
    let valkey = Redis::start_program(&program, &[]);
    let expected = large_commands(&valkey.address().to_string());
    assert_eq!(expected.each_ref().map(Vec::len), [4, 9]);
    let cluster = Cluster::start(3);
    for id in [cluster.leader(), cluster.followers()[0]] {
        ask(&mut Resp::connect(cluster.address(id)), "FLUSHALL");
        assert_eq!(large_commands(cluster.address(id)), expected, "node {id}");
    }
}

#[test]
fn a_length_above_the_limit_reads_back_as_the_limit() {
    let server = Server::start(&[]);
    let mut client = crate::support::resp::Resp::connect(server.address());
    assert_eq!(client.ask(&["CONFIG", "SET", "slowlog-max-len", "10000"]), ["+OK "]);
    assert!(client.ask(&["CONFIG", "GET", "slowlog-max-len"])[0].ends_with(" 4096 "));
}

#[test]
fn the_commands_and_settings_reply_as_in_valkey() {
    let Some(program) = program("valkey", "valkey-server") else { return };
    let (valkey, server) = (Redis::start_program(&program, &[]), Server::start(&[]));
    let [mut theirs, mut ours] = [&valkey.address().to_string(), server.address()].map(connect);
    let commands = "CONFIG GET commandlog-request-larger-than; \
        CONFIG GET commandlog-reply-larger-than; CONFIG GET commandlog-large-request-max-len; \
        CONFIG GET commandlog-large-reply-max-len; CONFIG SET slowlog-max-len 3; \
        CONFIG GET commandlog-slow-execution-max-len; \
        CONFIG SET commandlog-execution-slower-than 0; CONFIG GET slowlog-log-slower-than; PING; \
        PING; COMMANDLOG LEN SLOW; COMMANDLOG RESET slow; SLOWLOG LEN; COMMANDLOG GET 0 slow; \
        CONFIG SET commandlog-request-larger-than 0 commandlog-large-request-max-len 2; PING; \
        PING; COMMANDLOG LEN large-request; COMMANDLOG LEN large-reply; \
        CONFIG SET commandlog-request-larger-than -1; COMMANDLOG RESET large-request; \
        COMMANDLOG GET -1 large-request; COMMANDLOG GET x x; COMMANDLOG GET -2 slow; \
        COMMANDLOG GET 1 x; COMMANDLOG LEN x; COMMANDLOG RESET x; COMMANDLOG LEN; \
        CONFIG SET commandlog-reply-larger-than 1kb";
    for command in commands.split("; ") {
        assert_eq!(ask(&mut ours, command), ask(&mut theirs, command), "{command}");
    }
}

#[test]
fn each_reply_of_a_pipeline_is_logged_with_its_own_size() {
    let server = Server::start(&[]);
    let mut client = connect(server.address());
    ask(&mut client, "CONFIG SET commandlog-reply-larger-than 0");
    take(server.address(), "large-reply");
    let expected = [
        (5, "SET k abc"),
        (7, "PING"),
        (9, "CLIENT GETNAME"),
        (4, "INCR n"),
        (5, "MULTI"),
        (9, "GET k"),
        (13, "EXEC"),
    ];
    client.pipeline(&expected.map(|(_, command)| command));
    let mut logged = take(server.address(), "large-reply");
    logged.sort_by_key(|entry| expected.iter().position(|it| it.1 == entry.1));
    assert_eq!(logged, expected.map(|(bytes, command)| (bytes, command.to_owned())));
}

#[test]
fn passwords_are_redacted() {
    let server = Server::start(&[]);
    let mut client = connect(server.address());
    let settings = "commandlog-request-larger-than 0 commandlog-reply-larger-than 0";
    ask(&mut client, &format!("CONFIG SET {settings}"));
    for command in [
        "ACL SETUSER eve on >secret ~* +@all",
        "AUTH eve secret",
        "HELLO 2 AUTH eve secret",
        "CONFIG SET requirepass secret",
        "AUHT secret",
    ] {
        ask(&mut client, command);
    }
    for log in ["large-request", "large-reply"] {
        let logged = ask(&mut client, &format!("COMMANDLOG GET -1 {log}"));
        assert!(logged.contains("SETUSER") && !logged.contains("secret"), "{logged}");
    }
}
