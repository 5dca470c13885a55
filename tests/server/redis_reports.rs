//! Compares the fields of `INFO`, and the commands that scripts may call, with those of Redis 8.8.
//! Each exists in kvorum, or stands in a table of `protocol/RESP.md` with its reason.

use std::collections::BTreeMap;

use kvorum_commands::matches;

use crate::support::program;
use crate::support::redis::Redis;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;

/// Returns the words in the first column of the table with this heading.
fn listed(heading: &str) -> Vec<&'static str> {
    let lines = include_str!("../../protocol/RESP.md").lines();
    let rows = lines.skip_while(|it| !it.starts_with(&format!("| {heading} |"))).skip(2);
    let cells = rows.map_while(|row| row.split('`').nth(1));
    cells.flat_map(str::split_whitespace).collect()
}

fn fields(client: &mut Resp) -> BTreeMap<String, String> {
    let info = ask(client, "INFO default");
    let fields = info.lines().filter_map(|line| line.split_once(':'));
    fields.map(|(name, value)| (name.into(), value.trim().into())).collect()
}

#[test]
fn every_field_of_info_is_reported_or_listed_as_absent() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let (redis, server) =
        (Redis::start_program(&program, &["--appendonly", "yes"]), Server::start(&[]));
    let theirs = fields(&mut Resp::connect(&redis.address().to_string()));
    let (ours, absent) = (fields(&mut Resp::connect(server.address())), listed("absent fields"));
    let is_listed = |name: &str| absent.iter().any(|it| matches(it.as_bytes(), name.as_bytes()));
    let wrong: Vec<_> =
        theirs.keys().filter(|it| ours.contains_key(*it) == is_listed(it)).collect();
    assert!(theirs.len() > 200 && wrong.is_empty(), "{wrong:?}");
}

#[test]
fn info_counts_what_clients_do() {
    let server = Server::start(&[]);
    let [mut client, mut subscriber, mut watcher] =
        [(); 3].map(|()| Resp::connect(server.address()));
    let before = fields(&mut client);
    ask(&mut subscriber, "SUBSCRIBE news");
    watcher.pipeline(&["WATCH k", "AUTH nobody wrong"]);
    let library = "#!lua name=one\nredis.register_function('f', function() end)";
    client.ask(&["FUNCTION", "LOAD", library]);
    client.pipeline(&["EVAL return(1) 0", "SET listed v", "LIST l", "SAVE"]);
    let after = fields(&mut client);
    for name in "pubsub_clients watching_clients acl_access_denied_auth number_of_functions \
        number_of_libraries rdb_saves used_memory_scripts used_memory_key_indexes aof_base_size"
        .split(' ')
    {
        assert!(before[name] == "0" && after[name] != "0", "{name}: {}", after[name]);
    }
    for name in ["total_system_memory", "used_memory_lua", "aof_current_size"] {
        assert!(after[name].parse::<u64>().unwrap() > 0, "{name}");
    }
}

#[test]
fn every_command_that_redis_allows_in_scripts_works_or_is_listed_as_refused() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let (redis, server) = (Redis::start_program(&program, &[]), Server::start(&[]));
    let mut theirs = Resp::connect(&redis.address().to_string());
    let (mut ours, refused) = (Resp::connect(server.address()), listed("refused in scripts"));
    let names = ask(&mut theirs, "COMMAND LIST");
    let (mut allowed, mut wrong) = (0, Vec::new());
    for name in names.split(' ').filter(|it| !it.starts_with(['*', '$'])) {
        let info = ask(&mut theirs, &format!("COMMAND INFO {name}"));
        let (words, parent) = (name.split('|'), name.split('|').next().unwrap());
        let is_container = info.contains(&format!(" {name}|"));
        if info.contains("+noscript") || is_container {
            continue;
        }
        let arity = info.split(' ').find_map(|it| it.strip_prefix(':')?.parse::<isize>().ok());
        let call = words.chain(std::iter::repeat("1")).take(arity.unwrap().unsigned_abs());
        let script = "EVAL return(redis.pcall(unpack(ARGV))) 0";
        let reply = ask(&mut ours, &format!("{script} {}", call.collect::<Vec<_>>().join(" ")));
        allowed += 1;
        if reply.contains("not allowed from script") && !refused.contains(&&*parent.to_uppercase())
        {
            wrong.push(name);
        }
    }
    assert!(allowed > 250 && wrong.is_empty(), "{allowed} are allowed: {wrong:?}");
}

#[test]
fn node_local_commands_in_a_script_have_fixed_replies() {
    let server = Server::start(&[]);
    for (call, reply) in [
        ("INFO server", "$31 # Server\r\nredis_version:7.4.0"),
        ("WAIT 1 0", ":0"),
        ("WAITAOF 1 0 0", "*2 :0 :0"),
        ("CLUSTER KEYSLOT foo", ":12182"),
    ] {
        let line = format!("EVAL return(redis.call(unpack(ARGV))) 0 {call}");
        assert_eq!(ask(&mut Resp::connect(server.address()), &line), reply);
    }
}

#[test]
fn a_cached_script_can_be_shown() {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    let mut ask = |line: &str| crate::support::resp::ask(&mut client, line);
    let show =
        format!("SCRIPT SHOW {}", ask("SCRIPT LOAD return(1)").strip_prefix("$40 ").unwrap());
    assert_eq!([ask(&show), ask(&show.to_uppercase())], ["$9 return(1)"; 2]);
    ask("SCRIPT FLUSH");
    assert_eq!([ask(&show), ask("SCRIPT SHOW x")], ["-NOSCRIPT No matching script."; 2]);
    ask("EVAL return(1) 0");
    assert_eq!(ask(&show), "$9 return(1)");
}
